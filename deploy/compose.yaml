# The demo shop on three nodes, and a fourth that can join them. `docker compose up` builds and starts it.

x-node: &node
  image: &image ${CORDUROY_IMAGE:-corduroy-shop}
  pull_policy: never
  depends_on:
    key: { condition: service_completed_successfully }
  environment:
    CORDUROY_PEERS: 1=node-1:7100,2=node-2:7100,3=node-3:7100
  restart: unless-stopped
  # A node hands over what it leads before it ends, and takes 10 s at most.
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Whether the process answers. Whether it should get traffic is /readyz.
  healthcheck:
    test: [CMD, corduroy, status, --cluster-key, /etc/corduroy/cluster.key, --admin, "127.0.0.1:7200"]
    interval: 10s
    timeout: 5s
    start_period: 30s

services:
  node-1:
    <<: *node
    command: node --id 1
    # The console and the HTTP API, for this machine alone.
    ports: ["127.0.0.1:${CORDUROY_PORT_1:-8000}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-1:/var/lib/corduroy"]
  node-2:
    <<: *node
    command: node --id 2
    ports: ["127.0.0.1:${CORDUROY_PORT_2:-8001}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-2:/var/lib/corduroy"]
  node-3:
    <<: *node
    command: node --id 3
    ports: ["127.0.0.1:${CORDUROY_PORT_3:-8002}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-3:/var/lib/corduroy"]

  # Joins the running cluster. `up` starts it only if it is named.
  node-4:
    <<: *node
    profiles: [more]
    environment:
      CORDUROY_JOIN: node-1:7100,node-2:7100,node-3:7100
      CORDUROY_ADDRESS: node-4:7100
    volumes: ["key:/etc/corduroy:ro", "node-4:/var/lib/corduroy"]

  # Runs before the nodes. Builds their image, and creates the cluster key at the first start.
  key:
    image: *image
    pull_policy: never
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args: { PACKAGE: corduroy-shop }
    network_mode: none
    command: cluster new --if-missing /etc/corduroy/cluster.key
    volumes: ["key:/etc/corduroy"]
    # Otherwise each `down` leaves an empty volume.
    tmpfs: [/var/lib/corduroy]

volumes:
  key:
  node-1:
  node-2:
  node-3:
  node-4:
