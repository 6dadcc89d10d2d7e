"""The beginning and the end of a call. unary_call.py and stream_call.py serve the rest.

A service raises ApiError to fail a call. Any other exception is a bug in MetaStore: it is logged
and ends only that call. The error texts are those of etcd.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.heads import Head
from metastore.etcd.grpc.running import Running
from metastore.etcd.metrics import Metrics

FAILED = "etcdserver: the gateway failed to answer; its log says why"
NO_MESSAGE = "EOF"  # the text of etcd for a call that ends before its only message
TOO_LATE = "context deadline exceeded"
UNFINISHED = "metastore: the request did not arrive completely in time; send it again"

_log = logging.getLogger("metastore.etcd.grpc")


class Connection(Protocol):
    """The functions of a connection that a call uses."""

    def send(
        self, stream_id: int, *, headers: bytes = b"", data: bytes = b"", trailers: bytes = b""
    ) -> bool:
        """Does the same as ServerConnection.send. The bytes are written in the same turn of the
        event loop."""
        ...

    def make_room(self, stream_id: int, size: int) -> None: ...

    async def until_writable(self) -> None: ...

    def ended(self, stream_id: int) -> None: ...


class Call:
    """A running call. The connection passes on what the client sends. The call ends once: with a
    response, with `fail`, or when the client cancels it."""

    __slots__ = (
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
        "held_bytes",
        "is_stream",
        "requires_leader",
    )

    def __init__(
        self,
        connection: Connection,
        stream_id: int,
        head: Head,
        running: Running,
        metrics: Metrics,
    ) -> None:
        """Raises ApiError if the call must not start."""
        self._connection = connection
        self._id = stream_id
        self._head = head
        self._running = running
        self._metrics = metrics
        self.is_stream = head.method.is_stream
        self.requires_leader = head.caller.requires_leader
        self.held_bytes = 0
        self._has_headers = False  # sent
        self._is_over = False
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._counts = metrics.of(head.method)
        self._counts.begin()
        try:
            running.begin(self)
        except ApiError as error:
            self._counts.end(error.code)
            raise
        if head.timeout_s:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(head.timeout_s, self._on_too_late)

    # From the connection

    def receive(self, data: bytes, is_complete: bool) -> None:
        """Takes the next bytes of the request."""
        raise NotImplementedError

    def lacks_request(self) -> bool:
        """Returns whether the call takes a single request, which has not arrived completely."""
        raise NotImplementedError

    def on_flushed(self) -> None:
        """Called when all data have been sent, after `send` has returned False."""

    def on_abandoned(self) -> None:
        """Ends the call after the client has cancelled it or disconnected."""
        self._end(Status.CANCELLED)
        self._cancel_task()

    # Endings

    def fail(self, fault: ApiError) -> None:
        """Stops the call and sends the error to the client. Has no effect after the end."""
        if self._is_over:
            return
        if self._has_headers:
            self._connection.send(self._id, trailers=heads.failure_block(fault))
        else:
            self._connection.send(self._id, trailers=heads.refusal_block(fault))
        self._end(fault.code)
        self._cancel_task()

    def _on_exception(self, error: Exception) -> None:
        if isinstance(error, ApiError):
            self.fail(error)
        elif not self._is_over:
            _log.error("a call failed", exc_info=error, extra={"method": self._head.method.path})
            self.fail(ApiError(Status.INTERNAL, FAILED))

    def _on_too_late(self) -> None:
        self.fail(ApiError(Status.DEADLINE_EXCEEDED, TOO_LATE))

    def _end(self, code: Status) -> None:
        if self._is_over:
            return
        self._is_over = True
        self._counts.end(code)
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
            if not self._is_over:  # not cancelled by this call: the process stops
                raise
        except Exception as error:
            self._on_exception(error)

    def _cancel_task(self) -> None:
        """Cancels the task, unless the call ends from within that task."""
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()
