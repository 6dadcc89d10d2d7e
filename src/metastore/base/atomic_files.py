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
from typing import BinaryIO, TypeAlias

from metastore.base import file_locks, system
from metastore.base.private_files import keep_mode, opener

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


Target: TypeAlias = Path | NamelessFile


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

    If `target` is a symbolic link, the file that it names is replaced. Without `follows_link`, the
    link itself is replaced and the new file is private, which is safe in a directory that other
    users can write.

    A NamelessFile is emptied and written in place, because nobody else can see it.
    """
    if isinstance(target, NamelessFile):
        target.file.seek(0)
        target.file.truncate()
        yield target.file
        target.file.flush()
        target.file.seek(0)  # on macOS, the path shares this position
        check(Path(f"/dev/fd/{target.file.fileno()}"))
        return
    if follows_link:
        target = behind_link(target)
    _remove_left_over(target)
    path, file = _new_file(target)
    try:
        with file:
            if follows_link:
                keep_mode(file.fileno(), target)
            yield file
            file.flush()
            system.sync_file(file.fileno())
            check(path)
            path.replace(target)
    finally:
        path.unlink(missing_ok=True)
    system.sync_path(target.parent)


def behind_link(path: Path) -> Path:
    """Returns the file that a symbolic link names. Any other path stays as it is, because a process
    may be unable to reach its working directory by the absolute path."""
    return Path(os.path.realpath(path)) if path.is_symlink() else path


def final_name(name: str) -> str:
    """Returns the name that a temporary file of `atomic_write` will get. Returns any other file
    name unchanged."""
    return _TEMPORARY_SUFFIX.sub("", name)


def _new_file(target: Path) -> tuple[Path, BinaryIO]:
    """Creates and locks a temporary file. The lock marks the file as in use."""
    while True:
        path = target.with_name(f"{target.name}.{secrets.token_hex(4)}{UNFINISHED}")
        file = open(path, "xb+", opener=opener)  # noqa: SIM115
        with suppress(OSError):  # without locks in the file system, no process removes such files
            file_locks.lock(file.fileno())
        if path.exists():
            return path, file
        file.close()  # another process removed the file before the lock was set


def _remove_left_over(target: Path) -> None:
    for path in target.parent.iterdir():
        if path.name != target.name == final_name(path.name):
            # An OSError means that another process has just renamed the file, or that the file
            # system has no locks.
            with suppress(OSError), path.open("rb+") as file:
                if file_locks.try_lock(file.fileno()):
                    path.unlink()
