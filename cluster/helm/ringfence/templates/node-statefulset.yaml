{{- $name := include "ringfence.name" . }}
{{- $self := list . "node" }}
{{- $node := .Values.node }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ if .Values.restore.file }}0{{ else }}{{ include "ringfence.nodeIds" . | splitList " " | len }}{{ end }}
  # No pod is ready without a quorum, so they cannot start in order.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "ringfence.selector" $self | nindent 6 }}
      # A selector is immutable, so the API server rejects any change to the founders.
      ringfence-founders: {{ quote .Values.founders }}
  {{- /* The template must not depend on nodeIds: a rolling restart during a replacement would cost the quorum. */}}
  template:
    metadata:
      labels:
        {{- include "ringfence.selector" $self | nindent 8 }}
        ringfence-founders: {{ quote .Values.founders }}
      annotations:
        checksum/config: {{ toJson $node.config | sha256sum | quote }}
        {{- with $node.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "ringfence.pod" (list . $node) | nindent 6 }}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          {{- $spread := list "topology.kubernetes.io/zone" }}
          {{- if eq $node.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "ringfence.selector" $self | nindent 18 }}
          {{- else }}
          {{- $spread = append $spread "kubernetes.io/hostname" }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $spread }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- include "ringfence.selector" $self | nindent 20 }}
            {{- end }}
      containers:
        - name: node
          {{- include "ringfence.container" (list . $node) | nindent 10 }}
          args: [serve, --config, "/etc/ringfence/$(POD_NAME).toml"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "ringfence.nodeEnv" . | nindent 12 }}
            # The operator's profile, for `kubectl exec`.
            - name: RINGFENCE_DIR
              value: /etc/ringfence
            {{- with $node.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: api, containerPort: 7101}
            - {name: peer, containerPort: 7201}
          {{- include "ringfence.probes" (list "api" "HTTPS" 900) | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/ringfence, readOnly: true}
            - {name: data, mountPath: /var/lib/ringfence}
      volumes:
        - {{ include "ringfence.nodeConfigVolume" . | indent 10 | trim }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "ringfence.claim" $node.storage | nindent 8 }}
