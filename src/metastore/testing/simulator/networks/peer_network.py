"""The simulated network between nodes: delays, losses, duplicates, cuts, stragglers, resets.

Each node uses the transport of testing/simulator/networks/memory_transport.py. Therefore the same
code as with ZeroMQ decides which messages are admitted, refused and counted. Machines have numbers,
and their addresses are tcp://10.0.0.MACHINE:PORT. client_network.py carries client messages, and
snapshot_network.py carries snapshots. All three networks share the cuts.
"""

from collections.abc import Iterable
from functools import cache, partial

from metastore.testing.simulator.networks.conditions import NetworkConditions
from metastore.testing.simulator.networks.memory_transport import MemoryNetwork, MemoryPeerTransport
from metastore.testing.simulator.simulation import Simulation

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
