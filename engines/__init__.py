"""The storage engines: the replicated state machine, its two stores and their durable logs.

    store, durable_log       what a node calls; contract.py has the values and errors of the calls
    state                    applies the entries of the log to the state of the cluster
    mvcc                     the semantics of keys, with reading/ and validation.py
    writable_keys            the interface of mvcc.py for the modules that it imports
    meter                    the budget of a request, and the slices in which it is carried out
    costs                    estimates of the time to replay the log and to load a snapshot
    transactions             transactions and atomic operations
    queues/                  the operations on the messages of queues
    rate_limits              the counters of rate limits
    expiry_index             finds the counters and the names that have expired
    leases, sessions, auth/  the other parts of the state, with alarms.py and timeline.py
    lease_operations         grants, renews, revokes and expires leases
    leased_keys              the keys of each lease, in memory or in a database
    key_listing              lists those keys in slices
    records, meta_rows       what an engine stores: the versions of keys, and all other state
    memory/, rocksdb/        the two engines; they store the same records in different ways
    snapshots/               snapshot files, and hashes and digests of the whole state
    files                    the file operations on which durability depends
    watches                  decides which events each watch gets next
    watched_ranges           finds the watched ranges that contain a key
    watch_frames             cuts the events of a watch into frames

This package imports no code of the node or of Raft.
"""
