{{- $self := list . "node" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringfence.name" . }}-nodes
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "ringfence.selector" $self | nindent 4 }}
  ports:
    - {name: api, port: 7101, targetPort: api}
    - {name: peer, port: 7201, targetPort: peer}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringfence.name" . }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
  {{- with .Values.node.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.node.service.type }}
  selector: {{- include "ringfence.selector" $self | nindent 4 }}
  ports:
    - {name: api, port: 7101, targetPort: api, appProtocol: https}
