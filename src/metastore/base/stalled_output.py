"""Writes to a pipe or a terminal whose reader may have stalled, without blocking the process.

An ordinary command waits for its reader, however slow. A process that serves requests or holds a
lease must not, because others depend on it to keep running, and to exit when it has failed.

The standard streams stay in blocking mode, because all processes that share them share that flag.
"""

import io
import os
import select
import sys
import threading
import time
from contextlib import suppress
from typing import Any, TextIO

STANDARD_OUTPUT, STANDARD_ERROR = 1, 2
STALL_S = 2.0  # a reader that accepts nothing for this long has stalled
RETRY_S = 0.01
LAST_TRY_S = 0.1  # the time for a blocking write after a stall


def is_writable(descriptor: int) -> bool:
    """Returns False if a write would block, as in a full pipe or on a paused terminal."""
    poller = select.poll()
    poller.register(descriptor, select.POLLOUT)
    # Any other event means an error, which the write raises, or a device that macOS cannot poll.
    return bool(poller.poll(0))


def write_some(descriptor: int, data: bytes) -> int:
    """Writes as much of `data` as is possible without blocking, and returns the number of bytes.
    Raises OSError."""
    if not is_writable(descriptor):
        return 0
    # A writable pipe has space for PIPE_BUF bytes, which is only 512 on macOS.
    piece = data[: select.PIPE_BUF]
    # A writable terminal may have space for a single byte, so it needs a non-blocking descriptor.
    terminal = _reopen_terminal_or_none(descriptor)
    try:
        return os.write(descriptor if terminal is None else terminal, piece)
    except BlockingIOError:
        return 0
    finally:
        if terminal is not None:
            os.close(terminal)


def _reopen_terminal_or_none(descriptor: int) -> int | None:
    """Returns a non-blocking descriptor for the same terminal. Returns None if `descriptor` is not
    a terminal, or if this process cannot open that terminal."""
    if not os.isatty(descriptor):
        return None
    flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY
    with suppress(OSError):
        path = os.ttyname(descriptor)
        if os.path.basename(path) != "ptmx":  # opening this device would create a new terminal
            return os.open(path, flags)
    # After `su`, the device belongs to another user, but the controlling terminal is accessible.
    with suppress(OSError):
        os.tcgetpgrp(descriptor)  # raises for any other terminal
        return os.open("/dev/tty", flags)
    return None


def drop_stalled_errors(stall_s: float = STALL_S) -> None:
    """Makes `sys.stderr` drop text once its reader has accepted nothing for `stall_s` seconds.
    This lasts until the process exits, so it also covers the last message and tracebacks."""
    sys.stderr = _dropping(sys.stderr, STANDARD_ERROR, stall_s)


def drop_stalled_output(stall_s: float) -> None:
    """Like `drop_stalled_errors`, for `sys.stdout`."""
    sys.stdout = _dropping(sys.stdout, STANDARD_OUTPUT, stall_s)


def _dropping(stream: TextIO, descriptor: int, stall_s: float) -> TextIO:
    """Returns the replacement of a standard stream, or the stream itself if it is redirected
    within this process, for example by a test runner."""
    with suppress(AttributeError, OSError, ValueError):  # the stream is None, closed, or no file
        if stream.fileno() == descriptor:
            output = _DroppingOutput(descriptor, stall_s)
            return io.TextIOWrapper(output, stream.encoding, stream.errors, line_buffering=True)
    return stream


class _DroppingOutput(io.RawIOBase):
    def __init__(self, descriptor: int, stall_s: float) -> None:
        self.name = self._descriptor = descriptor
        self._stall_s = stall_s
        # None while the reader keeps up. It outlasts a write, so that a stall delays only one.
        self._blocked_since: float | None = None
        self._last_try: threading.Thread | None = None

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self._last_try is not None and self._last_try.is_alive():
            return len(data)  # that thread would take the space that `write_some` relies on
        rest = bytes(data)
        while rest:
            if count := write_some(self._descriptor, rest):
                rest = rest[count:]
                self._blocked_since = None
            elif self._has_stalled():
                self._try_in_thread(rest)
                break
            else:
                time.sleep(RETRY_S)
        return len(data)

    def _try_in_thread(self, data: bytes) -> None:
        """Makes a blocking write in another thread, which does not keep the process alive.

        `poll` reports a pipe or a socket as full while it still has space for a few lines, such as
        the reason why this process exits."""

        def write() -> None:
            with suppress(OSError):
                os.write(self._descriptor, data)

        self._last_try = threading.Thread(target=write, name="metastore-output", daemon=True)
        with suppress(RuntimeError):  # no thread can start, for example during finalization
            self._last_try.start()
            self._last_try.join(LAST_TRY_S)

    def _has_stalled(self) -> bool:
        now, since = time.monotonic(), self._blocked_since
        if since is None:
            since = self._blocked_since = now
        return now - since >= self._stall_s
