"""The ZeroMQ connections of the client, and the poll that waits for all of them.

Implements Channel and Poll of environment.py. Each connection has a DEALER socket and the monitor
of this socket.
"""

import contextlib
import os
import select
import sys
import threading
from collections.abc import Iterable, Sequence

import zmq
from zmq.utils.monitor import recv_monitor_message

from metastore.base import clock
from metastore.base.system import WAKE_UP, open_wake_channel
from metastore.client.connections.client_keys import (
    why_failed,
)
from metastore.client.connections.environment import CannotConnect, Channel
from metastore.client.connections.local_channel import LocalChannel
from metastore.client.process.process_bound import is_owned
from metastore.transport.dialing import Dialing
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.poller import PolledSocket, Poller, Source
from metastore.transport.sockets import (
    HANDSHAKE_FAILURES,
    NOBLOCK,
    close_monitor,
    open_monitor,
    set_tcp_limits,
    use_private_id,
)

ENDINGS = zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED | HANDSHAKE_FAILURES
# If a connection attempt is abandoned after more than this many seconds, the next attempt uses
# another IP address of the host.
UNREACHED_S = 1.0
NO_SOCKET = "this process has run out of ZeroMQ sockets ({}); close clients, or share one"
LOOKUP_POLL_S = 0.002  # polling interval while a host name is being resolved
# The first socket of a process also needs file descriptors for the context and its threads.
PIPES_NEEDED = 16  # a connection requires enough free file descriptors for this many pipes
NO_DESCRIPTORS = (
    "this process has too few file descriptors left for a connection; close some, or raise the "
    "limit (ulimit -n)"
)


class CooperativePoller(Poller):
    """A Poller during whose wait other greenlets can run, if the application has any.

    gevent and eventlet replace the blocking functions of the standard library, such as
    `select.select`. A wait in any other function would stop the whole application.
    """

    def _readable(self, timeout_s: float) -> Iterable[int]:
        if not _is_patched():
            return super()._readable(timeout_s)
        descriptors = list(self._by_descriptor)
        try:
            readable, writable, _ = select.select(descriptors, self.writers, (), timeout_s)
        except ValueError:
            # gevent's `select` rejects descriptors above 1023. Its `poll` accepts them, but is
            # bound to the thread that created it, so it cannot be kept.
            return Poller(descriptors, self.writers)._readable(timeout_s)
        return {*readable, *writable}


def _is_patched() -> bool:
    """Returns whether gevent or eventlet has replaced `select`. Imports neither of them."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("select"))
        or (eventlet and eventlet.is_monkey_patched("select"))
    )


class SocketChannel:
    """A connection to one node. The object is used for only one TCP connection."""

    has_partial_frame = False  # the thread of libzmq completes the frames

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        endpoint: str,
        curve: CurveClient | None,
        private_id: bytes = b"",
    ) -> None:
        """Starts to connect. Raises CannotConnect if the endpoint is malformed, or if the process
        has too many ZeroMQ sockets."""
        self.refusal = ""
        self._is_broken = False
        self.is_reached = False  # whether the TCP connection was established
        self._created_at = clock.now()
        self._curve = curve
        try:
            self.socket = context.socket(zmq.DEALER)
        except zmq.ZMQError as error:
            raise CannotConnect(NO_SOCKET.format(error)) from error
        self.socket.linger = 0
        use_private_id(self.socket, private_id)
        # Do not reconnect automatically. The client must detect when requests are lost with a
        # connection.
        self.socket.setsockopt(zmq.RECONNECT_IVL, -1)
        set_tcp_limits(self.socket)
        try:
            self.monitor = open_monitor(context, self.socket, ENDINGS | zmq.EVENT_CONNECTED)
        except zmq.ZMQError as error:
            self.socket.close(0)
            raise CannotConnect(NO_SOCKET.format(error)) from error
        try:
            self.dialing = Dialing(self.socket, endpoint, curve)
        except zmq.ZMQError as error:
            self._end(0)
            raise CannotConnect(f"cannot connect: {error}") from error
        self.messages = PolledSocket(self.socket)
        self.events = PolledSocket(self.monitor)

    @property
    def name_failure(self) -> str:
        return self.dialing.failure

    def send(self, frames: Sequence[bytes]) -> bool:
        if self.socket.closed:  # the application has destroyed the ZeroMQ context
            return False
        try:
            self.messages.send(frames)
        except zmq.Again:
            self.messages.awaits_capacity = True
            return False
        self.messages.awaits_capacity = False
        return True

    def receive_or_none(self) -> Sequence[bytes] | None:
        # Not the faster `receive`: its zmq.Frame runs signal handlers in its destructor, where
        # Python discards their exceptions. The application would lose a Ctrl-C.
        return self.socket.recv_multipart(NOBLOCK) if self.messages.has_message() else None

    def check_broken(self) -> bool:
        """Processes the events of the monitor. Returns whether the connection is broken."""
        while not (self._is_broken or self.monitor.closed) and self.events.has_message():
            event = recv_monitor_message(self.monitor, zmq.NOBLOCK)
            self.is_reached = self.is_reached or event["event"] == zmq.EVENT_CONNECTED
            # Only the first of these events contains the reason. A disconnect always follows it.
            self._is_broken = bool(event["event"] & ENDINGS)
            if event["event"] & HANDSHAKE_FAILURES:
                took_s = clock.now() - self._created_at
                self.refusal = why_failed(event["event"], self._curve, took_s)
        return self._is_broken

    def close(self, linger_ms: int) -> None:
        has_failed = self.check_broken() or clock.now() - self._created_at > UNREACHED_S
        if has_failed and not self.is_reached:
            self.dialing.on_unreached()
        self._end(linger_ms)

    def _end(self, linger_ms: int) -> None:
        close_monitor(self.monitor)
        self.socket.close(linger_ms)


class SocketPoll:
    """Polls the sockets of all connections, and a descriptor that ends the wait."""

    def __init__(self) -> None:
        self._is_closed = False
        # Prevents writes after the descriptor was closed. Reentrant for finalizers.
        self._waking = threading.RLock()
        self._wake_reader, self._wake_writer = open_wake_channel()
        self._poller = CooperativePoller([self._wake_reader])
        self._channels: Sequence[SocketChannel] = ()
        self._local: Sequence[LocalChannel] = ()
        self._by_socket: dict[Source, Channel] = {}
        self._is_resolving = False

    def watch(self, channels: Sequence[Channel]) -> None:
        self._channels = [one for one in channels if isinstance(one, SocketChannel)]
        self._local = [one for one in channels if isinstance(one, LocalChannel)]
        self._by_socket = {
            socket: channel
            for channel in self._channels
            for socket in (channel.messages, channel.events)
        }
        self._by_socket.update({channel.descriptor: channel for channel in self._local})
        self._poller = CooperativePoller([self._wake_reader, *self._by_socket])

    def prepare(self) -> None:
        writers = [channel.descriptor for channel in self._local if channel.has_unsent]
        if writers or self._poller.writers:
            self._poller = CooperativePoller([self._wake_reader, *self._by_socket], writers)
        self._is_resolving = False
        for channel in self._channels:
            if not channel.dialing.is_resolved:
                channel.dialing.proceed()
                self._is_resolving |= not channel.dialing.is_resolved

    def wait(self, timeout_s: float) -> Sequence[Channel]:
        if self._is_resolving:
            timeout_s = min(timeout_s, LOOKUP_POLL_S)
        ready: dict[Channel, None] = {}
        for source in self._poller.wait(timeout_s):
            if source == self._wake_reader:
                with contextlib.suppress(BlockingIOError):
                    os.read(self._wake_reader, 4096)
            else:
                ready[self._by_socket[source]] = None
        return list(ready)

    def wake(self) -> None:
        # A full pipe raises BlockingIOError, but ends the wait, too.
        with self._waking, contextlib.suppress(BlockingIOError):
            if not self._is_closed:
                os.write(self._wake_writer, WAKE_UP)

    def is_waking(self) -> bool:
        return is_owned(self._waking)

    def close(self) -> None:
        with self._waking:
            self._is_closed = True
            os.close(self._wake_reader)
            os.close(self._wake_writer)


def has_descriptors() -> bool:
    """Returns whether the process can open the file descriptors for another ZeroMQ socket.

    If libzmq cannot open one, it ends the whole process with SIGABRT. This function tries more than
    one socket needs, because another thread may open some before the socket is made.
    """
    opened: list[int] = []
    try:
        for _ in range(PIPES_NEEDED):
            opened += os.pipe()
    except TimeoutError:  # from a signal handler
        raise
    except OSError:
        return False
    finally:
        for descriptor in opened:
            os.close(descriptor)
    return True
