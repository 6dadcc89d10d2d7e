"""The byte format of a snapshot file: typed blocks with chained checksums.

This module does not interpret the content of a block. Each block has a kind, which is a number. The
kinds are in ascending order within a file. The sizes are in bytes:

    magic 8 | version 2 | block... ; block = length 4 | crc32 4 | kind 1 | msgpack

Each checksum also covers the checksum of the previous block. Lost, repeated or exchanged blocks are
therefore detected.
"""

import os
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import msgpack

from metastore.engines.contract import StorageDamaged

FORMAT_VERSION = 2  # version 1 contained no history

_MAGIC = b"MSTSNAP\xb5"
_START = struct.Struct("<8sH")
_BLOCK = struct.Struct("<IIB")


def encode_blocks(contents: Iterable[tuple[int, object]]) -> Iterator[bytes]:
    """Yields the bytes of a file, piece by piece. `contents` contains (kind, content) per block."""
    yield _START.pack(_MAGIC, FORMAT_VERSION)
    crc = 0
    for kind, content in contents:
        payload: bytes = msgpack.packb(content)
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
        self._place = 0
        self._crc = 0
        self._next: tuple[int, Any] | None = None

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
        while self._place < self._size_bytes:
            kind, _ = self._checked()
        return kind

    def of_kind(self, kind: int) -> Iterator[Sequence[Any]]:
        """Yields the contents of the next blocks, as long as the blocks are of this kind."""
        while self._next is not None and self._next[0] == kind:
            content = self._next[1]
            if set(map(type, content)) != {tuple} or not all(content):
                raise self.damaged(f"a block of kind {kind} that is no list of arrays")
            self._next = None
            yield content
            self._next = self._block()

    def one(self, kind: int, types: Sequence[type]) -> Sequence[Any]:
        """Returns the content of the next block. Raises StorageDamaged unless the block has this
        kind, and its content is an array with these types."""
        if self._next is None or self._next[0] != kind:
            raise self.damaged(f"no block of kind {kind} where it belongs")
        content: Sequence[Any] = self._next[1]
        if tuple(map(type, content)) != tuple(types):
            raise self.damaged(f"a block of kind {kind} with other fields")
        self._next = None
        return content

    def another(self) -> None:
        """Reads the next block. Must be called after `one` if another block follows."""
        self._next = self._block()

    def end(self) -> None:
        """Verifies that the file ends here. Must be called after `one`."""
        if self._stream.read(1):
            raise self.damaged("something follows the footer")

    def damaged(self, problem: str) -> StorageDamaged:
        return StorageDamaged(f"{self._path}: before byte {self._place}: {problem}")

    def _check_start(self) -> None:
        magic, version = _START.unpack(self._read(_START.size))
        if magic != _MAGIC:
            raise self.damaged("not a snapshot file")
        if version != FORMAT_VERSION:
            raise self.damaged(f"format {version}, this program reads {FORMAT_VERSION}")

    def _checked(self) -> tuple[int, bytes]:
        length, crc, kind = _BLOCK.unpack(self._read(_BLOCK.size))
        payload = self._read(length)
        self._crc = _checksum(kind, payload, self._crc)
        if self._crc != crc:
            raise self.damaged("checksum mismatch")
        return kind, payload

    def _block(self) -> tuple[int, Any]:
        kind, payload = self._checked()
        # The checksum is correct, but another version of this program may have written the content.
        try:
            content = msgpack.unpackb(payload, use_list=False)
        except Exception as error:
            raise self.damaged(f"unreadable block: {error}") from None
        if type(content) is not tuple:
            raise self.damaged("a block that is no array")
        return kind, content

    def _read(self, length: int) -> bytes:
        # A damaged length can be huge, so it is checked before memory of this size is allocated.
        if length > self._size_bytes - self._place:
            raise self.damaged(f"the file ends too early, at byte {self._size_bytes}")
        data = self._stream.read(length)
        self._place += length
        return data
