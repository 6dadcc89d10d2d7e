"""Rebuilds the log from the records of all segments, and checks the rules of the log again.

The same rules were checked when the records were written. This module opens no file. An error only
describes the problem; the caller adds the file and the position.
"""

from collections.abc import Sequence

from metastore.engines.contract import LogRecord, RecoveredLog, SnapshotMeta
from metastore.engines.memory.segments import (
    Kind,
    Record,
    SegmentStart,
    decode_entry,
    decode_hard_state,
    decode_segment_start,
    decode_snapshot,
)


class Impossible(Exception):
    """The checksums of the records are correct, but this program never writes such records. The
    message contains the broken rule."""


class Replay:
    """The state of a log, built up record by record. `first_index` is the index of `entries[0]`, or
    of the next entry if `entries` is empty. Earlier entries are covered by the snapshot, or their
    segments have been removed."""

    def __init__(self) -> None:
        self.hard_state = (0, 0, 0)
        self.snapshot = SnapshotMeta()
        self.entries: list[LogRecord] = []
        self.first_index = 1
        self.sequence = 0  # of the current segment; 0 before the first segment
        self.highest_index = 0  # of all entries in the current segment, overwritten ones included
        self._base_term = 0  # term of the entry before first_index; 0 if unknown

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self._base_term

    def take(self, record: Record) -> None:
        """Applies the next record. Raises Impossible if the record breaks a rule, and struct.error
        or ValueError if the payload has another format."""
        if record.kind == Kind.ENTRY:
            self._take_entry(LogRecord(*decode_entry(record.payload)))
        elif record.kind == Kind.HARD_STATE:
            self.hard_state = decode_hard_state(record.payload)
        elif record.kind == Kind.SNAPSHOT:
            snapshot, keeps_suffix = decode_snapshot(record.payload)
            self._take_snapshot(snapshot, keeps_suffix)
        else:
            self._take_segment(decode_segment_start(record.payload), record.start)

    def _take_entry(self, entry: LogRecord) -> None:
        if entry.index > self.last_index + 1:
            raise Impossible(f"entry {entry.index} follows entry {self.last_index}")
        if entry.index <= self.snapshot.index:
            raise Impossible(f"entry {entry.index} lies under the snapshot {self.snapshot.index}")
        if entry.index <= self.last_index:
            self._truncate_from(entry.index)
        if entry.term < self.last_term:
            raise Impossible(f"entry {entry.index} has term {entry.term} after {self.last_term}")
        self.entries.append(entry)
        self.highest_index = max(self.highest_index, entry.index)

    def _truncate_from(self, index: int) -> None:
        """Removes the entry at `index` and all entries after it. If a later entry stayed, this node
        could win an election with a log that no other node has (etcd#22442)."""
        if index >= self.first_index:
            del self.entries[index - self.first_index :]
            return
        self.entries.clear()
        self.first_index = index
        self._base_term = 0

    def _take_snapshot(self, snapshot: SnapshotMeta, keeps_suffix: bool) -> None:
        self.snapshot = snapshot
        if not keeps_suffix or snapshot.index >= self.last_index:
            self.entries.clear()
            self.first_index, self._base_term = snapshot.index + 1, snapshot.term
        elif snapshot.index >= self.first_index:
            del self.entries[: snapshot.index + 1 - self.first_index]
            self.first_index, self._base_term = snapshot.index + 1, snapshot.term

    def _take_segment(self, start: SegmentStart, place: int) -> None:
        if place != 0:
            raise Impossible("a segment begins inside a segment")
        if self.sequence == 0:
            self.hard_state, self.snapshot = start.hard_state, start.snapshot
            self.first_index, self._base_term = start.last_index + 1, start.last_term
        else:
            ours = SegmentStart(
                start.sequence, self.hard_state, self.snapshot, self.last_index, self.last_term
            )
            if start != ours:
                raise Impossible("a segment does not begin where the one before it ends")
        self.sequence = start.sequence
        self.highest_index = 0

    def finish(self, warnings: Sequence[str]) -> RecoveredLog:
        """Returns the durable log, with `warnings` and possibly one more warning. Raises Impossible
        if entries between the snapshot and the log are missing."""
        if self.first_index > self.snapshot.index + 1:
            missing = f"{self.snapshot.index + 1} to {self.first_index - 1}"
            raise Impossible(f"entries {missing} are in no segment and in no snapshot")
        term, voted_for, commit = self.hard_state
        all_warnings = list(warnings)
        if commit > self.last_index:
            all_warnings.append(
                f"commit index {commit} is past the log, taken back to {self.last_index}"
            )
        # All entries in a snapshot are committed, even if the last hard state has a lower commit
        # index.
        clamped = max(min(commit, self.last_index), self.snapshot.index)
        hard_state = (term, voted_for, clamped)
        return RecoveredLog(
            hard_state, self.snapshot, tuple(self.entries), tuple(all_warnings), commit
        )
