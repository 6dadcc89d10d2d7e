"""Clients of simulated clusters that can reach only one node, or whose node is paused."""

import pytest

from integration.simulator.network import OUTSIDE
from integration.simulator.simulated import SimulatedCluster
from metastore import Client

ELECTION_S_MAX = 2.0  # by the default settings


def reaching(cluster: SimulatedCluster, node_id: int) -> Client:
    """A client for which the other nodes are behind a firewall."""
    others = [other for other in cluster.node_ids if other != node_id]
    cluster._machines.links.partition([OUTSIDE], others)
    return cluster.client(timeout_s=60)


def a_follower(cluster: SimulatedCluster) -> int:
    return next(node_id for node_id in cluster.node_ids if node_id != cluster.leader())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 6))
def test_writes_are_applied_once_if_a_client_can_reach_only_one_follower(seed: int) -> None:
    with SimulatedCluster(seed=seed, loss=0.05, duplication=0.1) as cluster:
        client = reaching(cluster, a_follower(cluster))
        for number in range(20):
            client.put("a", str(number))
        item = client.get("a")
        assert item is not None
        assert (item.value, item.version) == (b"19", 20)
        with client.lock("nightly") as lock:
            assert lock.fencing_token
        assert len(client.admin.members()) == 3


def test_a_client_that_can_reach_only_one_follower_can_write_after_the_leader_is_killed() -> None:
    with SimulatedCluster(nodes=3, seed=11) as cluster:
        client = reaching(cluster, a_follower(cluster))
        client.put("a", "1")
        cluster.kill(cluster.leader())
        began = cluster.now
        client.put("a", "2")
        assert cluster.now - began < 4.0
        item = client.get("a")
        assert item is not None
        assert item.version == 2


@pytest.mark.parametrize("leader", [1, 2])
def test_a_paused_node_delays_its_watches_by_at_most_an_election_and_one_second(
    leader: int,
) -> None:
    with SimulatedCluster(seed=12) as cluster:
        writer = cluster.client(timeout_s=60)
        if cluster.leader() != leader:
            writer.admin.move_leader(leader)
        # The first node of the list serves the watch.
        with cluster.client(timeout_s=60).watch("a") as watch:
            assert watch.get(timeout_s=1) is None
            cluster.pause(1)
            writer.put("a", "1")  # waits for the election, which can take several rounds
            written = cluster.now
            assert watch.get(timeout_s=60) is not None
            assert cluster.now - written < (1.2 if leader == 1 else ELECTION_S_MAX + 1.0)
