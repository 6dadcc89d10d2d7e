"""The replicated log of one node, with its commit index and applied index (paper §5.3, §5.4).

The log has a stable part in storage and an unstable end in memory. The core hands out unstable
entries for writing and committed entries for applying (see ready.py).
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence

from metastore.node.raft.events import EventKind, Tracer
from metastore.node.raft.model import (
    NO_LIMIT,
    Entry,
    LogLost,
    RaftFailed,
    Snapshot,
    invariant,
    total_bytes,
)
from metastore.node.raft.storage import LogCompacted, LogReader, LogUnavailable, limit_size


class RaftLog:
    """The log of one node. Always last_applied <= applying_index <= commit_index <= last_index.
    While a snapshot is being restored, last_applied and applying_index stay below the index of the
    snapshot.

    `committed_bytes_max` limits the size of the committed entries that were handed out but not yet
    reported as applied."""

    __slots__ = (
        "_applying_bytes",
        "_applying_paused",
        "_committed_bytes_max",
        "_emit",
        "_storage",
        "applying_index",
        "commit_index",
        "last_applied",
        "last_index",
        "unstable",
    )

    def __init__(self, storage: LogReader, committed_bytes_max: int, emit: Tracer) -> None:
        self._storage = storage
        self._committed_bytes_max = committed_bytes_max
        self._emit = emit
        self.last_index = storage.last_index()
        self.unstable = Unstable(self.last_index + 1, emit)
        # Compacted entries have been applied, so they must be committed.
        self.commit_index = storage.first_index() - 1
        self.applying_index = self.commit_index
        self.last_applied = self.commit_index
        self._applying_bytes = 0
        self._applying_paused = False

    # reading

    @property
    def first_index(self) -> int:
        index = self.unstable.maybe_first_index()
        return self._storage.first_index() if index is None else index

    @property
    def last_term(self) -> int:
        return self.term(self.last_index)

    def term(self, index: int) -> int:
        """Returns the term at `index`. The lowest valid index is first_index - 1. Raises
        LogCompacted if `index` is lower, and LogUnavailable if `index` is higher than
        last_index."""
        unstable = self.unstable
        position = index - unstable.offset
        if position >= 0:
            if position < len(unstable.entries):
                return unstable.entries[position].term
            raise LogUnavailable(f"entry {index} is beyond the last entry, {self.last_index}")
        snapshot = unstable.snapshot
        if snapshot is None:
            return self._storage.term(index)
        # Storage may still contain entries that the pending snapshot has removed from the log.
        if index == snapshot.index:
            return snapshot.term
        raise LogCompacted(f"entry {index} is below the first entry, {self.first_index}")

    def term_or_zero(self, index: int) -> int:
        """Returns the term at `index`, or 0 if the log does not contain this index."""
        try:
            return self.term(index)
        except LogCompacted, LogUnavailable:
            return 0

    def match_term(self, index: int, term: int) -> bool:
        """Returns True if the log contains an entry with this index and term."""
        try:
            return self.term(index) == term
        except LogCompacted, LogUnavailable:
            return False

    def is_up_to_date(self, term: int, index: int) -> bool:
        """Returns True if a log that ends with (term, index) is at least as up-to-date as this log
        (paper §5.4.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def slice(self, low: int, high: int, bytes_max: int = NO_LIMIT) -> tuple[Entry, ...]:
        """Returns the entries [low, high), limited to `bytes_max` bytes but always at least one
        entry. Raises LogCompacted if the entry at `low` was compacted. Raises RaftFailed if the
        range goes beyond the last entry."""
        if not low <= high <= self.last_index + 1:
            raise RaftFailed(
                f"no entries {low} to {high - 1} in a log that ends at {self.last_index}"
            )
        offset = self.unstable.offset
        if low < offset and low < self.first_index:
            raise LogCompacted(f"entry {low} is below the first entry, {self.first_index}")
        if low == high:
            return ()
        if low >= offset:
            return tuple(limit_size(self.unstable.slice(low, high), bytes_max))
        cut = min(high, offset)
        stable = tuple(self._storage.entries(low, cut, bytes_max))
        if high <= offset or len(stable) < cut - low:
            return stable
        if bytes_max >= NO_LIMIT:
            return stable + tuple(self.unstable.slice(offset, high))
        rest_max = bytes_max - total_bytes(stable)
        rest = limit_size(self.unstable.slice(offset, high), rest_max)
        # limit_size always returns at least one entry, even if this entry exceeds the limit. The
        # stable part is not empty, so omit such an entry here.
        if rest[0].size_bytes > rest_max:
            return stable
        return stable + tuple(rest)

    def entries(self, low: int, bytes_max: int = NO_LIMIT) -> tuple[Entry, ...]:
        """Returns the entries from `low` to the end, limited to `bytes_max` bytes but always at
        least one entry. Raises LogCompacted if the entry at `low` was compacted."""
        last = self.last_index
        return () if low > last else self.slice(low, last + 1, bytes_max)

    def scan(self, low: int, high: int, page_bytes: int) -> Iterator[Entry]:
        """Yields the entries [low, high), and reads them in pages of at most `page_bytes` bytes or
        one entry. Raises LogCompacted if the entry at `low` was compacted."""
        while low < high:
            page = self.slice(low, high, page_bytes)
            invariant(bool(page), "a page of the log came back empty")
            yield from page
            low += len(page)

    def snapshot(self) -> Snapshot:
        """Returns the pending snapshot, or the snapshot in storage if none is pending. Raises
        LogUnavailable if the storage is still creating its snapshot."""
        return self.unstable.snapshot or self._storage.snapshot()

    # appending

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """Returns the index of the first entry that the log does not contain, or 0 if the log
        contains all entries."""
        if entries and entries[0].index > self.last_index:
            return entries[0].index
        for entry in entries:
            if self.match_term(entry.index, entry.term):
                continue
            if entry.index <= self.last_index:
                self._emit(
                    EventKind.CONFLICT_FOUND,
                    {
                        "index": entry.index,
                        "existing_term": self.term_or_zero(entry.index),
                        "conflicting_term": entry.term,
                    },
                )
            return entry.index
        return 0

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Returns the last (index, term) at or below `index` whose term is not higher than `term`.
        At this position, the log may still agree with another log that has `term` at `index`. The
        returned term is 0 if the log does not contain the position."""
        before_first = self.first_index - 1
        if index < before_first or index > self.last_index:
            return index, 0
        # Terms never decrease along a log, so a binary search can replace the walk back.
        position = bisect_right(range(before_first, index + 1), term, key=self.term)
        found = before_first + position - 1
        return found, self.term_or_zero(found)

    def append(self, entries: Sequence[Entry]) -> int:
        """Appends the entries and returns the new last index. Existing entries from the first new
        index on are removed. Raises RaftFailed if this would remove a committed entry."""
        if not entries:
            return self.last_index
        if entries[0].index <= self.commit_index:
            raise RaftFailed("an append would replace committed entries")
        self.unstable.truncate_and_append(entries)
        self.last_index = entries[-1].index
        return self.last_index

    def maybe_append(
        self, prev_index: int, prev_term: int, leader_commit: int, entries: Sequence[Entry]
    ) -> int | None:
        """Handles the entries of an AppendEntries message (paper §5.3). Returns None if the log
        does not contain (prev_index, prev_term). Otherwise, returns the last index that the message
        covers. Commits no entry after that index, because later entries may come from another
        leader."""
        if not self.match_term(prev_index, prev_term):
            return None
        last_new = prev_index + len(entries)
        conflict = self.find_conflict(entries)
        if conflict:
            # Append only from the conflict on. Otherwise, a late duplicate of a message would
            # remove the entries that came after it.
            if conflict <= self.commit_index:
                raise RaftFailed("a leader's entry conflicts with a committed one")
            self.append(entries[conflict - prev_index - 1 :])
        self.commit_to(min(leader_commit, last_new))
        return last_new

    def restore(self, snapshot: Snapshot) -> None:
        """Replaces the whole log with the snapshot. A snapshot contains only committed state."""
        self._emit(
            EventKind.RESTORE_STARTED,
            {
                "commit": self.commit_index,
                "applied": self.last_applied,
                "applying": self.applying_index,
                "offset": self.unstable.offset,
                "offset_in_progress": self.unstable.offset_in_progress,
                "count": len(self.unstable.entries),
                "index": snapshot.index,
                "term": snapshot.term,
            },
        )
        self.commit_index = self.last_index = snapshot.index
        self.unstable.restore(snapshot)

    # committing

    def commit_to(self, index: int) -> None:
        """Increases commit_index to `index`, and never decreases it. Raises LogLost if `index` is
        beyond the last entry."""
        if index > self.last_index:
            raise LogLost
        self.commit_index = max(self.commit_index, index)

    def maybe_commit(self, index: int, term: int) -> bool:
        """Commits all entries up to and including `index` if `index` is above commit_index and its
        entry has the term `term`. Returns True if commit_index has increased. The leader passes its
        own term, because counting replicas cannot commit entries of earlier terms (paper
        §5.4.2)."""
        if index <= self.commit_index or not term or not self.match_term(index, term):
            return False
        self.commit_to(index)
        return True

    # writing to storage

    @property
    def has_pending_snapshot(self) -> bool:
        """True if a snapshot must still be written or is being written. Until the snapshot is
        durable, no entry may be applied."""
        return self.unstable.snapshot is not None

    # applying

    def _appliable_index(self, allow_unstable: bool) -> int:
        if allow_unstable:
            return self.commit_index
        return min(self.commit_index, self.unstable.offset - 1)

    def has_next_committed(self, allow_unstable: bool) -> bool:
        """Returns True if next_committed would return at least one entry."""
        if self._applying_paused or self.unstable.snapshot is not None:
            return False
        return self.applying_index < self._appliable_index(allow_unstable)

    def next_committed(self, allow_unstable: bool) -> tuple[Entry, ...]:
        """Returns the committed entries that were not handed out before, within the remaining byte
        limit. Entries that may not be durable yet are included only if `allow_unstable` is true."""
        if self.applying_index >= self.commit_index or not self.has_next_committed(allow_unstable):
            return ()
        capacity = self._committed_bytes_max - self._applying_bytes
        if capacity <= 0:
            raise RaftFailed("the byte limit of applying is used up, yet applying is not paused")
        return self.slice(
            self.applying_index + 1, self._appliable_index(allow_unstable) + 1, capacity
        )

    def accept_applying(self, index: int, size_bytes: int, allow_unstable: bool) -> None:
        """Records that the entries up to and including `index` were handed out for applying.
        `size_bytes` is the size of this batch. Applying pauses if the byte limit is reached or has
        cut the batch. The remaining entries then wait until applied_to is called."""
        if index > self.commit_index:
            raise RaftFailed("an uncommitted entry was handed out to be applied")
        self.applying_index = index
        self._applying_bytes += size_bytes
        is_cut = index < self._appliable_index(allow_unstable)
        self._applying_paused = is_cut or self._applying_bytes >= self._committed_bytes_max

    def applied_to(self, index: int, size_bytes: int) -> None:
        """Records that the entries up to and including `index` have been applied. `size_bytes` is
        the total size of the applied entries that were handed out, or 0 for a snapshot."""
        if index > self.commit_index:
            raise RaftFailed("an uncommitted entry was applied")
        if index < self.last_applied:
            raise RaftFailed("last_applied would go backwards")
        self.last_applied = index
        self.applying_index = max(self.applying_index, index)
        self._applying_bytes = max(self._applying_bytes - size_bytes, 0)
        self._applying_paused = self._applying_bytes >= self._committed_bytes_max


class Unstable:
    """The end of the log that may not be durable yet: entries, and at most one received snapshot.

    The entries begin at index `offset`. Those below `offset_in_progress` are being written.
    Always offset <= offset_in_progress <= offset + len(entries)."""

    __slots__ = (
        "_emit",
        "entries",
        "offset",
        "offset_in_progress",
        "snapshot",
        "snapshot_in_progress",
    )

    def __init__(self, offset: int, emit: Tracer) -> None:
        self.offset = offset
        self.offset_in_progress = offset
        self.entries: list[Entry] = []
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False
        self._emit = emit

    def maybe_first_index(self) -> int | None:
        """Returns the first index of the log, or None if no pending snapshot determines it."""
        return None if self.snapshot is None else self.snapshot.index + 1

    def maybe_term(self, index: int) -> int | None:
        """Returns the term at `index`, or None if no unstable entry or pending snapshot has this
        index."""
        position = index - self.offset
        if position >= 0:
            return self.entries[position].term if position < len(self.entries) else None
        if self.snapshot is not None and self.snapshot.index == index:
            return self.snapshot.term
        return None

    @property
    def has_next(self) -> bool:
        """Returns whether entries or a snapshot were not handed out for writing yet."""
        if self.offset_in_progress < self.offset + len(self.entries):
            return True
        return self.snapshot is not None and not self.snapshot_in_progress

    def next_entries(self) -> tuple[Entry, ...]:
        """Returns the entries that were not handed out for writing yet."""
        return tuple(self.entries[self.offset_in_progress - self.offset :])

    def next_snapshot(self) -> Snapshot | None:
        """Returns the pending snapshot. Returns None if there is no snapshot or if it was already
        handed out."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept_in_progress(self) -> None:
        """Records that all entries and the snapshot were handed out for writing."""
        self.offset_in_progress = self.offset + len(self.entries)
        self.snapshot_in_progress = self.snapshot is not None

    def stable_to(self, index: int, term: int) -> None:
        """Records that the entries up to and including `index` are durable. Has no effect if the
        entry at `index` does not have the term `term`. In that case, the entry was replaced after
        the confirmed write had started."""
        own_term = self.maybe_term(index)
        if own_term is None:
            self._emit(EventKind.STABLE_ENTRY_MISSING, {"index": index})
            return
        if index < self.offset:
            return  # the index belongs to the pending snapshot; see `stable_snapshot_to`
        if own_term != term:
            fields = {"index": index, "term": term, "own_term": own_term}
            self._emit(EventKind.STABLE_ENTRY_MISMATCHED, fields)
            return
        del self.entries[: index + 1 - self.offset]
        self.offset = index + 1
        # A truncation may have lowered offset_in_progress below entries that this write confirms.
        self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snapshot_to(self, index: int) -> None:
        """Records that the snapshot at `index` is durable and in the state machine. Has no effect
        if the pending snapshot has another index."""
        if self.snapshot is not None and self.snapshot.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        """Replaces all entries with the snapshot."""
        self.offset = snapshot.index + 1
        self.offset_in_progress = self.offset
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def truncate_and_append(self, entries: Sequence[Entry]) -> None:
        """Appends the entries after removing all existing entries from the first new index on.
        Lowers offset_in_progress if necessary, so that replaced positions are written again."""
        first = entries[0].index
        end = self.offset + len(self.entries)
        if first == end:
            self.entries.extend(entries)
            return
        if first > end:
            raise RaftFailed("an append would leave a gap in the unstable log")
        if first <= self.offset:
            self._emit(EventKind.UNSTABLE_REPLACED, {"index": first})
            self.entries = list(entries)
            self.offset = first
            self.offset_in_progress = first
            return
        self._emit(EventKind.UNSTABLE_TRUNCATED, {"index": first})
        del self.entries[first - self.offset :]
        self.entries.extend(entries)
        self.offset_in_progress = min(self.offset_in_progress, first)

    def slice(self, low: int, high: int) -> Sequence[Entry]:
        """Returns the entries [low, high). Raises RaftFailed if the unstable log does not contain
        all of them."""
        if not self.offset <= low <= high <= self.offset + len(self.entries):
            raise RaftFailed("requested entries are outside the unstable log")
        return self.entries[low - self.offset : high - self.offset]
