"""The Raft core: computes, but performs no input or output.

    raft                            the rule for terms, and the handler of each message
    model, messages, state          the data types, the messages, and the state of one server
    elections, leadership           who may lead, and how a leader steps down or transfers
    succession                      who campaigns first when the leader is lost
    replication, heartbeats         how entries reach the followers; also progress.py
    log, unstable, storage          the log, its end in memory, and the interface to the disk
    proposals, membership, changes  new entries, and membership changes
    configuration, quorum           voters, learners and majorities
    snapshotting, reads             snapshots and linearizable reads; also read_queue, witnesses
    ready, durability               the work for the driver, and the replies of its storage threads
    node                            the interface for the runtime: takes messages, returns a Ready

config.py, errors.py and events.py define the settings, the exceptions and the log events of the
core. Tests check the conditions in invariants.py after each step.
"""
