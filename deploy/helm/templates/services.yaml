# For clients. Any node serves them.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "corduroy.labels" . | nindent 4 }}
  {{- with .Values.serviceAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "corduroy.labels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7000, targetPort: grpc }
    - { name: https, port: 8000, targetPort: https, appProtocol: https }
    {{- if .Values.kafka }}
    - { name: kafka, port: 9092, targetPort: kafka }
    {{- end }}
---
# Gives each node a name. Nodes need each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "corduroy.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "corduroy.labels" . | nindent 4 }}
  ports:
    - { name: peer, port: 7100 }
