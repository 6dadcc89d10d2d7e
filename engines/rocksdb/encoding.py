"""Converts records, changes and the store's metadata to RocksDB keys and values, and back.

Pure functions. RocksDB sorts keys by their bytes, so the keys are encoded such that this order is
the order that the engine needs:

    current   key                                     -> record
    past      escaped key | 0x00 | revision 8         -> record
    changes   revision 8 | position in the revision 4    -> changes, the last one at this position

The numbers are field sizes in bytes. All integers in keys are big-endian. A record is the msgpack
encoding of the whole tuple, including the key, so the value alone is enough to decode a record.
"""

import struct
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import NamedTuple

import msgspec

from metastore.base.decoding import decode, unpack
from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.records import ChangePosition, KeyValue

_REVISION = struct.Struct(">Q")
_PAST_END = struct.Struct(">xQ")
_CHANGE = struct.Struct(">QI")
# A large delete decodes one record and encodes two for each key. msgspec makes the same bytes as
# msgpack, in less time. All threads can share these objects.
_pack: Callable[[object], bytes] = msgspec.msgpack.Encoder().encode
_unpack_record: Callable[[bytes], KeyValue] = msgspec.msgpack.Decoder(KeyValue).decode


type Change = tuple[int, int, bytes, int, int, bool]
"""(revision, position in the revision, key, older_revision, older_bytes, is_tombstone).

With the last three fields, compaction does not have to read versions. `older_revision` is the
revision of the version before the change, 0 if there is none, or UNKNOWN. `older_bytes` is the size
of that version, as record_bytes counts it."""
position_of: Callable[[Change], ChangePosition] = itemgetter(0, 1)
# The `older_revision` of a change that was loaded from a snapshot. The last three fields of such a
# change have no meaning.
UNKNOWN = -1


class StoreMeta(NamedTuple):
    """The store's metadata as of the last batch."""

    applied: SnapshotMeta
    live_keys: int


def past_key(key: bytes, revision: int) -> bytes:
    """Returns a key that sorts by `key` first and by `revision` second.

    Without the escape, a key that continues `key` with a zero byte could sort between the versions
    of `key`. With the escape, the longer key sorts after all these versions, because a revision
    never starts with 0xff."""
    return key.replace(b"\x00", b"\x00\xff") + _PAST_END.pack(revision)


def past_start(key: bytes) -> bytes:
    """Returns a position before every version of `key` and after every version of the keys before
    `key`."""
    return key.replace(b"\x00", b"\x00\xff") + b"\x00"


def split_past_key(stored: bytes) -> tuple[bytes, int]:
    """Returns (key, revision)."""
    (revision,) = _REVISION.unpack_from(stored, len(stored) - 8)
    return stored[:-9].replace(b"\x00\xff", b"\x00"), revision


def change_key(revision: int, position: int = 0) -> bytes:
    return _CHANGE.pack(revision, position)


def encode_changes(changes: Sequence[Change]) -> bytes:
    return _pack(changes)


def decode_changes(data: bytes) -> Sequence[Change]:
    """Raises StorageDamaged if `data` is not an encoded list of changes."""
    changes: Sequence[Change] = unpack(data, _foreign)
    if type(changes) is not tuple or any(type(c) is not tuple or len(c) != 6 for c in changes):
        raise _foreign(f"cannot decode changes from {data[:64]!r}")
    return changes


encode_record: Callable[[KeyValue], bytes] = _pack


def decode_record(data: bytes) -> KeyValue:
    """Raises StorageDamaged if `data` is not an encoded record."""
    try:
        return _unpack_record(data)
    except msgspec.DecodeError:
        raise _foreign(f"cannot decode a record from {data[:64]!r}") from None


def encode_store_meta(meta: StoreMeta) -> bytes:
    applied = meta.applied
    return _pack((applied.index, applied.term, applied.configuration, meta.live_keys))


def decode_store_meta(data: bytes) -> StoreMeta:
    """Raises StorageDamaged if `data` is not encoded metadata of a store."""
    index, term, configuration, live_keys = decode(tuple[int, int, bytes, int], data, _foreign)
    return StoreMeta(SnapshotMeta(index, term, configuration), live_keys)


def _foreign(problem: str) -> StorageDamaged:
    # RocksDB verifies the checksums of its data, so another program must have written such a row.
    return StorageDamaged(f"the database contains an invalid row: {problem}")
