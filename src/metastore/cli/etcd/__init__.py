"""Commands that replace etcd, and one that exports data to etcd.

etcd             `metastore etcd` accepts etcd's flags and runs a node with a gateway
etcd_flags       lists and parses etcd's flags and environment variables
etcd_mapping     converts them to node and gateway settings
gateway          `metastore gateway` serves the etcd API for a node in another process
convert          `metastore convert` converts a backup to an etcd snapshot
"""
