{{- if .Values.restore.file }}
{{- $name := include "ringfence.name" . }}
{{- $self := list . "restore" }}
# The StatefulSet uses this claim for pod 0.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{- include "ringfence.selector" (list . "node") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "ringfence.claim" .Values.node.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "ringfence.selector" $self | nindent 8 }}
      {{- with .Values.backup.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- /* The volume is provisioned where this pod runs, so it is scheduled like a node. */}}
      {{- include "ringfence.pod" (list . .Values.node) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "ringfence.container" (list . .Values.node) | nindent 10 }}
          args: [cluster, restore, {{ printf "/backups/%s" .Values.restore.file | quote }}, --config, /etc/ringfence/{{ $name }}-0.toml]
          env: {{- include "ringfence.nodeEnv" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/ringfence, readOnly: true}
            - {name: data, mountPath: /var/lib/ringfence}
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - {{ include "ringfence.nodeConfigVolume" . | indent 10 | trim }}
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $name }}-0
        - name: backups
          persistentVolumeClaim:
            claimName: {{ include "ringfence.backupClaim" . | quote }}
{{- end }}
