# The demo shop on three nodes, and a fourth that can join them. `docker compose up` builds and starts it.

# Settings of all nodes.
x-settings: &settings
  CORDUROY_LOG_FORMAT: auto
  # CORDUROY_LISTEN_KAFKA: 0.0.0.0:9092

x-node: &node
  image: &image ${CORDUROY_IMAGE:-corduroy-shop}
  pull_policy: never
  depends_on:
    key: { condition: service_completed_successfully }
  environment:
    <<: *settings
    CORDUROY_PEERS: 1=node-1:7100,2=node-2:7100,3=node-3:7100
  restart: unless-stopped
  # A node hands over what it leads before it ends, and takes 10 s at most.
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node-1:
    <<: *node
    command: node --id 1
    # The console and the HTTP API, for this machine alone.
    ports: ["127.0.0.1:${CORDUROY_PORT_1:-8000}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-1:/var/lib/corduroy", "tmp:/tmp"]
  node-2:
    <<: *node
    command: node --id 2
    ports: ["127.0.0.1:${CORDUROY_PORT_2:-8001}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-2:/var/lib/corduroy", "tmp:/tmp"]
  node-3:
    <<: *node
    command: node --id 3
    ports: ["127.0.0.1:${CORDUROY_PORT_3:-8002}:8000"]
    volumes: ["key:/etc/corduroy:ro", "node-3:/var/lib/corduroy", "tmp:/tmp"]

  # Joins the running cluster. `up` starts it only if it is named.
  node-4:
    <<: *node
    profiles: [more]
    environment:
      <<: *settings
      CORDUROY_JOIN: node-1:7100,node-2:7100,node-3:7100
      CORDUROY_ADDRESS: node-4:7100
    volumes: ["key:/etc/corduroy:ro", "node-4:/var/lib/corduroy", "tmp:/tmp"]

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
  # `rehearse` downloads a whole backup, which may not fit into memory.
  tmp:
