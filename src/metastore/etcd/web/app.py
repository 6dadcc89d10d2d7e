"""The HTTP/1.1 server: the JSON gateway for the table of methods, and the pages for operators.

The listener passes the connections to this server, each with its own protocol. An unknown path
returns 404 with plain text, as in etcd. A service reports errors as ApiError. Every other exception
is a bug: it is logged, and fails only that call.
"""

import asyncio
import logging
import posixpath
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing
from functools import partial
from typing import Any

from aiohttp import web

from metastore.etcd import limits
from metastore.etcd.audit import log_refusal
from metastore.etcd.calls import ApiError, Caller, Method, Status
from metastore.etcd.grpc.call import FAILED, TOO_LATE
from metastore.etcd.grpc.running import RunningCalls
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.listener import Listener
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.web.browsers import BrowserRules
from metastore.etcd.web.health import HealthPages, Page
from metastore.etcd.web.http_server import (
    HEADERS,
    NOT_FOUND,
    NOT_FOUND_OF_CALLS,
    WRONG_METHOD,
    caller_of,
    error_response,
    http_server,
    plain,
)
from metastore.etcd.web.incoming import BadRequest, Incoming, timeout_s_of
from metastore.etcd.web.outgoing import Outgoing, WebSocket
from metastore.etcd.web.paths import PATHS, PREFIXES

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

_log = logging.getLogger("metastore.etcd.web")


def handler_of(method: Method, metrics: Metrics, running: RunningCalls) -> Page:
    """Returns the handler for a method. The handler counts the call, enforces its timeout, and
    always returns a response unless the client has disconnected."""
    counts = metrics.of(method)

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        bytes_max = running.message_bytes_max()
        socket = None if request.method == "POST" else WebSocket(request, metrics, bytes_max)
        if socket is not None and not (method.takes_stream and socket.is_valid):
            return plain(WRONG_METHOD + "\n", 405)
        outgoing = (
            Outgoing(request, metrics, is_stream=method.sends_stream) if socket is None else socket
        )
        call = None
        began_s = counts.begin()
        try:
            caller = caller_of(request)
            timeout_s = timeout_s_of(request.headers)
            call = _WebCall(method.is_stream, caller.requires_leader)
            running.begin(call)
            try:
                read = None if socket is None else socket.read
                reserve = partial(running.reserve, call)
                incoming = Incoming(method, request, metrics, reserve, bytes_max, read)
                response = await _in_time(timeout_s, _call(method, incoming, outgoing, caller))
            finally:
                running.ended(call)
            counts.end(Status.OK, began_s)
            return response
        except ApiError as error:
            api_error = error
            log_refusal(error, caller_of(request), method.path)
        except asyncio.CancelledError:
            if call is None or call.error is None:
                counts.end(Status.CANCELLED, began_s)
                raise  # the client has left, so no response is needed
            api_error = call.error
        except Exception as error:
            if isinstance(error, ConnectionError) and outgoing.is_cut:
                counts.end(Status.CANCELLED, began_s)
                raise
            _log.exception("call failed", extra={"method": method.path})
            api_error = ApiError(Status.INTERNAL, FAILED)
        counts.end(api_error.code, began_s)
        return await outgoing.refuse(api_error, is_before_stream=isinstance(api_error, BadRequest))

    return handle


class _WebCall:
    """Implements running.RunningCall for the current task. `error` is what ended the call."""

    def __init__(self, is_stream: bool, requires_leader: bool) -> None:
        self.is_stream = is_stream
        self.requires_leader = requires_leader
        self.reserved_bytes = 0
        self.error: ApiError | None = None
        self._task = asyncio.current_task()

    def fail(self, error: ApiError) -> None:
        if self.error is None and self._task is not None:
            self.error = error
            self._task.cancel()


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


async def _call(
    method: Method, incoming: Incoming, outgoing: Outgoing, caller: Caller
) -> web.StreamResponse:
    requests = await (incoming.messages() if method.takes_stream else incoming.message())
    if not method.sends_stream:
        return outgoing.reply(await method.handler(requests, caller))
    # The generator is closed with the call, not by the garbage collector. So a watch ends when its
    # client leaves.
    async with aclosing(method.handler(requests, caller)) as replies:
        async for reply in replies:
            await outgoing.send(reply)
    return await outgoing.finish()


class WebApp:
    """The HTTP server. It belongs to the event loop in which it is created."""

    def __init__(
        self,
        methods: Iterable[Method],
        node_client: NodeClient,
        metrics: Metrics,
        *,
        rules: BrowserRules | None = None,
        dashboard: tuple[str, Page] | None = None,
        admit: Callable[[Caller], Awaitable[None]] | None = None,
    ) -> None:
        """`dashboard` is a path, and the handler for this path and all paths below it. `admit`
        raises ApiError if a caller may not read the metrics."""
        self._admit = admit
        self._running = RunningCalls(
            limits.BODIES_BYTES_MAX, lambda: limits.message_bytes_max(node_client.limits)
        )
        self._calls: dict[str, Page] = {}
        for method in methods:
            handler = handler_of(method, metrics, self._running)
            for path in PATHS.get((method.service, method.name), ()):
                self._calls.update((prefix + path, handler) for prefix in PREFIXES)
        health = HealthPages(node_client, metrics)
        self._pages = health.pages()
        self._metrics_page = health.metrics
        self._rules = rules or BrowserRules()
        self._dashboard = dashboard
        self._server = http_server(self._serve)

    async def listen(
        self, stack: AsyncExitStack, urls: Sequence[str], grpc: GrpcServer, **options: Any
    ) -> Listener:
        """Shares the ports with `grpc` until the end of `stack`. The options are for Listener."""
        listener = Listener(urls, self._server, grpc.make_protocol, **options)
        stack.push_async_callback(listener.close)
        # Runs first: the server ends its streams, and then the connections are closed.
        stack.push_async_callback(self.stop)
        await listener.start()
        return listener

    def set_leader(self, has_leader: bool) -> None:
        """Sets whether the node has a leader. If not, the streams that require one are ended."""
        self._running.set_leader(has_leader)

    async def stop(self) -> None:
        """Stops the server. Streams end immediately with etcd's error "server stopped", and other
        calls after a moment. Then the connections are closed. New calls get the same error."""
        await self._running.stop(limits.STOP_S)
        await self._server.shutdown(limits.STOP_S)

    async def _serve(self, request: web.BaseRequest) -> web.StreamResponse:
        path, verb = request.path, request.method
        try:
            self._rules.check(request)
            if path == "/metrics" and self._admit is not None:
                await self._admit(caller_of(request))
        except ApiError as error:
            log_refusal(error, caller_of(request), "/metrics")
            return error_response(error)
        if verb == "OPTIONS":  # a CORS preflight request
            return web.Response(headers=HEADERS)
        call = self._calls.get(path)
        if call is not None:
            if verb == "POST" and request.headers.get("Expect", "").lower() == "100-continue":
                await request.writer.write(CONTINUE)
            return await call(request)
        if path == "/metrics":  # any HTTP method is accepted, as in Prometheus' own handler
            return await self._metrics_page(request)
        page = self._pages.get(path)
        if page is not None:
            if verb != "GET":
                return plain(WRONG_METHOD + "\n", 405, allow="GET")
            return await page(request)
        if self._dashboard is not None and _is_for(self._dashboard[0], request):
            return await self._dashboard[1](request)
        if (location := _clean_url_or_none(request)) is not None:
            return web.Response(status=301, headers={**HEADERS, "Location": location})
        is_of_calls = path.startswith(tuple(f"{prefix}/" for prefix in PREFIXES))
        return plain((NOT_FOUND_OF_CALLS if is_of_calls else NOT_FOUND) + "\n", 404)


def _clean_url_or_none(request: web.BaseRequest) -> str | None:
    """Returns the URL without `//` and `..` if its path has them. etcd redirects to it, so an
    endpoint with a slash at its end works."""
    path, mark, query = request.raw_path.partition("?")
    # Avoid an open redirect, because browsers treat "/\host" as another server.
    if not path.startswith("/") or "\\" in path:
        return None
    clean = "/" + posixpath.normpath(path).lstrip("/")
    if path.endswith("/") and clean != "/":
        clean += "/"
    return None if clean == path else clean + mark + query


def _is_for(dashboard: str, request: web.BaseRequest) -> bool:
    """Returns whether the dashboard serves the request. For other clients than browsers, the path /
    does not exist, as in etcd."""
    if request.path == "/":
        return request.method == "GET" and "text/html" in request.headers.get("Accept", "")
    return request.path == dashboard or request.path.startswith(f"{dashboard}/")
