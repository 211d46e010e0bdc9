{{- /* Checks that values.schema.json cannot express. This file renders nothing. */}}

{{- $name := include "ringfence.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- fail (printf "the resource name %q must start with a letter, contain no dot and have at most 40 characters; choose another release name" $name) }}
{{- end }}

{{- $ids := include "ringfence.nodeIds" . | splitList " " }}
{{- if lt (len $ids) 3 }}
  {{- fail (printf "nodeIds has %d entries; list at least 3, so that the cluster survives the loss of a pod" (len $ids)) }}
{{- end }}
{{- range $ordinal, $id := $ids }}
  {{- if and (le (atoi $id) (int $.Values.founders)) (ne (atoi $id) (add1 $ordinal | int)) }}
    {{- fail (printf "nodeIds gives ID %s to pod %d, but it belongs to pod %d; keep the order, and give a new node an ID that was never used" $id $ordinal (sub (atoi $id) 1)) }}
  {{- end }}
{{- end }}

{{- range list "node.id" "node.data_dir" "api.listen" "api.advertise" "peer.listen" "peer.advertise" "cluster.name" "cluster.initial" "cluster.auto_bootstrap" }}
  {{- $path := splitList "." . }}
  {{- if hasKey (get $.Values.node.config (first $path) | default dict) (last $path) }}
    {{- fail (printf "node.config sets %s, which the chart manages; remove it" .) }}
  {{- end }}
  {{- $variable := printf "RINGFENCE_%s" (join "_" $path | upper) }}
  {{- range $.Values.node.env }}
    {{- if eq .name $variable }}
      {{- fail (printf "node.env sets %s, which the chart manages; remove it" $variable) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if dig "tls" "require_client_cert" false .Values.node.config }}
  {{- fail "node.config sets tls.require_client_cert, but the probes, the gateway and the backup have no client certificate; remove it" }}
{{- end }}

{{- with .Values.gateway }}
{{- if .enabled }}
  {{- if not (trim .config) }}
    {{- fail "gateway.config is empty; pass --set-file gateway.config=gateway.toml" }}
  {{- end }}
  {{- with regexFind "(?m)^[ \\t]*(\\[tls\\]|(listen|insecure_plaintext|tls(\\.\\w+)?)[ \\t]*=)" .config }}
    {{- fail (printf "gateway.config sets %s, which the chart manages; remove it" (trimAll " \t=[]" .)) }}
  {{- end }}
  {{- if not .tokenSecret }}
    {{- fail "gateway.tokenSecret is empty; name a Secret with the gateway.token that `ringfence tenant create` writes" }}
  {{- end }}
  {{- if eq (empty .tlsSecret) (not .insecurePlaintext) }}
    {{- fail "set exactly one of gateway.tlsSecret and gateway.insecurePlaintext; requests to the gateway carry run credentials" }}
  {{- end }}
{{- end }}
{{- end }}

{{- if and .Values.restore.file (not (or .Values.backup.enabled .Values.backup.existingClaim)) }}
  {{- fail "restore.file is set, but there is no backup volume; set backup.existingClaim" }}
{{- end }}
