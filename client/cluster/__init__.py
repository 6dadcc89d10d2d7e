"""The state of a whole cluster, for operators: status, health and backups.

status_client   requests the status of several nodes
node_status     the status of one node as a typed record
cluster_health  judges the health of the cluster from the replies
outlook         finds what will trouble a healthy cluster soon
certificates    reads the certificates of the etcd gateways
backups         downloads a backup from one node and verifies it
etcd_endpoints  derives the addresses of a member from its etcd peer URL
"""
