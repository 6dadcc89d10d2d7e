"""The byte format of a log segment: records, their checksums, and the meaning of invalid records.

All functions work on bytes only. No function opens a file or contains rules of Raft.

A segment is a sequence of records and begins with a SEGMENT record. The format of one record, with
sizes in bytes:

    magic 4 | payload length 4 | kind 1 | synced 8 | crc32 4 | payload

The checksum covers the fields of the record, its position and the sequence number of the segment. A
copy of a record inside a value is therefore never accepted as a record. The same is true for a
block that the disk wrote to the wrong location.

`synced` is the number of bytes of the segment that were durable when the record was written. If a
later record counts an invalid record as durable, durable data was damaged. Otherwise, the invalid
record can be a write that a power loss interrupted.
"""

import struct
import zlib
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from msgspec import Struct

from metastore.engines.contract import SnapshotMeta, check_format

FORMAT_VERSION = 1
RECORD_BYTES_MAX = 256 << 20  # maximum size of one record's payload
MAGIC = b"\xa9MSL"
SEGMENT_MAGIC = b"metastore-log\x00"
SECTOR_BYTES = 512  # the unit that a disk is assumed to write atomically
# The step in which the newest segment grows. It is small because a copy of a running node's log
# has a gap if the copy reads padding, and then records that were written behind that padding.
BLOCK_BYTES = 4096

_HEADER = struct.Struct("<4sIBQI")
_CHECKED = struct.Struct("<QQIBQ")  # checksummed fields: sequence, position, length, kind, synced
_ENTRY = struct.Struct("<QQB")
_HARD_STATE = struct.Struct("<QQQ")
_SNAPSHOT = struct.Struct("<QQB")
# The magic bytes and the format version. This layout is the same in every version.
_SEGMENT_FORMAT = struct.Struct(f"<{len(SEGMENT_MAGIC)}sH")
_SEGMENT = struct.Struct(_SEGMENT_FORMAT.format + "QQQQQQQQ")
HEADER_BYTES = _HEADER.size


class RecordKind(IntEnum):
    SEGMENT = 1
    ENTRY = 2
    HARD_STATE = 3
    SNAPSHOT = 4


class SegmentRecord(NamedTuple):
    """One valid record. `start` and `end` are its byte positions in the segment; `end` is
    exclusive."""

    kind: int
    start: int
    end: int
    synced: int
    payload: bytes


class SegmentStart(Struct, frozen=True):
    """The state of the log before the first record of a segment. Earlier segments can be removed
    because this state is stored in the segment."""

    sequence: int
    hard_state: tuple[int, int, int]
    snapshot: SnapshotMeta
    last_index: int
    last_term: int


def encode_record(kind: int, payload: bytes, *, sequence: int, start: int, synced: int) -> bytes:
    """Returns the bytes of one record. `start` is the byte position of the record in the segment.
    `synced` is the number of durable bytes of the segment."""
    length = len(payload)
    crc = zlib.crc32(payload, zlib.crc32(_CHECKED.pack(sequence, start, length, kind, synced)))
    return _HEADER.pack(MAGIC, length, kind, synced, crc) + payload


def encode_entry(term: int, index: int, type_: int, data: bytes) -> bytes:
    return _ENTRY.pack(term, index, type_) + data


def decode_entry(payload: bytes) -> tuple[int, int, int, bytes]:
    """Returns (term, index, type, data). Raises struct.error if the payload is too short."""
    term, index, type_ = _ENTRY.unpack_from(payload)
    return term, index, type_, payload[_ENTRY.size :]


def encode_hard_state(hard_state: tuple[int, int, int]) -> bytes:
    """Encodes term, vote and commit index in one record. A crash therefore leaves all three old or
    all three new values."""
    return _HARD_STATE.pack(*hard_state)


def decode_hard_state(payload: bytes) -> tuple[int, int, int]:
    term, voted_for, commit = _HARD_STATE.unpack(payload)
    return term, voted_for, commit


def encode_snapshot(snapshot: SnapshotMeta, *, keeps_suffix: bool) -> bytes:
    """Encodes the position of a snapshot. `keeps_suffix` is True if the entries after the snapshot
    stay valid. The writer decides this, because a later reader may no longer have the entry on
    which the decision depends."""
    fields = _SNAPSHOT.pack(snapshot.index, snapshot.term, keeps_suffix)
    return fields + snapshot.configuration


def decode_snapshot(payload: bytes) -> tuple[SnapshotMeta, bool]:
    index, term, keeps_suffix = _SNAPSHOT.unpack_from(payload)
    return SnapshotMeta(index, term, payload[_SNAPSHOT.size :]), bool(keeps_suffix)


def encode_segment_start(start: SegmentStart) -> bytes:
    snapshot = start.snapshot
    head = _SEGMENT.pack(
        SEGMENT_MAGIC,
        FORMAT_VERSION,
        start.sequence,
        *start.hard_state,
        snapshot.index,
        snapshot.term,
        start.last_index,
        start.last_term,
    )
    return head + snapshot.configuration


def decode_segment_start(payload: bytes) -> SegmentStart:
    """Returns the decoded start of a segment. Raises FromLaterRelease for a later format,
    ValueError for any other wrong format, and struct.error if the payload is too short."""
    magic, version = _SEGMENT_FORMAT.unpack_from(payload)
    if magic != SEGMENT_MAGIC:
        raise ValueError("not a log segment")
    check_format("the log", version, FORMAT_VERSION)
    _, _, sequence, term, voted_for, commit, index, snapshot_term, last, last_term = (
        _SEGMENT.unpack_from(payload)
    )
    snapshot = SnapshotMeta(index, snapshot_term, payload[_SEGMENT.size :])
    return SegmentStart(sequence, (term, voted_for, commit), snapshot, last, last_term)


def record_or_none(data: bytes, start: int, sequence: int) -> SegmentRecord | None:
    """Returns the valid record that begins at `start`, or None if there is none. Its kind can be
    unknown, because a record of a later release must never be truncated as a torn tail."""
    if len(data) - start < HEADER_BYTES:
        return None
    magic, length, kind, synced, crc = _HEADER.unpack_from(data, start)
    end = start + HEADER_BYTES + length
    if magic != MAGIC or length > RECORD_BYTES_MAX or end > len(data):
        return None
    payload = data[start + HEADER_BYTES : end]
    checked = _CHECKED.pack(sequence, start, length, kind, synced)
    if zlib.crc32(payload, zlib.crc32(checked)) != crc:
        return None
    return SegmentRecord(kind, start, end, synced, payload)


def records(data: bytes, sequence: int) -> Iterator[SegmentRecord]:
    """Yields the valid records in order, from the start of the segment to the first invalid one."""
    start = 0
    while (record := record_or_none(data, start, sequence)) is not None:
        yield record
        start = record.end


def padded_size(end: int) -> int:
    """Returns the size in bytes of a padded segment whose records end at `end`."""
    return end + -end % BLOCK_BYTES


def is_padding(data: bytes, start: int) -> bool:
    """Returns whether only zeros follow `start`, exactly up to the end of its block."""
    return len(data) == padded_size(start) and not any(data[start:])


def is_torn(data: bytes, start: int, sequence: int) -> bool:
    """Returns whether the invalid data at `start` is a write that a crash interrupted. Such data
    may be cut off.

    If no valid record follows the data, the result is True. If valid records follow, the result is
    True only if two conditions hold. First, none of these records counts the position `start` as
    durable. Second, a whole sector of the data never reached the disk: unsynced pages can be
    written in any order. In all other cases, data that may have been acknowledged is damaged. Such
    data must not be cut off."""
    later = list(_sound_after(data, start + 1, sequence))
    if not later:
        return True
    if any(record.synced > start for record in later):
        return False
    return _has_empty_sector(data, start, later[0].start)


def _sound_after(data: bytes, start: int, sequence: int) -> Iterator[SegmentRecord]:
    start = data.find(MAGIC, start)
    while start >= 0:
        record = record_or_none(data, start, sequence)
        if record is not None:
            yield record
        start = data.find(MAGIC, record.end if record is not None else start + 1)


def _has_empty_sector(data: bytes, start: int, end: int) -> bool:
    first = start - start % SECTOR_BYTES
    for sector in range(first, end, SECTOR_BYTES):
        low, high = max(sector, start), min(sector + SECTOR_BYTES, end)
        # A short part of a sector can contain only zeros by chance, because it is part of a value.
        # Only parts with at least the size of a header count. The part at `start` always counts,
        # because it begins with the magic, which has no zeros.
        if (high - low >= HEADER_BYTES or low == start) and not any(data[low:high]):
            return True
    return False
