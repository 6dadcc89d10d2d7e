"""Checks that entries fit a Raft log before an engine appends them.

This module accesses no files. The check exists because recovery refuses a log with a wrong order,
so such entries must never be written.
"""

from array import array
from bisect import bisect_right
from collections.abc import Sequence

from metastore.engines.contract import LogEntry, SnapshotMeta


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
    entries: Sequence[LogEntry],
    snapshot: SnapshotMeta | None,
    base: int,
    terms: TermRuns,
    data_bytes_max: int,
) -> None:
    """Checks whether the entries and the snapshot can be appended to a log.

    `terms` are the terms of the log, and `base` is the index of the snapshot below it. Raises
    ValueError if an index leaves a gap or is covered by the snapshot. Also raises ValueError if a
    term decreases, or if the data of an entry has more than `data_bytes_max` bytes."""
    last, term = terms.last_index, 0
    if snapshot is not None and snapshot.index > base:
        kept = terms.term_or_none(snapshot.index) == snapshot.term
        base, last = snapshot.index, last if kept else snapshot.index
        term = snapshot.term
    for entry in entries:
        if not base < entry.index <= last + 1:
            raise ValueError(f"entry {entry.index} does not fit a log of {base + 1} to {last}")
        term = term or terms.term_or_none(entry.index - 1) or 0
        if entry.term < term:
            raise ValueError(f"entry {entry.index} has term {entry.term} after {term}")
        if len(entry.data) > data_bytes_max:
            raise ValueError(f"entry {entry.index} has {len(entry.data)} bytes")
        last, term = entry.index, entry.term
