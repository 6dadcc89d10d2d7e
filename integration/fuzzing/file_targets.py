"""Fuzz targets for the readers of files: logs, snapshots, keys, settings and identity files.

A format with checksums has two targets. One changes the bytes of the file. The other changes the
content and then computes valid checksums. Random changes never produce a valid checksum, but
another version of the program can write unexpected content with valid ones.
"""

import io
import os
import struct
import tempfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO, cast

import msgpack

from integration.fuzzing.client_targets import KV, REQUESTS
from integration.fuzzing.mutation import Parts
from integration.fuzzing.targets import Target, each, of_one
from metastore.engines.contract import FromLaterRelease, SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.memory import segments
from metastore.engines.memory.recovery import read_segments
from metastore.engines.memory.segments import RecordKind, SegmentStart
from metastore.engines.memory.store import load_state
from metastore.engines.meta_rows import SCALARS_ROW, Scalars
from metastore.engines.rocksdb import encoding, wal_check
from metastore.engines.rocksdb.log import (
    HARD_STATE_KEY,
    LOG_FAMILY,
    META_FAMILY,
    SNAPSHOT_KEY,
    RocksLog,
)
from metastore.engines.snapshots.snapshot_format import FORMAT_VERSION
from metastore.engines.snapshots.verification import verify
from metastore.node.settings.schema import NodeSettingsInvalid
from metastore.node.settings.sources import load
from metastore.node.storage.identity import DataDirectoryForeign, read_identity
from metastore.transport.encryption.secret import Secret, file_content, read_secret_file
from metastore.transport.errors import SecretFileInvalid
from metastore.transport.protocol import schema

_PATH = Path("file")
_SEGMENT = Path("log-0000000000000001.segment")
_CONFIGURATION = b"who"


class _InMemory(Files):
    """A directory with one file that contains `data`. Changes are ignored."""

    def __init__(self, name: str, data: bytes) -> None:
        self._name = name
        self._data = data

    def names(self, directory: Path) -> list[str]:
        return [self._name]

    def make_directory(self, directory: Path) -> None: ...

    def open_read(self, path: Path) -> BinaryIO:
        return io.BytesIO(self._data)

    def open_append(self, path: Path) -> int:
        return -1

    def rewrite(self, path: Path, start: int, data: bytes) -> None: ...

    def sync(self, descriptor: int) -> None: ...

    def truncate(self, descriptor: int, size_bytes: int) -> None: ...

    def close(self, descriptor: int) -> None: ...

    def sync_directory(self, directory: Path) -> None: ...


# --- snapshots: a part is one byte for the kind of a block, and its content


def _blocks(*contents: tuple[int, Any]) -> Parts:
    return tuple(bytes((kind,)) + msgpack.packb(content) for kind, content in contents)


_SNAPSHOT = _blocks(
    (1, (9, 2, _CONFIGURATION, 4, 1)),
    (2, (KV, (b"b", b"2", 4, 4, 1, 7))),
    (3, ((4, b"b", b"a"),)),
    (
        4,
        (
            (b"lease/" + struct.pack(">q", 7), struct.pack(">qqq?", 60, 30, 1, False)),
            (SCALARS_ROW, Scalars(4, 1, 300, 200).encode()),
        ),
    ),
    (5, (2, 2, 200)),
)
_SMALL_SNAPSHOT = _blocks(
    (1, (9, 2, _CONFIGURATION, 4, 1)),
    (2, (KV,)),
    (4, ((SCALARS_ROW, Scalars(4, 1, 300, 200).encode()),)),
    (5, (1, 1, 200)),
)


def _snapshot_bytes(parts: Parts) -> bytes:
    pieces, crc = [struct.pack("<8sH", b"MSTSNAP\xb5", FORMAT_VERSION)], 0
    for part in parts:
        kind, payload = part[:1].ljust(1, b"\0"), part[1:]
        crc = zlib.crc32(payload, zlib.crc32(kind, crc))
        pieces.append(struct.pack("<IIB", len(payload), crc, kind[0]) + payload)
    return b"".join(pieces)


def _snapshot(data: bytes) -> None:
    files = _InMemory(_PATH.name, data)
    verify(_PATH, files)
    try:
        load_state(_PATH, files)
    except StorageDamaged as error:
        raise RuntimeError("the verifier has accepted a file that cannot be loaded") from error


# --- logs: a part is one byte for the kind of a record, and its payload


def _records(*payloads: tuple[int, bytes]) -> Parts:
    return tuple(bytes((kind,)) + payload for kind, payload in payloads)


_META = SnapshotMeta(4, 2, _CONFIGURATION)
_START = segments.encode_segment_start(SegmentStart(1, (2, 1, 4), _META, 4, 2))
_LOG = _records(
    (RecordKind.SEGMENT, _START),
    (RecordKind.ENTRY, segments.encode_entry(2, 5, 0, schema.encode_batch(REQUESTS[:1]))),
    (RecordKind.ENTRY, segments.encode_entry(3, 6, 0, b"")),
    (RecordKind.HARD_STATE, segments.encode_hard_state((3, 2, 5))),
    (RecordKind.ENTRY, segments.encode_entry(3, 6, 1, b"another")),
    (RecordKind.SNAPSHOT, segments.encode_snapshot(SnapshotMeta(5, 2), keeps_suffix=True)),
)


def _segment_bytes(parts: Parts) -> bytes:
    data = b""
    for part in parts:
        kind, payload = (part[0], part[1:]) if part else (0, b"")
        data += segments.encode_record(
            kind, payload, sequence=1, start=len(data), synced=len(data) // 2
        )
    return data


def _segment(data: bytes) -> Any:
    return read_segments(Path("log"), _InMemory(_SEGMENT.name, data)).log


class _Rows:
    """The part of a database binding that the recovery of a log needs. Maps (family, key) to a
    value.
    """

    def __init__(self, rows: dict[tuple[str, bytes], bytes]) -> None:
        self._rows = rows

    def families(self) -> Sequence[str]:
        return (LOG_FAMILY, META_FAMILY)

    def get(self, family: str, key: bytes) -> bytes | None:
        return self._rows.get((family, key))

    def iterate(self, family: str, start: bytes, end: bytes | None) -> Iterator[Any]:
        for (its_family, key), value in sorted(self._rows.items()):
            if its_family == family and start <= key and (end is None or key < end):
                yield key, value

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        for key, _ in list(self.iterate(family, start, end)):
            del self._rows[family, key]

    def sync(self) -> None: ...


def _rocks_log(parts: Parts) -> Any:
    """Recovers a log from rows with valid checksums. `parts` contains the hard state, the snapshot,
    and the entries, each preceded by its index.
    """
    hard_state, snapshot, *entries = (*parts, b"", b"")[: max(2, len(parts))]
    rows = {(META_FAMILY, HARD_STATE_KEY): hard_state, (META_FAMILY, SNAPSHOT_KEY): snapshot}
    rows |= {(LOG_FAMILY, entry[:8].rjust(8, b"\0")): entry[8:] for entry in entries}
    for (family, key), payload in rows.items():
        crc = struct.pack(">I", zlib.crc32(payload, zlib.crc32(key)))
        rows[family, key] = crc + payload
    return RocksLog(cast("Any", _Rows(rows))).recover()


_ROCKS_LOG = (
    struct.pack(">QQQ", 3, 2, 5),
    struct.pack(">QQ", 4, 2) + _CONFIGURATION,
    struct.pack(">QQI", 4, 2, 0),
    struct.pack(">QQI", 5, 2, 0) + b"data",
    struct.pack(">QQI", 6, 3, 1) + b"data",
)

# --- files that are read by path


def _from_file(read: Callable[[Path], Any]) -> Callable[[Parts], Any]:
    """Returns a decoder that writes its input to a real file. The readers also check the
    mode and the size of the file.
    """
    with tempfile.TemporaryFile() as file:  # has no name, so a killed worker leaves nothing
        descriptor = os.dup(file.fileno())
    path = Path(f"/dev/fd/{descriptor}")

    def decode(parts: Parts) -> Any:
        data = b"".join(parts)
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, data, 0)
        os.lseek(descriptor, 0, os.SEEK_SET)  # on macOS, the reader shares this position
        return read(path)

    return decode


def _flags(parts: Parts) -> Any:
    """Parses command-line arguments. Zero bytes are removed because arguments cannot contain
    them."""
    flags = [os.fsdecode(part.replace(b"\0", b"")) for part in parts]
    try:
        return load(flags, {})
    except SystemExit:  # --help
        return None


_SECRETS = file_content([Secret(bytes(range(32))), Secret(bytes(32))])
_IDENTITY = (
    b'{"format": 2, "cluster_id": 7, "node_id": 1, "engine": "memory", "incarnation": 3, '
    b'"has_log": true, "directory_id": 99, "joined": null}'
)
_SETTINGS = b"""node_id = 1
data_dir = "/tmp/n"
cluster_id = "name"
members = ["1=127.0.0.1:1+2+[::1]:3+4/voter"]
join = ["tcp://localhost:1,tcp://h:2"]
engine = "memory"
"""
_FLAGS = (
    b"--node-id",
    b"1",
    b"--data-dir",
    b"/tmp/n",
    b"--join",
    b"tcp://[::1]:5,tcp://h:6",
    b"--dial=2=tcp://h:7",
)


def _settings_file(path: Path) -> Any:
    return load(["--config", str(path)], {})


def targets() -> Sequence[Target]:
    damaged = (StorageDamaged,)
    snapshots, logs = (_SNAPSHOT, _SMALL_SNAPSHOT), (_LOG,)
    raw_snapshots, raw_logs = map(
        tuple, (map(_snapshot_bytes, snapshots), map(_segment_bytes, logs))
    )
    meta = encoding.encode_store_meta(encoding.StoreMeta(_META, 3))
    return (
        Target("snapshot file", each(*raw_snapshots), of_one(_snapshot), damaged),
        Target("snapshot blocks", snapshots, lambda p: _snapshot(_snapshot_bytes(p)), damaged),
        Target("log segment", each(*raw_logs), of_one(_segment), damaged),
        Target("log records", logs, lambda parts: _segment(_segment_bytes(parts)), damaged),
        Target("rocksdb log", (_ROCKS_LOG,), _rocks_log, damaged),
        Target(
            "rocksdb record",
            each(encoding.encode_record(KV)),
            of_one(encoding.decode_record),
            damaged,
            lambda record: (encoding.encode_record(record),),
        ),
        Target(
            "rocksdb meta",
            each(meta),
            of_one(encoding.decode_store_meta),
            damaged,
            lambda found: (encoding.encode_store_meta(found),),
        ),
        Target(
            "rocksdb wal",
            each(b"", bytes(range(256)) * 200),
            _from_file(wal_check.find_lost_record_or_none),
        ),
        Target(
            "identity",
            each(_IDENTITY),
            _from_file(read_identity),
            (DataDirectoryForeign, FromLaterRelease),
        ),
        Target("secret file", each(_SECRETS), _from_file(read_secret_file), (SecretFileInvalid,)),
        Target(
            "settings file", each(_SETTINGS), _from_file(_settings_file), (NodeSettingsInvalid,)
        ),
        Target("settings flags", (_FLAGS,), _flags, (NodeSettingsInvalid,)),
    )
