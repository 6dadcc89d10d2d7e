"""Serves an HTTP request as a call from the table of methods.

app.py finds the method, and the services are independent of HTTP. A service reports errors as
ApiError. Every other exception is a bug in the service. Such an exception is logged, and ends only
this call.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from functools import partial

from aiohttp import web

from metastore.etcd.calls import ApiError, Caller, Method, Status
from metastore.etcd.grpc.call import FAILED, TOO_LATE
from metastore.etcd.grpc.running import Running
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.answers import WRONG_METHOD, plain
from metastore.etcd.web.call_headers import caller_of, timeout_s_of
from metastore.etcd.web.incoming import Incoming, RequestRefused
from metastore.etcd.web.outgoing import Outgoing
from metastore.etcd.web.web_socket import WebSocket

_log = logging.getLogger("metastore.etcd.web")

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]
Serve = Callable[[Method, Incoming, Outgoing, Caller], Awaitable[web.StreamResponse]]


def handler_of(method: Method, metrics: Metrics, running: Running) -> Handler:
    """Returns the handler of a method. The handler counts the call, limits its time, and always
    returns a response, unless the client has left."""
    serve: Serve = _serve_stream if method.sends_stream else _serve_once
    is_stream = method.is_stream
    counts = metrics.of(method)

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        socket = None if request.method == "POST" else WebSocket(request, metrics)
        if socket is not None and not (method.takes_stream and socket.is_valid):
            return plain(WRONG_METHOD + "\n", 405)
        outgoing = (
            Outgoing(request, metrics, is_stream=method.sends_stream) if socket is None else socket
        )
        call = None
        counts.begin()
        try:
            caller = caller_of(request)
            timeout_s = timeout_s_of(request.headers)
            call = _WebCall(is_stream, caller.requires_leader)
            with _registered(running, call):
                read = None if socket is None else socket.read
                incoming = Incoming(method, request, metrics, partial(running.hold, call), read)
                response = await _in_time(timeout_s, serve(method, incoming, outgoing, caller))
            counts.end(Status.OK)
            return response
        except ApiError as error:
            fault = error
        except asyncio.CancelledError:
            if call is None or call.fault is None:
                counts.end(Status.CANCELLED)
                raise  # the client has left, so no response is needed
            fault = call.fault
        except Exception as error:
            if isinstance(error, ConnectionError) and outgoing.is_cut:
                counts.end(Status.CANCELLED)
                raise
            _log.exception("a call failed", extra={"method": method.path})
            fault = ApiError(Status.INTERNAL, FAILED)
        counts.end(fault.code)
        return await outgoing.refuse(fault, is_answered_once=isinstance(fault, RequestRefused))

    return handle


class _WebCall:
    """Implements running.RunningCall for the current task. `fault` is the error that ended the
    call."""

    def __init__(self, is_stream: bool, requires_leader: bool) -> None:
        self.is_stream = is_stream
        self.requires_leader = requires_leader
        self.held_bytes = 0
        self.fault: ApiError | None = None
        self._task = asyncio.current_task()

    def fail(self, fault: ApiError) -> None:
        if self.fault is None and self._task is not None:
            self.fault = fault
            self._task.cancel()


@contextmanager
def _registered(running: Running, call: _WebCall) -> Iterator[None]:
    """Registers the call while the block runs. Raises ApiError if the call may not begin."""
    running.begin(call)
    try:
        yield
    finally:
        running.ended(call)


async def _in_time(
    timeout_s: float | None, serving: Awaitable[web.StreamResponse]
) -> web.StreamResponse:
    """Raises ApiError if the time limit of the caller is exceeded."""
    try:
        async with asyncio.timeout(timeout_s) as timeout:
            return await serving
    except TimeoutError:
        if not timeout.expired():
            raise
        raise ApiError(Status.DEADLINE_EXCEEDED, TOO_LATE) from None


async def _serve_once(
    method: Method, incoming: Incoming, outgoing: Outgoing, caller: Caller
) -> web.StreamResponse:
    return outgoing.reply(await method.handler(await incoming.message(), caller))


async def _serve_stream(
    method: Method, incoming: Incoming, outgoing: Outgoing, caller: Caller
) -> web.StreamResponse:
    requests = await (incoming.messages() if method.takes_stream else incoming.message())
    # The generator is closed with the call, not by the garbage collector. So a watch ends when its
    # client leaves.
    async with aclosing(method.handler(requests, caller)) as replies:
        async for reply in replies:
            await outgoing.send(reply)
    return await outgoing.finish()
