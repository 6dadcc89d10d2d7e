"""Opens a log directory: finds the segments, reads them and repairs a torn tail.

Only the end of the newest segment is repaired. The repair can be interrupted and repeated at any
point. Any other damage raises StorageDamaged and leaves the segments unchanged.
"""

import re
import struct
from itertools import pairwise
from pathlib import Path

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.contract import RecoveredLog, StorageDamaged
from metastore.engines.files import Files
from metastore.engines.memory.replay import Impossible, Replay
from metastore.engines.memory.segments import (
    Kind,
    SegmentStart,
    encode_record,
    encode_segment_start,
    is_torn,
    records,
)

_NAME = re.compile(r"log-([0-9]{16})\.segment")
_UNFINISHED = ".unfinished"


@quick_dataclass(slots=True)
class Segment:
    """One segment file. `highest_index` is that of all its entries, overwritten ones included."""

    path: Path
    sequence: int
    size_bytes: int
    highest_index: int = 0


def create_segment(directory: Path, files: Files, start: SegmentStart) -> Segment:
    """Creates a segment file with its first record. Writes a temporary file, syncs it, renames it
    and syncs the directory. A file with the name of a segment therefore has a complete start.
    Raises OSError."""
    path = directory / f"log-{start.sequence:016d}.segment"
    aside = path.with_name(path.name + _UNFINISHED)
    payload = encode_segment_start(start)
    record = encode_record(Kind.SEGMENT, payload, sequence=start.sequence, start=0, synced=0)
    descriptor = files.create(aside)
    try:
        files.write(descriptor, record)
        files.sync(descriptor)
    finally:
        files.close(descriptor)
    files.rename(aside, path)
    files.sync_directory(directory)
    return Segment(path, start.sequence, len(record))


@quick_dataclass(frozen=True, slots=True)
class Found:
    """A recovered log and its segments. `hard_state` is the last one in the segments. The commit
    index in `hard_state` can be past the end of the log; the one in `log` is corrected."""

    log: RecoveredLog
    segments: list[Segment]
    hard_state: tuple[int, int, int]


def read_segments(directory: Path, files: Files) -> Found:
    """Reads the log in `directory`, repairs a torn tail and makes the result durable. Creates the
    first segment if there is none. Raises OSError, and StorageDamaged if the log is damaged."""
    files.make_directory(directory)
    found = _find(directory, files)
    replay = Replay()
    warnings: list[str] = []
    segments = []
    for path, sequence in found:
        is_last = path == found[-1][0]
        segments.append(_read_segment(path, sequence, files, replay, warnings, is_last))
    try:
        recovered = replay.finish(warnings)
    except Impossible as problem:
        raise StorageDamaged(f"{directory}: {problem}") from None
    if not segments:
        start = SegmentStart(1, (0, 0, 0), recovered.snapshot, 0, 0)
        segments.append(create_segment(directory, files, start))
    return Found(recovered, segments, replay.hard_state)


def _find(directory: Path, files: Files) -> list[tuple[Path, int]]:
    found = []
    for name in files.names(directory):
        if name.endswith(_UNFINISHED) and _NAME.match(name):
            files.remove(directory / name)  # contains no acknowledged data
        elif match := _NAME.fullmatch(name):
            found.append((directory / name, int(match[1])))
    for (_, sequence), (path, following) in pairwise(found):
        if following != sequence + 1:
            raise StorageDamaged(f"{path}: segment {sequence + 1} before it is missing")
    return found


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
        if record.start == 0 and record.kind != Kind.SEGMENT:
            raise StorageDamaged(f"{path}: byte 0: not the start of a segment")
        try:
            replay.take(record)
        except (Impossible, ValueError, struct.error) as problem:
            raise StorageDamaged(f"{path}: byte {record.start}: {problem}") from None
        end, synced = record.end, record.synced
    if end < len(data) or end == 0:
        # A segment with its final name has a complete start. Each segment is synced before the next
        # one is created, so only the newest one can have a torn tail.
        if end == 0 or not is_last or not is_torn(data, end, sequence):
            after = f"after entry {replay.last_index}"
            raise StorageDamaged(f"{path}: byte {end}: damaged record {after}")
        warnings.append(f"cut a torn record of {len(data) - end} bytes at {path}: byte {end}")
    if is_last:
        _settle(path, data, synced, end, files)
    return Segment(path, sequence, end, replay.highest_index)


def _settle(path: Path, data: bytes, synced: int, end: int, files: Files) -> None:
    """Cuts off the torn tail and syncs the segment. The sync is necessary even without a torn tail.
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
