"""One module for each service of etcd: translates messages to operations of the node and back.

kv           KV; translation.py converts the messages, ranges.py reads long ranges in pages
watch/       Watch
lease        Lease: also keeps leases alive
concurrency  Lock and Election
auth         Auth: users, roles, permissions and tokens
cluster      Cluster, with etcd's rules for membership changes
maintenance  Maintenance: status, alarms and hashes; snapshot.py makes the snapshots
"""
