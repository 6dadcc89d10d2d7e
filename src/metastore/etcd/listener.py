"""The client port. As in etcd, it serves both gRPC and HTTP/1.1, with or without TLS.

The first bytes of a connection select the server. The HTTP/2 preface selects the gRPC server, and
anything else that looks like a request goes to the HTTP server. That server then takes over the
connection as if it had accepted it. A client that sends nothing, or speaks neither protocol, is
disconnected.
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

from metastore.base import system
from metastore.base.etcd_options import CONNECTIONS_MAX
from metastore.base.tls import Tls, TlsFiles
from metastore.etcd.calls import Caller
from metastore.etcd.http2.frames import PREFACE
from metastore.health.capacities import is_crowded
from metastore.transport.addresses import (
    TLS_SCHEMES,
    bind_address_of,
    check_socket_path,
    socket_path_or_none,
)

BACKLOG = 1024  # maximum number of connections waiting to be accepted
# For the headers of the first HTTP/1.1 request, or the preface of HTTP/2. The TLS handshake has the
# same time in addition.
FIRST_BYTES_S = 20.0
CLOSE_S = 1.0  # how long a shutdown waits for connections to close
LEFT_POLL_S = 2.0  # how often to check for a disconnect while reading is paused
KEEPALIVE_IDLE_S = 30  # idle time before TCP keepalive probes, which detect vanished clients
KEEPALIVE_COUNT = 4
# Without a TCP acknowledgement of sent data, until the client counts as disappeared.
UNACKNOWLEDGED_S = KEEPALIVE_IDLE_S * (KEEPALIVE_COUNT + 1)
UNACKNOWLEDGED_POLL_S = 30.0  # how often connections are checked for unacknowledged data

DESCRIPTORS_KEPT = 128  # file descriptors reserved for everything but client connections

PREFACE_ENOUGH = PREFACE[:16]  # the HTTP/2 preface's first line; the gRPC server checks the rest
REQUEST_LINE_BYTES = 4096  # protocol detection reads at most this much of the request line
_METHOD_STARTS = {bytes((letter,)) for letter in range(ord("A"), ord("Z") + 1)}

_log = logging.getLogger("metastore.etcd.listener")


def connections_possible(wanted: int) -> int:
    """Returns how many of the `wanted` connections the file descriptor limit allows, after raising
    the soft limit if that is necessary and permitted."""
    return max(1, system.allow_descriptors(wanted + DESCRIPTORS_KEPT) - DESCRIPTORS_KEPT)


class AcceptedConnection(asyncio.Protocol):
    """An accepted connection, which buffers data until the protocol is known. It counts toward the
    listener's limit until it closes."""

    def __init__(self, listener: Listener, tls: Tls | None) -> None:
        self._listener = listener
        self._tls = tls
        self._data: bytes | None = b""  # the bytes received so far; None after protocol detection
        self._deadline: asyncio.TimerHandle | None = None
        self._transport: Any = None
        self._is_secured = tls is None
        self.host = ""  # the IP address of the client; "" with a Unix socket
        self._port = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        name = transport.get_extra_info("peername")
        self.host, self._port = name[:2] if isinstance(name, tuple) else ("", 0)
        if not self._listener.admit(self):
            transport.abort()
            return
        _tune(transport.get_extra_info("socket"))
        if self._tls is None:
            self._start_deadline()
        else:
            transport.pause_reading()  # leave the first bytes for the TLS handshake
            self._listener.spawn(self._secure(self._tls))

    def data_received(self, data: bytes) -> None:
        if self._data is not None:
            self._data += data
            if self._is_secured:
                self._detect_protocol(self._data)

    def connection_lost(self, error: Exception | None) -> None:
        self.end_deadline()
        self._listener.ended(self)

    def end_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def has_vanished(self) -> bool:
        """Returns whether the client has acknowledged no data for too long. TCP keepalive does not
        detect this, because the kernel sends no probes while data are unacknowledged."""
        if not self.host or self._transport.is_closing():
            return False
        connection = self._transport.get_extra_info("socket")
        return system.unacknowledged_s(connection) >= UNACKNOWLEDGED_S

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _start_deadline(self) -> None:
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(FIRST_BYTES_S, self._transport.abort)

    async def _secure(self, tls: Tls) -> None:
        loop, plain = asyncio.get_running_loop(), self._transport
        secured = None
        try:
            secured = await loop.start_tls(
                plain, self, tls.context(), server_side=True, ssl_handshake_timeout=FIRST_BYTES_S
            )
        except OSError as error:  # includes SSLError, e.g. if the client does not use TLS
            _log.debug("TLS handshake failed", extra={"reason": str(error)})
        finally:
            if secured is None:
                plain.abort()
                self._listener.ended(self)
        if secured is not None and not secured.is_closing():
            self._transport = secured
            self._is_secured = True
            self._start_deadline()
            if self._data:  # data that arrived with the end of the handshake
                self._detect_protocol(self._data)

    def _detect_protocol(self, data: bytes) -> None:
        """Checks the first bytes. Called for each new piece until there are enough bytes."""
        line, line_end, _ = data[:REQUEST_LINE_BYTES].partition(b"\n")
        is_http = data[:1] in _METHOD_STARTS
        is_http2 = data.startswith(PREFACE_ENOUGH)
        if is_http and not line_end and len(line) < REQUEST_LINE_BYTES:
            return
        self._data = None
        listener = self._listener
        if is_http2 and listener.make_grpc_protocol is not None:
            self.end_deadline()  # the gRPC server has its own timeout
            on_lost = partial(listener.ended, self)
            protocol = listener.make_grpc_protocol(
                self._peer(), on_lost, listener.make_http_protocol
            )
            self._serve(protocol, data)
        elif is_http and (b" HTTP/" in line or not line_end):
            self._serve(_HttpSide(listener.make_http_protocol(), self, self._peer()), data)
        else:
            self._transport.abort()

    def _serve(self, protocol: Any, data: bytes) -> None:
        """Passes the connection to the protocol, as if the protocol had accepted it."""
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(data)

    def _peer(self) -> Caller:
        host, port = self.host, self._port
        connection = self._transport.get_extra_info("ssl_object")
        name = "" if self._tls is None else self._tls.name_of(connection)
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        has_certificate = bool(self._transport.get_extra_info("peercert"))
        return Caller(certificate_name=name, address=address, has_certificate=has_certificate)


class _HttpSide(asyncio.Protocol):
    """Wraps the protocol of the HTTP server, and reports the end of the connection to the
    listener. The HTTP server reads `peer`."""

    def __init__(self, inner: Any, connection: AcceptedConnection, peer: Caller) -> None:
        self.peer = peer
        self._inner = inner
        self._connection = connection
        self._transport: Any = None
        self._timer: asyncio.TimerHandle | None = None
        # Used to find the end of the first request's headers, and None after that.
        self._last_bytes: bytes | None = b""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._last_bytes is not None:
            seen = self._last_bytes + data
            self._last_bytes = None if b"\r\n\r\n" in seen else seen[-3:]
            if self._last_bytes is None:
                self._connection.end_deadline()
        self._inner.data_received(data)
        if self._timer is None and not self._transport.is_reading():
            self._check_later()

    def eof_received(self) -> Any:
        return self._inner.eof_received()

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._inner.connection_lost(error)
        self._connection.connection_lost(error)

    def _check_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(LEFT_POLL_S, self._check_client)

    def _check_client(self) -> None:
        """Closes the connection if the client has left. The HTTP server does not read while many
        requests wait behind the current one. So it would not notice that a client has left, and
        would never end its watches."""
        self._timer = None
        if self._transport.is_closing() or self._transport.is_reading():
            return
        if system.has_peer_closed(self._transport.get_extra_info("socket")):
            self._transport.abort()
        else:
            self._check_later()


def _tune(connection: Any) -> None:
    """Sends data without delay, and enables TCP keepalive, which detects clients that disappeared
    without closing the connection."""
    with suppress(OSError):  # macOS refuses options for a connection that the client has reset
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        system.keep_alive(connection, KEEPALIVE_IDLE_S, KEEPALIVE_COUNT)


class Listener:
    """Accepts the connections of the gateway, for one event loop.

    `listen` contains URLs: http://HOST:PORT, unix://PATH, or https and unixs, which need `tls`.
    `make_http_protocol` returns a new protocol for one HTTP/1.1 connection (aiohttp's Server).
    `make_grpc_protocol` does the same for HTTP/2 (GrpcServer.make_protocol).
    Without it, such connections are closed."""

    def __init__(
        self,
        listen: Sequence[str],
        make_http_protocol: Callable[[], asyncio.Protocol],
        make_grpc_protocol: Callable[
            [Caller, Callable[[], None], Callable[[], asyncio.Protocol]], asyncio.Protocol
        ]
        | None = None,
        *,
        tls: TlsFiles | None = None,
        connections_max: int = CONNECTIONS_MAX,
    ) -> None:
        """Raises TlsFilesInvalid if a file of `tls` cannot be used."""
        self.make_http_protocol = make_http_protocol
        self.make_grpc_protocol = make_grpc_protocol
        self.connections_max = connections_max
        self.refused_count = 0  # connections that arrived after the limit was reached
        self._has_warned = False
        self._listen = listen
        self._tls = None if tls is None else Tls(tls)
        self._servers: list[asyncio.Server] = []
        self._socket_paths: list[str] = []  # Unix socket files to delete when the listener stops
        self._connections: set[AcceptedConnection] = set()
        # The open connections of each client host, oldest first. The inner dict is an ordered set.
        self._by_host: dict[str, dict[AcceptedConnection, None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def urls(self) -> Sequence[str]:
        """The URLs of `listen`. A port of 0 is replaced by the port that the system chose."""
        names = [server.sockets[0].getsockname() for server in self._servers]
        return [
            url if socket_path_or_none(url) else f"{url.rstrip('/').rpartition(':')[0]}:{name[1]}"
            for url, name in zip(self._listen, names, strict=True)
        ]

    async def start(self) -> None:
        """Opens the sockets. If an address cannot be used, closes them and raises OSError."""
        configured = self.connections_max
        self.connections_max = connections_possible(configured)
        if self.connections_max < configured:
            _log.warning(
                f"the open file limit allows only {self.connections_max} client connections, not "
                f"{configured}"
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
        end_s = asyncio.get_running_loop().time() + CLOSE_S
        while self._connections and asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(0)

    # Called by AcceptedConnection

    def admit(self, connection: AcceptedConnection) -> bool:
        """Counts a new connection, or returns False if it must be closed.

        At the limit, the host with the most connections loses its newest one, so that a single host
        cannot lock out the others with idle connections.
        """
        if len(self._connections) >= self.connections_max:
            self.refused_count += 1
            # Log only at powers of two: the 1st, 2nd, 4th, 8th time and so on.
            if self.refused_count & (self.refused_count - 1) == 0:
                _log.warning(
                    "connection refused: connection limit reached",
                    extra={"connections_max": self.connections_max, "refused": self.refused_count},
                )
            busiest = max(self._by_host.values(), key=len)
            if len(busiest) <= len(self._by_host.get(connection.host, ())) + 1:
                return False
            newest = next(reversed(busiest))
            self.ended(newest)
            newest.abort()
        self._connections.add(connection)
        self._warn_if_crowded()
        self._by_host.setdefault(connection.host, {})[connection] = None
        return True

    def _warn_if_crowded(self) -> None:
        """Warns once, and again only after half of the connections have ended."""
        count = len(self._connections)
        if is_crowded(count, self.connections_max) and not self._has_warned:
            self._has_warned = True
            fields = {"connections": count, "connections_max": self.connections_max}
            _log.warning("connection limit almost reached", extra=fields)
        elif not is_crowded(2 * count, self.connections_max):
            self._has_warned = False

    def ended(self, connection: AcceptedConnection) -> None:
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
            await asyncio.sleep(UNACKNOWLEDGED_POLL_S)
            for connection in tuple(self._connections):
                if connection.has_vanished():
                    connection.abort()

    async def _server_of(self, url: str) -> asyncio.Server:
        tls = None
        if url.partition(":")[0].lower() in TLS_SCHEMES:
            if self._tls is None:
                raise ValueError(f"{url}: https requires a certificate and its key")
            tls = self._tls
        if (path := socket_path_or_none(url)) is not None:
            # Check the path first, because asyncio would replace a socket that is still in use.
            check_socket_path(path)
            server = await asyncio.get_running_loop().create_unix_server(
                partial(AcceptedConnection, self, tls), path, backlog=BACKLOG
            )
            self._socket_paths.append(path)
            return server
        address = bind_address_of(url, self._listen)
        host = None if address.host == "*" else address.host
        return await _listen(partial(AcceptedConnection, self, tls), host, address.port)


async def _listen(
    make_protocol: Callable[[], asyncio.Protocol], host: str | None, port: int
) -> asyncio.Server:
    """Listens on every address of `host`, or on all interfaces if `host` is None. With port 0, only
    one IP version is used, because each version would get a port of its own. Raises OSError."""
    loop = asyncio.get_running_loop()
    serve = partial(loop.create_server, make_protocol, host, port, backlog=BACKLOG)
    usual, other = (socket.AF_UNSPEC, socket.AF_INET) if port else (socket.AF_INET, socket.AF_INET6)
    try:
        return await serve(family=usual)
    except OSError as error:
        # A machine without IPv6 may still have an IPv6 address for localhost in /etc/hosts.
        if error.errno != errno.EADDRNOTAVAIL and not isinstance(error, socket.gaierror):
            raise
    return await serve(family=other)
