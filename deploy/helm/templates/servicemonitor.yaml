{{- if .Values.serviceMonitor.secret }}
# Scrapes each pod, also one that is not ready. Only the Service of the clients has this port, so the job has the name of the release.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "corduroy.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "corduroy.labels" . | nindent 6 }}
  endpoints:
    - port: https
      scheme: https
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: { name: {{ .Values.serviceMonitor.secret }}, key: token }
      tlsConfig:
        serverName: localhost
        ca:
          secret: { name: {{ .Values.serviceMonitor.secret }}, key: authority.pem }
{{- end }}
