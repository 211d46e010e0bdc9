{{- range $component := ternary (list "node" "gateway") (list "node") .Values.gateway.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ringfence.name" $ }}-{{ $component }}
  labels: {{- include "ringfence.labels" (list $ $component) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ringfence.selector" (list $ $component) | nindent 6 }}
{{- end }}
