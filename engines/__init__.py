"""The storage engines: the replicated state machine, its two stores and their durable logs.

    store                    what a node calls; contract.py has the values and errors of the calls
    state                    applies the entries of the log to the state of the cluster
    mvcc/                    the semantics of keys, with reading/ and writing/
    meter                    the budget of a request, and the slices in which it is carried out
    queues/                  the operations on the messages of queues
    rate_limits              the counters of rate limits
    leases/, sessions        the other parts of the state, with auth/, alarms.py and timeline.py
    watches/                 decides which events each watch gets next
    records, meta_rows       what an engine stores: the versions of keys, and all other state
    memory/, rocksdb/        the two engines; they store the same records in different ways
    disk/                    the durable log and the file operations that they share
    snapshots/               snapshot files, and hashes and digests of the whole state

This package imports no code of the node or of Raft.
"""
