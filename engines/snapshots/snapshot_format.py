"""The snapshot file: the whole state at one log index, in one format for all engines.

This module depends on no engine and on no directory layout. A file is written and read block by
block, so neither side needs a second copy of the state in memory. Each block is verified when it is
read. A caller that must not act on a partially valid file checks it with verification.py first.

    HEADER    [index, term, configuration, revision, compacted revision]
    VERSIONS  [record, ...]                in key order, per key by ascending mod_revision
    ORDER     [[revision, key, ...], ...]  if a revision has several changes: their order
    META      [[name, value], ...]         in name order: the whole state except the records
    FOOTER    [keys, versions, bytes of the versions]

The blocks are in this order. There can be any number of VERSIONS, ORDER and
META blocks. Nothing follows the footer. The file contains only versions that can still be read
(`visible` in records.py), even if the engine still stores others. It has no meta rows for the keys
of leases, because each live record names its lease.

    magic 8 | version 2 | block... ; block = length 4 | crc32 4 | kind 1 | msgpack

The sizes are in bytes. Each checksum also covers the checksum of the previous block, so lost,
repeated or reordered blocks are detected.
"""

import os
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Annotated, Any, BinaryIO, Self, TypeAlias

from msgspec import Meta, Struct
from msgspec.msgpack import Decoder

from metastore.base.decoding import DECODE_ERRORS, describe, pack
from metastore.base.trusted_paths import open_to_read
from metastore.engines.contract import FromLaterRelease, SnapshotMeta, StorageDamaged, check_format
from metastore.engines.disk.files import Files
from metastore.engines.leases.leased_keys import LEASED_ROW
from metastore.engines.meta_rows import MetaRow
from metastore.engines.records import KEY, KeyValue, record_bytes, total_bytes, visible

FORMAT_VERSION = 3

_MAGIC = b"MSTSNAP\xb5"
_START = struct.Struct("<8sH")
_BLOCK = struct.Struct("<IIB")

# No other thread can run while a block is packed. Packing must take well under a millisecond.
# Readers refuse a block with more items, so a higher limit needs a new FORMAT_VERSION.
BLOCK_ITEMS_MAX = 256
BLOCK_BYTES = 128 * 1024  # a block is closed once it reaches this size

_HEADER, _VERSIONS, _ORDER, _META, _FOOTER = 1, 2, 3, 4, 5

# These decoders check the types while they decode, and the length before they allocate the list.
_BLOCK_LENGTH = Meta(min_length=1, max_length=BLOCK_ITEMS_MAX)
_Record: TypeAlias = tuple[bytes, bytes, int, int, int, Annotated[int, Meta(le=2**63 - 1)]]
_RECORDS: Decoder[list[KeyValue]] = Decoder(Annotated[list[_Record], _BLOCK_LENGTH])
_ROWS: Decoder[list[MetaRow]] = Decoder(Annotated[list[MetaRow], _BLOCK_LENGTH])
# msgspec has no type for a revision that is followed by keys, so `order` checks the positions.
_OrderPart: TypeAlias = Annotated[list[int | bytes], Meta(max_length=1 + BLOCK_ITEMS_MAX)]
_ORDER_PARTS: Decoder[list[list[Any]]] = Decoder(Annotated[list[_OrderPart], _BLOCK_LENGTH])
_HEADER_FIELDS = Decoder(tuple[int, int, bytes, int, int])
_FOOTER_FIELDS = Decoder(tuple[int, int, int])


def encode_blocks(contents: Iterable[tuple[int, object]]) -> Iterator[bytes]:
    """Yields the bytes of a file, piece by piece. `contents` contains (kind, content) per block."""
    yield _START.pack(_MAGIC, FORMAT_VERSION)
    crc = 0
    for kind, content in contents:
        payload = pack(content)
        crc = _checksum(kind, payload, crc)
        yield _BLOCK.pack(len(payload), crc, kind) + payload


def _checksum(kind: int, payload: bytes, previous_crc: int) -> int:
    return zlib.crc32(payload, zlib.crc32(bytes((kind,)), previous_crc))


class BlockReader:
    """Reads the blocks of one file from start to end, and verifies each checksum. Every method can
    raise OSError, and StorageDamaged with the file name and the byte position. The reader owns
    `stream`."""

    def __init__(self, path: Path, stream: BinaryIO) -> None:
        self._path = path
        self._stream = stream
        self._size_bytes = stream.seek(0, os.SEEK_END)
        stream.seek(0)
        self._position = 0
        self._crc = 0
        self._next: tuple[int, bytes] | None = None

    def close(self) -> None:
        self._stream.close()

    def start(self) -> None:
        """Verifies the bytes before the first block, then reads the first block."""
        self._check_start()
        self._next = self._block()

    def skim(self) -> int:
        """Verifies all checksums up to the end of the file, and returns the kind of the last block.
        Decodes no block, which makes it fast. No other reading method may be used on the same
        reader."""
        self._check_start()
        kind = 0
        while self._position < self._size_bytes:
            kind, _ = self._block()
        return kind

    def of_kind(self, kind: int) -> Iterator[bytes]:
        """Yields the payloads of the next blocks, as long as the blocks are of this kind."""
        while self._next is not None and self._next[0] == kind:
            payload = self._next[1]
            self._next = None
            yield payload
            self._next = self._block()

    def decoded[T](self, payload: bytes, decoder: Decoder[T], item: str) -> T:
        """Returns the content of a block. `item` names its items in the error message."""
        try:
            return decoder.decode(payload)
        except DECODE_ERRORS as error:
            raise self.damaged(f"invalid {item}: {describe(error)}") from None

    def one[T](self, kind: int, decoder: Decoder[T]) -> T:
        """Returns the content of the next block. Raises StorageDamaged unless the block has this
        kind, and the decoder accepts its content."""
        if self._next is None or self._next[0] != kind:
            raise self.damaged(f"expected a block of kind {kind}")
        content = self.decoded(self._next[1], decoder, f"block of kind {kind}")
        self._next = None if kind == _FOOTER else self._block()
        if kind == _FOOTER and self._stream.read(1):
            raise self.damaged("unexpected data after the footer")
        return content

    def damaged(self, problem: str) -> StorageDamaged:
        return StorageDamaged(f"{self._path}: before byte {self._position}: {problem}")

    def _check_start(self) -> None:
        magic, version = _START.unpack(self._read(_START.size))
        if magic != _MAGIC:
            raise self.damaged("not a snapshot file")
        try:
            check_format(self._path, version, FORMAT_VERSION)
        except ValueError as error:
            raise self.damaged(str(error)) from None

    def _block(self) -> tuple[int, bytes]:
        length, crc, kind = _BLOCK.unpack(self._read(_BLOCK.size))
        payload = self._read(length)
        self._crc = _checksum(kind, payload, self._crc)
        if self._crc != crc:
            raise self.damaged("checksum mismatch")
        if kind > _FOOTER:
            raise FromLaterRelease(self._path, f"unknown block kind {kind}")
        return kind, payload

    def _read(self, length: int) -> bytes:
        # A damaged length can be huge, so it is checked before memory of this size is allocated.
        if length > self._size_bytes - self._position:
            raise self.damaged(f"unexpected end of file at byte {self._size_bytes}")
        data = self._stream.read(length)
        self._position += length
        return data


type Order = tuple[int, Sequence[bytes]]
"""A revision with several changes, and the changed keys in the order of the changes."""


class SnapshotHeader(Struct, frozen=True):
    """The log position, the configuration and the revisions of the state in the file."""

    meta: SnapshotMeta
    revision: int
    compacted_revision: int


class SnapshotFooter(Struct):
    """The totals of the file. `version_bytes` is the sum of record_bytes over all versions. This is
    the size of a store that contains only this snapshot."""

    key_count: int = 0
    version_count: int = 0
    version_bytes: int = 0


class WritingStopped(Exception):
    """The store was closed while its snapshot was being written. There is no new file."""


def write_snapshot(
    path: Path,
    files: Files,
    header: SnapshotHeader,
    versions: Iterable[KeyValue],
    order: Iterable[Order],
    meta_rows: Iterable[MetaRow],
    stopped: Callable[[], bool] = lambda: False,
    pause: Callable[[], None] = lambda: None,
    check: Callable[[Path], object] = lambda path: None,
) -> None:
    """Writes a snapshot file and makes it durable under the name `path`.

    Writes a temporary file, syncs it, renames it to `path` and syncs the directory. `versions`
    must be in key order, and per key by ascending revision. Versions that are not visible at the
    revisions in `header` are left out. `meta_rows` must not include the keys of leases; see
    State.snapshot_rows. `versions`, `order` and `meta_rows` are read one after the other.

    `pause` is called after each block. A node must pass a function that sleeps, because its
    requests and heartbeats must not wait for a snapshot. `check` is called with the path of the
    complete temporary file.

    Raises OSError, WritingStopped if `stopped` returns True, and any exception of the three
    iterators or of `check`. The temporary file is then removed."""

    def pieces() -> Iterator[bytes]:
        for piece in encode_blocks(_contents(header, versions, order, meta_rows)):
            if stopped():
                raise WritingStopped(f"writing {path.name} was canceled")
            yield piece
            pause()

    files.write_atomically(path, pieces(), check)


def is_snapshot(path: Path) -> bool:
    """Returns whether the file begins like a snapshot, even a damaged one. Raises OSError."""
    with open_to_read(path) as file:
        return file.read(len(_MAGIC)) == _MAGIC


def check_bytes(path: Path, files: Files) -> None:
    """Verifies the checksums of a file before the file is sent or copied. This is much faster than
    `verify`, which also decodes and checks the content. Raises OSError, and StorageDamaged if the
    file is damaged."""
    with closing(BlockReader(path, files.open_read(path))) as blocks:
        if blocks.skim() != _FOOTER:
            raise blocks.damaged("the footer is missing")


class SnapshotReader:
    """Reads one file once, from start to end. A context manager.

    `header` is available after opening. The caller then reads versions(), order() and meta_rows()
    in this order, each to its end. After that, `footer` is correct and the file is verified. All
    methods raise OSError, and StorageDamaged with the file name and the byte position."""

    def __init__(self, path: Path, files: Files) -> None:
        self._blocks = BlockReader(path, files.open_read(path))
        self.footer = SnapshotFooter()
        try:
            self._blocks.start()
            index, term, members, *revisions = self._blocks.one(_HEADER, _HEADER_FIELDS)
        except BaseException:
            self._blocks.close()
            raise
        self.header = SnapshotHeader(SnapshotMeta(index, term, members), *revisions)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._blocks.close()

    def versions(self) -> Iterator[KeyValue]:
        """Yields all versions in key order, and per key by ascending mod_revision."""
        return chain.from_iterable(self._version_blocks())

    def _version_blocks(self) -> Iterator[list[KeyValue]]:
        last_key, last_revision, newest = b"", 0, self.header.revision
        for payload in self._blocks.of_kind(_VERSIONS):
            records = self._blocks.decoded(payload, _RECORDS, "record")
            key_count = 0
            for key, _, _, revision, _, _ in records:
                if key > last_key:
                    last_key, last_revision = key, 0
                elif key < last_key:
                    raise self._blocks.damaged("keys are not in order")
                if not last_revision < revision <= newest:
                    raise self._blocks.damaged("revisions of a key are not in order")
                if not last_revision:
                    key_count += 1
                last_revision = revision
            self.footer.key_count += key_count
            self.footer.version_count += len(records)
            yield records

    def order(self) -> Iterator[Order]:
        """Yields the revisions with several changes, in ascending order, with their keys."""
        revision = 0
        keys: list[bytes] = []
        for payload in self._blocks.of_kind(_ORDER):
            for part in self._blocks.decoded(payload, _ORDER_PARTS, "order of changes"):
                # A long list of keys is split into several items with the same revision.
                if set(map(type, part[1:])) != {bytes} or type(part[0]) is not int:
                    raise self._blocks.damaged("invalid key list for a revision")
                if part[0] < revision:
                    raise self._blocks.damaged("revisions are not in order")
                if part[0] > revision and keys:
                    yield revision, keys
                    keys = []
                revision = part[0]
                keys.extend(part[1:])
        if keys:
            yield revision, keys

    def meta_rows(self) -> Iterator[MetaRow]:
        """Yields the meta rows in ascending order of their names, then verifies the end of the
        file."""
        return chain.from_iterable(self._row_blocks())

    def _row_blocks(self) -> Iterator[list[MetaRow]]:
        last = b""
        for payload in self._blocks.of_kind(_META):
            rows = self._blocks.decoded(payload, _ROWS, "meta row")
            for name, _ in rows:
                if name <= last:
                    raise self._blocks.damaged("meta rows are not in order")
                if name.startswith(LEASED_ROW):
                    raise self._blocks.damaged("unexpected meta row for a leased key")
                last = name
            yield rows
        promised = SnapshotFooter(*self._blocks.one(_FOOTER, _FOOTER_FIELDS))
        found = self.footer
        if (promised.key_count, promised.version_count) != (found.key_count, found.version_count):
            raise self._blocks.damaged(
                f"the footer declares {promised}, but the file contains {found}"
            )
        self.footer = promised


def _contents(
    header: SnapshotHeader,
    versions: Iterable[KeyValue],
    order: Iterable[Order],
    meta_rows: Iterable[MetaRow],
) -> Iterator[tuple[int, object]]:
    meta, footer = header.meta, SnapshotFooter()
    revisions = (header.revision, header.compacted_revision)
    yield _HEADER, (meta.index, meta.term, meta.configuration, *revisions)
    last_key: bytes | None = None
    readable = visible(versions, header.compacted_revision, header.revision)
    for records in _in_blocks(readable, record_bytes):
        # The versions of one key can span several blocks.
        footer.key_count += len({record[KEY] for record in records}) - (records[0][KEY] == last_key)
        footer.version_count += len(records)
        footer.version_bytes += total_bytes(records)
        last_key = records[-1][KEY]
        yield _VERSIONS, records
    for orders in _in_blocks(_order_parts(order), _order_bytes):
        yield _ORDER, orders
    for some_rows in _in_blocks(meta_rows, _row_bytes):
        yield _META, some_rows
    yield _FOOTER, (footer.key_count, footer.version_count, footer.version_bytes)


def _order_parts(order: Iterable[Order]) -> Iterator[tuple[Any, ...]]:
    for revision, keys in order:
        for part in _in_blocks(keys, len):
            yield (revision, *part)


def _order_bytes(part: tuple[Any, ...]) -> int:
    return sum(map(len, part[1:]))


def _row_bytes(row: MetaRow) -> int:
    return len(row[0]) + len(row[1])


def _in_blocks(items: Iterable[Any], bytes_of: Callable[[Any], int]) -> Iterator[list[Any]]:
    block: list[Any] = []
    size_bytes = 0
    for item in items:
        block.append(item)
        size_bytes += bytes_of(item)
        if size_bytes >= BLOCK_BYTES or len(block) >= BLOCK_ITEMS_MAX:
            yield block
            block, size_bytes = [], 0
    if block:
        yield block
