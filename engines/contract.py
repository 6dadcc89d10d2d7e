"""The interface between a node and an engine: the Store, the Raft log, the reference to Raft.

This module contains only protocols and plain values. Engines import nothing from `node`; the types
of the node match these protocols structurally.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol, TypeAlias, runtime_checkable

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.reading.response_budget import ResponseBudget
from metastore.engines.records import KeyValue, Sliced
from metastore.transport.protocol.raft_status import RaftStatus as RaftStatus
from metastore.transport.protocol.schema import Operation, Result

STANDALONE = "standalone"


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


@quick_dataclass(frozen=True, slots=True)
class LogRecord:
    """A log entry that DurableLog.recover returns."""

    term: int
    index: int
    type: int
    data: bytes


@quick_dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """Identifies a snapshot of the state after the entry at `index`.

    `configuration` is the cluster configuration at this index, as bytes that engines do not decode.
    """

    index: int = 0
    term: int = 0
    configuration: bytes = b""


@quick_dataclass(frozen=True, slots=True)
class RecoveredLog:
    """The durable content of a Raft log.

    `hard_state` is (term, voted_for, commit_index). `entries` follow the index of `snapshot`."""

    hard_state: tuple[int, int, int] = (0, 0, 0)
    snapshot: SnapshotMeta = SnapshotMeta()
    entries: Sequence[LogRecord] = ()
    warnings: Sequence[str] = ()  # e.g. "cut a torn record of 17 bytes at FILE:OFFSET"
    committed_once: int = 0  # the commit index on disk; can be higher than the last entry


class StorageFailed(Exception):
    """Raised when a write or a sync failed. The message contains the operation and the path.

    The storage accepts no further calls, and the node must stop."""


class StorageDamaged(Exception):
    """Raised for damaged data, except for a torn record at the end of the log.

    The node must not start. The message contains the file and the offset."""


class EntryUnreadable(StorageDamaged):
    """Raised for a log entry that this release cannot decode.

    The node that proposed the entry can decode it and applies it. If this node skipped the entry,
    its state would differ from the other replicas. The node must stop. After an upgrade, the node
    continues with this entry."""

    def __init__(self, entry: LogEntry, why: object) -> None:
        super().__init__(
            f"entry {entry.index} of term {entry.term} was written by a later release, this one "
            f"cannot read it ({why}); nothing is lost: upgrade this node and start it again"
        )


class DurableLog(Protocol):
    """The durable Raft log. `append` writes, and `sync` makes the written data durable.

    After recovery, only one thread may use the log: the disk thread. After the first failure, every
    later call raises StorageFailed."""

    def recover(self) -> RecoveredLog:
        """Returns the durable content. Must be called once after opening, before other methods."""
        ...

    def append(
        self,
        entries: Sequence[LogEntry],
        hard_state: tuple[int, int, int] | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        """Writes the given entries, hard state and snapshot metadata.

        The new entries replace all existing entries from the first new index on. A snapshot
        replaces all entries up to and including its index. If the log has no entry with the index
        and term of the snapshot, the snapshot also replaces all later entries."""
        ...

    def sync(self) -> None: ...

    def compact(self, snapshot: SnapshotMeta) -> None:
        """Releases the entries up to and including snapshot.index.

        A log that consists of segments deletes only whole segments."""
        ...

    def size_bytes(self) -> int: ...

    def close(self) -> None: ...


@quick_dataclass(frozen=True, slots=True)
class Applied:
    """The replies to the requests of one applied entry, in the order of the requests.

    Each reply is encoded by schema.encode_results."""

    index: int
    replies: Sequence[bytes]


Event: TypeAlias = tuple[KeyValue, KeyValue | None]
"""(new version, previous live version or None). After a delete, the new version is a tombstone."""

KeySpan: TypeAlias = tuple[bytes, bytes]
"""The keys from the first to the last one, both included."""


@quick_dataclass(frozen=True, slots=True)
class LeaseChange:
    """A change that the lease clock of the node must process, in the order of application.

    `ttl_s` is 0 if the lease no longer exists. Otherwise, the lease expires `ttl_s` seconds after
    the clock has received this change."""

    lease: int
    ttl_s: int


class Store(Protocol):
    """The replicated state of one node.

    Only the loop thread may call a method, unless the docstring of the method allows others."""

    def set_raft_node(self, node: RaftNode) -> None: ...
    def get_raft_status(self) -> RaftStatus:
        """Returns the Raft status of the node. Any thread may call this method."""
        ...

    @property
    def applied(self) -> SnapshotMeta:
        """The index and term of the last applied entry, and the configuration at this index."""
        ...

    @property
    def last_applied(self) -> int: ...
    @property
    def revision(self) -> int: ...
    @property
    def compacted_revision(self) -> int: ...
    @property
    def key_count(self) -> int: ...
    @property
    def size_bytes(self) -> int:
        """The size of all versions: keys, values and overhead."""
        ...

    @property
    def live_bytes(self) -> int:
        """The part of `size_bytes` that the current versions of the existing keys take."""
        ...

    @property
    def write_counts(self) -> tuple[int, int]:
        """The puts and the deletes since this store was opened or has installed a snapshot."""
        ...

    @property
    def alarms(self) -> Sequence[int]:
        """The active alarms of the whole cluster."""
        ...

    def cost_of(self, operations: Sequence[Operation]) -> float:
        """Returns how much a write would read from the current state, as a share of the limits in
        admission.py. The result is infinite if the write exceeds a limit."""
        ...

    @property
    def fenced(self) -> Sequence[tuple[int, int]]:
        """The replicas whose state differs from the others, as pairs (node id, directory id)."""
        ...

    def apply(self, entries: Sequence[LogEntry]) -> Sequence[Applied]:
        """Applies committed NORMAL entries in index order and returns the replies.

        Each entry must be applied exactly once. The result is deterministic. An entry with empty
        `data` has no requests; a new leader appends such an entry. An operation that cannot be
        carried out gets an error as its result. Raises EntryUnreadable if an entry cannot be
        decoded, because malformed requests are refused before they reach the log."""
        ...

    def apply_in_slices(
        self, entries: Sequence[LogEntry], slice_keys: int
    ) -> Sliced[Sequence[Applied]]:
        """Does the same as `apply`, but pauses whenever about `slice_keys` keys were deleted."""
        ...

    @property
    def is_busy(self) -> bool:
        """Whether `apply_in_slices` has paused, so that the state contains a part of a delete.

        `revision`, `key_count`, the sizes, `history` and the events then show the state before
        the entries. `compact_step` does nothing. Methods that would show or replace the current
        state raise StorageFailed. If the store is closed meanwhile, no part of the delete stays."""
        ...

    def skip(self, index: int, term: int, configuration: bytes) -> None:
        """Marks an entry that the store does not process (a configuration change) as applied.

        `configuration` is the cluster configuration after this entry."""
        ...

    def read(self, request: bytes, room: ResponseBudget | None = None) -> bytes:
        """Returns the reply to a read-only request (schema.is_read_only) from the current state.

        HASH gets an error, because a hash takes too long; use `hash_at`. Raises AnswerTooLarge if
        the request reads more than `room` allows.
        """
        ...

    def hash_at(self, revision: int, done: Callable[[bytes], None]) -> None:
        """Computes the reply to HASH for the state at the time of the call, on another thread.

        The other thread calls `done` with the reply, which is encoded by schema.encode_results.
        `revision` 0 means the newest revision."""
        ...

    def report_digests(self, report: Callable[[Any], None]) -> None:
        """Sets the function that receives the Digest (digests.py) for each applied CHECK.

        The digest covers the state after the entry with the CHECK. Another thread computes the
        digest and calls `report`. A CHECK is ignored if the previous digest is not finished."""
        ...

    # Changes, for watches and for the lease clock

    def collect_events(self, wanted: bool) -> None:
        """Starts or stops keeping events for `take_events`."""
        ...

    def take_events(self) -> tuple[Sequence[Event], KeySpan | None]:
        """Returns the events since the last call, in order. Events of one revision are adjacent.

        After a large delete, also returns the keys for which only `history` has all events."""
        ...

    def take_lease_changes(self) -> Sequence[LeaseChange]:
        """Returns the changes since the last call.

        After the store was opened or a snapshot was installed, the changes include every existing
        lease."""
        ...

    def set_lease_clock(self, remaining_s: Callable[[int], int]) -> None:
        """Sets the function that returns the remaining seconds of a lease.

        `read` calls this function for LEASE_TIME_TO_LIVE."""
        ...

    def lease_renewed_at(self, lease: int) -> int:
        """Returns the index of the entry that granted the lease or last renewed it, or 0 if none.

        The leader puts this index into LEASE_EXPIRE. If the lease is renewed before LEASE_EXPIRE is
        applied, the index no longer matches and the lease stays."""
        ...

    def granted_ttl_s(self, lease: int) -> int:
        """Returns the TTL of a lease that only LEASE_REVOKE or LEASE_EXPIRE can end. Returns 0 for
        an unknown lease, and for the lease of a key with a TTL."""
        ...

    def lease_keys(self, lease: int) -> Sequence[bytes]:
        """Returns the keys that are deleted when the lease ends, in ascending order.

        The result is not a copy. It is valid until the next entry is applied."""
        ...

    def user_of_token(self, key: str) -> str | None:
        """Returns the user of the token with this public key (Z85), or None if the applied state
        has no such token. Any thread may call this method."""
        ...

    @property
    def auth_revision(self) -> int:
        """A number that grows with each change of users, roles and tokens."""
        ...

    def refusal_or_none(self, header: Operation, operations: Sequence[Operation]) -> Result | None:
        """Returns the error that the operations would get now because of the user in the header
        (auth_ops.py), or None if they are allowed. Also works while the store is busy."""
        ...

    def history(self, first: int, last: int, skipped: int = 0) -> Iterator[Event]:
        """Yields the events with first <= revision <= last, without the first `skipped` events of
        the revision `first`.

        `first` must be at least `compacted_revision`. No entry may be applied while the iterator is
        in use. The previous version in an event is None if compaction removed that version."""
        ...

    def compact_step(self, changes_max: int) -> bool:
        """Compacts up to `changes_max` changes physically. Returns whether more work is left.

        An engine may do nothing while a snapshot, a hash or a digest is computed. The method then
        still returns whether work is left."""
        ...

    # Snapshots

    def save_snapshot(
        self, done: Callable[[Exception | None], None], may_be_slow: Callable[[], bool] = ...
    ) -> SnapshotMeta:
        """Starts to save a snapshot of the current state and returns its metadata.

        Another thread writes the snapshot under a temporary name, renames it, syncs the directory
        and calls `done`. The argument of `done` is the error, or None. Entries can be applied
        meanwhile. While `may_be_slow` returns True, that thread may work slowly to leave the
        processor to requests. Raises ValueError if another snapshot is still being saved."""
        ...

    def latest_snapshot(self) -> SnapshotMeta | None: ...

    def export_snapshot(self, meta: SnapshotMeta) -> Path:
        """Returns the path of the complete snapshot file (snapshot_format.py).

        The file is for a peer or a backup. Any thread except the loop thread may call this method,
        because the file may have to be written first. Raises FileNotFoundError if the snapshot does
        not exist or its file is damaged. `latest_snapshot` then no longer returns this snapshot."""
        ...

    def prepare_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        """Verifies a received snapshot file and loads it without changing the current state.

        One thread at a time may call this method, but not the loop thread. Raises StorageDamaged if
        the file is damaged or contains another snapshot. Raises StorageFailed if a file operation
        fails."""
        ...

    def discard_prepared(self) -> None:
        """Frees a prepared snapshot that will not be installed. Does nothing without one."""
        ...

    def install_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        """Durably replaces the current state by a prepared snapshot, in one short step.

        After a crash, the store has either the old or the new state. Raises the same exceptions as
        `prepare_snapshot`, and ValueError if the snapshot is older than the current state."""
        ...

    def scan(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields all keys and values that exist at the time of the call, in key order."""
        ...

    def close(self) -> None: ...
