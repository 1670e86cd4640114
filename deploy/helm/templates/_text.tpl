{{- /* A value as a quoted string. Helm reads each number as a float, and by itself prints 2000000 as 2e+06. */}}
{{- define "corduroy.text" -}}
{{- if kindIs "slice" . }}
{{- join "," . | quote }}
{{- else if not (kindIs "float64" .) }}
{{- quote . }}
{{- else if lt . 9007199254740992.0 }}
{{- toJson . | quote }}
{{- else }}
{{- fail (printf "the number %v is too large for Helm to keep its digits: put it in quotes" .) }}
{{- end }}
{{- end }}
