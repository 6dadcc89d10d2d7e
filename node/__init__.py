"""One node of a MetaStore cluster: `python -m metastore.node` runs it as a process.

    process                    startup and shutdown, its signals and its exit code
    opening                    opens the data directory, the engine, the sockets and the gateway
    runtime/                   creates the components of the node, and runs its loop
    raft/                      the Raft core, which only computes and never waits
    requests/                  the reads and writes of clients; forwarding/ sends them to the leader
    services/                  watches, leases, and the tasks of a leader
    membership/                the changes of the member list
    storage/                   the data directory: identity, recovery and snapshots
    consistency/               compares the replicas
    access/, settings/         keys and permissions; the settings
    monitoring/                status and log messages

Several of these folders share codec.py (the messages between nodes), replies.py (the replies to
clients), member_record.py (the member list), ticks.py (the time), read_barrier.py (the read index)
and wake_queue.py (the inbox of the loop). etcd_gateway.py runs the gateway of the node.
exit_codes.py maps each failure to a code. logs.py has the logger, and gc_tuning.py the garbage
collector. address_check.py notices a new address of the machine. Launchers use command_line.py.
"""
