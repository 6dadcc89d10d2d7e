"""The interface through which the core reads the durable log, and an in-memory implementation.

A node keeps a `MemoryStorage` as a copy of its durable log. The core only reads the storage, and
the owner of the storage writes to it.
"""

from collections.abc import Sequence
from typing import Protocol

from metastore.node.raft.model import (
    NO_LIMIT,
    ConfigurationState,
    Entry,
    HardState,
    RaftFailed,
    Snapshot,
    invariant,
)


class LogCompacted(Exception):
    """Raised if the entry was removed by compaction. Only a snapshot can replace such an entry."""


class LogUnavailable(Exception):
    """Raised if the entry is beyond the last one, or if the requested data is temporarily
    unavailable."""


class SnapshotOutOfDate(Exception):
    """Raised if the storage already contains a snapshot that is at least as new."""


class LogReader(Protocol):
    """Read access to the stable log. The log contains the entries from first_index() to
    last_index(), and the term of the position just before the first entry."""

    def initial_state(self) -> tuple[HardState, ConfigurationState]:
        """Returns the hard state and the configuration that were stored when the node stopped. Both
        are empty for a new node."""

    def first_index(self) -> int:
        """Returns the index of the first available entry, or last_index() + 1 if there is none."""

    def last_index(self) -> int:
        """Returns the index of the last entry, or first_index() - 1 if there is no entry."""

    def term(self, index: int) -> int:
        """Returns the term at `index`. The lowest valid index is first_index() - 1. Raises
        LogCompacted if `index` is lower, and LogUnavailable if `index` is higher than
        last_index()."""

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """Returns the entries [low, high), limited to `bytes_max` bytes but always at least one
        entry. Raises LogCompacted if the entry at `low` was compacted. Raises LogUnavailable if the
        entries cannot be read at the moment."""

    def snapshot(self) -> Snapshot:
        """Returns the newest snapshot. Raises LogUnavailable while a snapshot is being created."""


def limit_size(entries: Sequence[Entry], bytes_max: int) -> Sequence[Entry]:
    """Returns the longest prefix of `entries` with at most `bytes_max` bytes, but always includes
    the first entry. A limit smaller than one entry must only slow down the log, not stop it."""
    if bytes_max >= NO_LIMIT or len(entries) <= 1:
        return entries
    total = 0
    for position, entry in enumerate(entries):
        total += entry.size_bytes
        if total > bytes_max and position:
            return entries[:position]
    return entries


class MemoryStorage:
    """A LogReader in memory. Its owner writes with append, apply_snapshot, compact and the setters.

    The cost of an append depends on the size of the batch. The cost of a compaction depends on the
    number of removed entries, plus one shift of the remaining pointers."""

    __slots__ = (
        "_before",
        "_before_term",
        "_configuration",
        "_entries",
        "_hard_state",
        "_snapshot",
    )

    def __init__(self) -> None:
        # Index and term of the position just before the first entry. Compaction keeps only these
        # two values of the removed entries.
        self._before = 0
        self._before_term = 0
        self._entries: list[Entry] = []
        self._hard_state = HardState()
        # Stored separately: after a restart, this configuration can be newer than the snapshot's
        # one.
        self._configuration = ConfigurationState()
        self._snapshot = Snapshot()

    def initial_state(self) -> tuple[HardState, ConfigurationState]:
        return self._hard_state, self._configuration

    def first_index(self) -> int:
        return self._before + 1

    def last_index(self) -> int:
        return self._before + len(self._entries)

    def term(self, index: int) -> int:
        position = index - self._before - 1
        if position < 0:
            if position == -1:
                return self._before_term
            raise LogCompacted(f"entry {index} is compacted through {self._before}")
        if position >= len(self._entries):
            raise LogUnavailable(f"entry {index} is beyond the last entry, {self.last_index()}")
        return self._entries[position].term

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        if low <= self._before:
            raise LogCompacted(f"entry {low} is compacted through {self._before}")
        start = self._before + 1
        if high > start + len(self._entries):
            raise RaftFailed("requested entries are beyond the last stable entry")
        return limit_size(self._entries[low - start : high - start], bytes_max)

    def snapshot(self) -> Snapshot:
        return self._snapshot

    def set_hard_state(self, state: HardState) -> None:
        self._hard_state = state

    def set_configuration(self, state: ConfigurationState) -> None:
        """Sets the current configuration, which initial_state() returns. The configuration in the
        snapshot does not change."""
        self._configuration = state

    def append(self, entries: Sequence[Entry]) -> None:
        """Appends contiguous entries. Existing entries from the first new index on are removed.
        Entries at compacted indexes are skipped. Raises RaftFailed if the entries would leave a
        gap."""
        if not entries:
            return
        first, last = entries[0].index, entries[-1].index
        if last - first != len(entries) - 1:
            raise RaftFailed("appended entries are not contiguous")
        if last <= self._before:
            return
        if first <= self._before:
            entries = entries[self._before + 1 - first :]
            first = self._before + 1
        position = first - self._before - 1
        if position > len(self._entries):
            raise RaftFailed("an append would leave a gap in the stable log")
        del self._entries[position:]
        self._entries.extend(entries)

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replaces the whole log with the snapshot. An empty storage also accepts a snapshot with
        index 0, which sets the initial configuration. Raises SnapshotOutOfDate if the storage
        contains a snapshot that is at least as new, or if the log was compacted beyond
        `snapshot`."""
        is_first = not snapshot.index and not self.last_index()
        if not is_first and snapshot.index <= max(self._snapshot.index, self._before - 1):
            raise SnapshotOutOfDate(f"snapshot {snapshot.index} is older than the stored snapshot")
        self._snapshot = snapshot
        self._configuration = snapshot.configuration
        self._before, self._before_term = snapshot.index, snapshot.term
        self._entries = []

    def compact(self, index: int) -> None:
        """Removes the entries up to and including `index`. Raises LogCompacted if they were already
        removed."""
        if index <= self._before:
            raise LogCompacted(f"entry {index} is compacted through {self._before}")
        invariant(index <= self.last_index(), "compaction beyond the last stable entry")
        self._before_term = self.term(index)
        del self._entries[: index - self._before]
        self._before = index
