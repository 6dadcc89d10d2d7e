"""The values and errors that a node and an engine exchange, and the reference to Raft.

Engines import nothing from `node`. The types of the node match these protocols structurally.
"""

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from msgspec import Struct

from metastore.engines.records import KeyValue
from metastore.transport.protocol.raft_status import RaftStatus as RaftStatus


@runtime_checkable
class RaftNode(Protocol):
    """The methods of the Raft node that its store may call. The methods never block."""

    def status(self) -> RaftStatus: ...
    def term(self) -> int: ...
    def leader(self) -> int: ...
    def state(self) -> str: ...


class LogEntry(Protocol):
    """The attributes of a Raft log entry. The log stores `data` unchanged."""

    @property
    def term(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def type(self) -> int: ...
    @property
    def data(self) -> bytes: ...


class LogRecord(Struct, frozen=True):
    """A log entry that DurableLog.recover returns."""

    term: int
    index: int
    type: int
    data: bytes


class SnapshotMeta(Struct, frozen=True):
    """Identifies a snapshot of the state after the entry at `index`.

    `configuration` is the cluster configuration at this index, as bytes that engines do not decode.
    """

    index: int = 0
    term: int = 0
    configuration: bytes = b""


class RecoveredLog(Struct, frozen=True):
    """The durable content of a Raft log.

    `hard_state` is (term, voted_for, commit_index). `entries` follow the index of `snapshot`."""

    hard_state: tuple[int, int, int] = (0, 0, 0)
    snapshot: SnapshotMeta = SnapshotMeta()
    entries: Sequence[LogRecord] = ()
    warnings: Sequence[str] = ()  # e.g. "truncated a torn record of 17 bytes at FILE: byte 512"
    durable_commit_index: int = 0  # the commit index on disk; can exceed the last entry's index
    has_obsolete_files: bool = False  # True if the log directory was copied over an older copy


class StorageFailed(Exception):
    """Raised when a write or a sync failed. The message contains the operation and the path.

    The storage accepts no further calls, and the node must stop."""


class StorageDamaged(Exception):
    """Raised for damaged data, except for a torn record at the end of the log.

    The node must not start. The message contains the file and the offset."""


class FromLaterRelease(StorageDamaged):
    """Raised for data that only a later release can read.

    The data is probably intact, so no message about it may advise replacing it."""

    def __init__(self, what: object, why: object) -> None:
        super().__init__(
            f"{what} was written by a later release and cannot be read ({why}); keep the data, "
            "and upgrade MetaStore"
        )


def check_format(what: object, found: int, supported: int) -> None:
    """Raises FromLaterRelease if the format version `found` is higher than the `supported` one, and
    ValueError if it is lower."""
    why = f"it has format {found}, and this release reads format {supported}"
    if found > supported:
        raise FromLaterRelease(what, why)
    if found < supported:
        raise ValueError(why)


class EntryUnreadable(FromLaterRelease):
    """Raised for a log entry that this release cannot decode.

    The node that proposed the entry can decode it and applies it. If this node skipped the entry,
    its state would differ from the other replicas. The node must stop. After an upgrade, the node
    continues with this entry."""

    def __init__(self, entry: LogEntry, why: object) -> None:
        super().__init__(f"entry {entry.index} of term {entry.term}", why)


class Applied(Struct, frozen=True):
    """The replies to the requests of one applied entry, in the order of the requests.

    Each reply is encoded by schema.encode_results."""

    index: int
    replies: Sequence[bytes]


type Event = tuple[KeyValue, KeyValue | None]
"""(new version, previous live version or None). After a delete, the new version is a tombstone."""

type KeySpan = tuple[bytes, bytes]
"""The keys from the first to the last one, both included."""


class LeaseChange(Struct, frozen=True):
    """A change that the lease clock of the node must process, in the order of application.

    `ttl_s` is 0 if the lease no longer exists. Otherwise, the lease expires `ttl_s` seconds after
    the clock has received this change."""

    lease: int
    ttl_s: int
