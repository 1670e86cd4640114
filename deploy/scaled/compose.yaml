# The demo shop, with separate containers for order, payment and stock. Each container is a node of the same cluster.
#   docker compose up --scale order=4 --scale stock=4 --scale payment=4

x-settings: &settings
  # A service starts when three containers run it.
  CORDUROY_REPLICATION: 3
  # Fixed at the first start. Up to eight containers of a service can each lead a partition.
  CORDUROY_ORDER_PARTITIONS: 8
  CORDUROY_PAYMENT_PARTITIONS: 8
  CORDUROY_STOCK_PARTITIONS: 8
  CORDUROY_GATEWAY_NAMES: order,payment,stock

x-node: &node
  image: &image ${CORDUROY_IMAGE:-corduroy-shop:scaled}
  pull_policy: never
  depends_on:
    key: { condition: service_completed_successfully }
  scale: 3
  entrypoint: [sh, /start.sh]
  # Any free port of this machine: `docker compose port order 8000` shows it.
  ports: ["127.0.0.1::8000"]
  volumes: ["./start.sh:/start.sh:ro", "key:/etc/corduroy:ro", "data:/var/lib/corduroy", "tmp:/tmp"]
  restart: unless-stopped
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  order:
    <<: *node
    environment:
      <<: *settings
      CORDUROY_SERVICES: order,delivery
  payment:
    <<: *node
    environment:
      <<: *settings
      CORDUROY_SERVICES: payment,account,voucher,_people
  stock:
    <<: *node
    environment:
      <<: *settings
      CORDUROY_SERVICES: stock,campaign,activity,webhook

  # Runs before the nodes. Builds their image, and creates the cluster key at the first start.
  key:
    image: *image
    pull_policy: never
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
      args: { PACKAGE: corduroy-shop, BASE: node-with-shell }
    network_mode: none
    command: cluster new --if-missing /etc/corduroy/cluster.key
    volumes: ["key:/etc/corduroy"]
    # Otherwise each `down` leaves an empty volume.
    tmpfs: [/var/lib/corduroy]

volumes:
  key:
  data:
  tmp:
