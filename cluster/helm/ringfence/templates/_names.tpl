{{/* Names and addresses. `helm upgrade --reuse-values` omits newer defaults, so a value that was added later can be missing. */}}

{{- define "ringfence.name" -}}
{{- $chart := .Values.nameOverride | default "ringfence" -}}
{{ .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name)) }}
{{- end }}

{{- define "ringfence.keysSecret" -}}
{{ .Values.keysSecret | default (printf "%s-keys" (include "ringfence.name" .)) }}
{{- end }}

{{- define "ringfence.backupClaim" -}}
{{ .Values.backup.existingClaim | default (printf "%s-backups" (include "ringfence.name" .)) }}
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "ringfence.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (ternary (include "ringfence.name" $) "" (not (empty .create))) }}{{ end }}
{{- end }}

{{- define "ringfence.restoreJob" -}}
{{- $attempt := .Values.restore.attempt | default 1 | int -}}
{{ include "ringfence.name" . }}-restore{{ if gt $attempt 1 }}-{{ $attempt }}{{ end }}
{{- end }}

{{/* Not empty while the nodes are stopped for a restore. */}}
{{- define "ringfence.restoring" -}}
{{ if or .Values.restore.file .Values.restore.stopNodes }}true{{ end }}
{{- end }}

{{/* The node ID of each pod, separated by spaces. */}}
{{- define "ringfence.nodeIds" -}}
{{ .Values.nodeIds | toJson | trimAll "[]" | replace "null" "" | replace "," " " | default (seq (int .Values.founders)) }}
{{- end }}

{{/* The DNS name of a node's pod. Takes (list ROOT ORDINAL). */}}
{{- define "ringfence.host" -}}
{{- $root := first . }}
{{- $name := include "ringfence.name" $root -}}
{{ $name }}-{{ last . }}.{{ $name }}-nodes.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{/* The value of `cluster.initial`. */}}
{{- define "ringfence.initialMembers" -}}
{{- range $ordinal := until (int .Values.founders) }}
{{- if $ordinal }},{{ end }}{{ add1 $ordinal }}={{ include "ringfence.host" (list $ $ordinal) }}:7201
{{- end }}
{{- end }}
