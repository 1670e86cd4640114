{{- /* What the pods of the nodes and of a rehearsal have in common. */}}
{{- define "corduroy.pod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "corduroy.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "corduroy.settings" -}}
{{- range $variable, $value := . }}
- name: {{ $variable }}
  value: {{ include "corduroy.text" $value }}
{{- end }}
{{- end }}
