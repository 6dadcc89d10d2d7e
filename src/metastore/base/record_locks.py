"""POSIX record locks, which show other processes that this one is alive.

A record lock belongs to the process. It ends when the process does, and a child does not inherit
it. It also ends when the process closes *any* descriptor of the file, so all users of a file share
one descriptor here, whichever path they have used.

A lock that cannot be set or tested counts as missing, so nothing here raises OSError.

See docs/internals/client.md#protected-leases.
"""

import fcntl
import os
import stat
from contextlib import suppress
from pathlib import Path
from weakref import WeakValueDictionary

from metastore.base import system

OFFSET_MAX = (1 << 63) - 1
# ValueError is for a descriptor that has been given up, and OverflowError for a large offset.
_ERRORS = (OSError, ValueError, OverflowError)


class _File:
    """An open file, which is closed when its last user drops it. A forked process can continue to
    use the descriptor, and sets locks of its own through it."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        # Other descriptors of the same file. They stay open, because closing any of them would
        # release this process's locks.
        self.duplicates: list[_File] = []
        self.identity = _identity(os.fstat(descriptor))

    def is_open(self) -> bool:
        """A daemon closes all descriptors, after which the number can belong to another file."""
        with suppress(OSError):
            if _identity(os.fstat(self.descriptor)) == self.identity:
                return True
        self.descriptor = -1
        return False

    def __del__(self) -> None:
        with suppress(Exception):  # at interpreter exit, modules such as `os` may be torn down
            if self.is_open():
                os.close(self.descriptor)


_FILES: WeakValueDictionary[tuple[int, int], _File] = WeakValueDictionary()


def _identity(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _shared_file(path: Path) -> _File:
    """Raises OSError. Another user can have put anything at this path."""
    status = path.lstat()
    if not stat.S_ISREG(status.st_mode):
        raise OSError(f"{path} is not a regular file")
    if (found := _FILES.get(_identity(status))) is not None and found.is_open():
        return found
    opened = _File(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK))
    if found is not None:
        _FILES.pop(found.identity, None)
    if (shared := _FILES.setdefault(opened.identity, opened)) is not opened:
        shared.duplicates.append(opened)
    return shared


class RecordLocks:
    """One user's locks in a file, and its view of the locks of other processes. A lock is
    identified by its first byte. Only one thread at a time may change a given lock."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: _File | None = None
        self._lengths: dict[int, int] = {}
        self._is_closed = False
        self.follow_path()

    def follow_path(self) -> None:
        """Switches to the file that now has the path. The caller must then set its locks again. If
        the folder was renamed, or the process has dropped privileges, the open file stays."""
        if self._file is not None and not self._file.is_open():
            self._file = None
        with suppress(OSError):
            self._file = _shared_file(self._path)
        if self._is_closed:
            self._file = None

    def set(self, start: int, length: int) -> bool:
        """Makes the lock at `start` this long, or removes it for a length of 0. Returns whether the
        lock now exists. Never waits."""
        if (file := self._file) is None:
            return False
        before = self._lengths.get(start, 0)
        # Record the larger length first, so that an interruption leaves no untracked lock.
        self._lengths[start] = max(before, length)
        try:
            if length:
                fcntl.lockf(file.descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)
            if self._is_closed:  # `close` ran in another thread, and may have missed this lock
                before, length = max(before, length), 0
            if before > length:
                fcntl.lockf(file.descriptor, fcntl.LOCK_UN, before - length, start + length)
        except _ERRORS:
            return False
        if length:
            self._lengths[start] = length
        else:
            self._lengths.pop(start, None)
        return length > 0

    def close(self) -> None:
        """Removes this user's locks. Never waits, so a finalizer can call this method."""
        self._is_closed = True
        for start in list(self._lengths):
            self.set(start, 0)
        self._file = None

    def find(self, start: int) -> system.RecordLock | None:
        """Returns another process's lock that begins exactly at `start`."""
        found = self._test(start, start + 1)
        return found if found is not None and found.start == start else None

    def starts(self) -> list[int]:
        """Returns where the locks of other processes begin."""
        starts, gaps = [], [(0, OFFSET_MAX)]
        while gaps:
            low, high = gaps.pop()
            if low < high and (found := self._test(low, high)) is not None:
                starts.append(found.start)
                end = found.start + found.length if found.length else high
                gaps += [(low, found.start), (end, high)]
        return starts

    def _test(self, low: int, high: int) -> system.RecordLock | None:
        if (file := self._file) is not None and low >= 0:
            with suppress(*_ERRORS):
                return system.find_record_lock(file.descriptor, low, high - low)
        return None
