"""Reads the log, the snapshots and the state of a stopped node, without changing a file.

The recovery code of the engines does the reading, so an offline tool finds the same problems as the
start of a node. That code also repairs files, so it gets `ReadingFiles` instead of the real file
system.
"""

import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, Protocol

from metastore.base.trusted_paths import open_from_start
from metastore.engines.contract import RecoveredLog, SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.memory.recovery import read_segments
from metastore.engines.memory.store import empty_state, load_state
from metastore.engines.snapshots.directory import find_snapshots, snapshot_name
from metastore.engines.snapshots.snapshot_format import SnapshotHeader
from metastore.engines.snapshots.verification import verify
from metastore.engines.state import State


class StoredState(NamedTuple):
    """A state, and the last entry that was applied to it."""

    applied: SnapshotMeta
    state: State


class KeptSnapshot(NamedTuple):
    """A snapshot in a data directory. `check` reads the whole snapshot, and returns its header.
    `check` raises StorageDamaged, StorageFailed or OSError."""

    path: Path
    check: Callable[[], SnapshotHeader]


class Contents(Protocol):
    """The contents of one data directory. Each method reads from the disk, and raises
    StorageDamaged, StorageFailed or OSError."""

    def log(self) -> RecoveredLog:
        """Returns the log as the start of a node would recover it."""
        ...

    def stored(self) -> StoredState:
        """Returns the stored state, without the entries of the log that come after it."""
        ...

    def snapshots(self) -> Iterator[KeptSnapshot]:
        """Yields all snapshots, the oldest one first."""
        ...


type Progress = Callable[[str, int, int], None]
"""Called with the name of what is read, the amount read so far, and the total amount (0 if it is
unknown). The amounts are bytes for files, and keys for a state."""

_READ_BYTES = 1 << 20
_NO_DESCRIPTOR = -1


class WouldWrite(OSError):
    """Raised when engine code tries to create a file or folder. There are no data to read then."""


class ReadingFiles(Files):
    """Implements Files for reading only. Methods that change or remove an existing file do nothing.
    Methods that create, rename or write a file raise WouldWrite."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress

    def make_directory(self, directory: Path) -> None:
        if not directory.is_dir():
            raise WouldWrite(f"{directory} does not exist")

    def create(self, path: Path) -> int:
        raise WouldWrite(f"{path} does not exist")

    def open_append(self, path: Path) -> int:
        return _NO_DESCRIPTOR

    def open_read(self, path: Path) -> BinaryIO:
        return io.BufferedReader(_ProgressFile(path, self._progress), _READ_BYTES)

    def write(self, descriptor: int, data: bytes) -> None:
        raise WouldWrite("this file system is read-only")

    def pad(self, descriptor: int, start: int, end: int) -> None:
        raise WouldWrite("this file system is read-only")

    def rewrite(self, path: Path, start: int, data: bytes) -> None:
        pass

    def sync(self, descriptor: int) -> None:
        pass

    def truncate(self, descriptor: int, size_bytes: int) -> None:
        pass

    def close(self, descriptor: int) -> None:
        pass

    def rename(self, source: Path, target: Path) -> None:
        raise WouldWrite(f"cannot move {source}: this file system is read-only")

    def remove(self, path: Path) -> None:
        pass

    def remove_tree(self, directory: Path) -> None:
        pass

    def sync_directory(self, directory: Path) -> None:
        pass


class _ProgressFile(io.FileIO):
    """A file that reports how much of it has been read."""

    def __init__(self, path: Path, progress: Progress) -> None:
        super().__init__(path, "rb", opener=open_from_start)
        self._file_name = path.name
        self._size_bytes = os.fstat(self.fileno()).st_size
        self._progress = progress

    def readinto(self, buffer: Any) -> int:
        with self._with_file_name():
            count = super().readinto(buffer) or 0
        self._progress(self._file_name, self.tell(), self._size_bytes)
        return count

    def readall(self) -> bytes:
        with self._with_file_name():
            data = super().readall() or b""
        self._progress(self._file_name, self.tell(), self._size_bytes)
        return data

    @contextmanager
    def _with_file_name(self) -> Iterator[None]:
        """Adds the file name to read errors, which do not contain it."""
        try:
            yield
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self.name)) from None


class MemoryContents:
    """Implements Contents. The stored state is the newest snapshot, because all later changes are
    only in the log."""

    def __init__(self, path: Path, progress: Progress) -> None:
        self._log = path / "wal"
        self._snapshots = path / "snapshots"
        self._files = ReadingFiles(progress)

    def log(self) -> RecoveredLog:
        try:
            return read_segments(self._log, self._files).log
        except WouldWrite:
            return RecoveredLog()

    def stored(self) -> StoredState:
        paths = self._snapshot_paths()
        if not paths:
            empty = empty_state()
            return StoredState(empty.meta, empty.state)
        loaded = load_state(paths[-1], self._files)
        return StoredState(loaded.meta, loaded.state)

    def snapshots(self) -> Iterator[KeptSnapshot]:
        for path in self._snapshot_paths():
            yield KeptSnapshot(path, partial(_check, path, self._files))

    def _snapshot_paths(self) -> list[Path]:
        return find_snapshots(self._snapshots, self._files) if self._snapshots.is_dir() else []


def _check(path: Path, files: ReadingFiles) -> SnapshotHeader:
    header = verify(path, files)
    if path.name != snapshot_name(header.meta):
        index = header.meta.index
        raise StorageDamaged(
            f"{path}: is misnamed; it contains snapshot {index} of term {header.meta.term}"
        )
    return header
