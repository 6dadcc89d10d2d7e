"""Checks the key of each new connection, and counts and logs the connections that are refused.

ZapHandler answers the requests of libzmq (RFC 27) on its own thread, because every handshake waits
for the reply. Each ZeroMQ context has one handler.

    request  [connection, "", "1.0", request id, domain, address, routing id, "CURVE", key]
    reply    [connection, "", "1.0", request id, status, text, user id, metadata]

HandshakeMonitor finds the connections that fail before they send a key, and passes all events to
connection_guard.py. The event of a failure does not name the connection. But libzmq's only I/O
thread reports the closing of that connection next, with its file descriptor.
"""

import errno
import logging
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import zmq
from zmq.utils import z85

from metastore.transport import limits
from metastore.transport.connection_guard import UNKNOWN_ADDRESS, ConnectionGuard
from metastore.transport.encryption.curve_keys import KEY_BYTES, PEER_DOMAIN
from metastore.transport.limits import (
    REFUSAL_REASONS_MAX,
    REFUSED_SENDERS_FORGOTTEN_SECONDS,
    REFUSED_SENDERS_MAX,
)
from metastore.transport.socket_thread import Died, SocketThread
from metastore.transport.sockets import NOBLOCK, Context, Socket, close_monitor, open_monitor

OTHER_REASON = "other"
Counts = dict[str, dict[str, int]]

_log = logging.getLogger("metastore.transport.handshakes")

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

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
VERSION = b"1.0"

BROKEN = "the key check failed"
NOT_CURVE = "it does not use a key"
MALFORMED = "malformed"

_ALLOWED, _REFUSED, _FAILED = b"200", b"400", b"500"
_REQUEST_FRAMES = 8  # the number of frames before the credentials in a ZAP request
_TEXT_BYTES_MAX = 255


class Refusals:
    """The refused connections of one thread. `clock` returns seconds.

    Hostile connections cannot make the memory or the log grow without limit."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._counts: dict[tuple[str, str], int] = {}
        self._logged: set[tuple[str, str, str]] = set()
        self._full_since: float | None = None

    def count(self, domain: str, reason: str) -> None:
        """Counts one refused connection without logging the refusal.
        `domain` is the socket: "peer", "client", "status" or "snapshot"."""
        key = (domain, reason)
        if key not in self._counts and len(self._counts) >= REFUSAL_REASONS_MAX:
            key = (domain, OTHER_REASON)
        self._counts[key] = self._counts.get(key, 0) + 1

    def note(
        self, domain: str, peer: str, reason: str, address: str = "", level: int = logging.WARNING
    ) -> None:
        """Counts one refused connection. Logs the refusal if the same domain, `peer` and reason
        were not logged before. `peer` is the public key or the address of the connecting side."""
        self.count(domain, reason)
        entry = (domain, peer, reason)
        if entry in self._logged or not self._has_capacity():
            return
        self._logged.add(entry)
        where = f" at {address}" if address and address != peer else ""
        _log.log(
            level,
            "refused a connection to the %s socket from %s%s: %s",
            domain,
            peer,
            where,
            reason,
        )

    def _has_capacity(self) -> bool:
        """Returns whether another refusal may be logged.

        A client with a new key for each attempt fills the set of logged refusals. Then nothing is
        logged for REFUSED_SENDERS_FORGOTTEN_SECONDS. After that time the set is cleared, so that
        real configuration mistakes appear in the log again.
        """
        if len(self._logged) < REFUSED_SENDERS_MAX:
            return True
        if self._full_since is None:
            self._full_since = self._clock()
            _log.warning(
                "many connections were refused; for the next hour, refusals are counted but not "
                "logged"
            )
        elif self._clock() - self._full_since >= REFUSED_SENDERS_FORGOTTEN_SECONDS:
            self._logged.clear()
            self._full_since = None
            return True
        return False

    def as_dict(self) -> Counts:
        """Returns {domain: {reason: number of connections}}, a copy. Any thread may call this."""
        result: Counts = {}
        for (domain, reason), count in self._counts.copy().items():
            result.setdefault(domain, {})[reason] = count
        return result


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

    def on_event(self, number: int, value: int, endpoint: bytes) -> None:
        """`endpoint` is empty if the connection is known to have ended."""
        match number:
            case zmq.EVENT_ACCEPTED:
                address = self.guard.on_accepted(value, endpoint) if endpoint else UNKNOWN_ADDRESS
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
            events, recv = [], monitored.monitor.recv
            with suppress(zmq.Again):
                for _ in range(limits.HANDSHAKE_EVENTS_PER_TURN):
                    number, value = _EVENT.unpack(recv(NOBLOCK))
                    events.append((number, value, recv(NOBLOCK)))
            # A connection that has already ended is not inspected. So the thread catches up with a
            # flood, and does not mistake a later connection with the same descriptor for it.
            ends = {e[1]: at for at, e in enumerate(events) if e[0] == zmq.EVENT_DISCONNECTED}
            for at, (number, value, endpoint) in enumerate(events):
                monitored.on_event(number, value, endpoint if ends.get(value, -1) < at else b"")
            monitored.guard.limit_handshakes()


def _reason_of(value: int) -> str:
    if value == _MECHANISM_MISMATCH:
        return PLAINTEXT
    return OTHER_SERVER_KEY if value == _CRYPTOGRAPHIC else BROKEN_HANDSHAKE


Allow = Callable[[str, str], str]
"""(domain, public key in Z85) -> "" if the key is allowed, else the reason of the refusal. The
handler's thread calls this function, so it must not block."""


class ZapHandler:
    """Answers the requests of libzmq from its construction until `close`.

    The user id of an accepted connection is its public key in Z85. A refused client does not
    receive the reason of the refusal. `died` is called if an exception ends the handler's thread.
    The constructor raises zmq.ZMQError if the context already has a handler.
    """

    def __init__(self, context: Context, allow: Allow, died: Died) -> None:
        self._allow = allow
        self._refusals = Refusals()
        self._router = context.socket(zmq.ROUTER)
        self._router.setsockopt(zmq.LINGER, 0)
        # Without limits for the queues, because a lost request would block its connection.
        self._router.setsockopt(zmq.RCVHWM, 0)
        self._router.setsockopt(zmq.SNDHWM, 0)
        try:
            self._router.bind(ZAP_ENDPOINT)
        except zmq.ZMQError:
            self._router.close(0)
            raise
        self._thread = SocketThread(
            context, self._router, "keys", self._serve, died, finish=self._release_address
        )
        self._thread.start()

    def counters(self) -> Counts:
        """Returns {domain: {reason: number of refused connections}}, a copy. Any thread may call
        this."""
        return self._refusals.as_dict()

    def close(self) -> None:
        """Stops the thread. New connections are then refused, but open connections stay open. The
        same context can have a new handler at once. Safe to call twice."""
        self._thread.close()

    def _release_address(self) -> None:
        # Without this call, libzmq would release the address late. A new handler could then not
        # bind it.
        self._router.unbind(ZAP_ENDPOINT)

    def _serve(self) -> None:
        for _ in range(limits.ZAP_REQUESTS_PER_TURN):
            try:
                request = self._router.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            reply = self._reply_or_none(request)
            if reply is None:
                self._refusals.count("", MALFORMED)
                continue
            self._router.send_multipart(reply, zmq.NOBLOCK)  # cannot block: the queue is unbounded

    def _reply_or_none(self, request: Sequence[bytes]) -> list[bytes] | None:
        """Returns the frames of the reply, or None if the request is too malformed to answer."""
        if len(request) < 4 or request[1] != b"":
            return None
        head = [*request[:2], VERSION, request[3]]
        if len(request) < _REQUEST_FRAMES or request[2] != VERSION:
            return [*head, _FAILED, b"malformed question", b"", b""]
        domain, address = (frame.decode("utf-8", "replace") for frame in request[4:6])
        mechanism, credentials = request[7], request[8:]
        if mechanism != b"CURVE":
            self._refusals.note(domain, address, NOT_CURVE)
            return [*head, _REFUSED, NOT_CURVE.encode(), b"", b""]
        if len(credentials) != 1 or len(credentials[0]) != KEY_BYTES:
            return [*head, _FAILED, b"malformed key", b"", b""]
        key = z85.encode(credentials[0])
        reason = self._why_not(domain, key.decode("ascii"), address)
        if reason:
            text = reason.encode("utf-8", "replace")[:_TEXT_BYTES_MAX]
            return [*head, _REFUSED, text, b"", b""]
        return [*head, _ALLOWED, b"", key, b""]

    def _why_not(self, domain: str, key: str, address: str) -> str:
        """Returns "" if the key is allowed, else logs and returns the reason of the refusal."""
        try:
            reason = self._allow(domain, key)
        except Exception:  # refuse the key, and keep the thread alive for other handshakes
            _log.exception("the key check for the %s socket failed", domain)
            reason = BROKEN
        if reason:
            self._refusals.note(domain, f"key {key}", reason, address)
        return reason
