"""Disks and links that are slow or half broken, while all heartbeats still pass."""

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from metastore import Client

LARGE = bytes(3_000)


class Scene(SimulatedNodes):
    """A settled cluster. `first` is its first leader, and `others` are the followers."""

    def __init__(self, size: int = 3, **settings: object) -> None:
        super().__init__(Simulation(1), size=size, options=settings)
        self.start()
        self.settle()
        leader = self.leader_or_none()
        assert leader is not None
        self.first, self.first_term = leader.node_id, leader.real.core.term
        self.others = [node_id for node_id in self.nodes if node_id != self.first]

    def client(self, timeout_s: float) -> Client:
        network = self.networks.clients
        return simulated_client(self.simulation, network, self.endpoints, "a", timeout_s=timeout_s)

    def slow_down(self, sync_s: float, *node_ids: int) -> None:
        for node_id in node_ids:
            self.nodes[node_id].disk.latency_s = lambda: sync_s  # type: ignore[method-assign]

    def elections(self) -> int:
        return max(node.real.core.term for node in self.running()) - self.first_term


@pytest.mark.parametrize(("size", "sync_s"), [(1, 2.5), (3, 1.2), (3, 2.5)])
def test_a_leader_is_elected_although_every_sync_is_slow(size: int, sync_s: float) -> None:
    scene = Scene(size)
    scene.slow_down(sync_s, *scene.nodes)
    for node in scene.nodes.values():
        node.kill()
    scene.start()
    scene.settle(30.0)
    assert scene.elections() <= min(size, 2)


def test_a_leader_is_elected_with_the_vote_of_a_slow_disk() -> None:
    scene = Scene()
    scene.slow_down(2.5, scene.others[1])
    scene.nodes[scene.first].kill()
    scene.settle(30.0)
