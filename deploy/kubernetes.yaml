# Made by: helm template corduroy deploy/helm > deploy/kubernetes.yaml
---
# Source: corduroy/templates/policies.yaml
# Only nodes reach each other's ports for consensus and administration. Operators use `kubectl exec`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: corduroy
  labels:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: corduroy
      app.kubernetes.io/instance: corduroy
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: grpc }, { port: https }]
    - ports: [{ port: peer }, { port: admin }]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: corduroy
              app.kubernetes.io/instance: corduroy

---
# Source: corduroy/templates/policies.yaml
# Two of three nodes are enough, one is not.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: corduroy
  labels:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: corduroy
      app.kubernetes.io/instance: corduroy
---
# Source: corduroy/templates/services.yaml
# For clients. Any node serves them.
apiVersion: v1
kind: Service
metadata:
  name: corduroy
  labels:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
spec:
  selector:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
  ports:
    - { name: grpc, port: 7000, targetPort: grpc }
    - { name: https, port: 8000, targetPort: https, appProtocol: https }
---
# Source: corduroy/templates/services.yaml
# Gives each node a name. Nodes need each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: corduroy-nodes
  labels:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
  ports:
    - { name: peer, port: 7100 }

---
# Source: corduroy/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corduroy
  labels:
    app.kubernetes.io/name: corduroy
    app.kubernetes.io/instance: corduroy
spec:
  serviceName: corduroy-nodes
  replicas: 3
  # The pod corduroy-1 is node 1.
  ordinals: { start: 1 }
  # The first start needs all nodes. Updates still replace one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: corduroy
      app.kubernetes.io/instance: corduroy
  template:
    metadata:
      labels:
        app.kubernetes.io/name: corduroy
        app.kubernetes.io/instance: corduroy
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node hands over what it leads before it ends, and takes 10 s at most.
      terminationGracePeriodSeconds: 25
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: corduroy
                  app.kubernetes.io/instance: corduroy
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: corduroy
              app.kubernetes.io/instance: corduroy
      containers:
        - name: node
          image: corduroy:0.1.0
          args: [node]
          env:
            - { name: CORDUROY_CLUSTER_KEY, value: /etc/corduroy/cluster.key }
            - { name: CORDUROY_DATA, value: /var/lib/corduroy }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CORDUROY_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - name: CORDUROY_PEERS
              value: 1=corduroy-1.corduroy-nodes.$(NAMESPACE):7100,2=corduroy-2.corduroy-nodes.$(NAMESPACE):7100,3=corduroy-3.corduroy-nodes.$(NAMESPACE):7100
            - name: CORDUROY_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Requests for other host names are refused.
            - name: CORDUROY_GATEWAY_NAMES
              value: corduroy,corduroy.$(NAMESPACE),corduroy.$(NAMESPACE).svc,corduroy.$(NAMESPACE).svc.cluster.local
          ports:
            - { name: grpc, containerPort: 7000 }
            - { name: peer, containerPort: 7100 }
            - { name: admin, containerPort: 7200 }
            - { name: https, containerPort: 8000 }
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
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/corduroy }
            - { name: key, mountPath: /etc/corduroy, readOnly: true }
      volumes:
        - name: key
          secret: { secretName: corduroy-key, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: "50Gi" } }
