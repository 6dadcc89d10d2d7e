# Three nodes on one machine. In the root of the checkout:
#   docker compose --file deploy/compose.yaml up --build --detach --wait
#   docker compose --file deploy/compose.yaml exec node1 metastore status
name: metastore

x-image: &image
  image: metastore
  build:
    context: ..
    dockerfile: deploy/Containerfile

x-node: &node
  <<: *image
  environment:
    # Each node finds its host name here. It stays the same when a container gets another IP address.
    METASTORE_MEMBERS: node1,node2,node3
    METASTORE_SECRET_FILE: /etc/metastore/secret
    # Also listen on 127.0.0.1, the default address of the commands in the container.
    METASTORE_LISTEN: "*"
    # For a Prometheus in the network metastore_default.
    METASTORE_METRICS: http://0.0.0.0:7005
  depends_on:
    secret: {condition: service_completed_successfully}
  restart: on-failure
  healthcheck:
    test: [CMD, metastore, ready]
    interval: 10s
    timeout: 10s
    # A node with much data takes long to start.
    start_period: 10m
    start_interval: 1s

services:
  # Creates the secret at the first start. In a volume, the file belongs to the user of the image.
  secret:
    <<: *image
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
