"""Nodes lose their disks and start again with the same settings. No operator helps them."""

import random

import pytest

from integration.simulator.clients.load import Load, LoadOptions
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.run import check_replicas
from integration.simulator.simulation import Simulation
from metastore.health.verdict import judge_node

SEEDS = [1, 2, 3, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(7, 101))]


def new_cluster(seed: int, size: int = 0) -> tuple[SimulatedNodes, random.Random]:
    cluster = SimulatedNodes(Simulation(seed), size=size or (3, 5)[seed % 2])
    cluster.start()
    return cluster, cluster.simulation.rng("disks")


def without_data(cluster: SimulatedNodes) -> set[int]:
    """Returns the nodes whose present directory is not a voter in the member lists of all nodes."""
    nodes = cluster.nodes.values()
    if any(node.loop is None for node in nodes):
        return set(cluster.nodes)
    lists = [
        node.real.cluster.members.membership
        for node in nodes
        if node.real.cluster.members.membership.index
    ]
    return {
        node.node_id
        for node in nodes
        for known in lists or [node.real.cluster.members.membership]
        if node.node_id not in known.configuration.voters
        or known.get(node.node_id).directory_id != node.directory_id
        or not node.real.cluster.members.membership.index
    }


def wait_until_whole(cluster: SimulatedNodes) -> None:
    cluster.links.heal()
    is_whole = cluster.simulation.run_until(
        lambda: cluster.has_settled() and not without_data(cluster), 120.0
    )
    assert is_whole, without_data(cluster)


def empty(cluster: SimulatedNodes, *node_ids: int) -> None:
    for node_id in node_ids:
        cluster.give_new_disk(node_id).start()


def partition_at_random(cluster: SimulatedNodes, rng: random.Random) -> None:
    cluster.links.heal()
    side = rng.sample(list(cluster.nodes), rng.randrange(len(cluster.nodes) // 2 + 1))
    cluster.links.partition(side, [other for other in cluster.nodes if other not in side])


def bootstraps(cluster: SimulatedNodes) -> set[object]:
    return {node.real.cluster.own_membership.log_bootstrap for node in cluster.running()} - {None}


@pytest.mark.parametrize("seed", SEEDS)
def test_no_acknowledged_write_is_lost_while_a_majority_keeps_its_disks(seed: int) -> None:
    cluster, rng = new_cluster(seed)
    simulation = cluster.simulation
    wait_until_whole(cluster)
    first = bootstraps(cluster)
    options = LoadOptions(clients=1, watchers=0, trusts_clocks=False)
    load = Load(simulation, cluster.networks.clients, cluster.endpoints, options)
    load.start()
    for _ in range(12):
        may_lose = (len(cluster.nodes) - 1) // 2
        lost = without_data(cluster)
        victims = rng.sample(list(cluster.nodes), rng.randint(1, may_lose))
        if len(lost.union(victims)) <= may_lose:
            empty(cluster, *victims)
        partition_at_random(cluster, rng)
        simulation.run_for(rng.uniform(0.05, 5.0))
    cluster.links.heal()
    load.stop()
    assert simulation.run_until(lambda: not load.unfinished(), 120.0)
    wait_until_whole(cluster)
    assert bootstraps(cluster) == first
    assert cluster.checkers.emptied
    check_replicas(cluster)
    load.check()


@pytest.mark.parametrize("seed", SEEDS)
def test_without_a_majority_of_the_disks_the_cluster_waits_and_says_why(seed: int) -> None:
    cluster, rng = new_cluster(seed)
    wait_until_whole(cluster)
    first, size = bootstraps(cluster), len(cluster.nodes)
    victims = rng.sample(list(cluster.nodes), rng.randint(size // 2 + 1, size - 1))
    empty(cluster, *victims)
    for _ in range(5):
        partition_at_random(cluster, rng)
        cluster.simulation.run_for(rng.uniform(0.05, 8.0))
    cluster.links.heal()
    cluster.simulation.run_for(15.0)
    assert cluster.leader_or_none() is None
    assert bootstraps(cluster) == first
    for node_id in victims:
        verdict = judge_node(cluster.nodes[node_id].real.status_board.status())
        assert "it has no data, and is waiting for a member id" in verdict.summary


@pytest.mark.parametrize("seed", SEEDS)
def test_a_disk_that_is_lost_during_the_bootstrap_makes_no_second_cluster(seed: int) -> None:
    cluster, rng = new_cluster(seed)
    cluster.simulation.run_for(rng.uniform(0.0, 0.8))
    empty(cluster, rng.choice((1, *cluster.nodes)))
    wait_until_whole(cluster)
    assert len(bootstraps(cluster)) == 1


def test_a_majority_of_the_listed_members_does_not_bootstrap() -> None:
    cluster = SimulatedNodes(Simulation(1), size=3)
    for node_id in (1, 2):
        cluster.nodes[node_id].start()
    cluster.simulation.run_for(30.0)
    assert not bootstraps(cluster)
    cluster.nodes[3].start()
    wait_until_whole(cluster)


def test_initial_members_elect_a_leader_without_the_node_that_has_collected_them() -> None:
    cluster, _ = new_cluster(1, size=3)
    second = cluster.nodes[2]
    assert cluster.simulation.run_until(lambda: second.loop and not second.real.is_enrolling, 9.0)
    cluster.nodes[1].kill()
    cluster.settle()
