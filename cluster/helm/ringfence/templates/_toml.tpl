{{/* TOML encoding. Helm reads every number as a float, so its toToml can write 12 as 12.0. */}}

{{- define "ringfence.tomlValue" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
  {{- range $key, $value := . }}
    {{- $items = append $items (printf "%s = %s" $key (include "ringfence.tomlValue" $value)) }}
  {{- end }}
  {{- printf "{ %s }" (join ", " $items) }}
{{- else if kindIs "slice" . }}
  {{- range . }}
    {{- $items = append $items (include "ringfence.tomlValue" .) }}
  {{- end }}
  {{- printf "[%s]" (join ", " $items) }}
{{- else }}
  {{- toJson . }}
{{- end }}
{{- end }}

{{/* Takes a map of tables and lists of tables. */}}
{{- define "ringfence.toml" -}}
{{- range $name, $section := . }}
{{- $isList := kindIs "slice" $section }}
{{- range ternary $section (list $section) $isList }}
{{ printf (ternary "[[%s]]" "[%s]" $isList) $name }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ include "ringfence.tomlValue" $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
