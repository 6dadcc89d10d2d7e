"""Converts between backups and etcd's snapshot files, which contain a bbolt database and its hash.

    export         from a backup to an etcd snapshot
    importing      from an etcd snapshot to a backup
    buckets        the buckets of etcd, and the encoding of a revision
    auth           users and roles
    bolt           reads and writes a bbolt file, and the hash at its end

export, importing and auth need protobuf, which is optional. Call `check_protobuf` of directory.py
before you import them.

This code reads and writes the state of the engines, so it belongs to the offline tools of the node.
The gateway must not import it. The gateway runs `metastore convert` as a separate process instead.
"""
