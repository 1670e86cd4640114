{{- if .Values.rehearse }}
{{- if not (or .Values.envFrom (hasKey .Values.settings "CORDUROY_BACKUP_TO")) }}
{{- fail "rehearse needs a continuous backup: add CORDUROY_BACKUP_TO to settings" }}
{{- end }}
# Runs before each upgrade. It has a pod of its own: a temporary volume in the pod of a node would make `kubectl drain` refuse that pod.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-rehearsal
  labels: {{- include "corduroy.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
spec:
  backoffLimit: 0
  template:
    # Without the labels of the nodes, so that their Service sends it no requests.
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "corduroy.pod" . | nindent 6 }}
      containers:
        - name: rehearsal
          image: {{ .Values.image }}
          args: [rehearse, "$(CORDUROY_BACKUP_TO)"]
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.settings }}
          env: {{- include "corduroy.settings" . | trim | nindent 12 }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "corduroy.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: key, mountPath: /etc/corduroy, readOnly: true }
            - { name: download, mountPath: /tmp }
      volumes:
        - name: key
          secret: { secretName: {{ .Values.keySecret }}, defaultMode: 0440 }
        - name: download
          emptyDir: {}
{{- end }}
