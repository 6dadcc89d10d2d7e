"""Imports the keys of a running etcd, for the command `metastore import`.

    source       reads the etcd over gRPC: the keys at one revision, and the leases
    plan         stores the keys in files, and returns them by revision, in batches
    target       the cluster that receives the keys: checks, leases, writes in order
    run          runs one import, and returns a report
    grpc_client  unary calls to a gRPC server, many at a time; used by source.py

The messages need the extra [etcd]. The package does not use the gateway.
"""
