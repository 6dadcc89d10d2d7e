"""Messages to other nodes, to the storage threads and to the node itself, one frozen class each.

This module contains only values. `name` is the name of the message in the conformance files and in
logs. Local messages are never sent over the network.
"""

from typing import ClassVar

from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.raft.model import NO_NODE, Entry, HardState, Snapshot

_NO_SNAPSHOT = Snapshot()


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    name: ClassVar[str] = ""
    sender: int = NO_NODE
    to: int = NO_NODE
    term: int = 0


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class Campaign(Message):
    """A local message that starts an election immediately."""

    name: ClassVar[str] = "MsgHup"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class SendHeartbeats(Message):
    """A local message that makes the leader send its heartbeats."""

    name: ClassVar[str] = "MsgBeat"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class CheckQuorum(Message):
    """A local message that makes the leader check whether a quorum has replied since the last
    check."""

    name: ClassVar[str] = "MsgCheckQuorum"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class Propose(Message):
    """Entries that the leader must append. The `index` and `term` of the entries are not set yet.
    The `term` of this message stays 0. `sender` is 0 if this node made the proposal."""

    name: ClassVar[str] = "MsgProp"
    entries: tuple[Entry, ...] = ()


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class AppendEntries(Message):
    name: ClassVar[str] = "MsgApp"
    prev_log_index: int = 0
    prev_log_term: int = 0
    entries: tuple[Entry, ...] = ()
    commit_index: int = 0


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class AppendEntriesReply(Message):
    """The reply to AppendEntries or InstallSnapshot. If `rejected` is false, the follower's log
    matches the leader's log up to `index`. If `rejected` is true, `index` is the rejected
    prev_log_index. `hint_index` and `hint_term` then name the last entry at which both logs may
    agree."""

    name: ClassVar[str] = "MsgAppResp"
    index: int = 0
    rejected: bool = False
    hint_index: int = 0
    hint_term: int = 0


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class RequestVote(Message):
    name: ClassVar[str] = "MsgVote"
    last_log_index: int = 0
    last_log_term: int = 0
    forced: bool = False  # true in a leadership transfer; voters then ignore the leader lease


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class RequestPreVote(Message):
    name: ClassVar[str] = "MsgPreVote"
    last_log_index: int = 0
    last_log_term: int = 0
    forced: bool = False


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class RequestVoteReply(Message):
    name: ClassVar[str] = "MsgVoteResp"
    rejected: bool = False


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class RequestPreVoteReply(Message):
    name: ClassVar[str] = "MsgPreVoteResp"
    rejected: bool = False


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class InstallSnapshot(Message):
    name: ClassVar[str] = "MsgSnap"
    snapshot: Snapshot = _NO_SNAPSHOT


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat(Message):
    """A heartbeat of the leader. `read_sequence` is the newest number in the leader's ReadQueue, or
    0 if no read or lease needs a confirmation. The follower returns this number in its reply, which
    also confirms all earlier numbers.

    With `asks_for_promise`, the reply renews the leader's lease, and the follower elects no other
    leader for its own election timeout. `successors` is the order of succession.py."""

    name: ClassVar[str] = "MsgHeartbeat"
    commit_index: int = 0
    read_sequence: int = 0
    asks_for_promise: bool = False
    successors: tuple[int, ...] = ()


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatReply(Message):
    """`promise_ms` is the time in which the follower certainly elects no other leader. It is 0 if
    the heartbeat did not ask for a promise."""

    name: ClassVar[str] = "MsgHeartbeatResp"
    read_sequence: int = 0
    promise_ms: int = 0


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class ReportUnreachable(Message):
    """A local report that the last message to the node `sender` was not delivered."""

    name: ClassVar[str] = "MsgUnreachable"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class ReportSnapshot(Message):
    """A local report that the snapshot transfer to the node `sender` has ended. `rejected` is true
    if the transfer failed."""

    name: ClassVar[str] = "MsgSnapStatus"
    rejected: bool = False


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class TransferLeadership(Message):
    """A request to transfer leadership. `sender` is the id of the intended new leader."""

    name: ClassVar[str] = "MsgTransferLeader"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class TimeoutNow(Message):
    name: ClassVar[str] = "MsgTimeoutNow"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class ForgetLeader(Message):
    """Only for etcd's scenario files. A node uses succession.py."""

    name: ClassVar[str] = "MsgForgetLeader"


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class ReadIndex(Message):
    """A request for the read index of a linearizable read. `term` stays 0. `context` is chosen by
    the caller and identifies the read."""

    name: ClassVar[str] = "MsgReadIndex"
    context: bytes = b""


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class ReadIndexReply(Message):
    name: ClassVar[str] = "MsgReadIndexResp"
    read_index: int = 0
    context: bytes = b""


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class StorageAppend(Message):
    """An instruction to the append thread. The thread first makes the snapshot and the entries
    durable, then the hard state. After that, the thread sends `responses`. `hard_state` is None if
    the hard state has not changed."""

    name: ClassVar[str] = "MsgStorageAppend"
    entries: tuple[Entry, ...] = ()
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    responses: tuple["Message", ...] = ()


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class StorageAppendReply(Message):
    """The append thread's reply to StorageAppend. If the log still contains the entry (`index`,
    `log_term`), all entries up to `index` are durable. `index` is 0 if the reply covers no
    entries."""

    name: ClassVar[str] = "MsgStorageAppendResp"
    index: int = 0
    log_term: int = 0
    snapshot: Snapshot | None = None


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class StorageApply(Message):
    name: ClassVar[str] = "MsgStorageApply"
    entries: tuple[Entry, ...] = ()
    responses: tuple["Message", ...] = ()


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class StorageApplyReply(Message):
    name: ClassVar[str] = "MsgStorageApplyResp"
    entries: tuple[Entry, ...] = ()


# A constructor is compiled at its first use. For these classes, that would be during a failover.
for _kind in (
    Campaign,
    RequestPreVote,
    RequestPreVoteReply,
    RequestVote,
    RequestVoteReply,
    ReportUnreachable,
    Propose,
    AppendEntries,
    AppendEntriesReply,
):
    _kind()
