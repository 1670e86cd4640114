# Two of three nodes are enough, one is not.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "corduroy.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "corduroy.labels" . | nindent 6 }}
---
# Only nodes reach each other's ports for consensus and administration. Operators use `kubectl exec`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "corduroy.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "corduroy.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: grpc }, { port: https }{{ if .Values.kafka }}, { port: kafka }{{ end }}]
    - ports: [{ port: peer }, { port: admin }]
      from:
        - podSelector:
            matchLabels: {{- include "corduroy.labels" . | nindent 14 }}
