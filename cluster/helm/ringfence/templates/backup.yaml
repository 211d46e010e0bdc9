{{- if .Values.backup.enabled }}
{{- $self := list . "backup" }}
{{- $backup := .Values.backup }}
{{- if not $backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "ringfence.backupClaim" . }}
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "ringfence.claim" $backup.storage | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "ringfence.name" . }}-backup
  labels: {{- include "ringfence.labels" $self | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  suspend: {{ not (empty .Values.restore.file) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A Job that hangs would otherwise block all later backups.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels: {{- include "ringfence.selector" $self | nindent 12 }}
          {{- with $backup.podAnnotations }}
          annotations: {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          {{- include "ringfence.pod" (list . $backup) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "ringfence.container" (list . $backup) | nindent 14 }}
              args: [cluster, backup, /backups, --keep, "{{ int $backup.keep }}"]
              env:
                - name: RINGFENCE_DIR
                  value: /etc/ringfence-profile
              volumeMounts:
                - {name: profile, mountPath: /etc/ringfence-profile, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - {{ include "ringfence.profileVolume" (list . (include "ringfence.keysSecret" .) "operator.token") | indent 14 | trim }}
            - name: backups
              persistentVolumeClaim:
                claimName: {{ include "ringfence.backupClaim" . | quote }}
{{- end }}
