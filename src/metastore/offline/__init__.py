"""Tools for the data directory of a stopped node. The `metastore` command runs them.

    directory   opens a data directory, and keeps nodes from starting meanwhile
    contents    reads the log, the snapshots and the state; also rocksdb_contents.py
    inspection  lists the contents, and describes entries in words
    verify      checks a data directory or a backup
    restore     creates a member of a new cluster from a backup
    recover     makes one node the only member; liveness.py checks that the others are down
    etcd/       converts backups to etcd's snapshots and back

The tools use the code of the engines, but never repair or remove a file that they only read.
"""
