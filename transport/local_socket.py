"""The client protocol on a plain Unix socket, for the processes that share a folder.

The frames are those of client_socket.py. Each one follows its length, as four bytes in network
order. There is no encryption, because the permissions of the socket file decide who may connect.

The socket also carries the control messages of the folder (embedded/control_socket.py), so a
connection for requests begins with the byte REQUESTS. No call in this module blocks.
"""

import itertools
import os
import selectors
import socket
import struct
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from metastore.base import system
from metastore.transport import limits
from metastore.transport.client_socket import (
    FOLDER_USER,
    GONE,
    MALFORMED,
    SLOW,
    ClientMessage,
    ClientSocket,
    Delivery,
)
from metastore.transport.errors import Malformed
from metastore.transport.protocol.envelope import Error, ErrorCode, decode_client_frame

REQUESTS = b"\0"
READ_BYTES = 64 << 10
TOO_MANY = "too many connections"
DISPLACED = "the folder was replaced by another store"
# The start of the connection ids. The ROUTER socket refuses ids of this length that begin with 0.
_LOCAL_IDS = b"\0local"
_LENGTH = struct.Struct(">I")


class FrameStream:
    """One end of a connection. `has_ended` is True when nothing more can be received."""

    def __init__(self, link: socket.SocketType, frame_bytes_max: int = 1 << 32) -> None:
        link.setblocking(False)
        self.link = link
        self.has_ended = False
        self.unsent: deque[memoryview] = deque()  # queued messages; the first may be partly sent
        self.unsent_bytes = 0
        self._frame_bytes_max = frame_bytes_max
        self._received = bytearray()

    @property
    def has_partial_frame(self) -> bool:
        return bool(self._received)

    def send(self, frames: Sequence[bytes]) -> None:
        """Sends as much as the socket accepts, and keeps the rest for `flush`. Raises OSError if
        the connection is closed."""
        message = b"".join([part for one in frames for part in (_LENGTH.pack(len(one)), one)])
        self.unsent.append(memoryview(message))
        self.unsent_bytes += len(message)
        self.flush()

    def flush(self) -> None:
        """Continues to send. Raises OSError if the connection is closed, and then discards the
        unsent messages. Frames that have arrived before can still be received."""
        unsent = self.unsent
        try:
            while unsent:
                sent = self.link.send(unsent[0], system.NO_SIGPIPE)
                self.unsent_bytes -= sent
                if sent < len(unsent[0]):
                    unsent[0] = unsent[0][sent:]
                    return
                unsent.popleft()
        except BlockingIOError:
            pass
        except OSError:
            unsent.clear()
            self.unsent_bytes = 0
            raise

    def receive(self) -> list[bytes]:
        """Reads once, and returns the frames that are complete. A frame that is too large ends the
        stream before it is read."""
        received = self._received
        missing = 0
        if len(received) >= _LENGTH.size:
            missing = _LENGTH.size + _LENGTH.unpack_from(received)[0] - len(received)
        try:
            data = self.link.recv(max(READ_BYTES, min(missing, 16 * READ_BYTES)))
        except BlockingIOError:
            return []
        except TimeoutError:  # from a signal handler, because a Unix socket never times out
            raise
        except OSError:
            data = b""
        self.has_ended |= not data
        received += data
        frames, at = [], 0
        while (start := at + _LENGTH.size) <= len(received):
            (size,) = _LENGTH.unpack_from(received, at)
            if size > self._frame_bytes_max:
                self.has_ended = True
                break
            if start + size > len(received):
                break
            at = start + size
            frames.append(bytes(received[start:at]))
        del received[:at]
        return frames


class LocalClients:
    """The node's ends of the connections. The methods are those of ClientSocket.

    Any thread may call `adopt`, and only the loop may call the other methods. The loop waits for
    the single descriptor `pollable`, so idle connections cost nothing. `is_displaced` returns
    whether another store has replaced the folder."""

    def __init__(
        self, connections_max: int, frame_bytes_max: int, is_displaced: Callable[[], bool]
    ) -> None:
        self.is_displaced = is_displaced
        self._connections_max = connections_max
        self._frame_bytes_max = frame_bytes_max
        self._selector = system.pollable_selector()
        self.pollable: int = self._selector.fileno()
        self._wake_reader, self._wake_writer = system.open_wake_channel()
        self._selector.register(self._wake_reader, selectors.EVENT_READ, b"")
        self._adopted: deque[socket.socket] = deque()
        self._numbers = itertools.count()
        self._streams: dict[bytes, FrameStream] = {}
        # Above the limit, oldest first. They are closed after the error for their first request.
        self._refused: dict[bytes, None] = {}
        # Connections ready for I/O. All are served before the next poll, so that none starves.
        self._ready: deque[bytes] = deque()
        self._unsent_bytes = 0
        self._dropped: Counter[str] = Counter()
        self._received_count = self._replied_count = 0

    def adopt(self, link: socket.socket) -> None:
        """Takes over a connection whose first byte, REQUESTS, has been read."""
        self._adopted.append(link)
        with suppress(BlockingIOError):  # if the channel is full, a wake-up is already pending
            os.write(self._wake_writer, system.WAKE_UP)

    def drain(self, budget: int) -> list[ClientMessage]:
        """Returns the messages that have arrived, and continues to send. The last read can exceed
        the budget by the frames in READ_BYTES."""
        arrived: list[ClientMessage] = []
        bytes_left = limits.CLIENT_DRAIN_BYTES_MAX
        if not self._ready:
            self._ready.extend([key.data for key, _ in self._selector.select(0)])
        while self._ready and budget > 0 and bytes_left > 0:
            identity = self._ready.popleft()
            if not identity:
                self._register_adopted()
            elif (stream := self._streams.get(identity)) is not None:
                if stream.unsent:
                    self._send(identity, stream, ())
                frames = stream.receive()
                budget -= len(frames)
                bytes_left -= sum(map(len, frames))
                self._decode(identity, frames, arrived)
                if stream.has_ended or (frames and identity in self._refused):
                    self._close(identity)
        self._received_count += len(arrived)
        return arrived

    def _register_adopted(self) -> None:
        with suppress(BlockingIOError):
            os.read(self._wake_reader, 4096)
        while self._adopted:
            link, identity = self._adopted.popleft(), _LOCAL_IDS + next(self._numbers).to_bytes(8)
            if len(self._streams) - len(self._refused) >= self._connections_max:
                self._refused[identity] = None
            self._streams[identity] = FrameStream(link, self._frame_bytes_max)
            self._selector.register(link, selectors.EVENT_READ, identity)
            if len(self._refused) > limits.HANDSHAKES_MAX:
                self._close(next(iter(self._refused)))

    def _decode(self, identity: bytes, frames: list[bytes], arrived: list[ClientMessage]) -> None:
        errors = []
        for data in frames:
            try:
                frame = decode_client_frame(data)
            except Malformed as error:
                self._dropped[MALFORMED] += 1
                errors.append(Error(error.request_id, error.code, error.reason).encode())
                continue
            if identity in self._refused:
                self._dropped[TOO_MANY] += 1
                text = f"this node accepts at most {self._connections_max} connections"
                text += " (setting connections_max)"
                errors.append(Error(frame.request_id, ErrorCode.UNAVAILABLE, text).encode())
            else:
                arrived.append(ClientMessage(identity, frame, FOLDER_USER))
        if errors:
            self.reply(identity, errors)

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        """Sends all of the frames, or none if the client has too many unread replies."""
        stream = self._streams.get(identity)
        if stream is not None and self._is_slow(stream):
            self._dropped[SLOW] += 1
            return Delivery.SLOW
        if stream is None or not self._send(identity, stream, frames):
            self._dropped[GONE] += 1
            return Delivery.GONE
        self._replied_count += len(frames)
        return Delivery.SENT

    def _is_slow(self, stream: FrameStream) -> bool:
        # A ZeroMQ client also buffers replies itself, so small ones count only by their size here.
        return stream.unsent_bytes >= limits.LARGE_REPLY_BYTES and (
            len(stream.unsent) >= limits.CLIENT_SEND_QUEUE_MAX
            or self._unsent_bytes >= limits.UNSENT_BYTES_MAX
        )

    def _send(self, identity: bytes, stream: FrameStream, frames: Sequence[bytes]) -> bool:
        """Sends the unsent messages and the frames. Returns False if the client has gone. Its
        connection then stays until its last requests have been read."""
        before = stream.unsent_bytes
        try:
            if frames:
                stream.send(frames)
            else:
                stream.flush()
        except OSError:
            return False
        finally:
            self._unsent_bytes += stream.unsent_bytes - before
            if bool(before) != bool(stream.unsent_bytes):
                writing = selectors.EVENT_WRITE if stream.unsent_bytes else 0
                self._selector.modify(stream.link, selectors.EVENT_READ | writing, identity)
        return True

    def _close(self, identity: bytes) -> None:
        stream = self._streams.pop(identity)
        self._refused.pop(identity, None)
        self._unsent_bytes -= stream.unsent_bytes
        self._selector.unregister(stream.link)
        stream.link.close()

    def unsent_bytes(self) -> int:
        return self._unsent_bytes

    def counters(self) -> dict[str, Any]:
        return {
            "received": self._received_count,
            "replied": self._replied_count,
            "dropped": dict(self._dropped),
            "local_connections": len(self._streams) - len(self._refused),
        }

    def disconnect(self) -> None:
        """Closes the connections. The object can then serve the next node of this process."""
        for identity in list(self._streams):
            self._close(identity)


class FolderClients:
    """All clients of a folder's node: those of the ROUTER socket, and the local ones."""

    def __init__(self, remote: ClientSocket, local: LocalClients) -> None:
        self._remote = remote
        self._local = local
        self.address = remote.address
        self.sources = (*remote.sources, local.pollable)

    def drain(self, budget: int, ready: Sequence[object] | None = None) -> list[ClientMessage]:
        has_remote = ready is None or self._remote.pollable in ready
        arrived = self._remote.drain(budget) if has_remote else []
        if ready is None or self._local.pollable in ready:
            arrived += self._local.drain(budget)
        if arrived and self._local.is_displaced():
            # This node is about to stop, and its clients then retry with the other store.
            for identity, frame, _ in arrived:
                refusal = Error(frame.request_id, ErrorCode.UNAVAILABLE, DISPLACED)
                self.reply(identity, [refusal.encode()])
            return []
        return arrived

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        clients = self._local if identity.startswith(_LOCAL_IDS) else self._remote
        return clients.reply(identity, frames)

    def unsent_bytes(self) -> int:
        return self._remote.unsent_bytes() + self._local.unsent_bytes()

    def counters(self) -> dict[str, Any]:
        remote, local = self._remote.counters(), self._local.counters()
        totals = {name: remote[name] + local[name] for name in ("received", "replied")}
        return (
            local
            | totals
            | {"dropped": dict(Counter(remote["dropped"]) + Counter(local["dropped"]))}
        )

    def close(self) -> None:
        self._remote.close()
        self._local.disconnect()
