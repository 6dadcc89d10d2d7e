"""The faults of one incident. They accumulate until `repair` ends them all."""

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import permutations, product

from integration.histories.availability import HICCUP_S
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.gray.clients import VALUE_BYTES, Clients
from integration.simulator.gray.links import DroppingLink, NarrowLink, ResettingLink, WrongMtuLink
from integration.simulator.gray.options import Gray, GrayOptions
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.nemesis import HARMS, Harm, Mend
from integration.simulator.options import CUTS, RESET

SYNCS_S = (0.3, 0.8, 1.2, 1.7, 2.5, 4.0, 7.5, 10.0)
BURST_WRITES, BURST_VALUE_BYTES = 10, 200_000
BURSTS_AT_S = (0.0, 15.0)
# Heartbeats wait behind entries, so a burst must cross a link within an election timeout.
SUFFICIENT_BYTES_PER_S = 4e6


def _kill_leader(harm: Harm) -> Mend:
    return harm.end(harm.cluster.leader_or_none(), SimulatedNode.kill, "is killed")


def _at_once(fault: Callable[[Harm], Mend]) -> Callable[[Harm], Mend]:
    """Returns a fault that is repaired without a delay."""

    def strike_and_repair(harm: Harm) -> Mend:
        if mend := fault(harm):
            mend()
        return None

    return strike_and_repair


CRASHES = {
    "dead leader": _kill_leader,
    "restart of the leader": _at_once(_kill_leader),
    "restart of all": _at_once(HARMS["power of all"]),
}
OTHERS = {
    kind: HARMS[kind]
    for kind in (*CUTS, RESET, "kill", "power", "stop", "sleep", "sleeping leader", "transfer")
}


@dataclass(frozen=True, slots=True)
class Syncs:
    """This share of a disk's syncs takes between `shortest_s` and `longest_s`."""

    shortest_s: float = 0.0
    longest_s: float = 0.0
    share: float = 1.0

    @property
    def are_steady(self) -> bool:
        return self.share == 1.0


class Incident:
    """`syncs` describes each disk, and `blocked` has the links that cannot carry the writes.
    `hiccups` counts as in availability.Sample."""

    def __init__(self, cluster: SimulatedNodes, clients: Clients, options: GrayOptions) -> None:
        self.syncs = dict.fromkeys(cluster.nodes, Syncs())
        self.blocked: set[tuple[int, int]] = set()
        self.hiccups = 0
        self._cluster = cluster
        self._clients = clients
        self._options = options
        self._mends: list[Callable[[], None]] = []

    def add_gray(self, kind: Gray, rng: random.Random) -> str:
        """Begins a fault, and returns its description."""
        strike = {
            Gray.SLOW_SYNCS: self._slow_syncs,
            Gray.HICCUPS: self._hiccups,
            Gray.HUNG_DISK: self._hung_disk,
            Gray.LARGE_MESSAGES_LOST: self._large_messages_lost,
            Gray.NARROW_LINK: self._narrow_link,
            Gray.SILENT_CONNECTION: self._silent_connection,
            Gray.BURSTS: self._bursts,
        }[kind]
        return f"{kind}: {strike(rng)}"

    def add_ordinary(self, rng: random.Random) -> str:
        """Begins a fault as in an ordinary run, and returns its description."""
        kind, strike = rng.choice(list(rng.choice((CRASHES, OTHERS)).items()))
        harm = Harm(self._cluster, rng)
        if mend := strike(harm):
            self._mends.append(mend)
        return f"{kind}: {harm.what or 'no victim'}"

    def repair(self) -> None:
        self._cluster.links.heal()
        self._cluster.networks.clients.end_hangs()
        for node in self._cluster.nodes.values():
            node.disk.calm()
        for mend in self._mends:
            mend()

    # Disks

    def _slow_syncs(self, rng: random.Random) -> str:
        longest_s = rng.choice(SYNCS_S)
        shortest_s = max(SYNCS_S[0], longest_s * rng.choice((1.0, 0.5)))
        return self._slow_down(Syncs(shortest_s, longest_s), rng)

    def _hiccups(self, rng: random.Random) -> str:
        longest_s = rng.choice((1.7, 4.0, 10.0))
        return self._slow_down(Syncs(SYNCS_S[0], longest_s, rng.choice((0.03, 0.1))), rng)

    def _hung_disk(self, rng: random.Random) -> str:
        victims = self._victims(rng)
        for node_id in victims:
            self.syncs[node_id] = Syncs(math.inf, math.inf)
            self._cluster.nodes[node_id].disk.is_hanging = True
        return f"on {victims}"

    def _slow_down(self, syncs: Syncs, rng: random.Random) -> str:
        def sync_s() -> float:
            if rng.random() >= syncs.share:
                return 0.0
            seconds = rng.uniform(syncs.shortest_s, syncs.longest_s)
            if not syncs.are_steady and seconds >= HICCUP_S - 0.15:  # nodes measure in ticks
                self.hiccups += 1
            return seconds

        victims = [node_id for node_id in self._victims(rng) if self.syncs[node_id] == Syncs()]
        for node_id in victims:
            self.syncs[node_id] = syncs
            self._cluster.nodes[node_id].disk.sync_s = sync_s
        return f"{syncs.share:.0%} take {syncs.shortest_s} to {syncs.longest_s} s on {victims}"

    # Links

    def _large_messages_lost(self, rng: random.Random) -> str:
        leader, *followers = self._leader_first(rng)
        victim = rng.choice((leader, followers[0]))
        outgoing = list(product([victim], self._others(victim)))
        incoming = list(product(self._others(victim), [victim]))
        links = rng.choice((outgoing, incoming, outgoing + incoming, outgoing[:1]))
        shape = rng.choice((DroppingLink, ResettingLink, WrongMtuLink))
        self._cluster.links.shapes |= {link: shape(self._cluster, *link) for link in links}
        self.blocked.update(links)
        return f"{shape.__name__} on {links}"

    def _narrow_link(self, rng: random.Random) -> str:
        """Only the links to a node are too narrow for the writes. A leader whose own links are that
        narrow keeps leading, which is a known limit."""
        victim = rng.choice(list(self._cluster.nodes))
        links = list(product(self._others(victim), [victim]))
        if rng.random() < 0.6 and self._options.write_every_s < 1:  # heartbeats must still pass
            bytes_per_s = 0.6 * VALUE_BYTES / self._options.write_every_s
            self.blocked.update(links)
        else:
            bytes_per_s = SUFFICIENT_BYTES_PER_S
            links += product([victim], self._others(victim))
        self._narrow(links, bytes_per_s)
        return f"{bytes_per_s:.0f} bytes per second on {links}"

    def _narrow(self, links: Sequence[tuple[int, int]], bytes_per_s: float) -> None:
        shapes = self._cluster.links.shapes
        for link in links:
            shape = shapes.setdefault(link, NarrowLink(self._cluster, bytes_per_s))
            if isinstance(shape, NarrowLink):
                shape.bytes_per_s = min(shape.bytes_per_s, bytes_per_s)

    def _silent_connection(self, rng: random.Random) -> str:
        leader, *_ = self._leader_first(rng)
        self._cluster.networks.clients.hanging.add(leader)
        return f"between the clients and node {leader}"

    def _bursts(self, rng: random.Random) -> str:
        """Each burst occupies all disks for seconds, or all links for half a second."""

        def burst() -> None:
            for _ in range(BURST_WRITES):
                self._clients.write(BURST_VALUE_BYTES)

        for delay_s in BURSTS_AT_S:
            self._cluster.simulation.after(delay_s, burst, "a burst of writes")
        if rng.random() < 0.5:
            self._narrow(list(permutations(self._cluster.nodes, 2)), SUFFICIENT_BYTES_PER_S)
            return "the links are the limit"
        for node in self._cluster.nodes.values():
            node.disk.bytes_per_s = rng.uniform(4e5, 6e5)
        return "the disks are the limit"

    # Victims

    def _victims(self, rng: random.Random) -> list[int]:
        """Draws the leader, one follower, several nodes or all."""
        nodes = self._leader_first(rng)
        several = rng.sample(nodes, rng.randint(1, len(nodes)))
        return sorted(rng.choice((nodes[:1], nodes[-1:], several, nodes)))

    def _leader_first(self, rng: random.Random) -> list[int]:
        leader = self._cluster.leader_or_none()
        nodes = rng.sample(list(self._cluster.nodes.values()), len(self._cluster.nodes))
        return [node.node_id for node in sorted(nodes, key=lambda node: node is not leader)]

    def _others(self, node_id: int) -> list[int]:
        return [other for other in self._cluster.nodes if other != node_id]
