"""The listening sockets of the gateway, and the number of their connections.

One port serves gRPC and HTTP, as clients of etcd expect. protocol_detection.py determines the
protocol of a connection.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from metastore.base.tls import Tls, TlsFiles
from metastore.etcd.listener import limits
from metastore.etcd.listener.peers import Peer
from metastore.etcd.listener.protocol_detection import Connection
from metastore.transport.addresses import check_socket_path, socket_path_or_none
from metastore.transport.urls import TLS_SCHEMES

_log = logging.getLogger("metastore.etcd.listener")


class Listener:
    """Accepts the connections of the gateway, for one event loop.

    `listen` contains URLs: http://HOST:PORT, unix://PATH, or https and unixs, which need `tls`.
    `make_http_protocol` returns a new protocol for one HTTP/1.1 connection (aiohttp's Server).
    `make_grpc_protocol` does the same for HTTP/2 (GrpcServer.make_protocol)."""

    def __init__(
        self,
        listen: Sequence[str],
        make_http_protocol: Callable[[], asyncio.Protocol],
        make_grpc_protocol: Callable[
            [Peer, Callable[[], None], Callable[[], asyncio.Protocol]], asyncio.Protocol
        ],
        *,
        tls: TlsFiles | None = None,
        connections_max: int = limits.CONNECTIONS_MAX,
    ) -> None:
        """Raises TlsFilesInvalid if a file of `tls` cannot be used."""
        self.make_http_protocol = make_http_protocol
        self.make_grpc_protocol = make_grpc_protocol
        self.connections_max = connections_max
        self.refused_count = 0  # connections above the limit
        self._listen = listen
        self._tls = None if tls is None else Tls(tls)
        self._servers: list[asyncio.Server] = []
        self._socket_paths: list[str] = []  # removed when the listener stops
        self._connections: set[Connection] = set()
        self._by_host: dict[str, dict[Connection, None]] = {}  # the oldest connection first
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def addresses(self) -> Sequence[tuple[str, int]]:
        """(host, port) of each listening TCP socket, in the order of `listen`."""
        sockets = [sock for server in self._servers for sock in server.sockets]
        return tuple(sock.getsockname()[:2] for sock in sockets if sock.family != socket.AF_UNIX)

    @property
    def urls(self) -> Sequence[str]:
        """The URLs of `listen`. A port of 0 is replaced by the port that the system chose."""
        names = [server.sockets[0].getsockname() for server in self._servers]
        return [
            url if socket_path_or_none(url) else f"{url.rstrip('/').rpartition(':')[0]}:{name[1]}"
            for url, name in zip(self._listen, names, strict=True)
        ]

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    async def start(self) -> None:
        """Opens the sockets. If an address cannot be used, closes them and raises OSError."""
        configured = self.connections_max
        self.connections_max = limits.connections_possible(configured)
        if self.connections_max < configured:
            _log.warning(
                f"the limit of open files allows {self.connections_max} connections of clients, "
                f"not {configured}"
            )
        try:
            for url in self._listen:
                self._servers.append(await self._server_of(url))
        except BaseException:
            self.stop_listening()
            raise
        self.spawn(self._end_vanished())

    def stop_listening(self) -> None:
        """Accepts no new connections. Existing ones continue until their server ends them."""
        for server in self._servers:
            server.close()
        while self._socket_paths:
            with suppress(OSError):
                os.unlink(self._socket_paths.pop())

    async def close(self) -> None:
        """Ends all remaining connections."""
        self.stop_listening()
        for task in tuple(self._tasks):
            task.cancel()
        for connection in tuple(self._connections):
            connection.abort()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        end_s = asyncio.get_running_loop().time() + limits.CLOSE_S
        while self._connections and asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(0)

    # Called by Connection

    def admit(self, connection: Connection) -> bool:
        """Counts a new connection, or returns False if it must be closed.

        At the limit, the host with the most connections loses its newest one. So one host cannot
        lock out the others with idle connections."""
        if len(self._connections) >= self.connections_max:
            self.refused_count += 1
            if self.refused_count & (self.refused_count - 1) == 0:  # the 1st, 2nd, 4th, 8th ...
                _log.warning(
                    "a connection was refused: there are as many as may be",
                    extra={"connections_max": self.connections_max, "refused": self.refused_count},
                )
            busiest = max(self._by_host.values(), key=len)
            if len(busiest) <= len(self._by_host.get(connection.host, ())) + 1:
                return False
            newest = next(reversed(busiest))
            self.ended(newest)
            newest.abort()
        self._connections.add(connection)
        self._by_host.setdefault(connection.host, {})[connection] = None
        return True

    def ended(self, connection: Connection) -> None:
        if connection in self._connections:
            self._connections.remove(connection)
            del self._by_host[connection.host][connection]
            if not self._by_host[connection.host]:
                del self._by_host[connection.host]

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _end_vanished(self) -> None:
        """Ends the connections of clients that disappeared while data were on the way to them."""
        while True:
            await asyncio.sleep(limits.UNACKNOWLEDGED_LOOK_S)
            for connection in tuple(self._connections):
                if connection.has_vanished():
                    connection.abort()

    async def _server_of(self, url: str) -> asyncio.Server:
        tls = None
        if url.partition(":")[0].lower() in TLS_SCHEMES:
            if self._tls is None:
                raise ValueError(f"{url}: https needs the files of TLS")
            tls = self._tls
        if (path := socket_path_or_none(url)) is not None:
            check_socket_path(path)  # asyncio would replace the socket of a running program
            server = await asyncio.get_running_loop().create_unix_server(
                partial(Connection, self, tls), path, backlog=limits.BACKLOG
            )
            self._socket_paths.append(path)
            return server
        parts = urlsplit(url)
        host = None if parts.hostname == "*" else parts.hostname
        return await _listen(partial(Connection, self, tls), host, parts.port or 0)


async def _listen(
    make_protocol: Callable[[], asyncio.Protocol], host: str | None, port: int
) -> asyncio.Server:
    """Listens on every address of `host`, or on all interfaces if `host` is None. With port 0, only
    one IP version is used, because each version would get a port of its own. Raises OSError."""
    loop = asyncio.get_running_loop()
    serve = partial(loop.create_server, make_protocol, host, port, backlog=limits.BACKLOG)
    usual, other = (socket.AF_UNSPEC, socket.AF_INET) if port else (socket.AF_INET, socket.AF_INET6)
    try:
        return await serve(family=usual)
    except OSError as error:
        # A machine without IPv6 may still have an IPv6 address for localhost in /etc/hosts.
        if error.errno != errno.EADDRNOTAVAIL and not isinstance(error, socket.gaierror):
            raise
    return await serve(family=other)
