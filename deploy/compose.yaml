# Three nodes on one machine. In the root of the checkout:
#   docker compose --file deploy/compose.yaml up --build --detach --wait
#   docker compose --file deploy/compose.yaml exec node1 metastore status
# Only containers of this network reach the nodes, so nothing is encrypted. For several machines, use
# a secret (docs/guide/keys.md) and one container on each machine.
name: metastore

x-settings: &settings
  METASTORE_CLUSTER_ID: shop
  METASTORE_INSECURE: "true"
  # The names of the services below. They stay the same when a container gets another IP address.
  METASTORE_MEMBERS: node1,node2,node3
  # Listen on all interfaces. The others use the names above.
  METASTORE_LISTEN: "*"

x-node: &node
  image: metastore
  build:
    context: ..
    dockerfile: deploy/Containerfile
  restart: on-failure
  healthcheck:
    test: [CMD, metastore, ready]
    interval: 10s
    timeout: 10s
    # A node with much data takes long to start.
    start_period: 10m
    start_interval: 1s

services:
  node1:
    <<: *node
    environment: {<<: *settings, METASTORE_NODE_ID: "1"}
    volumes: ["node1:/var/lib/metastore"]
  node2:
    <<: *node
    environment: {<<: *settings, METASTORE_NODE_ID: "2"}
    volumes: ["node2:/var/lib/metastore"]
  node3:
    <<: *node
    environment: {<<: *settings, METASTORE_NODE_ID: "3"}
    volumes: ["node3:/var/lib/metastore"]

volumes:
  node1:
  node2:
  node3:
