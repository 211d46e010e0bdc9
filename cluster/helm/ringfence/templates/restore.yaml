{{- $name := include "ringfence.name" . }}
{{- $keep := include "ringfence.keep" . | fromYaml }}
{{- if include "ringfence.restoring" . }}
# After a restore, the values are those of a first installation again. This object stays behind, and keeps empty
# nodes from forming a new cluster if the restore failed or its volume is lost.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ringfence.metadata" (list . "restore" (printf "%s-restored" $name) $keep) | nindent 2 }}
data:
  auto_bootstrap: "false"
{{- end }}
{{- if .Values.restore.file }}
{{- $node := .Values.node }}
---
# The StatefulSet uses this claim for pod 0.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "ringfence.metadata" (list . "node" (printf "data-%s-0" $name) $keep $node.storage.annotations) | nindent 2 }}
spec: {{- include "ringfence.claim" $node.storage | nindent 2 }}
---
{{- /*
A Job's pod cannot change, so these annotations let Argo CD and Flux recreate the Job when it would. Argo CD's
Replace=true would also recreate an unchanged Job, which interrupts a restore or fails on the restored data.
*/}}
{{- $recreate := dict "argocd.argoproj.io/sync-options" "Force=true,ServerSideApply=false" "kustomize.toolkit.fluxcd.io/force" "enabled" }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "ringfence.metadata" (list . "restore" (include "ringfence.restoreJob" .) $recreate) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "ringfence.podMetadata" (list . "restore" .Values.backup dict dict) | nindent 6 }}
    spec:
      {{- /* The volume is provisioned where this pod runs, so it is scheduled like a node. */}}
      {{- include "ringfence.pod" (list . $node dict) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "ringfence.container" (list . $node) | nindent 10 }}
          args:
            - cluster
            - restore
            - {{ printf "/backups/%s" .Values.restore.file | quote }}
            - --config
            - /etc/ringfence/{{ $name }}-0.toml
            {{- if not .Values.restore.freeze }}
            - --freeze=false
            {{- end }}
            {{- with .Values.restore.fenceAbove }}
            - --fence-above={{ . }}
            {{- end }}
          env:
            {{- include "ringfence.nodeEnv" . | nindent 12 }}
            {{- with $node.env }}{{ toYaml . | nindent 12 }}{{ end }}
          volumeMounts:
            - {name: config, mountPath: /etc/ringfence, readOnly: true}
            - {name: data, mountPath: /var/lib/ringfence}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- with $node.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {{ include "ringfence.nodeConfigVolume" . | indent 10 | trim }}
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $name }}-0
        - name: backups
          persistentVolumeClaim:
            claimName: {{ include "ringfence.backupClaim" . | quote }}
        {{- with $node.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
