"""Derives what the cluster must still do from the injected faults, not from the nodes' opinions."""

import math
from collections.abc import Iterator
from itertools import combinations, permutations

from integration.histories.availability import HICCUP_S
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.gray.faults import Incident


class Damage:
    """The effect of an incident at this moment. All members of a gray run are voters."""

    def __init__(self, cluster: SimulatedNodes, incident: Incident) -> None:
        self._cluster = cluster
        self._incident = incident

    def majority_sync_s(self) -> float:
        """Returns the longest sync in the fastest connected majority that clients can reach, or
        infinity if no progress is promised."""
        hanging = self._cluster.networks.clients.hanging
        reached = (nodes for nodes in self._majorities() if not hanging.issuperset(nodes))
        sync_s = min(map(self._longest_sync_s, reached), default=math.inf)
        return math.inf if self._is_known_limit(sync_s) else sync_s

    def _is_known_limit(self, sync_s: float) -> bool:
        """Returns whether two faults meet that docs/internals/raft.md#limits-of-failover lists."""
        cluster = self._cluster
        has_cuts = any(cluster.links.is_cut(*link) for link in permutations(cluster.nodes, 2))
        if cluster.networks.clients.hanging:
            return has_cuts or bool(self._incident.blocked)
        return bool(self._incident.blocked) and (has_cuts or sync_s > 1.0)

    def poor_leaders(self) -> set[int]:
        """Returns the nodes that have a reason to give way, because others would do much better."""
        tolerated_s = max(self.majority_sync_s(), HICCUP_S)
        fast = (nodes for nodes in self._majorities() if self._longest_sync_s(nodes) <= tolerated_s)
        return set(self._cluster.nodes).difference(*fast)

    def useless(self) -> frozenset[int]:
        """Returns the voters that are down, have a steadily slow disk, or get no entries."""
        syncs, leader = self._incident.syncs, self._cluster.leader_or_none()
        useless = self._cluster.nodes.keys() - self._awake()
        useless |= {n for n, one in syncs.items() if one.are_steady and one.shortest_s >= HICCUP_S}
        if leader is not None:
            useless |= {n for n in self._cluster.nodes if not self._carries(leader.node_id, n)}
        return frozenset(useless)

    def _majorities(self) -> Iterator[tuple[int, ...]]:
        for nodes in combinations(self._awake(), len(self._cluster.nodes) // 2 + 1):
            if all(self._carries(*link) for link in permutations(nodes, 2)):
                yield nodes

    def _awake(self) -> list[int]:
        return [
            n for n, node in self._cluster.nodes.items() if node.is_running and not node.is_asleep
        ]

    def _carries(self, source: int, target: int) -> bool:
        is_blocked = (source, target) in self._incident.blocked
        return not is_blocked and not self._cluster.links.is_cut(source, target)

    def _longest_sync_s(self, nodes: tuple[int, ...]) -> float:
        return max(self._incident.syncs[node_id].longest_s for node_id in nodes)
