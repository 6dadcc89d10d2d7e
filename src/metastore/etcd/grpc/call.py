"""One gRPC call, from its first byte to its final status.

A service fails a call by raising ApiError. Any other exception is a bug in MetaStore, which is
logged and fails only that call. The error texts match etcd's.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing
from typing import Any, Protocol

from metastore.etcd.audit import log_refusal
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.framing import MessageReader, decoded, framed, whole_message_or_none
from metastore.etcd.grpc.heads import Head
from metastore.etcd.grpc.running import RunningCalls
from metastore.etcd.http2.frames import WINDOW_DEFAULT
from metastore.etcd.metrics import Metrics

FAILED = "etcdserver: internal gateway error; see the gateway's log"
NO_MESSAGE = "EOF"  # etcd's error if a call ends without its request message
TOO_LATE = "context deadline exceeded"
UNFINISHED = "metastore: timed out waiting for the rest of the request; send it again"

MESSAGES_AT_ONCE = 32  # a stream yields to other calls after this many messages

_log = logging.getLogger("metastore.etcd.grpc")


class CallConnection(Protocol):
    """The connection methods that a call uses."""

    def send(
        self, stream_id: int, *, headers: bytes = b"", data: bytes = b"", trailers: bytes = b""
    ) -> bool:
        """Does the same as ServerConnection.send. The bytes are written in the same turn of the
        event loop."""
        ...

    def widen_window(self, stream_id: int, size: int) -> None: ...

    async def until_writable(self) -> None: ...

    def ended(self, stream_id: int) -> None: ...


class Call:
    """A running call, to which the connection delivers the client's data. A call finishes exactly
    once: with a response, with `fail`, or when the client cancels it."""

    __slots__ = (
        "_began_s",
        "_bytes_max",
        "_connection",
        "_counts",
        "_has_headers",
        "_head",
        "_id",
        "_is_over",
        "_metrics",
        "_running",
        "_task",
        "_timer",
        "is_stream",
        "requires_leader",
        "reserved_bytes",
    )

    def __init__(
        self,
        connection: CallConnection,
        stream_id: int,
        head: Head,
        running: RunningCalls,
        metrics: Metrics,
    ) -> None:
        """Raises ApiError if the call must not start."""
        self._connection = connection
        self._id = stream_id
        self._head = head
        self._running = running
        self._bytes_max = running.message_bytes_max()
        self._metrics = metrics
        self.is_stream = head.method.is_stream
        self.requires_leader = head.caller.requires_leader
        self.reserved_bytes = 0
        self._has_headers = False  # whether the response headers have been sent
        self._is_over = False
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._counts = metrics.of(head.method)
        self._began_s = self._counts.begin()
        try:
            running.begin(self)
        except ApiError as error:
            self._counts.end(error.code, self._began_s)
            raise
        if head.timeout_s:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(head.timeout_s, self._on_too_late)

    # From the connection

    def receive(self, data: bytes, is_complete: bool) -> None:
        """Takes the next bytes of the request."""
        raise NotImplementedError

    def lacks_request(self) -> bool:
        """Returns whether the call expects a single request that has not fully arrived."""
        raise NotImplementedError

    def on_flushed(self) -> None:
        """Called when all data have been sent, after `send` has returned False."""

    def on_abandoned(self) -> None:
        """Ends the call after the client has cancelled it or disconnected."""
        self._end(Status.CANCELLED)
        self._cancel_task()

    # Endings

    def fail(self, error: ApiError) -> None:
        """Aborts the call and sends the error. Does nothing if the call has already finished."""
        if self._is_over:
            return
        log_refusal(error, self._head.caller, self._head.method.path)
        block = heads.error_trailers if self._has_headers else heads.trailers_only_response
        self._connection.send(self._id, trailers=block(error))
        self._end(error.code)
        self._cancel_task()

    def _on_exception(self, error: Exception) -> None:
        if isinstance(error, ApiError):
            self.fail(error)
        elif not self._is_over:
            _log.error("call failed", exc_info=error, extra={"method": self._head.method.path})
            self.fail(ApiError(Status.INTERNAL, FAILED))

    def _on_too_late(self) -> None:
        self.fail(ApiError(Status.DEADLINE_EXCEEDED, TOO_LATE))

    def _end(self, code: Status) -> None:
        if self._is_over:
            return
        self._is_over = True
        self._counts.end(code, self._began_s)
        self._running.ended(self)
        self._connection.ended(self._id)
        if self._timer is not None:
            self._timer.cancel()

    # The task of the service

    def _start_task(self, serve: Callable[[Any], Coroutine[Any, Any, None]], request: Any) -> None:
        """Runs `serve(request)`. Turns every exception into a status."""
        self._task = asyncio.get_running_loop().create_task(self._guarded(serve, request))

    async def _guarded(
        self, serve: Callable[[Any], Coroutine[Any, Any, None]], request: Any
    ) -> None:
        try:
            await serve(request)
        except asyncio.CancelledError:
            if not self._is_over:  # cancelled from outside, because the process is stopping
                raise
        except Exception as error:
            self._on_exception(error)

    def _cancel_task(self) -> None:
        """Cancels the task, unless the call ends from within that task."""
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()


class UnaryCall(Call):
    """A call with one message in each direction. Nearly all calls are of this kind."""

    __slots__ = ("_has_request", "_reader")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._has_request = False
        self._reader: MessageReader | None = None  # created only if the message arrives in parts

    def receive(self, data: bytes, is_complete: bool) -> None:
        if self._is_over or self._has_request:
            return
        try:
            message = None if self._reader else whole_message_or_none(data)
            if message is None:
                message = self._read_part(data)
            if message is not None:
                self._has_request = True
                self._serve(message)
            elif is_complete:
                raise ApiError(Status.UNKNOWN, NO_MESSAGE)
        except Exception as error:
            self._on_exception(error)

    def lacks_request(self) -> bool:
        return not self._has_request

    def _read_part(self, data: bytes) -> bytes | None:
        """Adds bytes and returns the message if it is complete. Raises ApiError."""
        reader = self._reader
        if reader is None:
            reader = self._reader = MessageReader(self._head.encoding, self._bytes_max)
        if messages := reader.feed(data):
            return messages[0]
        if reader.missing_bytes:
            self._running.reserve(self, reader.buffered_bytes)
            self._connection.widen_window(self._id, reader.missing_bytes)
        return None

    def _serve(self, message: bytes) -> None:
        self._metrics.received_bytes += len(message)
        self._running.reserve(self, len(message))
        method, caller = self._head.method, self._head.caller
        request = decoded(method, message, self._bytes_max)
        if method.start is None or not method.start(request, caller, self):
            self._start_task(self._ask, request)

    async def _ask(self, request: Any) -> None:
        self._respond(await self._head.method.handler(request, self._head.caller))

    # For a service that needs no task, see calls.DirectCall

    def answer(self, outcome: Any) -> None:
        if isinstance(outcome, Exception):
            self._on_exception(outcome)
        else:
            self._respond(outcome)

    def has_ended(self) -> bool:
        return self._is_over

    def _respond(self, reply: Any) -> None:
        data = reply.SerializeToString()
        if not self._is_over:
            self._metrics.sent_bytes += len(data)
            self._connection.send(
                self._id, headers=heads.HEADERS, data=framed(data), trailers=heads.OK
            )
            self._end(Status.OK)


class StreamCall(Call):
    """A call with a stream of messages, in one direction or in both."""

    __slots__ = ("_arrived", "_flushed", "_is_complete", "_messages", "_method", "_reader")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._method = self._head.method
        self._reader = MessageReader(
            self._head.encoding, self._bytes_max, is_stream=self._method.takes_stream
        )
        self._messages: deque[bytes] = deque()  # received, but not yet read by the service
        self._is_complete = False  # whether the client has finished sending
        self._arrived: asyncio.Future[None] | None = None  # done when the client sends more
        self._flushed: asyncio.Future[None] | None = None  # done when all data has been sent
        if self._method.takes_stream:
            self._start_task(self._serve, self._requests())

    # From the connection

    def receive(self, data: bytes, is_complete: bool) -> None:
        if self._is_over:
            return
        self._is_complete = is_complete
        try:
            messages = self._reader.feed(data) if data else ()
            self._metrics.received_bytes += sum(map(len, messages))
            if self._method.takes_stream:
                self._messages.extend(messages)
                self._wake_reader()
            elif messages and self._task is None:
                self._running.reserve(self, len(messages[0]))
                self._start_task(self._serve, decoded(self._method, messages[0], self._bytes_max))
            elif is_complete and self._task is None:
                raise ApiError(Status.UNKNOWN, NO_MESSAGE)
            if not self._method.takes_stream and (missing := self._reader.missing_bytes):
                self._running.reserve(self, self._reader.buffered_bytes)
                self._connection.widen_window(self._id, missing)
            elif not self._messages:
                self._widen_window_for_next()
        except ApiError as error:
            self.fail(error)

    def lacks_request(self) -> bool:
        return self._task is None

    def on_flushed(self) -> None:
        if self._flushed is not None and not self._flushed.done():
            self._flushed.set_result(None)

    # Serving

    async def _serve(self, request: Any) -> None:
        # The generator is closed with the call, so a watch ends as soon as its client disconnects.
        async with aclosing(self._method.handler(request, self._head.caller)) as replies:
            count = 0
            async for reply in replies:
                await self._write(reply.SerializeToString())
                count += 1
                if count % MESSAGES_AT_ONCE == 0:
                    await asyncio.sleep(0)  # yield, so that one stream cannot starve the others
        headers = b"" if self._has_headers else heads.HEADERS
        self._connection.send(self._id, headers=headers, trailers=heads.OK)
        self._end(Status.OK)

    async def _write(self, data: bytes) -> None:
        """Sends one message. Returns when the next message can be sent."""
        self._metrics.sent_bytes += len(data)
        headers = b"" if self._has_headers else heads.HEADERS
        self._has_headers = True
        if not self._connection.send(self._id, headers=headers, data=framed(data)):
            self._flushed = asyncio.get_running_loop().create_future()
            await self._flushed
        await self._connection.until_writable()

    async def _requests(self) -> AsyncIterator[Any]:
        """Yields the messages of the client. An invalid message ends the call, even if the service
        reads in another task and ignores the error."""
        count = 0
        while True:
            while self._messages:
                count += 1
                if count % MESSAGES_AT_ONCE == 0:
                    await asyncio.sleep(0)  # yield, so that one stream cannot starve the others
                try:
                    request = decoded(self._method, self._messages.popleft(), self._bytes_max)
                except ApiError as error:
                    self.fail(error)
                    raise
                yield request
            if self._is_complete:
                return
            self._widen_window_for_next()
            self._arrived = asyncio.get_running_loop().create_future()
            await self._arrived

    def _widen_window_for_next(self) -> None:
        """Lets the client send more of a stream. While the service has unread messages, the client
        must wait."""
        if self._method.takes_stream and not self._is_complete:
            size = max(self._reader.missing_bytes, WINDOW_DEFAULT // 2)
            self._connection.widen_window(self._id, size)

    def _wake_reader(self) -> None:
        if self._arrived is not None and not self._arrived.done():
            self._arrived.set_result(None)
