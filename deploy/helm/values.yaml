# Image of a node, in a registry that the cluster can reach: `docker build --file deploy/Dockerfile .` builds it.
image: corduroy:0.1.0

# Number of nodes. It can be changed later if `join` is set. Before you reduce it, remove the last node: `corduroy members remove ID`.
# Afterwards delete the volume claim of its pod, or the pod cannot join again later.
nodes: 3

# Set this once the cluster runs, and never for its first start. Then further nodes join, and one whose volume is lost is replaced by itself.
join: false

# The secret with the cluster key, under the name `cluster.key`. It has to exist:
#   corduroy cluster new cluster.key && kubectl create secret generic corduroy-key --from-file=cluster.key
keySecret: corduroy-key

# Of each node. The class cannot be changed later. Empty: the default of the cluster.
storage:
  size: 50Gi
  class: ""

# No limit for the processor: a node that is held back sends its heartbeats late, and others take over what it leads.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# Host names under which browsers and other HTTP clients reach the nodes from outside, such as shop.example.com.
hostNames: []

# Other settings (docs/operate/configuration.md), as variables. Example: { CORDUROY_LIMITS_RECORD: 2MiB }
settings: {}
