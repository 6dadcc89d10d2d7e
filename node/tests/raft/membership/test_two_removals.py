"""Two voters are removed at once, through a joint configuration in which both halves must agree
(§6).
"""

from metastore.node.raft.model import Transition
from metastore.node.tests.raft.raft_network import Network


def only_the_leader_has_applied_it() -> Network:
    """Node 1 of 1 to 5 removes 4 and 5. Node 3 has the change but no information about its commit.
    Then 1 and 2 are separated from the other nodes, which start elections.
    """
    network = Network.bootstrapped(voters=(1, 2, 3, 4, 5))
    network.elect(1)
    network.catch_up()
    network.partition((1, 2, 3), (4, 5))
    network.try_change(1, "r4 r5", transition=Transition.JOINT_IMPLICIT)
    network.wait(lambda: network[1].members != "voters=(1 2 3 4 5)", "the change")
    network.partition((1, 2), (3, 4, 5))
    network.try_propose(1, "of two of three")
    network.pass_ticks(60)
    return network


def test_the_old_majority_still_counts_until_the_joint_configuration_is_left() -> None:
    network = only_the_leader_has_applied_it()
    assert not network[1].values
    network.heal()
    network.wait(lambda: network[3].members == "voters=(1 2 3)", "it is left")
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.catch_up(1, 2, 3)
