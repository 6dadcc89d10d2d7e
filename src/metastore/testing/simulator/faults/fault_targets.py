"""Chooses the nodes for a fault, and contains the actions that most faults share.

node_faults.py and member_faults.py use this module.
"""

import random
from collections.abc import Callable, Sequence
from typing import TypeAlias

from metastore.testing.simulator.cluster import SimulatedCluster
from metastore.testing.simulator.machine.node import SimulatedNode

Mend: TypeAlias = Callable[[], None] | None


class Harm:
    """One fault. `what` describes the fault, and stays "" until a node was hit."""

    def __init__(self, cluster: SimulatedCluster, chance: random.Random) -> None:
        self.cluster = cluster
        self.chance = chance
        self.what = ""

    def any_running(self) -> SimulatedNode | None:
        running = self.cluster.running()
        return self.chance.choice(running) if running else None

    def shuffled(self) -> list[int]:
        nodes = list(self.cluster.nodes)
        self.chance.shuffle(nodes)
        return nodes

    def end(
        self, node: SimulatedNode | None, action: Callable[[SimulatedNode], None], description: str
    ) -> Mend:
        if node is None:
            return None
        action(node)
        self.what = f"node {node.node_id} {description}"
        return lambda: self.start_again(node)

    def end_all(self, action: Callable[[SimulatedNode], None], description: str) -> Mend:
        running = self.cluster.running()
        for node in running:
            action(node)
        self.what = f"{len(running)} nodes {description}" if running else ""

        def mend() -> None:
            for node in running:
                self.start_again(node)

        return mend

    def start_again(self, node: SimulatedNode) -> None:
        """Starts a node again, as a supervisor would. Does nothing if the node runs or was removed
        permanently."""
        if not node.is_running and self.cluster.nodes.get(node.node_id) is node:
            node.start()

    def cut_between(self, side: Sequence[int], other_side: Sequence[int]) -> Mend:
        if not side or not other_side:
            return None
        self.cluster.links.partition(side, other_side)
        self.what = f"{sorted(side)} | {sorted(other_side)}"
        return self.cluster.links.heal
