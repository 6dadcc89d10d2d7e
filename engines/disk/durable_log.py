"""The durable Raft log: the rules that are the same for all engines.

Entries are validated before they are written, because recovery would refuse a log that is out of
order. A failed write or sync is never retried, because the content of the disk is then unknown.
"""

from abc import ABC, abstractmethod
from array import array
from bisect import bisect_right
from collections.abc import Sequence

from metastore.engines.contract import (
    LogEntry,
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageFailed,
)

ENTRY_BYTES_MAX = 255 << 20


class DurableLog(ABC):
    """`append` writes, and `sync` makes the written data durable.

    After recovery, only the disk thread may use the log. Once a method has failed with
    StorageFailed, every later call raises it too."""

    def __init__(self) -> None:
        self._snapshot = SnapshotMeta()
        self._terms = TermRuns(0, 0)
        self._failure: str | None = "the log has not been recovered yet"

    @abstractmethod
    def recover(self) -> RecoveredLog:
        """Repairs the effects of a crash, and returns the content, which is then durable. Must be
        called once, before other methods. Raises StorageDamaged if the log is damaged."""

    def remove_obsolete(self) -> None:  # noqa: B027 - optional; RocksDB needs no override
        """Removes the files that `recover` did not need. The caller must first have checked that
        the store has the snapshot at which the log begins. Raises StorageFailed."""

    def append(
        self,
        entries: Sequence[LogEntry],
        hard_state: tuple[int, int, int] | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        """Writes the given entries, hard state and snapshot metadata.

        The new entries replace all existing entries from the first new index on. A snapshot
        replaces all entries up to and including its index. If the log has no entry with the index
        and term of the snapshot, the snapshot also replaces all later entries. Raises ValueError if
        the entries do not continue the log."""
        self._refuse_if_failed()
        check_order(entries, snapshot, self._snapshot.index, self._terms)
        if snapshot is not None and snapshot.index <= self._snapshot.index:
            snapshot = None
        try:
            self._append(entries, hard_state, snapshot)
        except Exception as error:
            raise self._failed("appending to", error) from error

    def sync(self) -> None:
        self._refuse_if_failed()
        try:
            self._sync()
        except Exception as error:
            raise self._failed("syncing", error) from error

    def compact(self, snapshot: SnapshotMeta) -> None:
        """Durably stores the position of a snapshot, and releases the entries that it covers. Does
        nothing if the log already has this snapshot or a newer one."""
        self._refuse_if_failed()
        if snapshot.index <= self._snapshot.index:
            return
        try:
            self._compact(snapshot)
        except Exception as error:
            raise self._failed("compacting", error) from error

    def close(self) -> None:
        """Closes the log without a sync."""
        self._failure = self._failure or "the log is closed"

    @abstractmethod
    def size_bytes(self) -> int: ...

    @abstractmethod
    def _append(
        self,
        entries: Sequence[LogEntry],
        hard_state: tuple[int, int, int] | None,
        snapshot: SnapshotMeta | None,
    ) -> None: ...

    @abstractmethod
    def _sync(self) -> None: ...

    @abstractmethod
    def _compact(self, snapshot: SnapshotMeta) -> None: ...

    def _location(self) -> str:
        return "the log"

    def _refuse_if_failed(self) -> None:
        if self._failure is not None:
            raise StorageFailed(self._failure)

    def _failed(self, doing: str, error: Exception) -> StorageFailed:
        """Returns the error to raise, and makes the log refuse all later calls."""
        self._failure = f"{doing} {self._location()}: {error}"
        return StorageFailed(self._failure)


def recovered_log(
    hard_state: tuple[int, int, int],
    snapshot: SnapshotMeta,
    entries: Sequence[LogRecord],
    *warnings: str,
) -> RecoveredLog:
    """Returns the content of a log, with a commit index that lies within the log."""
    term, voted_for, commit = hard_state
    last_index = snapshot.index + len(entries)
    if commit > last_index:
        warnings += (
            f"commit index {commit} is past the end of the log and was lowered to {last_index}",
        )
    # All entries in a snapshot are committed, even if the stored commit index is lower.
    clamped = max(min(commit, last_index), snapshot.index)
    return RecoveredLog((term, voted_for, clamped), snapshot, tuple(entries), warnings, commit)


class TermRuns:
    """The terms of all log entries, stored as runs (first index, term).

    Even a long log has only a few runs. The first run begins at the snapshot below the log."""

    def __init__(self, base_index: int, base_term: int) -> None:
        self._first = array("Q", [base_index])
        self._term = array("Q", [base_term])
        self.last_index = base_index

    def append(self, index: int, term: int) -> None:
        """Adds the term of an entry.

        If `index` is in the log already, the entry replaces the old one and all later entries."""
        while len(self._first) > 1 and self._first[-1] >= index:
            self._first.pop()
            self._term.pop()
        if term != self._term[-1]:
            self._first.append(index)
            self._term.append(term)
        self.last_index = index

    def term_or_none(self, index: int) -> int | None:
        if not self._first[0] <= index <= self.last_index:
            return None
        return self._term[bisect_right(self._first, index) - 1]

    def start_at(self, index: int, term: int) -> None:
        """Removes the terms before `index`.

        The log must contain an entry with this index and term."""
        run = bisect_right(self._first, index) - 1
        self._first = array("Q", [index]) + self._first[run + 1 :]
        self._term = array("Q", [term]) + self._term[run + 1 :]


def check_order(
    entries: Sequence[LogEntry], snapshot: SnapshotMeta | None, base: int, terms: TermRuns
) -> None:
    """Checks whether the entries and the snapshot can be appended to a log.

    `terms` are the terms of the log, and `base` is the index of the snapshot below it. Raises
    ValueError if an index leaves a gap or is covered by the snapshot. Also raises ValueError if a
    term decreases, or if the data of an entry has more than ENTRY_BYTES_MAX bytes."""
    last, term = terms.last_index, 0
    if snapshot is not None and snapshot.index > base:
        kept = terms.term_or_none(snapshot.index) == snapshot.term
        base, last = snapshot.index, last if kept else snapshot.index
        term = snapshot.term
    for entry in entries:
        if not base < entry.index <= last + 1:
            raise ValueError(
                f"cannot append entry {entry.index} to a log that spans {base + 1} to {last}"
            )
        term = term or terms.term_or_none(entry.index - 1) or 0
        if entry.term < term:
            raise ValueError(
                f"entry {entry.index} has term {entry.term}, lower than the previous term {term}"
            )
        if len(entry.data) > ENTRY_BYTES_MAX:
            raise ValueError(f"entry {entry.index} has {len(entry.data)} bytes")
        last, term = entry.index, entry.term
