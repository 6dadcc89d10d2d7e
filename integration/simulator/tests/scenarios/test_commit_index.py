"""Followers learn a new commit index together with the next entries or heartbeat. In these cases,
they must know it earlier.
"""

from collections.abc import Callable

import pytest

from integration.simulator import simulated
from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import address_of
from integration.simulator.simulation import Simulation
from metastore import Client

HEARTBEAT_S = 0.2


def quiet_cluster(seed: int = 7) -> tuple[SimulatedNodes, SimulatedNode, SimulatedNode]:
    """Returns a cluster without load, its leader and a follower."""
    cluster = SimulatedNodes(Simulation(seed), size=3)
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    assert leader is not None
    return cluster, leader, next(node for node in cluster.running() if node is not leader)


def client_of(cluster: SimulatedNodes, node: SimulatedNode) -> Client:
    endpoint = address_of(node.node_id, "client")
    network = cluster.networks.clients
    return simulated_client(cluster.simulation, network, [endpoint], endpoint, is_pinned=True)


def seconds_of(cluster: SimulatedNodes, action: Callable[[], object]) -> float:
    began_s = cluster.simulation.now
    action()
    return cluster.simulation.now - began_s


def test_an_idle_follower_learns_the_commit_index_with_the_next_heartbeat() -> None:
    cluster, leader, follower = quiet_cluster()
    revision = client_of(cluster, leader).put("key", "value").revision
    assert follower.real.store.revision == revision - 1
    cluster.simulation.run_for(1.5 * HEARTBEAT_S)
    assert follower.real.store.revision == revision


def test_the_first_event_of_a_watch_on_a_follower_does_not_wait_for_a_heartbeat() -> None:
    delays_s = []
    for seed in range(8):
        cluster, leader, follower = quiet_cluster(seed)
        writer, watcher = client_of(cluster, leader), client_of(cluster, follower)
        writer.put("key", "before")
        watch = watcher.watch("key", start_revision=1)
        watch.get()  # the watch has started
        writer.put("key", "value")
        delays_s.append(seconds_of(cluster, watch.get))
    assert max(delays_s) < HEARTBEAT_S / 3, delays_s


def test_a_read_on_a_follower_does_not_wait_for_a_heartbeat() -> None:
    cluster, leader, follower = quiet_cluster()
    writer, reader = client_of(cluster, leader), client_of(cluster, follower)
    reader.get("key")
    delays_s = []
    for _ in range(5):
        writer.put("key", "value")
        delays_s.append(seconds_of(cluster, lambda: reader.get("key")))
    assert max(delays_s) < HEARTBEAT_S / 3, delays_s


@pytest.mark.parametrize("seed", range(3))
def test_the_successor_of_a_stopped_leader_has_all_acknowledged_writes(seed: int) -> None:
    """The successor has no quorum with which it could commit the entries again."""
    with simulated.SimulatedCluster(3, seed=seed) as cluster:
        leader = cluster.leader()
        down, survivor = (node_id for node_id in cluster.node_ids if node_id != leader)
        cluster.kill(down)
        revision = cluster.client().put("key", "value").revision
        cluster.stop(leader)
        cluster.run_for(1.0)
        assert cluster.status(survivor)["store"]["revision"] == revision
