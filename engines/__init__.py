"""The storage engines: the replicated state machine, its two stores and their durable logs.

    contract                 the interface between a node and an engine
    state                    applies the entries of the log to the state of the cluster
    mvcc                     the semantics of keys, with transactions.py and reading/
    atomic_operations        add, claim, and puts with a TTL, a condition or a sequence number
    leases, sessions, auth/  the other parts of the state, with alarms.py and scalars.py
    records                  the interface through which an engine stores the versions of keys
    state_store              the part of a store that is the same for both engines
    memory/, rocksdb/        the two engines; they store the same records in different ways
    snapshots/               snapshot files, and hashes and digests of the whole state
    watches/                 decides which events each watch gets next
    admission                computes the cost of a request before it is in the log
    txn_validation           checks a transaction; error_results.py has the errors of keys
    log_validation           checks entries before they are appended to a log

This package imports no code of the node or of Raft.
"""
