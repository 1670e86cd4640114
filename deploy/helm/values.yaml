# Name of the program, for the label app.kubernetes.io/name. It cannot be changed later.
app: corduroy

# Any image whose entrypoint is a Corduroy program, in a registry that the cluster can reach. deploy/Dockerfile builds one.
image: corduroy:0.1.0
# Example: [{ name: my-registry }]
imagePullSecrets: []

# Number of nodes. It can be changed later if `join` is set. Before you reduce it, remove the last node: `corduroy members remove ID`.
# Afterwards delete the volume claim of its pod, or the pod cannot join again later.
nodes: 3

# Turn this off only for tests: a machine with two pods can take a majority of the replicas with it.
onePodPerMachine: true

# The label of a pod that names its zone. The replicas of a partition are spread over the zones. From version 1.35 on, Kubernetes copies
# this label from the machine to the pod. A pod without it has no zone.
zoneLabel: topology.kubernetes.io/zone

# Open the Kafka port, 9092, for other pods. The program needs the feature `kafka`.
kafka: false

# Set this once the cluster runs, and never for its first start. Then further nodes join, and one whose volume is lost is replaced by itself.
join: false

# The secret with the cluster key, under the name `cluster.key`. It has to exist:
#   corduroy cluster new cluster.key && kubectl create secret generic corduroy-key --from-file=cluster.key
# Its other files, such as `backup.key`, are in /etc/corduroy, too.
keySecret: corduroy-key

# Of each node. The class cannot be changed later. Empty: the default of the cluster.
storage:
  size: 50Gi
  class: ""

# No limit for the processor: a node that is held back sends its heartbeats late, and others take over what it leads.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# The HTTP API and the console, for clients outside of Kubernetes. There is an Ingress only if `host` is set.
ingress:
  host: ""
  # Empty: the default controller of the cluster.
  class: ""
  # The secret with the certificate for `host`. Empty: the default certificate of the controller.
  tlsSecret: ""
  annotations: {}

# For the Service of the clients. Some ingress controllers read there how to connect to the pods.
serviceAnnotations: {}

# Host names under which HTTP clients reach the nodes, besides `ingress.host` and the names of the Service.
hostNames: []

# Other settings (docs/reference/settings.md), as variables. Example: { CORDUROY_LIMITS_RECORD: 2MiB }
settings: {}

# More variables, for the program's own code or the credentials of a bucket. Example: [{ secretRef: { name: my-database } }]
envFrom: []

# Before each upgrade, replay the continuous backup with the new image, and change nothing if that fails. Set it once the backup has a point.
rehearse: false

# For the Prometheus Operator. There is a ServiceMonitor only if `secret` is set.
serviceMonitor:
  # The secret with a token and the authority of the cluster. It has to exist:
  #   corduroy access token prometheus --role metrics --output token && corduroy cluster authority cluster.key > authority.pem
  #   kubectl create secret generic corduroy-metrics --from-file=token --from-file=authority.pem
  secret: ""
  interval: 15s
  # The labels by which your Prometheus selects monitors. Example: { release: kube-prometheus-stack }
  labels: {}
