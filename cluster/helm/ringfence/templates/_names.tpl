{{/* Names, labels and addresses. */}}

{{- define "ringfence.name" -}}
{{ .Release.Name }}{{ if not (contains "ringfence" .Release.Name) }}-ringfence{{ end }}
{{- end }}

{{- define "ringfence.keysSecret" -}}
{{ .Values.keysSecret | default (printf "%s-keys" (include "ringfence.name" .)) }}
{{- end }}

{{- define "ringfence.backupClaim" -}}
{{ .Values.backup.existingClaim | default (printf "%s-backups" (include "ringfence.name" .)) }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). */}}
{{- define "ringfence.selector" -}}
app.kubernetes.io/name: ringfence
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). */}}
{{- define "ringfence.labels" -}}
{{ include "ringfence.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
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
