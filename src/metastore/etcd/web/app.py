"""The HTTP/1.1 server: the JSON gateway for the table of methods, and the pages for operators.

The listener passes the connections to this server, each with its own protocol. An unknown path
returns 404 with plain text, as in etcd.
"""

import asyncio
import logging
import posixpath
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from metastore.etcd.calls import ApiError, Caller, Method
from metastore.etcd.grpc.running import Running
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.web import limits
from metastore.etcd.web.answers import (
    HEADERS,
    NOT_FOUND,
    NOT_FOUND_OF_CALLS,
    WRONG_METHOD,
    plain,
    refusal,
)
from metastore.etcd.web.browsers import BrowserRules
from metastore.etcd.web.call_headers import caller_of
from metastore.etcd.web.calls import Handler, handler_of
from metastore.etcd.web.health import Health, Page
from metastore.etcd.web.paths import PATHS, PREFIXES

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

_log = logging.getLogger("metastore.etcd.web")


class WebApp:
    """The HTTP server. Call `start` first, then `make_protocol` for each connection, and `stop` at
    the end."""

    def __init__(
        self,
        methods: Iterable[Method],
        link: NodeClient,
        metrics: Metrics,
        *,
        rules: BrowserRules | None = None,
        dashboard: tuple[str, Page] | None = None,
        admit: Callable[[Caller], Awaitable[None]] | None = None,
        bodies_bytes_max: int = limits.BODIES_BYTES_MAX,
    ) -> None:
        """`dashboard` is a path, and the handler for this path and all paths below it. `admit`
        raises ApiError if a caller may not read the metrics."""
        self._admit = admit
        self._running = Running(limits.CALLS_MAX, bodies_bytes_max)
        self._calls: dict[str, Handler] = {}
        for method in methods:
            handler = handler_of(method, metrics, self._running)
            for path in PATHS.get((method.service, method.name), ()):
                self._calls.update((prefix + path, handler) for prefix in PREFIXES)
        health = Health(link, metrics)
        self._pages = health.pages()
        self._metrics_page = health.metrics
        self._rules = rules or BrowserRules()
        self._dashboard = dashboard
        self._server: web.Server | None = None

    async def start(self) -> None:
        # The handler of a client that has left is cancelled, so that its watches end immediately.
        # Bodies are not decompressed, because etcd ignores their encoding.
        self._server = web.Server(
            self._serve,
            handler_cancellation=True,
            keepalive_timeout=limits.KEEPALIVE_S,
            lingering_time=limits.LINGER_S,
            max_line_size=limits.HEADER_BYTES_MAX,
            max_field_size=limits.HEADER_BYTES_MAX,
            auto_decompress=False,
            access_log=None,
            logger=_OfConnections(_log, {}),
        )

    def make_protocol(self) -> asyncio.Protocol:
        """Returns the protocol for a connection that has just received its first bytes."""
        if self._server is None:
            raise RuntimeError("start() comes before make_protocol()")
        protocol: asyncio.Protocol = self._server()
        return protocol

    @property
    def running_count(self) -> int:
        """The number of running calls."""
        return len(self._running)

    def set_leader(self, has_leader: bool) -> None:
        """Sets whether the node has a leader. If not, the streams that require one are ended."""
        self._running.set_leader(has_leader)

    async def stop(self) -> None:
        """Stops the server. Streams end immediately with etcd's error "server stopped", and other
        calls after a moment. Then the connections are closed. New calls get the same error."""
        await self._running.stop(limits.STOP_S)
        if self._server is not None:
            await self._server.shutdown(limits.STOP_S)

    async def _serve(self, request: web.BaseRequest) -> web.StreamResponse:
        path, verb = request.path, request.method
        try:
            self._rules.check(request)
            if path == "/metrics" and self._admit is not None:
                await self._admit(caller_of(request))
        except ApiError as error:
            return refusal(error)
        if verb == "OPTIONS":  # a browser asks whether a web page may send a request
            return web.Response(headers=HEADERS)
        call = self._calls.get(path)
        if call is not None:
            if verb == "POST" and request.headers.get("Expect", "").lower() == "100-continue":
                await request.writer.write(CONTINUE)
            return await call(request)
        if path == "/metrics":  # with any HTTP method, as in Prometheus' own handler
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
    if not path.startswith("/") or "\\" in path:  # browsers take "/\host" for another server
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


class _OfConnections(logging.LoggerAdapter[logging.Logger]):
    """Sets the log level for messages of the HTTP library. Exceptions of the gateway's code are
    errors. Invalid HTTP and clients that left are only debug messages."""

    def process(
        self, msg: Any, kwargs: MutableMapping[str, Any]
    ) -> tuple[Any, MutableMapping[str, Any]]:
        return msg, kwargs

    def exception(self, msg: object, *args: object, exc_info: Any = True, **kwargs: Any) -> None:
        is_clients = isinstance(exc_info, HttpProcessingError | ConnectionError)
        self.log(
            logging.DEBUG if is_clients else logging.ERROR, msg, *args, exc_info=exc_info, **kwargs
        )
