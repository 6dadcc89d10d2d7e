"""The state of a whole cluster, for operators: status and backups.

status_client   requests the status of several nodes
node_status     the status of one node as a typed record
certificates    reads the certificates of the etcd gateways
backups         downloads a backup from one node and verifies it
etcd_endpoints  derives the addresses of a member from its etcd peer URL
etcd_urls       finds a node by its etcd client URL or peer URL
"""
