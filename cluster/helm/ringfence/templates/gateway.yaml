{{- if .Values.gateway.enabled }}
{{- $name := printf "%s-gateway" (include "ringfence.name" .) }}
{{- $self := list . "gateway" }}
{{- $gateway := .Values.gateway }}
{{- $scheme := ternary "http" "https" $gateway.insecurePlaintext }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
data:
  gateway.toml: |
    listen = "{{ .Values.listenHost }}:7300"
    {{- if $gateway.insecurePlaintext }}
    insecure_plaintext = true
    {{- else }}
    tls = { cert_file = "tls.crt", key_file = "tls.key" }
    {{- end }}
    {{- $gateway.config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
spec:
  replicas: {{ int $gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "ringfence.selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ringfence.selector" $self | nindent 8 }}
      {{- with $gateway.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "ringfence.pod" (list . $gateway) | nindent 6 }}
      terminationGracePeriodSeconds: {{ int $gateway.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "ringfence.selector" $self | nindent 20 }}
      containers:
        - name: gateway
          {{- include "ringfence.container" (list . $gateway) | nindent 10 }}
          args: [gateway, --config, /etc/ringfence/gateway.toml]
          env:
            - name: RINGFENCE_DIR
              value: /etc/ringfence-profile
            {{- with $gateway.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: gateway, containerPort: 7300}
          {{- include "ringfence.probes" (list "gateway" (upper $scheme) 60) | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/ringfence, readOnly: true}
            - {name: profile, mountPath: /etc/ringfence-profile, readOnly: true}
            - {name: spool, mountPath: /tmp}
      volumes:
        - {name: spool, emptyDir: {}}
        - {{ include "ringfence.profileVolume" (list . $gateway.tokenSecret "gateway.token") | indent 10 | trim }}
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap:
                  name: {{ $name }}
              {{- with $gateway.tlsSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
              {{- end }}
              {{- range $gateway.secrets }}
              - secret:
                  name: {{ quote . }}
              {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
  {{- with $gateway.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $gateway.service.type }}
  selector: {{- include "ringfence.selector" $self | nindent 4 }}
  ports:
    - {name: gateway, port: 7300, targetPort: gateway, appProtocol: {{ $scheme }}}
{{- end }}
