"""One module for each service of etcd: translates messages to operations of the node and back.

kv              KV; translation.py converts the messages, ranges.py reads long ranges in pages
watch/          Watch
lease           Lease: also keeps leases alive
lock, election  Lock and Election; queue_waiting.py waits in their queues
auth            Auth: users, roles, permissions and tokens
cluster         Cluster; reconfiguration.py contains etcd's rules for membership changes
maintenance     Maintenance: status, alarms, hashes and snapshots
"""
