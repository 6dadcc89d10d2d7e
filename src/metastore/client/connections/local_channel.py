"""A client's connection to the node of a folder, over the Unix socket in that folder.

Implements Channel from environment.py. See transport/local_socket.py for the framing and the node's
side.
"""

import _socket  # unlike `socket`, not patched by gevent or eventlet, so any thread can use it
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from metastore.base.system import connect_to_file
from metastore.client.connections.environment import CannotConnect
from metastore.transport.local_socket import REQUESTS, FrameStream


class LocalChannel:
    """One connection. The constructor raises CannotConnect."""

    is_reached = True
    refusal = name_failure = ""

    def __init__(self, path: Path) -> None:
        self._process_id = os.getpid()
        self._is_drained = False  # whether to skip the next read, which would likely find nothing
        # True during each use of the stream. If Ctrl-C interrupts one, it is unknown which bytes
        # were transferred, and to continue could send a frame with the wrong contents.
        self._is_torn = False
        link = None
        try:
            link = _socket.socket(_socket.AF_UNIX)
            link.setblocking(False)
            connect_to_file(link, path, REQUESTS)
        except OSError as error:
            if link is not None:
                link.close()
            # Only a network file system can time out here, and its error has an errno.
            if isinstance(error, TimeoutError) and error.errno is None:
                raise  # from a signal handler
            is_down = isinstance(error, FileNotFoundError | ConnectionRefusedError)
            raise CannotConnect(
                "the folder's node is not running" if is_down else str(error)
            ) from None
        self._stream = FrameStream(link)
        self.descriptor = link.fileno()

    @property
    def has_unsent(self) -> bool:
        """Whether the poll must also wait until the socket accepts more data."""
        return bool(self._stream.unsent)

    @property
    def has_partial_frame(self) -> bool:
        return self._stream.has_partial_frame

    def send(self, frames: Sequence[bytes]) -> bool:
        if self.check_broken() or self._stream.unsent:
            return False
        return self._write(frames)

    def _write(self, frames: Sequence[bytes]) -> bool:
        """Sends the frames, or without frames continues to send. Returns False if that fails."""
        self._is_torn = True
        is_sent = True
        try:
            if frames:
                self._stream.send(frames)
            else:
                self._stream.flush()
        except TimeoutError:  # from a signal handler, because a Unix socket never times out
            raise
        except OSError:  # the next `receive_or_none` detects the broken connection
            is_sent = False
        self._is_torn = False
        return is_sent

    def receive_or_none(self) -> Sequence[bytes] | None:
        # Saves a read that would usually find nothing. Otherwise the next poll returns at once.
        if self._is_drained or self._has_ended:
            self._is_drained = False
            return None
        self._is_torn = True
        frames = self._stream.receive()
        self._is_torn, self._is_drained = False, bool(frames)
        return frames or None

    @property
    def _has_ended(self) -> bool:
        # Under gevent, a fork copies the driving greenlet, which must not use the parent's socket.
        return self._stream.has_ended or self._is_torn or os.getpid() != self._process_id

    def check_broken(self) -> bool:
        """Continues to send, and returns whether the connection has ended."""
        if self._stream.unsent and not self._has_ended:
            self._write(())
        return self._has_ended

    def close(self, linger_ms: int) -> None:
        """The kernel still delivers the data that it has accepted, so nothing has to linger."""
        if os.getpid() == self._process_id:
            # Unlike close(), shutdown() also disconnects the copies in forked processes.
            with suppress(OSError):
                self._stream.link.shutdown(_socket.SHUT_RDWR)
        self._stream.has_ended = True
        self._stream.link.close()
