"""Disks and links that are slow or half broken, while all heartbeats still pass."""

from contextlib import nullcontext
from itertools import permutations

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.gray.links import DroppingLink, NarrowLink
from integration.simulator.network import OUTSIDE
from integration.simulator.simulation import Simulation
from metastore import Client, OutcomeUnknown
from metastore.health.verdict import evaluate

LARGE = bytes(3_000)
HUNG_S = 1e9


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

    def lose_large_messages(self, *node_ids: int) -> None:
        """Affects the links from the first leader to these nodes."""
        for node_id in node_ids:
            self.links.shapes[self.first, node_id] = DroppingLink(self, self.first, node_id)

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


@pytest.mark.parametrize("size", [3, 5])
def test_a_leader_whose_entries_are_lost_is_replaced(size: int) -> None:
    scene = Scene(size)
    with scene.client(timeout_s=6.0) as client:
        client.put("key", "small")
        scene.lose_large_messages(*scene.others)
        client.put("key", LARGE)
    # The followers campaign at random times, so a split vote can cost a term without a leader.
    assert scene.checkers.elections == 2, "the first leader and one successor"


@pytest.mark.parametrize("sync_s", [2.5, HUNG_S])
def test_a_leader_with_a_slow_disk_gives_way_once_despite_its_priority(sync_s: float) -> None:
    scene = Scene()
    with scene.client(timeout_s=3.0) as client:
        client.admin.member_update(scene.first, priority=10)
        client.put("key", LARGE)
        scene.slow_down(sync_s, scene.first)
        for _ in range(8):
            client.put("key", LARGE)
            scene.simulation.run_for(9.0)
    assert scene.elections() == 1


def test_a_follower_with_a_slow_disk_is_not_tried_despite_its_priority() -> None:
    scene = Scene()
    slow = scene.others[0]
    scene.slow_down(2.5, slow)
    with scene.client(timeout_s=10.0) as client:
        client.put("key", LARGE)
        scene.simulation.run_for(9.0)
        client.admin.member_update(slow, priority=10)
        scene.simulation.run_for(40.0)
    assert scene.elections() == 0
    scene.slow_down(0.001, slow)
    scene.simulation.run_for(65.0)  # closing the client was the last slow write
    assert scene.leader_or_none() is scene.nodes[slow]


def test_a_preferred_follower_is_still_a_successor_after_a_slow_sync() -> None:
    scene = Scene(2)
    (preferred,) = scene.others
    with scene.client(timeout_s=3.0) as client:
        client.put("key", LARGE)
        scene.slow_down(1.3, preferred)
        client.put("key", LARGE)
        scene.slow_down(0.001, preferred)
        client.admin.member_update(preferred, priority=10)
        scene.simulation.run_for(5.0)
        assert scene.elections() == 0
        client.admin.move_leader()
    assert scene.leader_or_none() is scene.nodes[preferred]


def test_a_leader_whose_disk_hangs_is_replaced_as_soon_as_a_frozen_one() -> None:
    scene = Scene(election_timeout_ms=5_000)
    with scene.client(timeout_s=6.0) as client:
        client.put("key", LARGE)
        scene.slow_down(HUNG_S, scene.first)
        client.put("key", LARGE)
    assert scene.elections() == 1


def test_a_leader_stays_while_an_entry_travels_and_is_synced_for_almost_a_timeout_each() -> None:
    scene = Scene(election_timeout_ms=3_000)
    with scene.client(timeout_s=20.0) as client:
        client.put("key", "small")
        scene.network.delay_s_min += 0.6
        scene.network.delay_s_max += 0.6
        scene.slow_down(2.9, *scene.others)
        for node_id in scene.others:
            scene.links.shapes[scene.first, node_id] = NarrowLink(scene, bytes_per_s=100_000)
        client.put("key", bytes(250_000))
    assert scene.elections() == 0


def test_the_leadership_does_not_circulate_if_all_links_lose_entries() -> None:
    scene = Scene()
    with scene.client(timeout_s=20.0) as client:
        client.put("key", "small")
        for link in permutations(scene.nodes, 2):
            scene.links.shapes[link] = DroppingLink(scene, *link)
        with pytest.raises(OutcomeUnknown):
            client.put("key", LARGE)
    assert scene.elections() == 1


def test_nodes_that_have_given_way_for_one_slow_sync_are_still_successors() -> None:
    scene = Scene()
    with scene.client(timeout_s=3.0) as client:
        client.put("key", LARGE)
        for _ in range(2):
            leader = scene.leader_or_none()
            assert leader is not None
            scene.slow_down(2.5, leader.node_id)
            client.put("key", LARGE)
            scene.slow_down(0.001, leader.node_id)
            scene.simulation.run_for(5.0)
        client.admin.move_leader()
    assert scene.elections() == 3


@pytest.mark.parametrize("slow", [(0, 1), (1, 2), (0, 1, 2)])
@pytest.mark.parametrize("sync_s", [7.5, HUNG_S])
def test_a_leader_stays_if_a_majority_is_slow(slow: tuple[int, ...], sync_s: float) -> None:
    scene = Scene()
    with scene.client(timeout_s=30.0) as client:
        client.put("key", LARGE)
        scene.slow_down(sync_s, *([scene.first, *scene.others][position] for position in slow))
        with pytest.raises(OutcomeUnknown) if sync_s == HUNG_S else nullcontext():
            client.put("key", LARGE)
        assert client.get("key") is not None
    assert scene.elections() == 0


def test_a_leader_stays_while_its_majority_receives_snapshots() -> None:
    scene = Scene(5, snapshot_entries=10, snapshot_trailing_entries=1)
    *behind, lost, _ = (scene.nodes[node_id] for node_id in scene.others)
    with scene.client(timeout_s=60.0) as client:
        for node in behind:
            node.kill()
        for _ in range(40):
            client.put("key", "value")
            scene.simulation.run_for(0.1)
        scene.network.snapshot_bytes_per_s = 100
        scene.start()
        scene.simulation.run_for(0.5)
        lost.kill()
        began_s = scene.simulation.now
        client.put("key", "value")
    assert scene.simulation.now > began_s + 5.0
    assert scene.elections() == 0


def test_a_follower_that_gets_no_entries_is_reported_until_it_has_caught_up() -> None:
    def findings() -> list[tuple[str, tuple[int, ...]]]:
        statuses = {n: node.real.status_board.status() for n, node in scene.nodes.items()}
        return [(one.rule, one.nodes) for one in evaluate(statuses).findings]

    scene = Scene()
    stuck, sound = scene.others
    scene.lose_large_messages(stuck)
    with scene.client(timeout_s=1.0) as client:
        client.put("key", LARGE)
    scene.simulation.run_for(7.0)
    needed = tuple(sorted((scene.first, sound)))
    assert findings() == [("no_fault_tolerance", needed), ("member_behind", (stuck,))]
    scene.links.heal()
    scene.simulation.run_for(2.0)
    assert not findings()


def test_a_follower_forwards_once_an_open_connection_to_the_leader_is_silent() -> None:
    scene = Scene()
    with scene.client(timeout_s=6.0) as client:
        client.put("key", "before")
        scene.links.cut(scene.first, OUTSIDE)
        client.put("key", "after")
    assert scene.elections() == 0
