"""Shows that a node is loading its data, to all processes that wait for it.

A node accepts no connections until it has loaded its data. Meanwhile, the folder has the file
LOADING, whose modification time changes as long as the node makes progress. A node that is killed
leaves the file behind, and its size counts the consecutive starts that have not finished loading.
Neither value needs disk space, read permission or a common clock.
"""

import errno
import io
import math
import os
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from metastore.base.private_files import FILE_MODE
from metastore.embedded import control_socket
from metastore.embedded.files import LOADING
from metastore.embedded.messages import Message
from metastore.embedded.permissions import Access

INTERVAL_S = 0.2  # how often progress is reported, and how often it is checked
# The CPU time per interval that counts as progress. A process blocked on its disk uses less.
CPU_S_MIN = 0.001
NOTICE_AFTER_S = 3.0


def count_starts(folder: Path) -> int:
    """Returns how many consecutive starts have not finished loading, including the current one."""
    status = _status_or_none(folder)
    return status.st_size if status else 0


def _status_or_none(folder: Path) -> os.stat_result | None:
    with suppress(FileNotFoundError, PermissionError):
        return os.lstat(folder / LOADING)
    return None


class Reporter:
    """Reports the progress of the node in the working directory, until `close` is called.

    The measure of progress is the CPU time of the other threads, which also covers imports and the
    recovery inside RocksDB. The node's loop uses CPU time even while it waits for the disk, so its
    caller sets `is_waiting` after each such turn. That lasts for one interval, because the next
    turn can be long."""

    def __init__(self, access: Access) -> None:
        self.killed_count = count_starts(Path())
        self.is_waiting = False
        self._is_closed = threading.Event()
        with suppress(OSError), ExitStack() as undo:  # a full disk must not prevent startup
            # Remove any old file first, because it could be a link to a file outside the folder.
            Path(LOADING).unlink(missing_ok=True)
            descriptor = os.open(LOADING, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE)
            undo.callback(os.close, descriptor)
            access.apply(descriptor)
            os.ftruncate(descriptor, self.killed_count + 1)
            threading.Thread(target=self._run, args=(descriptor,), daemon=True).start()
            undo.pop_all()

    def close(self) -> None:
        if not self._is_closed.is_set():
            self._is_closed.set()
            with suppress(OSError):
                os.unlink(LOADING)

    def _run(self, descriptor: int) -> None:
        used_s = time.process_time() - time.thread_time()
        while not self._is_closed.wait(INTERVAL_S):
            before_s, used_s = used_s, time.process_time() - time.thread_time()
            was_waiting, self.is_waiting = self.is_waiting, False
            if used_s - before_s >= CPU_S_MIN and not was_waiting:
                with suppress(OSError):
                    os.utime(descriptor)
        os.close(descriptor)


class Observer:
    """Ends a wait for the folder's node after `wait_s` without progress. Passes a line to `notify`
    if the node is still loading after NOTICE_AFTER_S."""

    def __init__(
        self, folder: Path, wait_s: float, notify: Callable[[str], None] = lambda text: None
    ) -> None:
        self._folder, self._wait_s, self._notify = folder, wait_s, notify
        # An existing report is no sign of progress, because a killed or frozen node may have left
        # it.
        self._status = _status_or_none(folder)
        self._deadline = time.monotonic() + wait_s
        self._notice_at = time.monotonic() + NOTICE_AFTER_S

    def sees_progress(self) -> bool:
        """Returns whether the node has made progress since the last call. Raises TimeoutError."""
        now, before, status = time.monotonic(), self._status, _status_or_none(self._folder)
        self._status = status
        if status is None or (before and before.st_mtime_ns == status.st_mtime_ns):
            if now > self._deadline:
                raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
            return False
        self._deadline = now + self._wait_s
        if now >= self._notice_at:
            self._notice_at = math.inf
            self._notify(f"waiting for the node for {self._folder}, which is starting")
        return True

    def wait_for(self, source: socket.socket | int) -> bool:
        """Returns True once the connection or pipe is readable, or False after progress. Raises
        TimeoutError."""
        # A timeout of the socket would look like a TimeoutError from a signal handler.
        with selectors.DefaultSelector() as selector:
            selector.register(source, selectors.EVENT_READ)
            while not selector.select(INTERVAL_S):
                if self.sees_progress():
                    return False
        return True

    def chunks_of(self, pipe: int) -> Iterator[bytes]:
        """Yields the data from a pipe until its end. Raises TimeoutError."""
        while True:
            if not self.wait_for(pipe):
                continue
            if not (chunk := os.read(pipe, io.DEFAULT_BUFFER_SIZE)):
                return
            yield chunk

    def messages_of(self, connection: socket.socket) -> Iterator[Message | None]:
        """Yields the messages until the connection ends, and None after progress. Does not limit
        the wait while the connection has no timeout. Raises the errors of
        `control_socket.Reader`."""
        reader = control_socket.Reader(connection)
        while True:
            if connection.gettimeout() is not None and not self.wait_for(connection):
                yield None
            elif (messages := reader.read_or_none()) is not None:
                yield from messages
            else:
                return
