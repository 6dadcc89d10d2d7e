"""Commands that manage a cluster: its members, status, replicas and backups.

status        `metastore status`: one row per node, and the cluster's health
dashboard     `metastore dashboard`: the same in a browser
member        `metastore member` and `transfer`
check         `metastore check`, which compares the replicas, and `compact`
backup        `metastore backup`
secret        `metastore secret` creates and rotates the secret file
tokens        `metastore token` creates, lists and revokes tokens
"""
