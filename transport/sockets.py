"""Creates the ZeroMQ sockets between processes and sets their options.

Comments beside the options explain why each option is needed.
"""

import ctypes
import itertools
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import zmq

from metastore.transport import limits
from metastore.transport.addresses import INPROC, IPC, parse_connect_address, resolve_bind_address
from metastore.transport.dialing import connect_socket
from metastore.transport.encryption.curve_keys import CurveClient, CurveServer, Keys
from metastore.transport.errors import ListenFailed

type Socket = zmq.Socket[bytes]
type Context = zmq.Context[zmq.Socket[bytes]]
type MonitorHook = Callable[[Socket], None] | None

# Plain ints, because combining pyzmq's enum flags costs a microsecond per frame on the hot path.
NOBLOCK = int(zmq.NOBLOCK)
NOBLOCK_MORE = int(zmq.NOBLOCK) | int(zmq.SNDMORE)
_EVENTS, _POLLIN = int(zmq.EVENTS), int(zmq.POLLIN)
_REBIND_PAUSE_S, _REBIND_S_MAX = 0.001, 5.0

_srand = getattr(ctypes.CDLL(None), "srand", None)  # None if the C library has no srand()
_inproc_numbers = itertools.count()
# The monitored socket of each open monitor. These references keep the garbage collector away from
# both sockets, because it would close them without disabling the events (see close_monitor).
_monitored: dict[Socket, Socket] = {}
HANDSHAKE_FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)


def inproc_address(name: str) -> str:
    """Returns a new address for sockets inside this process.

    Addresses are never reused, because libzmq releases the address of a closed socket late. The
    id() of an object would sometimes collide, because Python reuses such ids at once.
    """
    return f"{INPROC}{name}-{next(_inproc_numbers)}"


def send_frames(socket: Socket, frames: Sequence[bytes]) -> None:
    """Sends the frames as one message, without waiting. Raises zmq.Again if the queue is full, or
    another zmq.ZMQError. After an error, no part of the message is sent."""
    send = socket.send
    for frame in frames[:-1]:
        send(frame, NOBLOCK_MORE)
    send(frames[-1], NOBLOCK)


def receive(socket: Socket) -> list[bytes]:
    """Receives one message without waiting, and returns its frames. Raises zmq.Again if no message
    is available. Takes two thirds of the time of recv_multipart."""
    frame = socket.recv(NOBLOCK, copy=False)  # copy=False returns a zmq.Frame, which has `more`
    parts = [frame.bytes]
    while frame.more:
        frame = socket.recv(NOBLOCK, copy=False)
        parts.append(frame.bytes)
    return parts


def has_message(socket: Socket) -> bool:
    """Returns whether `receive` would return a message. Takes a third of the time of zmq.Again."""
    return bool(socket.getsockopt(_EVENTS) & _POLLIN)  # type: ignore[operator]


def receive_with_key(socket: Socket) -> tuple[list[bytes], str]:
    """Receives one message without waiting. Returns its frames and the public key (Z85) of its
    connection, or "" if the connection has no key. Raises zmq.Again if no message is available."""
    first = socket.recv(NOBLOCK, copy=False)  # returns a zmq.Frame, which carries the public key
    parts = [first.bytes]
    if first.more:  # all frames of a message arrive together, so NOBLOCK is safe below
        parts += socket.recv_multipart(NOBLOCK)
    try:
        return parts, str(first.get("User-Id"))
    except zmq.ZMQError, ValueError:
        return parts, ""


def _seed_connection_ids() -> None:
    """Seeds the C library's rand(). Call this before creating a ROUTER socket.

    libzmq numbers connections upwards from a value of rand(), and no other code seeds rand().
    Without a seed, the connection ids of all nodes would start with the same number. A client with
    the id of a client that has just disconnected would receive the events of that client's watches.
    """
    if _srand is not None:
        _srand(ctypes.c_uint(int.from_bytes(os.urandom(4), "little")))


def _set_common(
    socket: Socket, frame_bytes_max: int, send_max: int, receive_max: int, *, is_encrypted: bool
) -> None:
    socket.setsockopt(zmq.LINGER, 0)  # closing a socket never waits for a stopped peer (pyzmq#102)
    socket.setsockopt(zmq.SNDHWM, send_max)
    socket.setsockopt(zmq.RCVHWM, receive_max)
    # If a frame is too large, libzmq closes the connection before reading the frame into memory.
    # The limit applies to the encrypted frame, so it must include the encryption overhead.
    overhead = limits.CURVE_OVERHEAD_BYTES if is_encrypted else 0
    socket.setsockopt(zmq.MAXMSGSIZE, frame_bytes_max + overhead)
    socket.setsockopt(zmq.HANDSHAKE_IVL, limits.HANDSHAKE_TIMEOUT_MS)
    set_tcp_limits(socket)


def set_tcp_limits(socket: Socket) -> None:
    """Lets TCP close a connection soon after the other side has become unreachable."""
    socket.setsockopt(zmq.TCP_KEEPALIVE, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, limits.KEEPALIVE_IDLE_SECONDS)
    socket.setsockopt(zmq.TCP_KEEPALIVE_INTVL, limits.KEEPALIVE_INTERVAL_SECONDS)
    socket.setsockopt(zmq.TCP_KEEPALIVE_CNT, limits.KEEPALIVE_COUNT)
    # TCP keepalive is inactive while sent data is unacknowledged. This limit closes the connection
    # in that case. After a network partition, the nodes then use a new connection and do not wait
    # for the long retransmission backoff of the old one.
    socket.setsockopt(zmq.TCP_MAXRT, limits.UNACKNOWLEDGED_MS_MAX)


def _set_curve_server(socket: Socket, curve: CurveServer) -> None:
    socket.setsockopt(zmq.CURVE_SERVER, 1)  # libzmq now refuses unencrypted connections
    socket.setsockopt(zmq.CURVE_SECRETKEY, curve.keys.secret.encode("ascii"))
    # The allowed keys depend on the socket. For example, the peer socket refuses keys of clients.
    socket.setsockopt(zmq.ZAP_DOMAIN, curve.domain.encode("ascii"))
    # Without this option, a context without a ZAP handler would accept every connection.
    socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)


def open_router(
    context: Context,
    bind: str,
    *,
    frame_bytes_max: int,
    send_max: int,
    receive_max: int,
    curve: CurveServer | None = None,
    takes_over: bool = False,
    monitor_hook: MonitorHook = None,
    listener: int = -1,
) -> tuple[Socket, str]:
    """Returns a listening ROUTER socket and its actual address. Close the socket with
    `close_router`.

    `send_max` and `receive_max` limit the queues of each connection, in messages. With `curve`, the
    socket accepts only encrypted connections. `monitor_hook` is called before the socket listens
    (see HandshakeMonitor.attach).

    `takes_over` decides what happens if a new connection has the id of an open one. If True, the
    new connection replaces the open one and receives its messages. If False, libzmq ignores all
    messages from the new connection.

    `listener` is the descriptor of a socket that listens at `bind` already. libzmq closes it.

    Raises ListenFailed if the socket cannot listen on `bind`.
    """
    address = None if bind.startswith((INPROC, IPC)) else resolve_bind_address(bind)
    _seed_connection_ids()
    socket = context.socket(zmq.ROUTER)
    try:
        _set_common(socket, frame_bytes_max, send_max, receive_max, is_encrypted=curve is not None)
        # Sending to an unknown connection or a full queue raises an error. By default, libzmq would
        # drop the message silently (libzmq#2037).
        socket.setsockopt(zmq.ROUTER_MANDATORY, 1)
        # A restarted peer replaces its old connection (libzmq#2892).
        socket.setsockopt(zmq.ROUTER_HANDOVER, int(takes_over))
        # ZeroMQ heartbeats are not enabled. If two connections have the same id, libzmq reads only
        # one. When the queue of the other one is full, its descriptor stays open even after its
        # client has disconnected. Heartbeats would close that connection. But their timer would
        # then fail an assertion in libzmq 4.3.5 (!_io_error), which ends the node's process.
        socket.setsockopt(zmq.BACKLOG, limits.LISTEN_BACKLOG)
        # With IPv6, "*" accepts connections of both IP versions. libzmq falls back to IPv4 on a
        # machine without IPv6.
        if address is not None:
            socket.setsockopt(zmq.IPV6, int(address.is_ipv6 or address.host == "*"))
        socket.setsockopt(zmq.USE_FD, listener)
        if curve is not None:
            _set_curve_server(socket, curve)
        elif address is not None:
            # With a domain, libzmq refuses ZMTP before 3.0. Version 1.0 has no greeting, so HTTP
            # would pass for frames, and any web page could send requests to a loopback port.
            socket.setsockopt(zmq.ZAP_DOMAIN, b"plaintext")
        if monitor_hook is not None:
            monitor_hook(socket)
        socket.bind(str(address or bind))
        return socket, socket.getsockopt_string(zmq.LAST_ENDPOINT).rstrip("\0")
    except zmq.ZMQError as error:
        close_router(socket)
        raise ListenFailed(bind, error.strerror or str(error)) from None


def change_server_key(router: Socket, keys: Keys) -> None:
    """Makes a listening socket use other keys, and closes all its connections. Raises ListenFailed.

    libzmq copies the keys when it binds. It closes the old port in the background, so the new bind
    can fail for a moment."""
    address = router.getsockopt_string(zmq.LAST_ENDPOINT).rstrip("\0")
    router.unbind(address)
    router.setsockopt(zmq.CURVE_SECRETKEY, keys.secret.encode("ascii"))
    deadline = time.monotonic() + _REBIND_S_MAX
    while True:
        try:
            router.bind(address)
        except zmq.ZMQError as error:
            if time.monotonic() > deadline:
                raise ListenFailed(address, error.strerror or str(error)) from None
            time.sleep(_REBIND_PAUSE_S)
        else:
            return


def close_router(socket: Socket) -> None:
    """Closes a ROUTER socket without waiting. Safe to call twice."""
    if socket.closed:
        return
    # libzmq closes the socket in the background and reports this to the socket's monitor. If no
    # thread reads these events, libzmq's I/O thread would block permanently.
    socket.disable_monitor()
    socket.close(0)


def open_monitor(context: Context, socket: Socket, events: int) -> Socket:
    """Returns a socket that receives the given events of `socket`.

    Earlier events are lost. Close the returned socket with `close_monitor`. Until then, the garbage
    collector closes neither socket. Raises zmq.ZMQError if the process has no free descriptors."""
    # Without a connected reader, libzmq's I/O thread would block at the first event. So the reader
    # is created first, because its creation can fail.
    monitor = context.socket(zmq.PAIR)
    monitor.setsockopt(zmq.LINGER, 0)
    # No limit: a full queue would block libzmq's I/O thread, and with it every socket.
    monitor.setsockopt(zmq.RCVHWM, 0)
    endpoint = inproc_address("monitor")
    try:
        socket.monitor(endpoint, events)
    except zmq.ZMQError:
        monitor.close(0)
        raise
    monitor.connect(endpoint)
    _monitored[monitor] = socket
    return monitor


def close_monitor(monitor: Socket) -> None:
    """Closes a socket that `open_monitor` returned. Call this before you close the monitored
    socket. Safe to call twice."""
    socket = _monitored.pop(monitor, None)
    if socket is not None and not socket.closed:
        # At an event without a reader, libzmq's I/O thread would block permanently. No TCP
        # connection of the context would work any more.
        with suppress(zmq.ContextTerminated):  # libzmq has already stopped the monitor
            socket.disable_monitor()
    monitor.close(0)


def make_dealer(
    context: Context,
    *,
    routing_id: bytes,
    frame_bytes_max: int,
    send_max: int,
    receive_max: int,
    is_encrypted: bool = False,
) -> Socket:
    """Returns a DEALER socket that is not connected yet. After dialing, the socket connects and
    reconnects in the background. `send_max` and `receive_max` limit the queues, in messages."""
    socket = context.socket(zmq.DEALER)
    _set_common(socket, frame_bytes_max, send_max, receive_max, is_encrypted=is_encrypted)
    if routing_id:
        socket.setsockopt(zmq.ROUTING_ID, routing_id)
    # Messages are queued only while the peer is connected. Older ones would be outdated.
    socket.setsockopt(zmq.IMMEDIATE, 1)
    socket.setsockopt(zmq.RECONNECT_IVL, limits.RECONNECT_MS)
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, limits.RECONNECT_MS_MAX)
    socket.setsockopt(zmq.CONNECT_TIMEOUT, limits.CONNECT_TIMEOUT_MS)
    return socket


def use_private_id(socket: Socket, private_id: bytes) -> None:
    """Makes a DEALER known as the gateway of a node (client_socket.py), unless the id is empty."""
    if private_id:
        socket.routing_id = private_id + os.urandom(8)


def open_dealer(
    context: Context,
    connect: str,
    *,
    routing_id: bytes,
    frame_bytes_max: int,
    send_max: int,
    receive_max: int,
    curve: CurveClient | None = None,
) -> Socket:
    """Returns a DEALER socket that connects to the address `connect` (see `connect_socket`).

    The other arguments are those of `make_dealer`. Raises BadAddress if `connect` is malformed."""
    address = parse_connect_address(connect)
    socket = make_dealer(
        context,
        routing_id=routing_id,
        frame_bytes_max=frame_bytes_max,
        send_max=send_max,
        receive_max=receive_max,
        is_encrypted=curve is not None,
    )
    connect_socket(socket, str(address), curve)
    return socket
