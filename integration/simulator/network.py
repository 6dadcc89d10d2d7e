"""The simulated networks between nodes, and between clients and nodes.

Messages between nodes can be delayed, lost or duplicated. The same code as with ZeroMQ decides
which are admitted. Connections of clients behave like TCP: over a cut link, a message is sent again
until the link is restored or the connection times out. A paused node keeps its connections.

Machines have numbers, and their addresses are tcp://10.0.0.MACHINE:PORT. The cuts between them also
apply to snapshot_network.py. Times are in seconds, and probabilities are per message.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from integration.simulator.simulation import Simulation
from metastore.transport import limits
from metastore.transport.client_socket import ClientMessage, Delivery
from metastore.transport.counters import ANYBODY, Counters
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_connection import (
    DIAL_TIMEOUT_S,
    HANDSHAKE_TIMEOUT_S,
    NOT_CONNECTED,
    PONG_TIMEOUT_S,
    QUEUE_FULL,
)
from metastore.transport.peers.peer_header import (
    WRONG_PEER_REFUSALS,
    BootstrapId,
    Header,
    PeerRefusal,
    PeerVerifier,
    sender_of,
)
from metastore.transport.peers.peer_transport import UNKNOWN_PEER
from metastore.transport.protocol.envelope import Error, decode_client_frame


@dataclass(slots=True)
class NetworkConditions:
    """With `keeps_order`, messages arrive in order, as on one TCP connection. Without it, messages
    can overtake each other."""

    delay_s_min: float = 0.0002
    delay_s_max: float = 0.002
    loss: float = 0.0
    duplication: float = 0.0
    straggling: float = 0.0  # the probability that a message takes up to straggler_s longer
    straggler_s: float = 2.0
    keeps_order: bool = True
    snapshot_bytes_per_s: float = 50e6
    snapshot_loss: float = 0.0  # the probability that a whole transfer is lost


@dataclass(slots=True)
class ProcessorConditions:
    """How late a node notices that something has arrived, and how far its clock is off."""

    wake_s_max: float = 0.0005
    drift_max: float = 0.0  # 0.01: the clock is up to one per cent fast or slow
    # Scales the floors of the default snapshot and history rules, so that short runs reach them.
    floors_scale: float = 1.0


@dataclass(slots=True)
class _Attempt:
    """The address in use for a peer, and when it was dialled or has last answered."""

    address: str
    since_s: float
    is_open: bool = False


class SimulatedPeers:
    """Implements contract.PeerTransportInterface. `on_arrival` wakes the node.

    If the node at an address is down, frozen or cut off, the transport tries the peer's next
    address, after the same timeouts as peer_connection.py."""

    def __init__(self, ids: tuple[int, int, int, int], address: str, network: PeerNetwork) -> None:
        self.on_arrival: Callable[[], None] = lambda: None
        self.is_frozen: Callable[[], bool] = lambda: False
        self.address = address
        self.delivered_s = 0.0  # when a message of this process last arrived, even after its end
        self._network = network
        self._header = Header(*ids)
        self._verifier = PeerVerifier(*ids[:3], {})
        self._addresses: dict[int, tuple[str, ...]] = {}
        self._attempts: dict[int, _Attempt] = {}
        self._inbox: deque[tuple[SimulatedPeers, bytes, bytes]] = deque()
        self._foreign_message: tuple[int, bytes] | None = None
        self._dropped = Counters()
        self._refused = Counters()
        self._sent: dict[int, int] = {}
        self._received: dict[int, int] = {}
        self._refusals: dict[str, PeerRefusal] = {}
        self.closed: set[int] = set()
        self.opened: set[int] = set()
        self.monitors: frozenset[int] = frozenset()
        network.listen(address, self)

    def on_reset(self, address: str) -> None:
        """Records that the connection to this address has ended."""
        for peer, attempt in self._attempts.items():
            if attempt.address == address:
                attempt.is_open = False
                self.closed.add(peer)
        self.on_arrival()

    def check_connections(self) -> None:
        """Does nothing, because `on_reset` updates `closed` at once."""

    def send(self, node_id: int, payload: bytes) -> bool:
        attempt = self._attempts.get(node_id)
        if attempt is None:
            self._dropped.count(ANYBODY, UNKNOWN_PEER)
            return False
        address = attempt.address
        reason = self._reason_to_drop(address, payload)
        if reason:
            self._dropped.count(node_id, reason)
            return False
        self._sent[node_id] = self._sent.get(node_id, 0) + 1
        receiver = self._network.receiver_or_none(address)
        header = self._verifier.header_to(self._header, node_id)
        for _ in range(self._network.copies(self.address, address)):
            if receiver is not None:
                self._network.carry(self, receiver, header, payload)
        return True

    def arrive(self, source: SimulatedPeers, header: bytes, payload: bytes) -> None:
        """Stores a message until the next drain()."""
        self._inbox.append((source, header, payload))
        self.on_arrival()

    def _reason_to_drop(self, address: str, payload: bytes) -> str:
        if len(payload) > limits.PEER_PAYLOAD_BYTES_MAX:
            return PeerRefusal.OVERSIZED.value
        receiver = self._network.receiver_or_none(address)
        if receiver is None:
            return NOT_CONNECTED
        if len(receiver._inbox) >= limits.PEER_SEND_QUEUE_MAX + limits.PEER_RECEIVE_QUEUE_MAX:
            return QUEUE_FULL
        return ""

    def drain(self, budget: int) -> list[tuple[int, bytes]]:
        arrived: list[tuple[int, bytes]] = []
        bytes_left = limits.PEER_DRAIN_BYTES_MAX
        while self._inbox and budget > 0 and bytes_left > 0:
            budget -= 1
            source, header, payload = self._inbox.popleft()
            verdict = self._verifier.verify(header)
            if verdict is PeerRefusal.OTHER_BOOTSTRAP:
                self._foreign_message = (sender_of(header), payload)
            if isinstance(verdict, PeerRefusal):
                self._refused.count(self._verifier.counted_as(header), verdict.value)
                source._refusals[self.address] = verdict
                continue
            source._refusals.pop(self.address, None)
            self._received[verdict] = self._received.get(verdict, 0) + 1
            arrived.append((verdict, payload))
            bytes_left -= len(payload)
        return arrived

    @property
    def pollable(self) -> None:
        """There is no socket: the owner must call drain() at every turn."""

    def address_in_use(self, node_id: int) -> str:
        attempt = self._attempts.get(node_id)
        return "" if attempt is None else attempt.address

    def link_identity(self, node_id: int) -> bytes:
        return self._verifier.link_identity(self._header, node_id)

    def take_restarted(self) -> set[int]:
        if not self._verifier.restarted:  # the usual case
            return set()
        restarted, self._verifier.restarted = self._verifier.restarted, set()
        return restarted

    def set_members(
        self,
        addresses: Mapping[int, Sequence[str]],
        directories: Mapping[int, int],
        removed: Collection[int],
    ) -> None:
        self._verifier.set_members(directories, removed)
        before = self._addresses
        self._addresses = {
            peer: tuple(dict.fromkeys(candidates))
            for peer, candidates in addresses.items()
            if candidates and peer != self._header.node_id
        }
        for peer in before.keys() - self._addresses.keys():
            del self._attempts[peer]
        for peer, candidates in self._addresses.items():
            attempt = self._attempts.get(peer)
            stays_open = attempt is not None and attempt.is_open and attempt.address in candidates
            if candidates != before.get(peer) and not stays_open:
                self._dial(peer, candidates[0])

    def _dial(self, peer: int, address: str) -> None:
        self._refusals.pop(address, None)
        self._attempts[peer] = _Attempt(address, self._network.now)

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        self._verifier.set_bootstrap(bootstrap)

    def tick(self) -> None:
        now = self._network.now
        for peer, candidates in self._addresses.items():
            attempt = self._attempts[peer]
            receiver = self._reached_or_none(attempt.address)
            if receiver is not None and not receiver.is_frozen():
                attempt.since_s, attempt.is_open = now, True
            if attempt.is_open:
                timeout_s = PONG_TIMEOUT_S
            else:
                timeout_s = DIAL_TIMEOUT_S if receiver is None else HANDSHAKE_TIMEOUT_S
            is_wrong_peer = self._refusals.get(attempt.address) in WRONG_PEER_REFUSALS
            if now - attempt.since_s >= timeout_s or (is_wrong_peer and len(candidates) > 1):
                position = candidates.index(attempt.address)
                self._dial(peer, candidates[(position + 1) % len(candidates)])

    def _reached_or_none(self, address: str) -> SimulatedPeers | None:
        network = self._network
        if network.is_cut(self.address, address) or network.is_cut(address, self.address):
            return None
        return network.receiver_or_none(address)

    @property
    def foreign_message(self) -> tuple[int, bytes] | None:
        return self._foreign_message

    @property
    def duplicates(self) -> tuple[int, ...]:
        """Returns no node ids: simulated clusters have one process for each node."""
        return ()

    @property
    def refusals(self) -> dict[int, str]:
        return {
            peer: str(self._refusals[attempt.address])
            for peer, attempt in self._attempts.items()
            if attempt.address in self._refusals
        }

    def counters(self) -> dict[str, Any]:
        return {
            "sent": dict(self._sent),
            "received": dict(self._received),
            "dropped": self._dropped.as_dict(),
            "refused": self._refused.as_dict(),
            "connected": [
                peer
                for peer, attempt in self._attempts.items()
                if self._network.receiver_or_none(attempt.address) is not None
                and not self._network.is_cut(self.address, attempt.address)
            ],
        }

    def close(self) -> None:
        self._network.leave(self.address, self)
        self._inbox.clear()


PORTS = {"peer": 7001, "client": 7002, "status": 7003, "snapshot": 7004}
OUTSIDE = 0  # the machine number of all clients and other programs that are not nodes


def address_of(machine: int, socket: str) -> str:
    return f"tcp://10.0.{machine // 250}.{machine % 250}:{PORTS[socket]}"


@cache
def machine_of(address: str) -> int:
    """Returns the machine number of an address. Raises ValueError if the address does not belong to
    this network."""
    host = address.removeprefix("tcp://").partition(":")[0]
    _, _, high, low = (int(part) for part in host.split("."))
    return high * 250 + low


# Gets the size in bytes of a message between peers, and sends the message now, later or never.
type Shape = Callable[[int, Callable[[], None]], None]


class Links:
    """Which machines can send to which other machines. A cut affects one direction."""

    def __init__(self) -> None:
        self._cut: set[tuple[int, int]] = set()
        self.shapes: dict[tuple[int, int], Shape] = {}  # the links that are half broken

    def cut(self, source: int, target: int) -> None:
        self._cut.add((source, target))

    def partition(self, *sides: Iterable[int]) -> None:
        """Cuts both directions between every two sides."""
        groups = [tuple(side) for side in sides]
        for number, side in enumerate(groups):
            for other_side in groups[number + 1 :]:
                for node in side:
                    for other_node in other_side:
                        self._cut |= {(node, other_node), (other_node, node)}

    def heal(self) -> None:
        self._cut.clear()
        self.shapes.clear()

    def reconnect(self, machine: int) -> None:
        self._cut = {link for link in self._cut if machine not in link}

    def is_cut(self, source: int, target: int) -> bool:
        return (source, target) in self._cut


class PeerNetwork:
    """Carries messages between peers. Each message has its own delay."""

    def __init__(self, simulation: Simulation, conditions: NetworkConditions, links: Links) -> None:
        self._listening: dict[str, SimulatedPeers] = {}
        self._simulation = simulation
        self._rng = simulation.rng("network")
        self._resets = simulation.rng("resets")
        self._conditions = conditions
        self._links = links
        # The latest arrival time, if the order is kept.
        self._arrivals: dict[tuple[str, str], float] = {}

    @property
    def now(self) -> float:
        return self._simulation.now

    def listen(self, address: str, transport: SimulatedPeers) -> None:
        """Registers the transport that listens at an address, and replaces an earlier one there."""
        self._listening[address] = transport

    def leave(self, address: str, transport: SimulatedPeers) -> None:
        if self._listening.get(address) is transport:
            del self._listening[address]

    def receiver_or_none(self, address: str) -> SimulatedPeers | None:
        return self._listening.get(address)

    def is_cut(self, source: str, target: str) -> bool:
        return self._links.is_cut(machine_of(source), machine_of(target))

    def copies(self, source: str, target: str) -> int:
        """Returns how often the message arrives: 0, 1 or 2 times. Always draws two random numbers,
        so that a cut does not change the draws of later messages."""
        is_lost = self._rng.random() < self._conditions.loss
        is_doubled = self._rng.random() < self._conditions.duplication
        if is_lost or self._links.is_cut(machine_of(source), machine_of(target)):
            return 0
        return 2 if is_doubled else 1

    def carry(
        self,
        source: SimulatedPeers,
        receiver: SimulatedPeers,
        header: bytes,
        payload: bytes,
    ) -> None:
        link = (machine_of(source.address), machine_of(receiver.address))

        def deliver() -> None:
            # The process that listens at the address now gets the message. A real connection would
            # also lead to the new process.
            current = self.receiver_or_none(receiver.address)
            if current is not None:
                source.delivered_s = self.now
                current.arrive(source, header, payload)

        def send() -> None:
            delay_s = self._delay_s(source.address, receiver.address)
            self._simulation.after(delay_s, deliver, f"message {link[0]} > {link[1]}")

        if shape := self._links.shapes.get(link):
            shape(len(payload), send)
        else:
            send()

    def reset(self, source: int, target: int) -> None:
        """Ends the connection that the machine `source` has opened to the machine `target`. The
        news can overtake messages in the other direction, which use another connection."""
        transport = self.receiver_or_none(address_of(source, "peer"))
        if transport is not None:
            delay_s = self._resets.uniform(0.0, self._conditions.delay_s_max)
            notify = partial(transport.on_reset, address_of(target, "peer"))
            self._simulation.after(delay_s, notify, f"reset {source} > {target}")

    def reopen(self, source: int, node_id: int) -> None:
        """Tells the machine `source` that its connection to a node is established again."""
        transport = self.receiver_or_none(address_of(source, "peer"))
        if transport is not None:
            transport.opened.add(node_id)
            transport.on_arrival()

    def reset_all_to(self, target: int) -> None:
        """Ends the connections to a machine, as its kernel does when the process has ended."""
        for source in map(machine_of, self._listening):
            if not self._links.is_cut(target, source):
                self.reset(source, target)

    def _delay_s(self, source: str, target: str) -> float:
        conditions, rng = self._conditions, self._rng
        delay_s = rng.uniform(conditions.delay_s_min, conditions.delay_s_max)
        if rng.random() < conditions.straggling:
            delay_s += rng.random() * conditions.straggler_s
        if conditions.keeps_order:
            arrival_s = max(
                self._simulation.now + delay_s, self._arrivals.get((source, target), 0.0)
            )
            self._arrivals[source, target] = arrival_s
            delay_s = arrival_s - self._simulation.now
        return delay_s


AGAIN_S = 0.2  # seconds between two attempts to send over a cut link
GIVE_UP_S = 8.0  # seconds without a successful attempt until the connection breaks
UNREAD_MAX = 10_000  # unread messages of a client, after which its node drops further replies to it


class ClientChannel:
    """The client's end of a connection. `on_change` is called when messages have arrived or the
    connection has broken."""

    def __init__(self, network: ClientNetwork, endpoint: str, name: bytes, machine: int) -> None:
        self.endpoint = endpoint
        self.is_broken = False
        self.on_change: Callable[[], None] | None = None
        self.name = name  # identifies the client at the node
        self.machine = machine  # the machine on which the client runs
        self.server: SimulatedClients | None = None  # set when the connection is established
        self.unread: deque[list[bytes]] = deque()
        self.arrivals = [0.0, 0.0]  # the latest arrival times, to the node and to the client
        self.under_way: tuple[deque[Callable[[], None]], deque[Callable[[], None]]]
        # The messages in flight in both directions, the next one first.
        self.under_way = (deque(), deque())
        self._network = network

    def send(self, frames: Sequence[bytes]) -> bool:
        """Sends frames to the node. Returns False if the connection is broken."""
        if self.is_broken:
            return False
        self._network.to_node(self, list(frames))
        return True

    def receive(self) -> list[list[bytes]]:
        messages = list(self.unread)
        self.unread.clear()
        return messages

    def close(self) -> None:
        """Closes the connection. The node removes the connection, too."""
        if not self.is_broken:
            self.is_broken = True
            self._network.leave(self)

    def break_off(self) -> None:
        """Breaks the connection from the side of the network and notifies the client."""
        if not self.is_broken:
            self.is_broken = True
            if self.on_change is not None:
                self.on_change()

    def arrive(self, frames: list[bytes]) -> None:
        if not self.is_broken:
            self.unread.append(frames)
            if self.on_change is not None:
                self.on_change()


class SimulatedClients:
    """The client socket of one node process. Implements environment.Clients."""

    def __init__(self, network: ClientNetwork, address: str) -> None:
        self.address = address
        self.on_arrival: Callable[[], None] = lambda: None
        self.channels: dict[bytes, ClientChannel] = {}
        self._network = network
        self._arrived: deque[tuple[bytes, list[bytes]]] = deque()
        self._dropped = Counters()
        self._counts = {"received": 0, "replied": 0}
        network.listen(self)

    @property
    def sources(self) -> Sequence[object]:
        """There is no socket: the owner must call drain() at every turn."""
        return ()

    def arrive(self, name: bytes, frames: list[bytes]) -> None:
        self._arrived.append((name, frames))
        self.on_arrival()

    def drain(self, budget: int, ready: Sequence[object] | None = None) -> list[ClientMessage]:
        messages: list[ClientMessage] = []
        while self._arrived and len(messages) < budget:
            name, frames = self._arrived.popleft()
            for data in frames:
                try:
                    messages.append(ClientMessage(name, decode_client_frame(data)))
                except Malformed as error:
                    self._dropped.count(ANYBODY, "malformed")
                    self.reply(name, [Error(error.request_id, error.code, error.reason).encode()])
        self._counts["received"] += len(messages)
        return messages

    @property
    def has_more(self) -> bool:
        return bool(self._arrived)

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        channel = self.channels.get(identity)
        if channel is None or channel.is_broken:
            self._dropped.count(ANYBODY, Delivery.GONE.value)
            return Delivery.GONE
        if len(channel.unread) >= UNREAD_MAX:
            self._dropped.count(ANYBODY, Delivery.SLOW.value)
            return Delivery.SLOW
        self._counts["replied"] += len(frames)
        self._network.to_client(channel, list(frames))
        return Delivery.SENT

    def unsent_bytes(self) -> int:
        return 0  # simulated replies are never large enough to wait

    def counters(self) -> dict[str, Any]:
        return {**self._counts, "dropped": self._dropped.as_dict().get(ANYBODY, {})}

    def close(self) -> None:
        self._network.silence(self)


class ClientNetwork:
    """The connections of all clients. Clients call `connect`. SimulatedClients register themselves
    with `listen`. The machines in `hanging` are behind a proxy that accepts the connections of
    clients and keeps them open, but passes nothing."""

    def __init__(self, simulation: Simulation, conditions: NetworkConditions, links: Links) -> None:
        self._simulation = simulation
        self._conditions = conditions
        self._links = links
        self._rng = simulation.rng("client network")
        self._listening: dict[str, SimulatedClients] = {}
        self._connected_count = 0
        self.hanging: set[int] = set()

    def end_hangs(self) -> None:
        """Restarts the hanging proxies, which ends their connections."""
        for server in self._listening.values():
            if machine_of(server.address) in self.hanging:
                for channel in list(server.channels.values()):
                    self._break(channel)
        self.hanging.clear()

    def connect(self, client_name: str, endpoint: str, machine: int = OUTSIDE) -> ClientChannel:
        """Returns a connection that is being established. The connection breaks if no node listens
        at the endpoint."""
        self._connected_count += 1
        name = f"{client_name}/{self._connected_count}".encode()
        channel = ClientChannel(self, endpoint, name, machine)
        delay_s, give_up_s = self._delay_s(), self._simulation.now + GIVE_UP_S
        # No message arrives before the connection is established.
        channel.arrivals[0] = self._simulation.now + delay_s
        self._simulation.after(delay_s, lambda: self._establish(channel, give_up_s), "connection")
        return channel

    def _establish(self, channel: ClientChannel, give_up_s: float) -> None:
        if self._is_cut(channel, machine_of(channel.endpoint)):
            if self._simulation.now >= give_up_s:
                channel.break_off()
            elif not channel.is_broken:
                self._simulation.after(
                    AGAIN_S, lambda: self._establish(channel, give_up_s), "connection again"
                )
            return
        server = self._listening.get(channel.endpoint)
        if server is None:
            channel.break_off()
        elif not channel.is_broken:
            channel.server = server
            server.channels[channel.name] = channel

    def _is_cut(self, channel: ClientChannel, node: int) -> bool:
        links = self._links
        return links.is_cut(channel.machine, node) or links.is_cut(node, channel.machine)

    def to_node(self, channel: ClientChannel, frames: list[bytes]) -> None:
        def deliver() -> None:
            server = channel.server
            if server is not None and not channel.is_broken:
                server.arrive(channel.name, frames)

        self._carry(channel, 0, deliver, "request")

    def to_client(self, channel: ClientChannel, frames: list[bytes]) -> None:
        self._carry(channel, 1, lambda: channel.arrive(frames), "reply")

    def _carry(
        self, channel: ClientChannel, direction: int, deliver: Callable[[], None], label: str
    ) -> None:
        """Calls `deliver` when the message arrives. `direction` is 0 for messages to the node, and
        1 for messages to the client."""
        node, now = machine_of(channel.endpoint), self._simulation.now
        if node in self.hanging and channel.machine == OUTSIDE:
            return
        ends = (node, channel.machine) if direction else (channel.machine, node)
        arrival_s = max(now + self._delay_s(), channel.arrivals[direction])
        channel.arrivals[direction] = arrival_s
        give_up_s = now + GIVE_UP_S
        channel.under_way[direction].append(deliver)

        def attempt() -> None:
            if channel.is_broken:
                return
            if not self._links.is_cut(*ends) and channel.server is not None:
                # Always deliver the first message of the queue, so that later messages do not
                # overtake a message that a cut has delayed.
                channel.under_way[direction].popleft()()
            elif self._simulation.now >= give_up_s:
                self._break(channel)
            else:
                # Later messages of this connection arrive after this one.
                next_attempt_s = self._simulation.now + AGAIN_S
                channel.arrivals[direction] = max(channel.arrivals[direction], next_attempt_s)
                self._simulation.after(AGAIN_S, attempt, f"{label} again")

        self._simulation.after(arrival_s - now, attempt, f"{label} of {channel.name.decode()}")

    def _delay_s(self) -> float:
        return self._rng.uniform(self._conditions.delay_s_min, self._conditions.delay_s_max)

    def listen(self, server: SimulatedClients) -> None:
        self._listening[server.address] = server

    def silence(self, server: SimulatedClients) -> None:
        """Removes the socket of a process that has ended. Its machine closes all connections."""
        if self._listening.get(server.address) is server:
            del self._listening[server.address]
        for channel in list(server.channels.values()):
            self._carry_end(channel)
        server.channels.clear()

    def _carry_end(self, channel: ClientChannel) -> None:
        node = machine_of(channel.endpoint)
        delay_s = GIVE_UP_S if self._is_cut(channel, node) else self._delay_s()
        self._simulation.after(delay_s, channel.break_off, "connection ends")

    def leave(self, channel: ClientChannel) -> None:
        server = channel.server
        if server is not None:
            server.channels.pop(channel.name, None)

    def _break(self, channel: ClientChannel) -> None:
        self.leave(channel)
        channel.break_off()
