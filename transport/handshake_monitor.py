"""Follows the handshakes of the listening sockets through libzmq's monitor events.

HandshakeMonitor finds the connections that fail before they send a key, and passes all events to
connection_guard.py. The event of a failure does not name the connection. But libzmq's only I/O
thread reports the closing of that connection next, with its file descriptor.
"""

import errno
import logging
import struct
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import zmq

from metastore.transport import limits
from metastore.transport.connection_guard import UNKNOWN_ADDRESS, ConnectionGuard
from metastore.transport.encryption.curve_keys import PEER_DOMAIN
from metastore.transport.refusals import Counts, Refusals
from metastore.transport.socket_thread import Died, SocketThread
from metastore.transport.sockets import NOBLOCK, Context, Socket, close_monitor, open_monitor

# Both cases have one reason, because a race decides which of them the node sees. A plaintext client
# that reads this node's greeting first closes the connection before the node has read the client's
# greeting. Such a connection looks like a probe that only checks whether the port is open.
PLAINTEXT = "it does not use a key (plaintext), or disconnected before presenting one"
OTHER_SERVER_KEY = "it expects a different server key"
BROKEN_HANDSHAKE = "its handshake violates the protocol"
NOT_ZMTP = "it uses another protocol, or an old plaintext version of ZMTP"
SILENT = "it did not finish its handshake in time"

# Probes of the port and a rotation of the secret cause these two in a healthy cluster.
_ORDINARY = (PLAINTEXT, OTHER_SERVER_KEY)

_EVENTS = (
    zmq.EVENT_ACCEPTED
    | zmq.EVENT_HANDSHAKE_SUCCEEDED
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
    | zmq.EVENT_DISCONNECTED
)
_EVENT = struct.Struct("=HI")  # a libzmq socket monitor event: its number and its value
# From zmq.h. These two errors concern the mechanism itself, not the format of its messages.
_CRYPTOGRAPHIC = 0x11000001
_MECHANISM_MISMATCH = 0x11000002


class MonitorEvent(NamedTuple):
    number: int  # a zmq.EVENT_* constant
    value: int  # the file descriptor for ACCEPTED and DISCONNECTED; the error code for a failure
    endpoint: bytes  # the local address of the connection; empty if libzmq could not read it


class MonitoredSocket:
    """The monitor events of one listening socket, and the state of its connections."""

    def __init__(
        self,
        monitor: Socket,
        domain: str,
        refusals: Refusals,
        *,
        has_keys: bool = True,
        frame_bytes: int = 1,
    ) -> None:
        self.monitor = monitor
        is_peer = domain == PEER_DOMAIN
        bytes_max = limits.PEER_HANDSHAKES_BYTES_MAX if is_peer else limits.HANDSHAKES_BYTES_MAX
        handshakes_max = min(limits.HANDSHAKES_MAX, bytes_max // frame_bytes)
        self.guard = ConnectionGuard(handshakes_max, partial(refusals.note, domain))
        self._has_keys = has_keys
        self._domain = domain
        self._refusals = refusals
        self._logged: set[str] = set()  # the handshake failure reasons logged so far
        self._key_count = 0
        self._failure: str | None = None
        # {file descriptor: (remote address, `_key_count` when the connection was accepted)}. The
        # system reuses descriptors, so there are at most as many as the process may have open.
        self._clients: dict[int, tuple[str, int]] = {}

    def on_event(self, event: MonitorEvent, *, has_ended: bool = False) -> None:
        """`has_ended` means that the connection of an ACCEPTED event is already closed."""
        number, value, endpoint = event
        match number:
            case zmq.EVENT_ACCEPTED:
                is_gone = has_ended or not endpoint
                address = UNKNOWN_ADDRESS if is_gone else self.guard.on_accepted(value, endpoint)
                self._clients[value] = (address, self._key_count)
            case zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self.guard.on_handshake()
                self._key_count += 1
            # ZapHandler logs the refused key. The connection closes some time later.
            case zmq.EVENT_HANDSHAKE_FAILED_AUTH:
                self._key_count += 1
            case zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
                self._failure = _reason_of(value)
            case zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL:
                self._failure = SILENT if value == errno.EAGAIN else PLAINTEXT
            case zmq.EVENT_DISCONNECTED:
                self.guard.on_disconnected(value)
                self._on_closed(value)

    def _on_closed(self, descriptor: int) -> None:
        address, keys_before = self._clients.pop(descriptor, (UNKNOWN_ADDRESS, -1))
        failure, self._failure = self._failure, None
        if failure is None and keys_before == self._key_count:
            # No connection has sent a key since this connection was accepted, so this connection
            # has not sent one either. If another connection has sent a key, this one is not
            # counted. A missing count is better than a false report about a client that
            # disconnected normally.
            failure = NOT_ZMTP
        if not failure or not self._has_keys:
            return
        if address == UNKNOWN_ADDRESS and failure in self._logged:
            # Only count the failure, because this client has most likely been logged already.
            self._refusals.count(self._domain, failure)
            return
        self._logged.add(failure)
        level = logging.DEBUG if failure in _ORDINARY else logging.WARNING
        self._refusals.note(self._domain, address, failure, level=level)


class HandshakeMonitor:
    """Reads the handshake events of all listening sockets on one thread.

    First call `attach` for each socket before it listens (open_router does this), then
    `start`. Close the sockets with close_router before you call `close`. Otherwise, `close` would
    change a socket that another thread still uses. `died` is described in socket_thread.py."""

    def __init__(self, context: Context, died: Died) -> None:
        self._context = context
        self._died = died
        self._refusals = Refusals()
        self._monitored: list[MonitoredSocket] = []
        self._thread: SocketThread | None = None

    def attach(self, socket: Any, domain: str) -> None:
        """Starts to monitor `socket`. `domain` names the socket in counters and logs.

        Must be called before `start`, by the thread that opens the socket."""
        has_keys = bool(socket.getsockopt(zmq.CURVE_SERVER))
        frame_bytes = socket.getsockopt(zmq.MAXMSGSIZE)
        monitor = open_monitor(self._context, socket, _EVENTS)
        try:
            self._monitored.append(
                MonitoredSocket(
                    monitor, domain, self._refusals, has_keys=has_keys, frame_bytes=frame_bytes
                )
            )
        except OSError as error:  # no free descriptors
            close_monitor(monitor)
            raise zmq.ZMQError(error.errno) from None

    def start(self) -> None:
        if not self._monitored:
            return
        first, *other_monitors = [monitored.monitor for monitored in self._monitored]
        self._thread = SocketThread(
            self._context,
            first,
            "handshakes",
            self._serve,
            self._died,
            also=other_monitors,
            # The thread must not close the monitors, even if it fails. The listening sockets are
            # still open, and libzmq would block permanently at their next event.
            leaves_open=True,
        )
        self._thread.start()

    def counters(self) -> Counts:
        """Returns a copy of {domain: {reason: failed connections}}. Can be called by any thread."""
        return self._refusals.as_dict()

    def close(self) -> None:
        """Stops the thread and closes the monitors. Can be called twice."""
        if self._thread is not None:
            self._thread.close()
        while self._monitored:
            monitored = self._monitored.pop()
            close_monitor(monitored.monitor)
            monitored.guard.close()

    def _serve(self) -> None:
        for monitored in self._monitored:
            events = _read_events(monitored.monitor)
            # A connection that has already ended is not inspected. So the thread catches up with a
            # flood, and does not mistake a later connection with the same descriptor for it.
            last_disconnects = {
                event.value: position
                for position, event in enumerate(events)
                if event.number == zmq.EVENT_DISCONNECTED
            }
            for position, event in enumerate(events):
                has_ended = position <= last_disconnects.get(event.value, -1)
                monitored.on_event(event, has_ended=has_ended)
            monitored.guard.limit_handshakes()


def _read_events(monitor: Socket) -> list[MonitorEvent]:
    events, recv = [], monitor.recv
    with suppress(zmq.Again):
        for _ in range(limits.HANDSHAKE_EVENTS_PER_TURN):
            number, value = _EVENT.unpack(recv(NOBLOCK))
            events.append(MonitorEvent(number, value, recv(NOBLOCK)))
    return events


def _reason_of(value: int) -> str:
    if value == _MECHANISM_MISMATCH:
        return PLAINTEXT
    return OTHER_SERVER_KEY if value == _CRYPTOGRAPHIC else BROKEN_HANDSHAKE
