"""The file operations that durability depends on, as methods of one class.

The log and the snapshot files access the disk only through this class, so that a test can
substitute a file system that fails, is full, or loses data that was not synced.
"""

import errno
import os
import shutil
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from metastore.base import system
from metastore.base.private_files import data_file_mode

UNFINISHED = ".unfinished"  # the suffix of a file that is still being written
_READ_BYTES = 1 << 20
# How long to wait for a free file descriptor. A connection that never completes its handshake is
# closed sooner than this.
DESCRIPTOR_WAIT_S = 5.0


def with_descriptor[**P, T](opener: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Calls `opener`, and repeats the call for DESCRIPTOR_WAIT_S while no descriptor is free.

    A flood of connections can take the last descriptors before the node closes them again."""
    deadline = time.monotonic() + DESCRIPTOR_WAIT_S
    while True:
        try:
            return opener(*arguments, **options)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE) or time.monotonic() >= deadline:
                raise
        time.sleep(0.001)


class Files:
    """The real file system. Every method raises OSError if the operation fails.

    No write or sync is retried. After a failed sync, the kernel may have dropped the pages that it
    could not write. A second sync would then succeed although the data is missing on the disk."""

    def make_directory(self, directory: Path) -> None:
        """Creates a directory and its missing parents, and makes their names durable.

        A crash can lose even a synced file if the name of its directory is not durable."""
        if directory.is_dir():
            return
        if directory.parent != directory:
            self.make_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        self.sync_directory(directory.parent)

    def names(self, directory: Path) -> list[str]:
        """Returns the names of the files in the directory, in ascending order."""
        return sorted(
            entry.name for entry in with_descriptor(os.scandir, directory) if entry.is_file()
        )

    def entries(self, directory: Path) -> list[str]:
        """Returns the names of all files and directories in the directory, in ascending order."""
        return sorted(with_descriptor(os.listdir, directory))

    def exists(self, path: Path) -> bool:
        return path.exists()

    def is_directory(self, path: Path) -> bool:
        return path.is_dir()

    def create(self, path: Path) -> int:
        """Creates an empty file and returns a descriptor for appending to it.

        An existing file with this name is truncated."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC
        return with_descriptor(os.open, path, flags, data_file_mode())

    def open_append(self, path: Path) -> int:
        """Returns a descriptor that is positioned at the current end of the file."""
        # With O_APPEND, writes would go behind the log's padding instead of into it.
        descriptor = with_descriptor(os.open, path, os.O_WRONLY | os.O_CLOEXEC)
        os.lseek(descriptor, 0, os.SEEK_END)
        return descriptor

    def open_read(self, path: Path) -> BinaryIO:
        return with_descriptor(open, path, "rb", buffering=_READ_BYTES)

    def write(self, descriptor: int, data: bytes) -> None:
        """Writes all of `data`, usually with one system call."""
        written = os.write(descriptor, data)
        if written == len(data):
            return
        rest = memoryview(data)[written:]
        while rest:
            rest = rest[os.write(descriptor, rest) :]

    def pad(self, descriptor: int, start: int, end: int) -> None:
        """Extends a file of `start` bytes with zeros to `end` bytes. The descriptor keeps its
        position, so that later writes replace the zeros."""
        # On XFS, extending a file with ftruncate would wait for the disk, outside of any sync.
        while start < end:
            start += os.pwrite(descriptor, bytes(end - start), start)

    def rewrite(self, path: Path, start: int, data: bytes) -> None:
        """Writes `data` again at byte `start`, where the file already contains the same data.

        After a failed sync, the kernel may treat pages as written although they are not on the
        disk. Writing the data again makes sure that the next sync includes these pages."""
        # Without O_APPEND: with it, pwrite would ignore the offset and append.
        descriptor = with_descriptor(os.open, path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            rest = memoryview(data)
            while rest:
                written = os.pwrite(descriptor, rest, start)
                start, rest = start + written, rest[written:]
        finally:
            os.close(descriptor)

    def sync(self, descriptor: int) -> None:
        system.sync_data(descriptor)

    def truncate(self, descriptor: int, size_bytes: int) -> None:
        os.ftruncate(descriptor, size_bytes)

    def close(self, descriptor: int) -> None:
        os.close(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        os.rename(source, target)

    def remove(self, path: Path) -> None:
        """Removes a file."""
        os.unlink(path)

    def remove_tree(self, directory: Path) -> None:
        """Removes a directory with its content. After a failure or a crash, a part can remain."""
        with_descriptor(shutil.rmtree, directory)

    def sync_directory(self, directory: Path) -> None:
        """Makes created, renamed and removed names in the directory durable.

        The sync of a file does not make its name durable."""
        with_descriptor(system.sync_path, directory)

    # Sequences of the operations above

    def sync_file(self, path: Path) -> None:
        descriptor = self.open_append(path)
        try:
            self.sync(descriptor)
        finally:
            self.close(descriptor)

    def write_atomically(
        self,
        path: Path,
        pieces: Iterable[bytes],
        check: Callable[[Path], object] = lambda path: None,
    ) -> None:
        """Creates a durable file, which gets the name `path` only when it is complete and `check`
        has accepted it. After any exception, the temporary file is removed."""
        aside = path.with_name(path.name + UNFINISHED)
        try:
            descriptor = self.create(aside)
            try:
                for piece in pieces:
                    self.write(descriptor, piece)
                self.sync(descriptor)
            finally:
                self.close(descriptor)
            check(aside)
            self.rename(aside, path)
        except BaseException:
            with suppress(OSError):
                self.remove(aside)
            raise
        self.sync_directory(path.parent)
