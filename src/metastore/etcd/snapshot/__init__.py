"""etcd's snapshots over the API: a backup of the gateway's node, converted and sent in pieces.

    snapshot_files  the messages of one Maintenance.Snapshot call
    conversion      converts a backup to etcd's file format, in a separate process

node/offline/etcd implements the format of an etcd snapshot, because only the node's code may read
the state. This package only transfers a snapshot to the client (docs/decisions/0017).
"""
