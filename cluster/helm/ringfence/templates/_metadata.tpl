{{/* Labels and annotations. If a key is set twice, the chart's own value wins over the user's. */}}

{{/*
Two aliases of the chart must not select each other's pods and claims. Without an override, an alias keeps the chart's
own name as its label, because installed selectors cannot change.
*/}}
{{- define "ringfence.nameLabel" -}}
{{ .Values.nameOverride | default (ternary "ringfence" .Chart.Name (empty .Values.fullnameOverride)) }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). Selectors are immutable, so no further label may enter them. */}}
{{- define "ringfence.selector" -}}
app.kubernetes.io/name: {{ include "ringfence.nameLabel" (first .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The metadata of an object. Takes (list ROOT COMPONENT NAME ANNOTATIONS...), where earlier annotations win. */}}
{{- define "ringfence.metadata" -}}
{{- $root := first . }}
{{- $labels := include "ringfence.selector" (slice . 0 2) | fromYaml }}
{{- $_ := set $labels "app.kubernetes.io/version" $root.Chart.AppVersion }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- $annotations := dict }}
{{- range append (slice . 3) $root.Values.commonAnnotations | compact }}
  {{- $annotations = merge $annotations . }}
{{- end -}}
name: {{ index . 2 | quote }}
namespace: {{ quote $root.Release.Namespace }}
labels: {{- merge $labels ($root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with $annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The metadata of a pod. Takes (list ROOT COMPONENT VALUES LABELS ANNOTATIONS); the last two are the chart's own. */}}
{{- define "ringfence.podMetadata" -}}
{{- $common := (first .).Values }}
{{- $values := index . 2 }}
{{- $selector := include "ringfence.selector" (slice . 0 2) | fromYaml -}}
labels: {{- merge $selector (index . 3) ($values.podLabels | default dict) ($common.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge (index . 4) ($values.podAnnotations | default dict) ($common.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
Annotations for an object that must outlive both its manifest and the release. Argo CD reads Helm's annotation
only when an application is deleted, and would still prune the object.
*/}}
{{- define "ringfence.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}
