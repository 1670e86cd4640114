{{- $name := .Release.Name -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "corduroy.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # The pod {{ $name }}-1 is node 1.
  ordinals: { start: 1 }
  # The first start needs all nodes. Updates still replace one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "corduroy.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "corduroy.labels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node hands over what it leads before it ends, and takes 10 s at most.
      terminationGracePeriodSeconds: 25
      {{- include "corduroy.pod" . | nindent 6 }}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "corduroy.labels" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "corduroy.labels" . | nindent 14 }}
      containers:
        - name: node
          image: {{ .Values.image }}
          args: [node]
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - { name: CORDUROY_CLUSTER_KEY, value: /etc/corduroy/cluster.key }
            - { name: CORDUROY_DATA, value: /var/lib/corduroy }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            {{- if .Values.join }}
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: CORDUROY_ADDRESS
              value: $(POD).{{ $name }}-nodes.$(NAMESPACE):7100
            # Only the first three, so that adding a node restarts no pod.
            - name: CORDUROY_JOIN
              value: {{ range $id := untilStep 1 (min 3 .Values.nodes | add1 | int) 1 }}{{ if gt $id 1 }},{{ end }}{{ $name }}-{{ $id }}.{{ $name }}-nodes.$(NAMESPACE):7100{{ end }}
            {{- else }}
            - name: CORDUROY_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - name: CORDUROY_PEERS
              value: {{ range $id := untilStep 1 (add1 .Values.nodes | int) 1 }}{{ if gt $id 1 }},{{ end }}{{ $id }}={{ $name }}-{{ $id }}.{{ $name }}-nodes.$(NAMESPACE):7100{{ end }}
            {{- end }}
            {{- if and .Values.zoneLabel (not (hasKey .Values.settings "CORDUROY_ZONE")) }}
            - name: CORDUROY_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['{{ .Values.zoneLabel }}']" } }
            {{- end }}
            {{- if .Values.kafka }}
            - { name: CORDUROY_LISTEN_KAFKA, value: "0.0.0.0:9092" }
            {{- end }}
            # Requests for other host names are refused.
            - name: CORDUROY_GATEWAY_NAMES
              value: {{ concat (list $name (print $name ".$(NAMESPACE)") (print $name ".$(NAMESPACE).svc") (print $name ".$(NAMESPACE).svc.cluster.local")) .Values.hostNames (list .Values.ingress.host) | compact | join "," }}
            {{- with .Values.settings }}{{ include "corduroy.settings" . | trim | nindent 12 }}{{ end }}
          ports:
            - { name: grpc, containerPort: 7000 }
            - { name: peer, containerPort: 7100 }
            - { name: admin, containerPort: 7200 }
            - { name: https, containerPort: 8000 }
            {{- if .Values.kafka }}
            - { name: kafka, containerPort: 9092 }
            {{- end }}
          # Whether the node should get traffic, and whether its process answers, also while it recovers its log.
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          # Keep serving until the Service and the Ingress have stopped sending requests.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "corduroy.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/corduroy }
            - { name: key, mountPath: /etc/corduroy, readOnly: true }
      volumes:
        - name: key
          secret: { secretName: {{ .Values.keySecret }}, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ include "corduroy.text" .Values.storage.size }} } }
