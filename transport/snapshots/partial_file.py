"""A snapshot file while it is received. The transfer can be resumed after an interruption.

The file counts as complete only if its digest is correct. Only the receiver's thread uses this
module. Every method can raise OSError, for example if the disk is full.
"""

import hashlib
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO

from metastore.base import system

_READ_BYTES = 1 << 20
_PARTIAL = "partial-"
_WHOLE = "whole-"


def clean_directory(directory: Path) -> None:
    """Creates the directory if necessary, and removes complete files that the node did not use.

    Partial files stay, so that their transfers can be resumed."""
    directory.mkdir(parents=True, exist_ok=True)
    for left_over in directory.glob(f"{_WHOLE}*"):
        left_over.unlink()


def digest_of(file: BinaryIO, is_stopping: Callable[[], bool]) -> tuple[int, bytes]:
    """Reads the file once and returns (size in bytes, SHA-256 digest).

    Raises InterruptedError if `is_stopping()` returns True."""
    digest = hashlib.sha256()
    size = 0
    while block := file.read(_READ_BYTES):
        if is_stopping():
            raise InterruptedError("stopped")
        digest.update(block)
        size += len(block)
    return size, digest.digest()


def partial_bytes(directory: Path) -> int:
    """Returns the total size of the partial files in bytes. The next IncomingFile continues or
    deletes these files."""
    return sum(path.stat().st_size for path in directory.glob(f"{_PARTIAL}*"))


class IncomingFile:
    """The partial file of one snapshot. A directory contains at most one partial file.

    `size` is in bytes, and `digest` is the SHA-256 of the complete file. `received` is the number
    of bytes that were written to the file and added to the digest."""

    def __init__(self, directory: Path, size: int, digest: bytes) -> None:
        self._directory = directory
        self._size = size
        self._expected = digest
        self._path = directory / f"{_PARTIAL}{digest.hex()}-{size}"
        for other in directory.glob(f"{_PARTIAL}*"):
            if other != self._path:
                other.unlink()
        self._digest = hashlib.sha256()
        self.received = 0
        self._file = self._path.open("a+b")
        self._resume()

    def _resume(self) -> None:
        self._file.truncate(min(self._size, os.fstat(self._file.fileno()).st_size))
        self._file.seek(0)
        while block := self._file.read(_READ_BYTES):
            self._digest.update(block)
            self.received += len(block)

    @property
    def is_complete(self) -> bool:
        return self.received == self._size

    def is_of(self, size: int, digest: bytes) -> bool:
        return (self._size, self._expected) == (size, digest)

    def fits(self, data: bytes) -> bool:
        return self.received + len(data) <= self._size

    def add(self, data: bytes) -> None:
        self._file.write(data)
        self._digest.update(data)
        self.received += len(data)

    def finish_or_none(self) -> Path | None:
        """Syncs the complete file and returns its path.

        Returns None if the digest is wrong; the file is then deleted."""
        if self._digest.digest() != self._expected:
            self.discard()
            return None
        try:
            self._file.flush()
            system.sync_file(self._file.fileno())
        except OSError:
            # Do not retry: a second sync can succeed although the data of the first one are lost.
            self.discard()
            raise
        self._file.close()
        # The same snapshot can arrive again while the node still needs the first file.
        return self._path.rename(self._directory / f"{_WHOLE}{token_hex(8)}")

    def close(self) -> None:
        """Closes the file but keeps it, so that the transfer can be resumed."""
        # On a full disk, closing tries again to write the last bytes. A resumed transfer reads the
        # file again, so these bytes are sent again.
        with suppress(OSError):
            self._file.close()

    def discard(self) -> None:
        self.close()
        self._path.unlink(missing_ok=True)
