"""One module per etcd service. Each translates messages to node operations and back.

kv           KV; translation.py converts the messages, and ranges.py pages through long ranges
watch/       Watch
lease        Lease, including keep-alives
concurrency  Lock and Election; lock_waiters.py queues their callers, using lock_backend.py
auth         Auth: users, roles, permissions and tokens
cluster      Cluster, with etcd's rules for membership changes
maintenance  Maintenance: status, alarms and hashes; snapshot.py creates the snapshots
"""
