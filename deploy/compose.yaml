# Three nodes on one machine. In the root of the checkout:
#   docker compose --file deploy/compose.yaml up --build --detach --wait
#   docker compose --file deploy/compose.yaml exec node1 metastore status
name: metastore

x-image: &image
  image: metastore
  # An image with this name in a public registry could be anyone's.
  pull_policy: never

x-node: &node
  <<: *image
  environment:
    # Each node identifies itself by its host name, which survives a change of IP address.
    METASTORE_MEMBERS: node1,node2,node3
    METASTORE_SECRET_FILE: /etc/metastore/secret
    # Also listen on 127.0.0.1, which commands in the container use by default.
    METASTORE_LISTEN: "*"
    # For Prometheus on the network metastore_default.
    METASTORE_METRICS: http://0.0.0.0:7005
  depends_on:
    secret: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, metastore, ready]
    interval: 10s
    timeout: 10s
    # A node with a lot of data can take a long time to start.
    start_period: 10m
    start_interval: 1s

services:
  # Creates the secret on the first start. Keeping it in a volume makes the image's user its owner.
  secret:
    <<: *image
    # Only this service builds the image, because concurrent builds of one tag can fail.
    build:
      context: ..
      dockerfile: deploy/Containerfile
    entrypoint: [sh, -c, "test -e /etc/metastore/secret || metastore secret create /etc/metastore/secret"]
    volumes: ["secret:/etc/metastore"]
  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/var/lib/metastore", "secret:/etc/metastore:ro"]
  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/var/lib/metastore", "secret:/etc/metastore:ro"]
  node3:
    <<: *node
    hostname: node3
    volumes: ["node3:/var/lib/metastore", "secret:/etc/metastore:ro"]

volumes:
  secret:
  node1:
  node2:
  node3:
