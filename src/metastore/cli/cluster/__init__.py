"""The commands about a cluster: its members, its status, its replicas and its backups.

status        `metastore status`: one row for each node, and the health of the cluster
dashboard     `metastore dashboard`: the same in a browser
member        `metastore member` and `transfer`
check         `metastore check` compares the replicas; also `compact`
backup        `metastore backup`
secret        `metastore secret` creates and rotates the secret file
tokens        `metastore token` creates, lists and revokes tokens
"""
