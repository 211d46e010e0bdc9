{{/* Fields that all pods and containers share. */}}

{{/* Takes (list ROOT VALUES), with the values of the component. */}}
{{- define "ringfence.pod" -}}
{{- $root := first . }}
{{- $values := last . -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml $root.Values.podSecurityContext | nindent 2 }}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT VALUES), with the values of the component. */}}
{{- define "ringfence.container" -}}
{{- $root := first . -}}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml $root.Values.securityContext | nindent 2 }}
resources: {{- toYaml (last .).resources | nindent 2 }}
{{- end }}

{{/* Takes (list PORT SCHEME STARTUP_SECONDS). Only readiness depends on a quorum: a restart cannot restore one. */}}
{{- define "ringfence.probes" -}}
{{- $target := printf "port: %s, scheme: %s" (index . 0) (index . 1) -}}
startupProbe:
  httpGet: {path: /healthz, {{ $target }}}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: {{ div (index . 2) 2 }}
livenessProbe:
  httpGet: {path: /healthz, {{ $target }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, {{ $target }}}
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 2
{{- end }}

{{/*
The founders are not in the ConfigMap, which Helm would update even if the StatefulSet is rejected.
The data is in a subdirectory because the volume's root belongs to root.
*/}}
{{- define "ringfence.nodeEnv" -}}
- name: RINGFENCE_CLUSTER_INITIAL
  value: {{ include "ringfence.initialMembers" . | quote }}
- name: RINGFENCE_NODE_DATA_DIR
  value: /var/lib/ringfence/data
{{- end }}

{{/* The volume with the nodes' configuration and keys. A subPath mount would never see a renewed certificate. */}}
{{- define "ringfence.nodeConfigVolume" -}}
name: config
projected:
  defaultMode: 0440
  sources:
    - configMap:
        name: {{ include "ringfence.name" . }}
    {{- range prepend .Values.node.secrets (include "ringfence.keysSecret" .) }}
    - secret:
        name: {{ quote . }}
    {{- end }}
{{- end }}

{{/* A volume with a client profile. Takes (list ROOT TOKEN_SECRET TOKEN_KEY). */}}
{{- define "ringfence.profileVolume" -}}
name: profile
projected:
  defaultMode: 0440
  sources:
    - configMap:
        name: {{ include "ringfence.name" (first .) }}
        items: [{key: profile.json, path: profile.json}]
    - secret:
        name: {{ include "ringfence.keysSecret" (first .) | quote }}
        items: [{key: ca.pem, path: ca.pem}]
    - secret:
        name: {{ index . 1 | quote }}
        items: [{key: {{ last . }}, path: {{ last . }}}]
{{- end }}

{{/* The spec of a volume claim. Takes the `storage` values. */}}
{{- define "ringfence.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}
