"""Serves the metrics and the health of a node over HTTP, on a dedicated thread.

The thread reads only the status board, so it never waits long for the loop, and the loop never
waits for the thread. Each connection gets one response and is then closed. The time limit includes
the handshake, the request and the response, so a slow client cannot hold a connection open.
"""

import asyncio
import json
import ssl
import threading
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from http import HTTPStatus
from socket import socket
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

from metastore.base.tls import Tls
from metastore.health.verdict import why_not_alive, why_unhealthy
from metastore.metrics.node_metrics import CONTENT_TYPE, of_queues, of_status, to_text
from metastore.node.logs import Logger
from metastore.node.monitoring.status_board import StatusBoard
from metastore.transport.addresses import Address, bind_address_of, listen, parse_listen_url

CONNECTIONS_MAX = 16  # beyond this limit, a new connection closes the oldest one
CONNECTION_S = 10.0  # time limit per connection; matches Prometheus's default scrape timeout
HEAD_BYTES_MAX = 16 << 10  # maximum size of an HTTP request's headers
_PLAIN = "text/plain; charset=utf-8"
_END = b"\r\n\r\n"


class _Page(NamedTuple):
    status: HTTPStatus
    body: bytes
    content_type: str = _PLAIN


def metrics_text(board: StatusBoard) -> bytes:
    """Returns the body of /metrics, and asks the loop to keep the queue gauges up to date."""
    gauges = board.scrape_queues()
    status = board.fresh_status()
    metrics = [*of_status(status)]
    # A hanging or stalled node has outdated counts. A full store is when they matter most.
    if gauges is not None and not why_unhealthy(status, ["NOSPACE"], is_local=False):
        metrics += of_queues(gauges)
    return to_text(metrics)


class MetricsServer:
    """A context manager that serves the URLs. The constructor listens on them."""

    def __init__(
        self, urls: Sequence[str], tls: Tls | None, board: StatusBoard, logger: Logger
    ) -> None:
        """`tls` is needed for https. Raises ListenFailed."""
        self._board = board
        self._logger = logger
        self._limits: list[asyncio.Timeout] = []  # the timeout of each connection, oldest first
        self._loop = asyncio.new_event_loop()
        self._stopping = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="metrics", daemon=True)
        self._listeners: list[tuple[socket, Tls | None]] = []
        with ExitStack() as undo:
            undo.callback(self._loop.close)
            for url in urls:
                listener = undo.enter_context(listen(str(bind_address_of(url, urls))))
                is_https = parse_listen_url(url).scheme == "https"
                self._listeners.append((listener, tls if is_https else None))
            undo.pop_all()

    @property
    def addresses(self) -> Sequence[Address]:
        """The IP address and the port of each URL."""
        return [Address(*listener.getsockname()[:2]) for listener, _ in self._listeners]

    def __enter__(self) -> MetricsServer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopping.set)
            self._thread.join()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve())
        except Exception:  # only log the error, because the node can run without metrics
            self._logger.exception("the metrics server has stopped")

    async def _serve(self) -> None:
        async with AsyncExitStack() as stack:
            for listener, tls in self._listeners:
                on_connection = partial(self._on_connection, tls)
                server = await asyncio.start_server(
                    on_connection, sock=listener, limit=HEAD_BYTES_MAX
                )
                stack.callback(server.close)
            await self._stopping.wait()

    async def _on_connection(
        self, tls: Tls | None, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        limit = asyncio.timeout(CONNECTION_S)
        try:
            async with limit:
                self._admit(limit)
                if tls is not None:
                    await writer.start_tls(tls.context())
                writer.write(self._response(await reader.readuntil(_END)))
                writer.close()
                await writer.wait_closed()  # wait until the response has been sent
        except TimeoutError, OSError, EOFError, ssl.SSLError, asyncio.LimitOverrunError:
            pass  # the client is slow, has disconnected, or does not use HTTP
        finally:
            if limit in self._limits:
                self._limits.remove(limit)
            writer.transport.abort()

    def _admit(self, limit: asyncio.Timeout) -> None:
        """Counts a new connection, and ends the time of the oldest one if there are too many. If
        new connections were refused instead, idle ones could make the probes of the node fail."""
        self._limits.append(limit)
        if len(self._limits) > CONNECTIONS_MAX and not (oldest := self._limits.pop(0)).expired():
            oldest.reschedule(0)

    def _response(self, request: bytes) -> bytes:
        method, _, rest = request.partition(b"\r\n")[0].decode("latin-1").partition(" ")
        page = self._page(method, rest.partition(" ")[0])
        lines = [
            f"HTTP/1.1 {page.status.value} {page.status.phrase}",
            f"Content-Type: {page.content_type}",
            f"Content-Length: {len(page.body)}",
            "Connection: close",
        ]
        if page.status is HTTPStatus.METHOD_NOT_ALLOWED:
            lines.append("Allow: GET, HEAD")
        return "\r\n".join(lines).encode() + _END + (b"" if method == "HEAD" else page.body)

    def _page(self, method: str, target: str) -> _Page:
        try:
            parts = urlsplit(target)
        except ValueError:
            return _Page(HTTPStatus.BAD_REQUEST, b"invalid path\n")
        if parts.path not in ("/metrics", "/health", "/livez"):
            return _Page(HTTPStatus.NOT_FOUND, b"there are /metrics, /health and /livez\n")
        if method not in ("GET", "HEAD"):
            return _Page(HTTPStatus.METHOD_NOT_ALLOWED, b"use GET\n")
        if parts.path == "/metrics":
            return _Page(HTTPStatus.OK, metrics_text(self._board), CONTENT_TYPE)
        status = self._board.fresh_status()
        # The format and the parameters are those of etcd's /health.
        query = parse_qs(parts.query)
        if parts.path == "/livez":
            reason = why_not_alive(status)
        else:
            is_local = query.get("serializable") == ["true"]
            reason = why_unhealthy(status, query.get("exclude", ()), is_local=is_local)
        body = {"health": "false" if reason else "true", "reason": reason}
        code = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return _Page(code, json.dumps(body, separators=(",", ":")).encode())
