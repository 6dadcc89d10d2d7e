"""A new connection: its TLS handshake, and its first bytes, which select the server.

HTTP/2 begins with a fixed text, and goes to the gRPC server. Everything else that looks like a
request goes to the HTTP server. The server takes over the connection as if it had accepted it. A
client that sends nothing, or neither protocol, is disconnected.
"""

import asyncio
import logging
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from metastore.base import system
from metastore.base.tls import Tls
from metastore.etcd.http2.frames import PREFACE
from metastore.etcd.listener import limits
from metastore.etcd.listener.limits import FIRST_BYTES_S, KEEPALIVE_COUNT, KEEPALIVE_IDLE_S
from metastore.etcd.listener.peers import Peer

PREFACE_ENOUGH = PREFACE[:16]  # its first line; the gRPC server checks the rest
REQUEST_LINE_BYTES = 4096  # the HTTP server checks a longer one
_METHOD_STARTS = {bytes((letter,)) for letter in range(ord("A"), ord("Z") + 1)}

_log = logging.getLogger("metastore.etcd.listener")


class Owner(Protocol):
    """The functions of the listener that a connection calls."""

    def make_http_protocol(self) -> asyncio.Protocol: ...

    def make_grpc_protocol(
        self, peer: Peer, on_lost: Callable[[], None], make_http: Callable[[], asyncio.Protocol], /
    ) -> asyncio.Protocol: ...

    def admit(self, connection: "Connection") -> bool: ...

    def ended(self, connection: "Connection") -> None: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None: ...


class Connection(asyncio.Protocol):
    """An accepted connection. Receives the data until the server is known. The listener counts the
    connection until its end."""

    def __init__(self, owner: Owner, tls: Tls | None) -> None:
        self._owner = owner
        self._tls = tls
        self._data: bytes | None = b""  # None once the server is known
        self._deadline: asyncio.TimerHandle | None = None
        self._transport: Any = None
        self._is_secured = tls is None
        self.host = ""  # the IP address of the client; "" with a Unix socket
        self._port = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        name = transport.get_extra_info("peername")
        self.host, self._port = name[:2] if isinstance(name, tuple) else ("", 0)
        if not self._owner.admit(self):
            transport.abort()
            return
        _tune(transport.get_extra_info("socket"))
        if self._tls is None:
            self._start_deadline()
        else:
            transport.pause_reading()  # the first bytes belong to the handshake
            self._owner.spawn(self._secure(self._tls))

    def data_received(self, data: bytes) -> None:
        if self._data is not None:
            self._data += data
            if self._is_secured:
                self._detect_protocol(self._data)

    def connection_lost(self, error: Exception | None) -> None:
        self.end_deadline()
        self._owner.ended(self)

    def end_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def has_vanished(self) -> bool:
        """Returns whether the client has acknowledged no data for too long. TCP keepalive does not
        detect this, because the kernel sends no probes while data are unacknowledged."""
        if not self.host or self._transport.is_closing():
            return False
        connection = self._transport.get_extra_info("socket")
        return system.unacknowledged_s(connection) >= limits.UNACKNOWLEDGED_S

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
        except OSError as error:  # also from ssl: a client without a certificate, or without TLS
            _log.debug("a TLS handshake failed", extra={"reason": str(error)})
        finally:
            if secured is None:
                plain.abort()
                self._owner.ended(self)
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
        if is_http2:
            self.end_deadline()  # the gRPC server has its own
            owner, on_lost = self._owner, partial(self._owner.ended, self)
            protocol = owner.make_grpc_protocol(self._peer(), on_lost, owner.make_http_protocol)
            self._serve(protocol, data)
        elif is_http and (b" HTTP/" in line or not line_end):
            self._serve(_HttpSide(self._owner.make_http_protocol(), self, self._peer()), data)
        else:
            self._transport.abort()

    def _serve(self, protocol: Any, data: bytes) -> None:
        """Passes the connection to the protocol, as if the protocol had accepted it."""
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(data)

    def _peer(self) -> Peer:
        host, port = self.host, self._port
        connection = self._transport.get_extra_info("ssl_object")
        name = "" if self._tls is None else self._tls.name_of(connection)
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return Peer(address, name, bool(self._transport.get_extra_info("peercert")))


class _HttpSide(asyncio.Protocol):
    """Wraps the protocol of the HTTP server, and reports the end of the connection to the
    listener. The HTTP server reads `peer`."""

    def __init__(self, inner: Any, connection: Connection, peer: Peer) -> None:
        self.peer = peer
        self._inner = inner
        self._connection = connection
        self._transport: Any = None
        self._timer: asyncio.TimerHandle | None = None
        self._last_bytes: bytes | None = b""  # None after the headers of the first request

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
        self._timer = asyncio.get_running_loop().call_later(limits.LEFT_LOOK_S, self._check_client)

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
