"""The gRPC server: serves the methods on any number of connections.

The listener accepts the connections. It gets a protocol object from this server for each HTTP/2
connection.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from typing import Any

from metastore.base.etcd_options import STREAMS_MAX
from metastore.etcd import limits
from metastore.etcd.calls import ApiError, Caller, Method, Status
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.call import UNFINISHED, Call, StreamCall, UnaryCall
from metastore.etcd.grpc.heads import Head, InvalidCall, Methods
from metastore.etcd.grpc.running import RunningCalls
from metastore.etcd.grpc.standard_services import HEALTH, REFLECTIONS, HealthService, Reflection
from metastore.etcd.grpc.web_request import WebRequest
from metastore.etcd.http2.connection import (
    ConnectionTerminated,
    DataReceived,
    Flushed,
    RequestReceived,
    ServerConnection,
    StreamReset,
)
from metastore.etcd.http2.frames import Http2Error
from metastore.etcd.http2.requests import RequestHead
from metastore.etcd.method_table import methods as methods_of
from metastore.etcd.metrics import Metrics

WRITE_BYTES = 64 << 10

STOP_S = 2.0  # how long `stop` waits for connections to close after the calls' grace period

_log = logging.getLogger("metastore.etcd.grpc")


class GrpcConnection(asyncio.Protocol):
    """Connects one client's HTTP/2 connection to its calls. Everything sent in one turn of the
    event loop is written at once. The future `closed` completes when the connection closes."""

    def __init__(
        self,
        peer: Caller,
        methods: Methods,
        running: RunningCalls,
        metrics: Metrics,
        make_http_protocol: Callable[[], asyncio.Protocol],
        streams_max: int,
    ) -> None:
        self._make_http_protocol = make_http_protocol
        self.peer = peer
        self._running = running
        self._metrics = metrics
        self._http = ServerConnection(
            heads.head_reader(methods, peer),
            time.monotonic,
            streams_max=streams_max,
            fields_bytes_max=limits.METADATA_BYTES_MAX,
        )
        self._calls: dict[int, Call | WebRequest] = {}
        self._transport: Any = None
        self._loop = asyncio.get_running_loop()
        self._check: asyncio.TimerHandle | None = None
        self._throttle: asyncio.TimerHandle | None = None
        self._will_write = False
        self._unwritten_bytes = 0  # message bytes buffered since the last socket write
        self._is_shutting_down = False
        self._writable = asyncio.Event()
        self._writable.set()
        self.closed = self._loop.create_future()

    # From the transport

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        for event in self._http.receive(data):
            if isinstance(event, DataReceived):
                call = self._calls.get(event.stream_id)
                if call is not None:
                    call.receive(event.data, event.is_complete)
            elif isinstance(event, RequestReceived):
                self._open(event.stream_id, event.request, event.is_complete)
            elif isinstance(event, Flushed):
                if event.stream_id in self._calls:
                    self._calls[event.stream_id].on_flushed()
            elif isinstance(event, StreamReset):
                if event.stream_id in self._calls:
                    self._calls[event.stream_id].on_abandoned()
            else:
                self._fail(event)
        if self._check is None:
            self._check = self._loop.call_later(limits.UNFINISHED_S, self._end_unfinished, set())
        if self._http.has_output or self._is_shutting_down:
            self._write_soon()
        if self._throttle is None and (throttle_s := self._http.throttle_s_or_none) is not None:
            self._transport.pause_reading()  # apply backpressure to a flooding client
            self._throttle = self._loop.call_later(throttle_s, self._end_throttle)

    def _end_throttle(self) -> None:
        self._throttle = None
        if not self._transport.is_closing():
            self.data_received(b"")
            self._maybe_resume_reading()

    def _maybe_resume_reading(self) -> None:
        if self._throttle is None and self.is_writable and not self._transport.is_closing():
            self._transport.resume_reading()

    def eof_received(self) -> bool:
        """Closes the connection. gRPC clients never half-close, and on an idle stream this is the
        only sign that the client has disconnected."""
        self._abandon_calls()
        return False

    def pause_writing(self) -> None:
        """Applies backpressure: stops reading until the client reads its responses."""
        self._writable.clear()
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._writable.set()
        self._maybe_resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self._abandon_calls()
        self._writable.set()
        for timer in filter(None, (self._check, self._throttle)):
            timer.cancel()
        if not self.closed.done():
            self.closed.set_result(None)

    # For calls

    def send(
        self, stream_id: int, *, headers: bytes = b"", data: bytes = b"", trailers: bytes = b""
    ) -> bool:
        self._write_soon()
        self._unwritten_bytes += len(data)
        return self._http.send(stream_id, headers=headers, data=data, trailers=trailers)

    def widen_window(self, stream_id: int, size: int) -> None:
        self._write_soon()
        self._http.widen_window(stream_id, size)

    def reset(self, stream_id: int, code: Http2Error) -> None:
        self._write_soon()
        self._http.reset(stream_id, code)

    def extra_info(self, name: str) -> Any:
        return self._transport.get_extra_info(name)

    @property
    def is_writable(self) -> bool:
        return self._writable.is_set()

    async def until_writable(self) -> None:
        """Returns when a stream may send its next message. Regularly writes the data and lets other
        tasks run, because a stream with many messages would otherwise fill the memory."""
        if self._unwritten_bytes >= WRITE_BYTES:
            self._write()
            await asyncio.sleep(0)
        if not self._writable.is_set():
            await self._writable.wait()

    def ended(self, stream_id: int) -> None:
        self._calls.pop(stream_id, None)

    # Endings

    def _abandon_calls(self) -> None:
        for call in tuple(self._calls.values()):
            call.on_abandoned()

    def _end_unfinished(self, before: set[int]) -> None:
        """Ends the calls that also lacked their request at the check `before`. One timer for the
        connection costs less than one for each call."""
        self._check = None
        if not self._http.has_begun:
            self.abort()
        lacking = {stream_id for stream_id, call in self._calls.items() if call.lacks_request()}
        for stream_id in lacking & before:
            self._calls[stream_id].fail(ApiError(Status.DEADLINE_EXCEEDED, UNFINISHED))
        if lacking - before:
            self._check = self._loop.call_later(limits.UNFINISHED_S, self._end_unfinished, lacking)

    def shut_down(self) -> None:
        """Refuses new calls, and closes the connection when the running calls have ended."""
        self._is_shutting_down = True
        self._http.shut_down()
        self._write_soon()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _open(
        self, stream_id: int, head: Head | InvalidCall | RequestHead, is_complete: bool
    ) -> None:
        if isinstance(head, InvalidCall):
            self._http.send(stream_id, trailers=heads.trailers_only_response(*head))
            return
        call: Call | WebRequest
        try:
            if isinstance(head, Head):
                kind = StreamCall if head.method.is_stream else UnaryCall
                call = kind(self, stream_id, head, self._running, self._metrics)
            else:
                call = WebRequest(self, stream_id, head, self._running, self._make_http_protocol)
        except ApiError as error:
            http_status = b"200" if isinstance(head, Head) else b"503"
            self._http.send(stream_id, trailers=heads.trailers_only_response(error, http_status))
            return
        self._calls[stream_id] = call
        if is_complete:
            call.receive(b"", True)

    def _fail(self, event: ConnectionTerminated) -> None:
        _log.debug(
            "HTTP/2 protocol error from a client",
            extra={"address": self.peer.address, "reason": event.reason},
        )
        self._abandon_calls()
        self._write()
        self._close()

    def _write_soon(self) -> None:
        if not self._will_write:
            self._will_write = True
            self._loop.call_soon(self._write)

    def _write(self) -> None:
        self._will_write = False
        self._unwritten_bytes = 0
        output = self._http.take_output()
        if output:
            self._transport.write(output)
        if self._is_shutting_down and not self._http.streams_count:
            self._close()

    def _close(self) -> None:
        """Closes the connection after the last bytes, or after FLUSH_S without a reader."""
        if not self._transport.is_closing():
            self._transport.close()
            if self._transport.get_write_buffer_size():
                self._loop.call_later(limits.FLUSH_S, self._transport.abort)


class GrpcServer:
    """The gRPC server. It belongs to the event loop in which it is created."""

    def __init__(
        self,
        methods: Iterable[Method],
        *,
        metrics: Metrics | None = None,
        message_bytes_max: Callable[[], int] = limits.message_bytes_max,
        streams_max: int = STREAMS_MAX,
    ) -> None:
        self._streams_max = streams_max
        table = tuple(methods)
        services = {method.service for method in table}
        self._health = HealthService(services)
        reflection = Reflection({*services, HEALTH, *REFLECTIONS})
        for_tools = [(HEALTH, self._health), *((name, reflection) for name in REFLECTIONS)]
        self._running = RunningCalls(limits.REQUEST_BYTES_MAX, message_bytes_max)
        self._metrics = metrics or Metrics()
        self._methods = Methods((*table, *methods_of(for_tools)))
        self._connections: set[GrpcConnection] = set()

    def make_protocol(
        self,
        peer: Caller,
        on_lost: Callable[[], None],
        make_http_protocol: Callable[[], asyncio.Protocol],
    ) -> asyncio.Protocol:
        """Returns a protocol for a connection from `peer`.

        The protocol receives all bytes, starting with the HTTP/2 preface. `on_lost` is called when
        the connection closes. Non-gRPC requests go to a protocol from `make_http_protocol`.
        """
        connection = GrpcConnection(
            peer, self._methods, self._running, self._metrics, make_http_protocol, self._streams_max
        )

        def forget(_: object) -> None:
            self._connections.discard(connection)
            on_lost()

        self._connections.add(connection)
        connection.closed.add_done_callback(forget)
        return connection

    def set_leader(self, has_leader: bool) -> None:
        """Sets what the health service reports. Without a leader, streams with `hasleader` end."""
        self._health.set_serving(has_leader)
        self._running.set_leader(has_leader)

    async def stop(self, grace_s: float) -> None:
        """Sends GOAWAY to all clients. Streams fail immediately with etcd's "server stopped", and
        other calls get `grace_s` to finish. Stopping takes at most STOP_S longer than that."""
        self._health.set_serving(False)
        for connection in tuple(self._connections):
            connection.shut_down()
        await self._running.stop(grace_s)
        if self._connections:
            closing = [connection.closed for connection in self._connections]
            await asyncio.wait(closing, timeout=STOP_S)
        for connection in tuple(self._connections):
            connection.abort()
