"""A small TCP proxy for one direction of a network link, so that a test can cut the link.

Tests put proxies between nodes, and between clients and a node. No root privileges are needed.
`cut` closes the open connections and refuses new ones until `heal` is called.

A proxy can also drop only the replies, while data for the target still arrives. The target's first
message on a new connection is let through, because it is the reply to the client's HELLO, without
which the client sends no requests. If a reader stops reading, only its own connection stalls, as it
would without the relay.
"""

import contextlib
import selectors
import socket
import threading
from collections.abc import Iterable, Mapping, Sequence

from metastore.testing.ports import LOOPBACK

CHUNK_BYTES = 64 * 1024
CONNECT_S_MAX = 1.0
# ZMTP 3 (RFC 23): a greeting, then frames with flags and a size.
GREETING_BYTES = 64
MORE, LONG, COMMAND = 1, 2, 4


class Proxy:
    """A relay that listens on `port` and forwards to `target_port`. One thread serves all
    connections and sleeps while there is no data."""

    def __init__(self, target_port: int) -> None:
        self._target_port = target_port
        self._listener = socket.create_server((LOOPBACK, 0))
        self._listener.setblocking(False)
        self.port = int(self._listener.getsockname()[1])
        self._pairs: dict[socket.socket, socket.socket] = {}
        # By socket: the bytes that could not be sent yet.
        self._waiting: dict[socket.socket, bytes] = {}
        self._client_sockets: set[socket.socket] = set()  # the sockets accepted from clients
        self._is_cut = False
        self._loses_replies = False
        self._packet_bytes_max = CHUNK_BYTES
        # By socket of the target: what it has sent, until its first message is complete.
        self._openings: dict[socket.socket, bytes] = {}
        self.lost_bytes = 0  # bytes of replies that were dropped
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ)
        # Wakes the thread when the proxy is closed.
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._selector.register(self._wake_reader, selectors.EVENT_READ)
        self._is_closing = False
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._run, name=f"proxy-{self.port}", daemon=True)
        self._thread.start()

    def cut(self) -> None:
        with self._lock:
            self._is_cut = True
            self._drop_all()

    def lose_replies(self) -> None:
        """Drops all data from the target from now on, except the first message on each new
        connection. The connections stay open."""
        with self._lock:
            self._loses_replies, self.lost_bytes = True, 0

    def limit_packets(self, bytes_max: int) -> None:
        """Closes each connection on which more than `bytes_max` bytes arrive at once, and drops
        them. A link with a wrong MTU does the same, but only after TCP's timeout."""
        with self._lock:
            self._packet_bytes_max = bytes_max

    def heal(self) -> None:
        """Accepts and forwards again. If replies were dropped, the open connections are closed,
        because their byte streams are incomplete."""
        with self._lock:
            self._packet_bytes_max = CHUNK_BYTES
            was_losing, self._is_cut, self._loses_replies = self._loses_replies, False, False
            if was_losing:
                self._drop_all()

    def close(self) -> None:
        """Closes all connections and stops the thread. Idempotent."""
        if self._is_closing:
            return
        self._is_closing = True
        self._wake_writer.send(b"!")
        self._thread.join()
        self._drop_all()
        for resource in (self._listener, self._wake_reader, self._wake_writer, self._selector):
            resource.close()

    def _run(self) -> None:
        while not self._is_closing:
            for key, events in self._selector.select():
                with self._lock:
                    sock = key.fileobj
                    if sock is self._listener:
                        self._accept()
                    elif isinstance(sock, socket.socket) and sock in self._pairs:
                        self._serve(sock, events)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            client, _ = self._listener.accept()
            if self._is_cut:
                client.close()
                return
            try:
                target = socket.create_connection((LOOPBACK, self._target_port), CONNECT_S_MAX)
            except OSError:
                client.close()
                return
            self._client_sockets.add(client)
            if self._loses_replies:
                self._openings[target] = b""
            for sock, partner in ((client, target), (target, client)):
                sock.setblocking(False)
                with contextlib.suppress(OSError):  # macOS fails here if the connection was reset
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._pairs[sock] = partner
                self._selector.register(sock, selectors.EVENT_READ)

    def _serve(self, sock: socket.socket, events: int) -> None:
        try:
            if events & selectors.EVENT_WRITE:
                self._send(sock, self._waiting.pop(sock, b""))
            elif self._pairs[sock] not in self._waiting:
                self._relay(sock)
        except BlockingIOError:
            return
        except OSError:
            self._drop(sock)

    def _relay(self, source: socket.socket) -> None:
        data = source.recv(CHUNK_BYTES)
        if not data:
            raise ConnectionResetError("closed by the peer")
        if len(data) > self._packet_bytes_max:
            raise ConnectionResetError("the packet is too large")
        if self._loses_replies and source not in self._client_sockets:
            kept = self._opening_part(source, data)
            self.lost_bytes += len(data) - len(kept)
            data = kept
        if data:
            self._send(self._pairs[source], data)

    def _opening_part(self, source: socket.socket, data: bytes) -> bytes:
        """Returns the part of the data that belongs to the first message or precedes it."""
        earlier = self._openings.pop(source, None)
        if earlier is None:
            return b""
        end = end_of_first_message(earlier + data)
        if end is None:
            self._openings[source] = earlier + data
            return data
        return data[: end - len(earlier)]

    def _send(self, target: socket.socket, data: bytes) -> None:
        """Sends to the target. Stores the bytes that the target does not accept now, and stops
        reading from the source until they are sent."""
        try:
            rest = data[target.send(data) :]
        except BlockingIOError:
            rest = data
        source = self._pairs[target]
        if rest:
            self._waiting[target] = rest
        # Each socket is read unless bytes for its partner are stored. Each socket is watched for
        # writing if bytes for it are stored.
        for end, partner in ((target, source), (source, target)):
            events = selectors.EVENT_WRITE if end in self._waiting else 0
            events |= selectors.EVENT_READ if partner not in self._waiting else 0
            self._watch(end, events)

    def _watch(self, end: socket.socket, events: int) -> None:
        """Registers the socket for these events. A socket without events must be unregistered,
        because the selector would otherwise report its errors again and again."""
        is_watched = end in self._selector.get_map()
        if events and is_watched:
            self._selector.modify(end, events)
        elif events:
            self._selector.register(end, events)
        elif is_watched:
            self._selector.unregister(end)

    def _drop_all(self) -> None:
        for sock in list(self._pairs):
            self._drop(sock)

    def _drop(self, sock: socket.socket) -> None:
        partner = self._pairs.pop(sock, None)
        for each in (sock, partner):
            if each is not None:
                self._pairs.pop(each, None)
                self._waiting.pop(each, None)
                self._client_sockets.discard(each)
                self._openings.pop(each, None)
                with contextlib.suppress(KeyError, ValueError):
                    self._selector.unregister(each)
                each.close()


def end_of_first_message(data: bytes) -> int | None:
    """Returns the position after the first message of a ZMTP connection, or None if this message is
    not complete. `data` is all that one side has sent."""
    start = GREETING_BYTES
    while start < len(data):
        flags = data[start]
        size_end = start + (9 if flags & LONG else 2)
        end = size_end + int.from_bytes(data[start + 1 : size_end])
        if len(data) < max(size_end, end):
            return None
        if not flags & (MORE | COMMAND):
            return end
        start = end
    return None


type Direction = tuple[int, int]


class Wiring:
    """The proxies of a cluster. `ports` contains the ports of each node by socket name.

    Each direction between two nodes has a proxy, because a node sends only on connections that it
    opened. All snapshots to a node use one proxy, which is cut when no other node may reach it."""

    def __init__(self, ports: Mapping[int, Mapping[str, int]]) -> None:
        self.node_ids = tuple(ports)
        self._cut: set[Direction] = set()
        self._proxies: list[Proxy] = []
        try:
            self._peers = {
                (near, far): self._proxy(ports[far]["peer"])
                for near in ports
                for far in ports
                if near != far
            }
            self.clients = {node_id: self._proxy(ports[node_id]["client"]) for node_id in ports}
            self._snapshots = {
                node_id: self._proxy(ports[node_id]["snapshot"]) for node_id in ports
            }
        except BaseException:
            self.close()
            raise

    def shown_ports(self, node_id: int) -> dict[str, int]:
        """Returns the ports that the node must advertise instead of its own ports."""
        return {
            "client": self.clients[node_id].port,
            "snapshot": self._snapshots[node_id].port,
        }

    def dials(self, node_id: int) -> dict[int, int]:
        """Returns, by node id, the ports on which this node reaches the other nodes."""
        return {far: proxy.port for (near, far), proxy in self._peers.items() if near == node_id}

    @property
    def cut_directions(self) -> frozenset[Direction]:
        return frozenset(self._cut)

    def cut(self, directions: Iterable[Direction]) -> None:
        """Cuts these directions. Directions that are already cut stay cut."""
        for source, target in directions:
            self._cut.add((source, target))
            self._peers[source, target].cut()
        for node_id, proxy in self._snapshots.items():
            others = {(other, node_id) for other in self.node_ids if other != node_id}
            if others and others <= self._cut:
                proxy.cut()

    def partition(self, sides: Sequence[Iterable[int]]) -> None:
        """Cuts every direction between two of the sides."""
        groups = [tuple(side) for side in sides]
        self.cut(
            (source, target)
            for group in groups
            for other_group in groups
            if group is not other_group
            for source in group
            for target in other_group
        )

    def heal(self) -> None:
        """Restores all proxies, including those for clients."""
        self._cut.clear()
        for proxy in self._proxies:
            proxy.heal()

    def close(self) -> None:
        for proxy in self._proxies:
            proxy.close()

    def _proxy(self, target_port: int) -> Proxy:
        self._proxies.append(Proxy(target_port))
        return self._proxies[-1]
