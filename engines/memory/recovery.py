"""Opens a log directory: finds the segments, reads them and repairs a torn tail.

Only the end of the newest segment is repaired. The repair can be interrupted and repeated at any
point. Any other damage raises StorageDamaged and leaves the segments unchanged.

The log begins at the segment that the file FIRST_SEGMENT names, and has no gap from there on.
Earlier segments are obsolete. They appear if a directory is copied over an earlier copy.
"""

import re
import struct
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from metastore.engines.contract import (
    FromLaterRelease,
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageDamaged,
)
from metastore.engines.disk.durable_log import recovered_log
from metastore.engines.disk.files import UNFINISHED, Files
from metastore.engines.memory.segments import (
    RecordKind,
    SegmentRecord,
    SegmentStart,
    decode_entry,
    decode_hard_state,
    decode_segment_start,
    decode_snapshot,
    encode_record,
    encode_segment_start,
    is_padding,
    is_torn,
    records,
)

FIRST_SEGMENT = "first-segment"
_NAME = re.compile(r"log-([0-9]{16})\.segment")


class InvalidLog(Exception):
    """Raised for records that have valid checksums but that MetaStore never writes. The message
    names the violated rule."""


class Replay:
    """The state of a log, built up record by record. `first_index` is the index of `entries[0]`, or
    of the next entry if `entries` is empty. Earlier entries are covered by the snapshot, or their
    segments have been removed."""

    def __init__(self) -> None:
        self.hard_state = (0, 0, 0)
        self.snapshot = SnapshotMeta()
        self.entries: list[LogRecord] = []
        self.first_index = 1
        self.sequence = 0  # the current segment's number; 0 before the first segment
        # The highest entry index in the current segment, including overwritten entries.
        self.highest_index = 0
        self._base_term = 0  # term of the entry before first_index; 0 if unknown

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self._base_term

    def take(self, record: SegmentRecord) -> None:
        """Applies the next record. Raises InvalidLog if the record breaks a rule, struct.error or
        ValueError if the payload is invalid, and FromLaterRelease."""
        if record.kind == RecordKind.ENTRY:
            self._take_entry(LogRecord(*decode_entry(record.payload)))
        elif record.kind == RecordKind.HARD_STATE:
            self.hard_state = decode_hard_state(record.payload)
        elif record.kind == RecordKind.SNAPSHOT:
            snapshot, keeps_suffix = decode_snapshot(record.payload)
            self._take_snapshot(snapshot, keeps_suffix)
        elif record.kind == RecordKind.SEGMENT:
            self._take_segment(decode_segment_start(record.payload), record.start)
        else:
            raise FromLaterRelease("the log", f"unknown record kind {record.kind}")

    def _take_entry(self, entry: LogRecord) -> None:
        if entry.index > self.last_index + 1:
            raise InvalidLog(f"entry {entry.index} follows entry {self.last_index}")
        if entry.index <= self.snapshot.index:
            raise InvalidLog(
                f"entry {entry.index} is already covered by snapshot {self.snapshot.index}"
            )
        if entry.index <= self.last_index:
            self._truncate_from(entry.index)
        if entry.term < self.last_term:
            raise InvalidLog(
                f"entry {entry.index} has term {entry.term}, "
                f"lower than the previous term {self.last_term}"
            )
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

    def _take_segment(self, start: SegmentStart, position: int) -> None:
        if position != 0:
            raise InvalidLog("unexpected segment header inside a segment")
        if self.sequence == 0:
            self.hard_state, self.snapshot = start.hard_state, start.snapshot
            self.first_index, self._base_term = start.last_index + 1, start.last_term
        else:
            ours = SegmentStart(
                start.sequence, self.hard_state, self.snapshot, self.last_index, self.last_term
            )
            if start != ours:
                raise InvalidLog("the segment does not start where the previous segment ends")
        self.sequence = start.sequence
        self.highest_index = 0

    def finish(self, warnings: Sequence[str]) -> RecoveredLog:
        """Returns the durable log, with `warnings` and possibly one more warning. Raises InvalidLog
        if entries between the snapshot and the log are missing."""
        if self.first_index > self.snapshot.index + 1:
            missing = f"{self.snapshot.index + 1} to {self.first_index - 1}"
            raise InvalidLog(f"entries {missing} are missing from both the log and the snapshot")
        return recovered_log(self.hard_state, self.snapshot, self.entries, *warnings)


class Segment(Struct):
    """One segment file. `highest_index` is the highest index among all its entries, overwritten
    ones included."""

    path: Path
    sequence: int
    size_bytes: int
    highest_index: int = 0


def create_segment(directory: Path, files: Files, start: SegmentStart) -> Segment:
    """Creates a segment file, which always has its complete first record. Raises OSError."""
    path = directory / f"log-{start.sequence:016d}.segment"
    payload = encode_segment_start(start)
    record = encode_record(RecordKind.SEGMENT, payload, sequence=start.sequence, start=0, synced=0)
    files.write_atomically(path, [record])
    return Segment(path, start.sequence, len(record))


def write_first_sequence(directory: Path, files: Files, sequence: int) -> None:
    """Durably declares all earlier segments obsolete. Raises OSError."""
    files.write_atomically(directory / FIRST_SEGMENT, [b"%d\n" % sequence])


class RecoveredSegments(Struct, frozen=True):
    """A recovered log and its segments. `hard_state` is the last one in the segments. The commit
    index in `hard_state` can be past the end of the log; the one in `log` is corrected."""

    log: RecoveredLog
    segments: list[Segment]
    hard_state: tuple[int, int, int]
    obsolete: list[Path]


def read_segments(directory: Path, files: Files) -> RecoveredSegments:
    """Reads the log in `directory`, repairs a torn tail and makes the result durable. Creates the
    first segment if there is none. Raises OSError, and StorageDamaged if the log is damaged."""
    files.make_directory(directory)
    obsolete, found = _find(directory, files)
    replay = Replay()
    warnings: list[str] = []
    segments = []
    for path, sequence in found:
        is_last = path == found[-1][0]
        segments.append(_read_segment(path, sequence, files, replay, warnings, is_last))
    try:
        recovered = replace(replay.finish(warnings), has_obsolete_files=bool(obsolete))
    except InvalidLog as problem:
        raise StorageDamaged(f"{directory}: {problem}") from None
    if not segments:
        start = SegmentStart(1, (0, 0, 0), recovered.snapshot, 0, 0)
        segments.append(create_segment(directory, files, start))
        write_first_sequence(directory, files, start.sequence)
    return RecoveredSegments(recovered, segments, replay.hard_state, obsolete)


def _find(directory: Path, files: Files) -> tuple[list[Path], list[tuple[Path, int]]]:
    """Returns the obsolete segments, and the segments of the log with their sequence numbers."""
    found, first = [], 0
    for name in files.names(directory):
        if name.endswith(UNFINISHED) and (_NAME.match(name) or name.startswith(FIRST_SEGMENT)):
            files.remove(directory / name)  # an unfinished file has no acknowledged data
        elif match := _NAME.fullmatch(name):
            found.append((directory / name, int(match[1])))
        elif name == FIRST_SEGMENT:
            # If the file holds no valid number, `first` stays 0 and no segment is obsolete.
            with files.open_read(directory / name) as stream, suppress(ValueError):
                first = int(stream.read())
    obsolete = [path for path, sequence in found if sequence < first]
    del found[: len(obsolete)]
    if first and not found:
        raise StorageDamaged(f"{directory}: the log's first segment {first} is missing")
    for (_, sequence), (path, following) in pairwise(found):
        if following != sequence + 1:
            raise StorageDamaged(f"{path}: the preceding segment {sequence + 1} is missing")
    return obsolete, found


def _read_segment(
    path: Path,
    sequence: int,
    files: Files,
    replay: Replay,
    warnings: list[str],
    is_last: bool,
) -> Segment:
    with files.open_read(path) as stream:
        data = stream.read()
    end = synced = 0
    for record in records(data, sequence):
        if record.start == 0 and record.kind != RecordKind.SEGMENT:
            raise StorageDamaged(f"{path}: byte 0: missing segment header")
        try:
            replay.take(record)
        except (InvalidLog, ValueError, struct.error) as problem:
            raise StorageDamaged(f"{path}: byte {record.start}: {problem}") from None
        end, synced = record.end, record.synced
    if end < len(data) or end == 0:
        # A segment with its final name has a complete start. Each segment is synced before the next
        # one is created, so only the newest one can have a torn tail or padding.
        if end == 0 or not is_last or not is_torn(data, end, sequence):
            after = f"after entry {replay.last_index}"
            raise StorageDamaged(f"{path}: byte {end}: damaged record {after}")
        if not is_padding(data, end):
            torn_bytes = len(data) - end
            warnings.append(f"truncated a torn record of {torn_bytes} bytes at {path}: byte {end}")
    if is_last:
        _truncate_and_sync(path, data, synced, end, files)
    return Segment(path, sequence, end, replay.highest_index)


def _truncate_and_sync(path: Path, data: bytes, synced: int, end: int, files: Files) -> None:
    """Cuts off a torn tail or padding, and syncs the segment. The sync is always necessary.
    The data may be in the page cache only, because an earlier process was killed before its sync,
    or because its sync failed. `synced` is the number of bytes that are durable according to the
    records. The bytes after `synced` are written again before the sync."""
    descriptor = files.open_append(path)
    try:
        if end < len(data):
            files.truncate(descriptor, end)
        files.rewrite(path, synced, data[synced:end])
        files.sync(descriptor)
    finally:
        files.close(descriptor)
    files.sync_directory(path.parent)
