"""The Raft core: computes, but performs no input or output.

    raft                      the rule for terms, and the handler of each message
    model, messages, state    the data types and errors, the messages, and the state of one server
    elections, leadership     who may lead, and how a leader steps down or transfers
    succession                who campaigns first when the leader is lost
    replication, heartbeats   how entries reach the followers; also progress.py
    log, storage              the log, and the interface to its durable part
    proposals                 new entries, and when membership changes take effect
    configuration, changes    voters, learners and majorities, and how they change
    snapshotting, reads       snapshots and linearizable reads; also read_queue.py
    ready                     the work for the driver, and the replies when that work is done
    node                      the interface for the runtime: takes messages, returns a Ready

config.py and events.py define the settings and the log events of the core. Tests check the
conditions in integration/support/raft_invariants.py after each step.

The core follows the design of etcd-io/raft (https://github.com/etcd-io/raft), and passes its
scenario files, for which integration/conformance renders our events in its words. These names
correspond to each other:

    etcd-io/raft                     here
    RawNode, Ready, Config           RaftCore, Ready, RaftConfig
    raft, stepLeader and the like    Raft and ServerState, the table HANDLERS
    raftLog, unstable, Storage       RaftLog, Unstable, LogReader
    ProgressTracker, Progress        Tracker, Progress
    Changer, ConfChangeV2            Changer, ConfigurationChange
    readOnly                         ReadQueue
    MsgApp, MsgSnap, MsgHeartbeat    AppendEntries, InstallSnapshot, Heartbeat
    MsgVote, MsgPreVote              RequestVote, RequestPreVote
    MsgHup, MsgBeat, MsgProp         Campaign, SendHeartbeats, Propose
    MsgStorageAppend, ...Resp        StorageAppend, ...Reply
    maybeSendAppend, bcastAppend     maybe_send_append, broadcast_append

docs/internals/raft.md#differences-from-the-paper lists where the core behaves differently.
"""
