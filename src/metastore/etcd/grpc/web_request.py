"""Passes a non-gRPC request from its HTTP/2 stream to the HTTP server, and the response back.

A client that offers both protocols gets HTTP/2, because a proxy may need it for gRPC. As a result,
curl, Prometheus and browsers also use HTTP/2. The HTTP server only speaks HTTP/1.1, so each stream
is presented to it as a connection with a single request.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.grpc.call import CallConnection
from metastore.etcd.grpc.running import RunningCalls
from metastore.etcd.http2.fields import Field, write_fields
from metastore.etcd.http2.frames import WINDOW_DEFAULT, Http2Error
from metastore.etcd.http2.requests import FORBIDDEN_FIELDS, RequestHead
from metastore.etcd.http2.sending import NO_TRAILERS

_NOT_PASSED_ON = (b"content-length", b"te")  # dropped, because the body is forwarded in chunks
_WITHOUT_BODY = (b"204", b"304")


class WebConnection(CallConnection, Protocol):
    """The parts of a connection that a request for the HTTP server uses."""

    peer: Caller

    @property
    def is_writable(self) -> bool: ...

    def extra_info(self, name: str) -> Any: ...

    def reset(self, stream_id: int, code: Http2Error) -> None: ...


class WebRequest(asyncio.Transport):
    """Acts as a call toward the HTTP/2 connection, and as a transport toward the HTTP server."""

    # Both are False so that RunningCalls does not end this request early on shutdown or leader
    # loss. The HTTP server handles those cases itself.
    is_stream = requires_leader = False

    def __init__(
        self,
        connection: WebConnection,
        stream_id: int,
        request: RequestHead,
        running: RunningCalls,
        make_protocol: Callable[[], asyncio.Protocol],
    ) -> None:
        """Raises ApiError if the request must not start."""
        super().__init__()
        self.reserved_bytes = 0
        running.begin(self)
        self.peer = connection.peer  # the HTTP server reads this through `get_protocol()`
        self._connection = connection
        self._id = stream_id
        self._running = running
        self._response = ResponseReader(is_head=request.method == b"HEAD")
        self._announced_bytes = dict(request.fields).get(b"content-length")
        self._received_bytes = 0
        self._is_over = False
        self._is_reading = True
        self._flushed = asyncio.Event()
        self._pause: asyncio.Task[None] | None = None
        self._protocol = make_protocol()
        self._protocol.connection_made(self)
        self._protocol.data_received(_head_of(request))

    # From the HTTP/2 connection

    def receive(self, data: bytes, is_complete: bool) -> None:
        self._received_bytes += len(data)
        if is_complete and self._announced_bytes not in (None, b"%d" % self._received_bytes):
            self._abort(Http2Error.PROTOCOL_ERROR)
            return
        chunk = b"%x\r\n%b\r\n" % (len(data), data) if data else b""
        if chunk or is_complete:
            self._protocol.data_received(chunk + b"0\r\n\r\n" if is_complete else chunk)
        if self._is_reading:
            self.resume_reading()

    def lacks_request(self) -> bool:
        return False  # the HTTP server times out incomplete requests itself

    def on_flushed(self) -> None:
        self._flushed.set()

    def on_abandoned(self) -> None:
        if self._is_over:
            return
        self._is_over = True
        self._running.ended(self)
        self._connection.ended(self._id)
        if self._pause is not None:
            self._pause.cancel()
        asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    def fail(self, error: ApiError) -> None:
        self.abort()

    # From the HTTP server

    def write(self, data: Any) -> None:
        if self._is_over:
            return
        heads, body = self._response.feed(bytes(data))
        for fields in heads:
            self._connection.send(self._id, headers=write_fields(fields))
        is_sent = self._connection.send(self._id, data=body)
        if self._response.is_complete:
            self._connection.send(self._id, trailers=NO_TRAILERS)
            self.on_abandoned()
        elif not (is_sent and self._connection.is_writable):
            self._wait_for_client(is_sent)

    def _wait_for_client(self, is_sent: bool) -> None:
        """Stops the HTTP server until the client has read the data, so that they cannot pile up."""

        async def resume_later() -> None:
            await self._flushed.wait()
            await self._connection.until_writable()
            self._pause = None
            self._protocol.resume_writing()

        (self._flushed.set if is_sent else self._flushed.clear)()
        if self._pause is None:
            self._protocol.pause_writing()
            self._pause = asyncio.ensure_future(resume_later())

    def close(self) -> None:
        self.abort()  # has no effect if a complete response has already ended the stream

    def abort(self) -> None:
        self._abort(Http2Error.INTERNAL_ERROR)

    def _abort(self, code: Http2Error) -> None:
        if not self._is_over:
            self._connection.reset(self._id, code)
            self.on_abandoned()

    def is_closing(self) -> bool:
        return self._is_over

    def is_reading(self) -> bool:
        return self._is_reading

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._connection.widen_window(self._id, WINDOW_DEFAULT // 2)

    def get_protocol(self) -> Any:
        return self

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        # The socket belongs to all streams, so the HTTP server must not change its options.
        found = None if name == "socket" else self._connection.extra_info(name)
        return default if found is None else found


def _head_of(request: RequestHead) -> bytes:
    """Returns the request line and the headers. `read_request` has refused line breaks in them."""
    host = request.authority or dict(request.fields).get(b"host", b"")
    fields = [field for field in request.fields if field[0] not in (b"host", *_NOT_PASSED_ON)]
    fields += [(b"host", host), (b"transfer-encoding", b"chunked")]
    lines = [b"%b %b HTTP/1.1" % (request.method, request.path), *map(b": ".join, fields)]
    return b"\r\n".join(lines) + b"\r\n\r\n"


class ResponseReader:
    """Parses one HTTP/1.1 response from the gateway's HTTP server."""

    def __init__(self, *, is_head: bool) -> None:
        self.is_complete = False
        self._is_head = is_head
        self._unread = b""
        self._has_head = False
        self._is_chunked = False
        self._missing_bytes = 0  # bytes still expected in the body, or in the current chunk

    def feed(self, data: bytes) -> tuple[list[list[Field]], bytes]:
        """Returns the fields of each new head, and the new part of the body. An interim response,
        such as 100, has a head of its own."""
        data, heads, parts = self._unread + data, [], []
        while not self._has_head and b"\r\n\r\n" in data:
            head, _, data = data.partition(b"\r\n\r\n")
            heads.append(self._read_head(head))
        while self._has_head and not self.is_complete and data:
            if self._missing_bytes:
                part, data = data[: self._missing_bytes], data[self._missing_bytes :]
                parts.append(part)
                self._missing_bytes -= len(part)
                self.is_complete = not (self._missing_bytes or self._is_chunked)
                continue
            line, line_end, rest = data.partition(b"\r\n")
            if not line_end:
                break
            data = rest
            if line:  # a non-empty line holds the size of the next chunk
                self._missing_bytes = int(line, 16)
                self.is_complete = not self._missing_bytes
        self._unread = data
        return heads, b"".join(parts)

    def _read_head(self, head: bytes) -> list[Field]:
        first, *lines = head.split(b"\r\n")
        status = first.split()[1]
        pairs = (line.partition(b":") for line in lines)
        fields = [(name.lower(), value.strip()) for name, _, value in pairs]
        if not status.startswith(b"1"):
            values = dict(fields)
            self._has_head = True
            self._is_chunked = b"transfer-encoding" in values
            self._missing_bytes = int(values.get(b"content-length", 0))
            is_empty = not (self._is_chunked or self._missing_bytes)
            self.is_complete = is_empty or self._is_head or status in _WITHOUT_BODY
        return [(b":status", status), *(f for f in fields if f[0] not in FORBIDDEN_FIELDS)]
