"""The commands about a cluster: its members, its status, its replicas and its backups.

status        `metastore status`: one row for each node, and the health of the cluster
cluster_view  requests the status of all members, for `status` and `doctor`
dashboard     `metastore dashboard`: the same in a browser
member        `metastore member` and `transfer`; member_text.py creates the output
check         `metastore check` compares the replicas
history       `metastore compact` and `hash`
backup        `metastore backup`
secret        `metastore secret` creates and rotates the secret file
tokens        `metastore token` creates, lists and revokes tokens
"""
