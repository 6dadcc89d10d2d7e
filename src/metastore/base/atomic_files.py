"""Writes a file under a temporary name and renames it when it is complete.

If two processes write the same target at once, each has its own temporary file. The process that
finishes last replaces the file of the other one.
"""

import os
import re
import secrets
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from metastore.base import file_locks, system
from metastore.base.private_files import FILE_MODE, keep_mode
from metastore.base.trusted_paths import behind_link, entry_of

UNFINISHED = ".unfinished"  # a temporary file is named TARGET.xxxxxxxx.unfinished (8 hex digits)
_TEMPORARY_SUFFIX = re.compile(r"\.[0-9a-f]{8}" + re.escape(UNFINISHED) + r"\Z")


class NamelessFile:
    """A temporary file in the folder `parent`. It has no name, so not even a killed process leaves
    it behind. Raises OSError."""

    def __init__(self, parent: Path) -> None:
        self.parent = parent
        self.file: BinaryIO = tempfile.TemporaryFile(dir=parent)  # noqa: SIM115

    def stat(self) -> os.stat_result:
        return os.fstat(self.file.fileno())

    def close(self) -> None:
        self.file.close()


type Target = Path | NamelessFile


@contextmanager
def atomic_write(
    target: Target,
    check: Callable[[Path], object] = lambda path: None,
    *,
    follows_link: bool = True,
) -> Iterator[BinaryIO]:
    """Opens a temporary file for writing and reading, and renames it to `target` after the block.

    After the block, the file is synced, and `check` is called with its path. Then the file is
    renamed, and the new name is synced to disk. If the block or `check` raises an exception, the
    temporary file is removed and `target` is unchanged.

    Also removes temporary files that a killed process has left beside `target`. Raises OSError if
    the file cannot be written.

    If `target` is a symbolic link, the file that it names is replaced, within the rules of
    trusted_paths.py. Without `follows_link`, the link itself is replaced and the new file is
    private, which is safe in a directory that other users can write.

    A NamelessFile is emptied and written in place, because nobody else can see it.
    """
    if isinstance(target, NamelessFile):
        target.file.seek(0)
        target.file.truncate()
        yield target.file
        target.file.flush()
        target.file.seek(0)  # rewind for `check`: on macOS, /dev/fd/N shares this file's offset
        check(Path(f"/dev/fd/{target.file.fileno()}"))
        return
    with entry_of(target, follows_link=follows_link) as (directory, name):
        _remove_left_over(directory, name)
        path = behind_link(target) if follows_link else target
        try:
            temporary, file = _new_file(directory, name)
        except OSError as error:
            error.filename = str(path)
            raise
        try:
            with file:
                if follows_link:
                    keep_mode(file.fileno(), path)
                yield file
                file.flush()
                system.sync_file(file.fileno())
                check(path.with_name(temporary))
                os.replace(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temporary, dir_fd=directory)
        system.sync_file(directory)


def final_name(name: str) -> str:
    """Returns the name that a temporary file of `atomic_write` will get. Returns any other file
    name unchanged."""
    return _TEMPORARY_SUFFIX.sub("", name)


def _new_file(directory: int, name: str) -> tuple[str, BinaryIO]:
    """Creates and locks a temporary file. The lock marks the file as in use."""
    while True:
        temporary = f"{name}.{secrets.token_hex(4)}{UNFINISHED}"
        file = _open_in(directory, temporary, os.O_CREAT | os.O_EXCL)
        # A file system without locks is safe, because no process then removes temporary files.
        with suppress(OSError):
            file_locks.lock(file.fileno())
        if os.fstat(file.fileno()).st_nlink:
            return temporary, file
        file.close()  # retry, because another process removed the file before it was locked


def _remove_left_over(directory: int, name: str) -> None:
    for other in os.listdir(directory):
        if other != name == final_name(other):
            # An OSError means that another process has just renamed the file, or that the file
            # system has no locks.
            with suppress(OSError), _open_in(directory, other, os.O_NOFOLLOW) as file:
                if file_locks.try_lock(file.fileno()):
                    os.unlink(other, dir_fd=directory)


def _open_in(directory: int, name: str, flags: int) -> BinaryIO:
    def opener(_: str, usual_flags: int) -> int:
        return os.open(name, usual_flags | flags, FILE_MODE, dir_fd=directory)

    return open(name, "rb+", opener=opener)
