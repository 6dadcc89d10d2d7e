"""A new cluster elects a leader without a timeout. The members refuse a node that has bootstrapped
its own cluster, whatever its log contains."""

from collections.abc import Callable

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.mistaken_node import MistakenNode, MistakenNodeWatcher
from integration.simulator.nemesis import Harm, ask_leader
from integration.simulator.run import check_replicas
from integration.simulator.simulation import Simulation
from integration.support.store_contents import items_of
from metastore.client import ops
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.storage.identity import OtherBootstrap

MISTAKEN = 1
SEEDS = range(1, 9)


def cluster_without_the_first(seed: int) -> SimulatedNodes:
    """Returns a cluster of three with an entry, whose first node has lost its disk and is down."""
    cluster = SimulatedNodes(Simulation(seed), size=3)
    cluster.start()
    cluster.settle()
    cluster.give_new_disk(MISTAKEN)
    write(cluster, "real/before")
    return cluster


def write(cluster: SimulatedNodes, key: str) -> None:
    """Writes a key, and waits until it is committed."""
    simulation = cluster.simulation
    assert simulation.run_until(lambda: cluster.leader_or_none() is not None, 30.0)
    simulation.run_until(cluster.has_settled, 30.0)
    before = cluster.checkers.last_committed  # an election also commits an entry
    ask_leader(Harm(cluster, simulation.rng(key)), ops.put(key, "value"))
    assert simulation.run_until(lambda: cluster.checkers.last_committed > before, 30.0)


def started_alone(mistaken: MistakenNode, run_until: Callable[..., bool]) -> None:
    """Starts the node as a single-node cluster, and adds entries to its log."""
    mistaken.bootstrap()
    node = mistaken.node
    assert run_until(lambda: node.loop is not None and node.real.core.leader_id == MISTAKEN, 10.0)
    mistaken.write()
    assert run_until(lambda: node.real.store.key_count > 0, 10.0)


@pytest.mark.parametrize("size", [2, 3, 5])
def test_a_new_cluster_elects_its_first_member_without_a_timeout(size: int) -> None:
    options = {"election_timeout_ms": 60_000}
    cluster = SimulatedNodes(Simulation(1), size=size, options=options)
    cluster.start()
    cluster.settle(limit_s=10.0)
    assert {(n.real.core.leader_id, n.real.core.term) for n in cluster.running()} == {(1, 2)}


def bootstrap_without_the_second(cluster: SimulatedNodes) -> None:
    """Node 2 stops after its request. Returns as soon as node 1 has written the bootstrap."""
    one, two, three = cluster.nodes.values()
    one.start()
    two.start()
    cluster.simulation.run_for(1.0)
    two.kill()
    three.start()
    assert cluster.simulation.run_until(lambda: one.identity.has_log, 5.0)


def test_a_bootstrap_that_nobody_has_heard_of_continues_when_all_members_run() -> None:
    bootstrap_without_the_second(cluster := SimulatedNodes(Simulation(1), size=3))
    cluster.nodes[1].kill()
    cluster.start()
    cluster.settle()


def test_a_bootstrap_that_nobody_has_heard_of_does_not_replace_a_later_one() -> None:
    bootstrap_without_the_second(cluster := SimulatedNodes(Simulation(1), size=3))
    one, two, three = cluster.nodes.values()
    one.kill()
    three.kill()
    first_directory = one.disk, one.identity
    cluster.give_new_disk(1)
    bootstrap_without_the_second(cluster)
    write(cluster, "key")
    one.kill()
    one.disk, one.identity = first_directory
    one._watchers = MistakenNodeWatcher()
    cluster.start()
    cluster.simulation.run_for(15.0)
    assert [key for key, _ in items_of(two.real.store)] == [b"key"]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_once_bootstrapped_its_own_cluster_is_refused_and_no_data_is_lost(
    seed: int,
) -> None:
    cluster = cluster_without_the_first(seed)
    simulation = cluster.simulation
    mistaken = MistakenNode(cluster, MISTAKEN, simulation.rng("mistake"))
    started_alone(mistaken, simulation.run_until)
    mistaken.meet()
    assert simulation.run_until(lambda: not mistaken.node.is_running, 60.0)
    assert isinstance(mistaken.node.ended_by, OtherBootstrap)
    write(cluster, "real/after")

    emptied = cluster.nodes[MISTAKEN]
    emptied.start()
    cluster.settle()
    assert [key for key, _ in items_of(emptied.real.store)] == [b"real/after", b"real/before"]
    check_replicas(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_bootstrapped_its_own_cluster_stops_when_the_other_members_start(
    seed: int,
) -> None:
    cluster = cluster_without_the_first(seed)
    for node_id in (2, 3):
        cluster.nodes[node_id].kill()
    simulation = cluster.simulation
    mistaken = MistakenNode(cluster, MISTAKEN, simulation.rng("mistake"))
    started_alone(mistaken, simulation.run_until)
    mistaken.meet()
    node = mistaken.node
    assert simulation.run_until(
        lambda: node.loop is not None and node.real.core.leader_id == MISTAKEN, 30.0
    )
    simulation.run_for(5.0)  # its registration with itself ends
    assert node.is_running, "the node must keep running until the other cluster has a leader"

    for node_id in (2, 3):
        cluster.nodes[node_id].start()
    assert simulation.run_until(lambda: not node.is_running, 60.0)
    assert isinstance(node.ended_by, OtherBootstrap)
    code, reason = describe(node.ended_by)
    assert (code, "with a new data_dir" in reason) == (NodeExitCode.IDENTITY, True)
    write(cluster, "real/after")


@pytest.mark.parametrize("seed", SEEDS)
def test_an_empty_single_node_cluster_stops_if_members_of_the_real_cluster_reach_it(
    seed: int,
) -> None:
    """Clients of the real cluster know its address, and their writes would be lost."""
    cluster = cluster_without_the_first(seed)
    mistaken = MistakenNode(cluster, MISTAKEN, cluster.simulation.rng("mistake"))
    mistaken.node.move_to(cluster.networks)
    mistaken.bootstrap()
    assert cluster.simulation.run_until(lambda: not mistaken.node.is_running, 5.0)
    assert isinstance(mistaken.node.ended_by, OtherBootstrap)
