"""A leader that removes itself (scenario E2). The cluster may need this leader until the other
nodes have the change (§4.2.2).
"""

import pytest

from metastore.node.tests.raft.raft_network import Network

pytestmark = pytest.mark.usefixtures("storage_mode")


def the_leader_alone_has_its_removal() -> Network:
    """Node 1 appends its own removal and restarts before any other node has received it. Node 2 is
    down, and 3 lacks an earlier entry. Therefore only node 1 can be elected."""
    network = Network.bootstrapped()
    network.elect(1)
    network.catch_up()
    network.partition((1, 2))
    network.try_propose(1, "not known to 3")
    network.catch_up(2)
    network.partition()
    network.try_change(1, "r1")
    network.kill(1, 2)
    network.restart(1)
    network.heal()
    network.wait(lambda: network.leader is not None, "somebody leads")
    return network


def test_a_node_with_its_own_uncommitted_removal_in_the_log_can_be_elected() -> None:
    network = the_leader_alone_has_its_removal()
    assert network[1].leads
    network.wait(lambda: not network[1].leads, "the removed leader steps down")
    assert network[1].members == "voters=(2 3)"
    network.restart(2)
    network.wait(lambda: network.leader is not None, "one of the others leads")
    network.catch_up()
    assert network[3].values == ["not known to 3"]
    assert network[3].members == "voters=(2 3)"


def test_the_last_voter_is_never_removed() -> None:
    network = Network.bootstrapped(voters=(1,))
    network.elect(1)
    network.try_change(1, "r1")
    network.pass_ticks(3)
    assert network[1].leads
    assert network[1].members == "voters=(1)"
