"""The commands that replace etcd, and the one that copies data to etcd.

etcd             `metastore etcd` accepts the flags of etcd and runs a node with a gateway
etcd_flags       lists and parses the flags and variables of etcd
etcd_mapping     converts them to the settings of a node and its gateway
gateway          `metastore gateway` serves the etcd API for a node in another process
convert          `metastore convert` converts a backup to an etcd snapshot
"""
