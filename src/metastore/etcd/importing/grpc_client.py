"""A small blocking gRPC client for unary calls, many at a time.

Used by source.py to read an etcd: one connection, one thread, no retries. Built on etcd/http2.
"""

import socket
import ssl
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import unquote

from metastore.etcd.calls import Status
from metastore.etcd.http2.fields import Field, FieldReader, write_fields
from metastore.etcd.http2.frames import (
    FRAME_BYTES_DEFAULT,
    HEADER_BYTES,
    PREFACE,
    STREAM_ID_MAX,
    WINDOW_DEFAULT,
    WINDOW_MAX,
    Flag,
    FrameType,
    Setting,
    encode_frame,
    read_header,
    unpadded,
)

ALPN = ["h2"]
READ_BYTES = 256 << 10
FIELDS_BYTES_MAX = 1 << 20
_U32 = struct.Struct(">I")


class CallFailed(Exception):
    """A call failed with this status, or with UNAVAILABLE if the server sent none."""

    def __init__(self, code: Status, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


@dataclass(slots=True)
class _Answer:
    data: list[bytes] = field(default_factory=list)
    fields: dict[bytes, bytes] = field(default_factory=dict)
    is_complete: bool = False


class GrpcClient:
    """Connects at the first call, and again after a failed one. `tls` is None for plain text."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None) -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._socket: socket.socket | None = None
        self._begin()

    def _begin(self) -> None:
        """Resets the state of the connection."""
        self._unread, self._received_bytes = b"", 0  # since the server's window was filled up
        self._fields = FieldReader()
        self._block: list[bytes] = []  # of header fields, incomplete
        self._next_id, self._window = 1, WINDOW_DEFAULT

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def call(
        self, path: str, requests: Sequence[bytes], timeout_s: float, metadata: Sequence[Field] = ()
    ) -> list[bytes]:
        """Returns the responses in the order of the requests. Raises CallFailed if one failed."""
        until_s = time.monotonic() + timeout_s
        try:
            connection = self._connected(timeout_s)
            first, self._next_id = self._next_id, self._next_id + 2 * len(requests)
            answers = {first + 2 * place: _Answer() for place in range(len(requests))}
            headers = write_fields(
                [
                    (b":method", b"POST"),
                    (b":scheme", b"http" if self._tls is None else b"https"),
                    (b":path", path.encode()),
                    (b":authority", f"{self._host}:{self._port}".encode()),
                    (b"content-type", b"application/grpc"),
                    (b"te", b"trailers"),
                    *metadata,
                ]
            )
            for stream_id, request in zip(answers, requests, strict=True):
                self._send(connection, stream_id, headers, request, answers, until_s)
            while not all(answer.is_complete for answer in answers.values()):
                self._receive(connection, answers, until_s)
            return [_message_of(answer) for answer in answers.values()]
        except BaseException as error:
            self.close()
            if isinstance(error, TimeoutError):
                raise CallFailed(Status.DEADLINE_EXCEEDED, "it did not answer in time") from None
            if isinstance(error, OSError):
                raise CallFailed(Status.UNAVAILABLE, error.strerror or str(error)) from None
            raise

    def _connected(self, timeout_s: float) -> socket.socket:
        if self._socket is not None:
            return self._socket
        connection = socket.create_connection((self._host, self._port), timeout_s)
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is not None:
                connection = self._tls.wrap_socket(connection, server_hostname=self._host)
            window = struct.pack(">HI", Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX)
            more = _U32.pack(WINDOW_MAX - WINDOW_DEFAULT)
            connection.sendall(
                PREFACE
                + encode_frame(FrameType.SETTINGS, 0, 0, window)
                + encode_frame(FrameType.WINDOW_UPDATE, 0, 0, more)
            )
        except BaseException:
            connection.close()
            raise
        self._socket = connection
        self._begin()
        return connection

    def _send(
        self,
        connection: socket.socket,
        stream_id: int,
        headers: bytes,
        request: bytes,
        answers: dict[int, _Answer],
        until_s: float,
    ) -> None:
        """Sends a request in parts, as far as the window of the server allows."""
        data = struct.pack(">BI", 0, len(request)) + request
        frames = [encode_frame(FrameType.HEADERS, Flag.END_HEADERS, stream_id, headers)]
        while data:
            while not self._window:
                connection.sendall(b"".join(frames))
                frames = []
                self._receive(connection, answers, until_s)
            size = min(self._window, FRAME_BYTES_DEFAULT, len(data))
            part, data = data[:size], data[size:]
            self._window -= size
            ends = 0 if data else Flag.END_STREAM
            frames.append(encode_frame(FrameType.DATA, ends, stream_id, part))
        connection.sendall(b"".join(frames))

    def _receive(
        self, connection: socket.socket, answers: dict[int, _Answer], until_s: float
    ) -> None:
        """Waits for bytes and handles complete frames. Raises TimeoutError, OSError, CallFailed."""
        left_s = until_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError
        connection.settimeout(left_s)
        data = connection.recv(READ_BYTES)
        if not data:
            raise ConnectionResetError(0, "it closed the connection")
        data, place = self._unread + data, 0
        while len(data) - place >= HEADER_BYTES:
            high, low, kind, flags, stream_id = read_header(data, place)
            start = place + HEADER_BYTES
            end = start + (high << 16 | low)
            if end > len(data):
                break
            place = end
            self._take(connection, kind, flags, data[start:end], answers.get(stream_id))
        self._unread = data[place:]

    def _take(
        self,
        connection: socket.socket,
        kind: int,
        flags: int,
        payload: bytes,
        answer: _Answer | None,
    ) -> None:
        if kind in (FrameType.DATA, FrameType.HEADERS) and flags & Flag.PADDED:
            payload = unpadded(payload)
        if kind == FrameType.DATA:
            self._received_bytes += len(payload)
            if self._received_bytes > WINDOW_MAX // 2:
                more = _U32.pack(self._received_bytes)
                connection.sendall(encode_frame(FrameType.WINDOW_UPDATE, 0, 0, more))
                self._received_bytes = 0
            if answer is not None:
                answer.data.append(payload)
        elif kind in (FrameType.HEADERS, FrameType.CONTINUATION):
            self._block.append(payload)
            if flags & Flag.END_HEADERS:
                block, self._block = b"".join(self._block), []
                fields = self._fields.read(block, FIELDS_BYTES_MAX) or ()
                if answer is not None:
                    answer.fields.update(fields)
        elif kind in (FrameType.SETTINGS, FrameType.PING) and not flags & Flag.ACK:
            payload = payload if kind == FrameType.PING else b""
            connection.sendall(encode_frame(kind, Flag.ACK, 0, payload))
        elif kind == FrameType.WINDOW_UPDATE and answer is None:
            self._window += _U32.unpack(payload)[0] & STREAM_ID_MAX
        elif kind == FrameType.RST_STREAM and answer is not None and not answer.is_complete:
            raise CallFailed(Status.UNAVAILABLE, "it gave the call up")
        elif kind == FrameType.GOAWAY:
            raise ConnectionResetError(0, "it is shutting down")
        if kind in (FrameType.DATA, FrameType.HEADERS) and flags & Flag.END_STREAM and answer:
            answer.is_complete = True


def _message_of(answer: _Answer) -> bytes:
    status = answer.fields.get(b"grpc-status", b"")
    if not status.isdigit():
        http = answer.fields.get(b":status", b"").decode(errors="replace")
        raise CallFailed(Status.UNAVAILABLE, f"this is no gRPC server (HTTP status {http})")
    if int(status):
        code = Status.UNKNOWN
        with suppress(ValueError):
            code = Status(int(status))
        text = answer.fields.get(b"grpc-message", b"").decode(errors="replace")
        raise CallFailed(code, unquote(text))
    return b"".join(answer.data)[5:]
