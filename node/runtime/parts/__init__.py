"""The components of a node, in five groups. Each group creates its components, and passes the ticks
on to them. The groups are created in this order, so each one can use the earlier ones.

replication  the Raft core, its disk and its snapshots, and the rules for its votes
cluster      the members, the connections to them, and the registration of this node
services     watches, leases, compaction and the comparison of replicas
serving      the admission, the reads, the writes and the backups of clients
monitoring   what the node observes about itself
"""
