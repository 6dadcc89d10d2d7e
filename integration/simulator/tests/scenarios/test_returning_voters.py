"""A voter returns after the members have changed, and the cluster has no quorum without it."""

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation


def without_node_3(size: int) -> SimulatedNodes:
    cluster = SimulatedNodes(Simulation(1), size=size)
    cluster.start()
    cluster.settle()
    cluster.nodes[3].kill()
    return cluster


@pytest.mark.parametrize("size", [3, 5], ids=["added", "new disks"])
def test_a_returning_voter_elects_a_voter_that_its_member_list_lacks(size: int) -> None:
    cluster = without_node_3(size)
    for node_id in (4, 5):
        if node_id in cluster.nodes:
            cluster.give_new_disk(node_id).start()
        else:
            cluster.join(node_id)
        cluster.simulation.run_for(8.0)
    for node_id in (1, 2):
        cluster.nodes[node_id].kill()
    cluster.simulation.run_for(3.0)
    cluster.nodes[3].start()
    cluster.settle(10.0)


@pytest.mark.parametrize("is_replaced", [True, False], ids=["replaced", "control"])
def test_a_returning_voter_forms_no_majority_with_a_replaced_disk(is_replaced: bool) -> None:
    """The nodes 3, 4 and 5 elect a leader, unless node 4 comes back with its former disk."""
    cluster = without_node_3(5)
    fourth = cluster.nodes[4]
    fourth.kill()
    replaced = fourth.disk, fourth.identity
    cluster.give_new_disk(4).start()
    cluster.simulation.run_for(8.0)
    for node_id in (1, 2, 4):
        cluster.nodes[node_id].kill()
    if is_replaced:
        fourth.disk, fourth.identity = replaced
        cluster.checkers.forget_disk(4)
    cluster.simulation.run_for(3.0)
    fourth.start()
    cluster.nodes[3].start()
    has_leader = cluster.simulation.run_until(lambda: cluster.leader_or_none() is not None, 15.0)
    assert has_leader is not is_replaced
