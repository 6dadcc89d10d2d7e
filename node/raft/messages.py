"""Messages to other nodes, to the storage threads and to the node itself, one frozen class each.

This module contains only values. Local messages are never sent over the network.
"""

from msgspec import Struct

from metastore.node.raft.model import NO_NODE, Entry, HardState, Snapshot

_NO_SNAPSHOT = Snapshot()


class Message(Struct, frozen=True, kw_only=True):
    sender: int = NO_NODE
    to: int = NO_NODE
    term: int = 0

    @property
    def name(self) -> str:
        """The type of the message, for logs and errors."""
        return type(self).__name__


class Campaign(Message, frozen=True, kw_only=True):
    """A local message that starts an election immediately."""


class SendHeartbeats(Message, frozen=True, kw_only=True):
    """A local message that makes the leader send its heartbeats."""


class CheckQuorum(Message, frozen=True, kw_only=True):
    """A local message that makes the leader check whether a quorum has replied since the last
    check."""


class Propose(Message, frozen=True, kw_only=True):
    """Entries that the leader must append. The `index` and `term` of the entries are not set yet.
    The `term` of this message stays 0. `sender` is 0 if this node made the proposal."""

    entries: tuple[Entry, ...] = ()


class AppendEntries(Message, frozen=True, kw_only=True):
    prev_log_index: int = 0
    prev_log_term: int = 0
    entries: tuple[Entry, ...] = ()
    commit_index: int = 0


class AppendEntriesReply(Message, frozen=True, kw_only=True):
    """The reply to AppendEntries or InstallSnapshot. If `rejected` is false, the follower's log
    matches the leader's log up to `index`. If `rejected` is true, `index` is the rejected
    prev_log_index. `hint_index` and `hint_term` then name the last entry at which both logs may
    agree."""

    index: int = 0
    rejected: bool = False
    hint_index: int = 0
    hint_term: int = 0


class RequestVote(Message, frozen=True, kw_only=True):
    last_log_index: int = 0
    last_log_term: int = 0
    # True in a leadership transfer, so that nodes may vote even though they have an active leader.
    forced: bool = False


class RequestPreVote(Message, frozen=True, kw_only=True):
    last_log_index: int = 0
    last_log_term: int = 0
    forced: bool = False


class RequestVoteReply(Message, frozen=True, kw_only=True):
    rejected: bool = False


class RequestPreVoteReply(Message, frozen=True, kw_only=True):
    rejected: bool = False


class InstallSnapshot(Message, frozen=True, kw_only=True):
    snapshot: Snapshot = _NO_SNAPSHOT


class Heartbeat(Message, frozen=True, kw_only=True):
    """A heartbeat of the leader. `read_sequence` is the newest number in the leader's ReadQueue, or
    0 if no read needs a confirmation. The follower returns this number in its reply, which also
    confirms all earlier numbers. `successors` is the order of succession.py."""

    commit_index: int = 0
    read_sequence: int = 0
    successors: tuple[int, ...] = ()


class HeartbeatReply(Message, frozen=True, kw_only=True):
    read_sequence: int = 0


class ReportUnreachable(Message, frozen=True, kw_only=True):
    """A local report that the last message to the node `sender` was not delivered."""


class ReportSnapshot(Message, frozen=True, kw_only=True):
    """A local report that the snapshot transfer to the node `sender` has ended. `rejected` is true
    if the transfer failed."""

    rejected: bool = False


class TransferLeadership(Message, frozen=True, kw_only=True):
    """A request to transfer leadership. `sender` is the id of the intended new leader."""


class TimeoutNow(Message, frozen=True, kw_only=True):
    """Tells the target of a leadership transfer to start an election immediately."""


class ForgetLeader(Message, frozen=True, kw_only=True):
    """Only for etcd's scenario files. A node uses succession.py."""


class ReadIndex(Message, frozen=True, kw_only=True):
    """A request for the read index of a linearizable read. `term` stays 0. `context` is chosen by
    the caller and identifies the read."""

    context: bytes = b""


class ReadIndexReply(Message, frozen=True, kw_only=True):
    read_index: int = 0
    context: bytes = b""


class StorageAppend(Message, frozen=True, kw_only=True):
    """An instruction to the append thread. The thread first makes the snapshot and the entries
    durable, then the hard state. After that, the thread sends `responses`. `hard_state` is None if
    the hard state has not changed."""

    entries: tuple[Entry, ...] = ()
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    responses: tuple[Message, ...] = ()


class StorageAppendReply(Message, frozen=True, kw_only=True):
    """The append thread's reply to StorageAppend. If the log still contains the entry (`index`,
    `log_term`), all entries up to `index` are durable. `index` is 0 if the reply covers no
    entries."""

    index: int = 0
    log_term: int = 0
    snapshot: Snapshot | None = None


class StorageApply(Message, frozen=True, kw_only=True):
    entries: tuple[Entry, ...] = ()
    responses: tuple[Message, ...] = ()


class StorageApplyReply(Message, frozen=True, kw_only=True):
    entries: tuple[Entry, ...] = ()
