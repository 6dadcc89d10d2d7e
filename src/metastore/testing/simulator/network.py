"""The simulated network between nodes: delays, losses, duplicates, cuts, stragglers, resets.

Each node uses the transport of testing/simulator/network.py. Therefore the same
code as with ZeroMQ decides which messages are admitted, refused and counted. Machines have numbers,
and their addresses are tcp://10.0.0.MACHINE:PORT. client_network.py carries client messages, and
snapshot_network.py carries snapshots. All three networks share the cuts.
"""

import random
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from metastore.testing.simulator.simulation import Simulation
from metastore.transport import limits
from metastore.transport.counters import ANYBODY, Counters
from metastore.transport.peers.peer_connection import NOT_CONNECTED, QUEUE_FULL
from metastore.transport.peers.peer_handshake import (
    MISPLACED,
    BootstrapId,
    Header,
    PeerVerifier,
    Refusal,
    encode_header,
    sender_of,
)
from metastore.transport.peers.peer_transport import UNKNOWN_PEER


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


class MemoryNetwork:
    """Connects MemoryPeerTransports by address. Probabilities are per message, from 0.0 to 1.0."""

    def __init__(
        self,
        seed: int,
        *,
        drop_probability: float = 0.0,
        duplicate_probability: float = 0.0,
    ) -> None:
        self.drop_probability = drop_probability
        self.duplicate_probability = duplicate_probability
        self._random = random.Random(seed)
        self._listening: dict[str, MemoryPeerTransport] = {}
        self._cut: set[tuple[str, str]] = set()
        self.lost_count = 0

    def listen(self, address: str, transport: "MemoryPeerTransport") -> None:
        """Registers the transport that listens at an address, and replaces an earlier one there."""
        self._listening[address] = transport

    def leave(self, address: str, transport: "MemoryPeerTransport") -> None:
        if self._listening.get(address) is transport:
            del self._listening[address]

    def cut(self, source: str, target: str) -> None:
        """Drops all messages from `source` to `target`. The sender gets no error."""
        self._cut.add((source, target))

    def partition(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Cuts the connections in both directions between two sets of addresses."""
        others = tuple(other)
        for first in side:
            for second in others:
                self._cut |= {(first, second), (second, first)}

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cut

    def heal(self) -> None:
        self._cut.clear()

    def receiver_or_none(self, address: str) -> "MemoryPeerTransport | None":
        return self._listening.get(address)

    def carry(
        self,
        source: "MemoryPeerTransport",
        receiver: "MemoryPeerTransport",
        header: bytes,
        payload: bytes,
    ) -> None:
        """Delivers a message at once. A subclass can override this to add a delay."""
        receiver.arrive(source, header, payload)

    def copies(self, source: str, target: str) -> int:
        """Returns how often the next message arrives: 0, 1 or 2 times.

        Always draws two random numbers, so that a cut does not change the fate of later
        messages."""
        is_dropped = self._random.random() < self.drop_probability
        is_doubled = self._random.random() < self.duplicate_probability
        if is_dropped or self.is_cut(source, target):
            self.lost_count += 1
            return 0
        return 2 if is_doubled else 1


class MemoryPeerTransport:
    """Implements contract.PeerCarrier. `address` is any text that is unique in the network.

    If no node answers at an address, the transport tries the peer's next address after one tick."""

    def __init__(
        self,
        cluster_id: int,
        node_id: int,
        directory_id: int,
        incarnation: int,
        address: str,
        network: MemoryNetwork,
    ) -> None:
        self.address = address
        self._network = network
        self._header = Header(cluster_id, node_id, directory_id, incarnation)
        self._verifier = PeerVerifier(cluster_id, node_id, {})
        self._addresses: dict[int, deque[str]] = {}  # the first address is the one in use
        self._inbox: deque[tuple[MemoryPeerTransport, bytes, bytes]] = deque()
        self._foreign_message: tuple[int, bytes] | None = None
        self._dropped = Counters()
        self._refused = Counters()
        self._sent: dict[int, int] = {}
        self._received: dict[int, int] = {}
        self._refusals: dict[str, Refusal] = {}
        self.closed: set[int] = set()
        self.opened: set[int] = set()
        self.monitors: frozenset[int] = frozenset()
        network.listen(address, self)

    def on_reset(self, address: str) -> None:
        """Records that the connection to this address has ended."""
        self.closed.update(peer for peer, known in self._addresses.items() if known[0] == address)

    def check_connections(self) -> None:
        """Does nothing, because `on_reset` updates `closed` at once."""

    def send(self, node_id: int, payload: bytes) -> bool:
        candidates = self._addresses.get(node_id)
        if candidates is None:
            self._dropped.count(ANYBODY, UNKNOWN_PEER)
            return False
        address = candidates[0]
        reason = self._reason_to_drop(address, payload)
        if reason:
            self._dropped.count(node_id, reason)
            return False
        self._sent[node_id] = self._sent.get(node_id, 0) + 1
        receiver = self._network.receiver_or_none(address)
        bootstrap = self._verifier.speaks_for
        header = encode_header(self._header._replace(to=node_id, bootstrap=bootstrap))
        for _ in range(self._network.copies(self.address, address)):
            if receiver is not None:
                self._network.carry(self, receiver, header, payload)
        return True

    def arrive(self, source: "MemoryPeerTransport", header: bytes, payload: bytes) -> None:
        """Stores a message until the next drain()."""
        self._inbox.append((source, header, payload))

    def _reason_to_drop(self, address: str, payload: bytes) -> str:
        if len(payload) > limits.PEER_PAYLOAD_BYTES_MAX:
            return Refusal.OVERSIZED.value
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
            verdict = self._verifier.judge(header)
            if verdict is Refusal.OTHER_BOOTSTRAP:
                self._foreign_message = (sender_of(header), payload)
            if isinstance(verdict, Refusal):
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
        before, self._addresses = self._addresses, {}
        for peer, candidates in addresses.items():
            if candidates and peer != self._header.node_id:
                current = before.get(peer, deque(candidates))
                if set(current) != set(candidates):
                    current = deque(dict.fromkeys(candidates))
                self._addresses[peer] = current

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        self._verifier.set_bootstrap(bootstrap)

    def tick(self) -> None:
        for candidates in self._addresses.values():
            is_misplaced = self._refusals.get(candidates[0]) in MISPLACED
            is_silent = self._network.receiver_or_none(candidates[0]) is None
            if len(candidates) > 1 and (is_misplaced or is_silent):
                self._refusals.pop(candidates[0], None)
                candidates.rotate(-1)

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
            peer: str(self._refusals[candidates[0]])
            for peer, candidates in self._addresses.items()
            if candidates[0] in self._refusals
        }

    def counters(self) -> dict[str, Any]:
        return {
            "sent": dict(self._sent),
            "received": dict(self._received),
            "dropped": self._dropped.as_dict(),
            "refused": self._refused.as_dict(),
            "connected": [
                peer
                for peer, candidates in self._addresses.items()
                if self._network.receiver_or_none(candidates[0]) is not None
                and not self._network.is_cut(self.address, candidates[0])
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


class Links:
    """Which machines can send to which other machines. A cut affects one direction."""

    def __init__(self) -> None:
        self._cut: set[tuple[int, int]] = set()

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

    def reconnect(self, machine: int) -> None:
        self._cut = {link for link in self._cut if machine not in link}

    def is_cut(self, source: int, target: int) -> bool:
        return (source, target) in self._cut

    @property
    def cuts(self) -> list[tuple[int, int]]:
        return sorted(self._cut)


class PeerNetwork(MemoryNetwork):
    """Carries messages between peers. Each message has its own delay."""

    def __init__(self, simulation: Simulation, conditions: NetworkConditions, links: Links) -> None:
        super().__init__(0)
        self._simulation = simulation
        self._chance = simulation.chance("network")
        self._resets = simulation.chance("resets")
        self._conditions = conditions
        self._links = links
        # The latest arrival time, if the order is kept.
        self._arrivals: dict[tuple[str, str], float] = {}
        self.carried_count = 0

    def is_cut(self, source: str, target: str) -> bool:
        return self._links.is_cut(machine_of(source), machine_of(target))

    def copies(self, source: str, target: str) -> int:
        """Returns how often the message arrives: 0, 1 or 2 times. Always draws two random numbers,
        so that a cut does not change the draws of later messages."""
        is_lost = self._chance.random() < self._conditions.loss
        is_doubled = self._chance.random() < self._conditions.duplication
        if is_lost or self._links.is_cut(machine_of(source), machine_of(target)):
            self.lost_count += 1
            return 0
        return 2 if is_doubled else 1

    def carry(
        self,
        source: MemoryPeerTransport,
        receiver: MemoryPeerTransport,
        header: bytes,
        payload: bytes,
    ) -> None:
        self.carried_count += 1
        delay_s = self._delay_s(source.address, receiver.address)

        def deliver() -> None:
            # The process that listens at the address now gets the message. A real connection would
            # also lead to the new process.
            current = self.receiver_or_none(receiver.address)
            if current is not None:
                current.arrive(source, header, payload)

        description = f"message {machine_of(source.address)} > {machine_of(receiver.address)}"
        self._simulation.after(delay_s, deliver, description)

    def reset(self, source: int, target: int) -> None:
        """Ends the connection that the machine `source` has opened to the machine `target`. The
        news can overtake messages in the other direction, which use another connection."""
        transport = self.receiver_or_none(address_of(source, "peer"))
        if transport is not None:
            delay_s = self._resets.uniform(0.0, self._conditions.delay_s_max)
            notify = partial(transport.on_reset, address_of(target, "peer"))
            self._simulation.after(delay_s, notify, f"reset {source} > {target}")

    def reset_all_to(self, target: int) -> None:
        """Ends the connections to a machine, as its kernel does when the process has ended."""
        for source in map(machine_of, self._listening):
            if not self._links.is_cut(target, source):
                self.reset(source, target)

    def _delay_s(self, source: str, target: str) -> float:
        conditions, chance = self._conditions, self._chance
        delay_s = chance.uniform(conditions.delay_s_min, conditions.delay_s_max)
        if chance.random() < conditions.straggling:
            delay_s += chance.random() * conditions.straggler_s
        if conditions.keeps_order:
            arrival_s = max(
                self._simulation.now + delay_s, self._arrivals.get((source, target), 0.0)
            )
            self._arrivals[source, target] = arrival_s
            delay_s = arrival_s - self._simulation.now
        return delay_s


class SimulatedPeers(MemoryPeerTransport):
    """The peer transport of one node process. `on_arrival` wakes the node."""

    def __init__(self, ids: tuple[int, int, int, int], address: str, network: PeerNetwork) -> None:
        super().__init__(*ids, address, network)
        self.on_arrival = _noop

    def arrive(self, source: MemoryPeerTransport, header: bytes, payload: bytes) -> None:
        super().arrive(source, header, payload)
        self.on_arrival()

    def on_reset(self, address: str) -> None:
        super().on_reset(address)
        self.on_arrival()


def _noop() -> None:
    """Does nothing. Used until the node has set `on_arrival`."""
