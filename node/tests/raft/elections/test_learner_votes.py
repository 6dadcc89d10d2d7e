"""Learners stay learners until they are promoted, which is always possible (scenario E7)."""

import pytest

from metastore.node.raft.model import Transition
from metastore.node.tests.raft.raft_network import Network


@pytest.mark.parametrize("power", [False, True])
def test_a_learner_stays_a_learner_after_restarts_and_isolation_until_it_is_promoted(
    power: bool,
) -> None:
    network = Network.bootstrapped(learners=(4,))
    network.elect(1)
    network.try_change(1, "u4")  # an update changes only records
    network.catch_up()
    for server in network.servers.values():
        server.take_snapshot(trailing=0)
    for _ in range(2):
        network.kill(4, power=power)
        network.restart(4)
        assert network[4].members == "voters=(1 2 3) learners=(4)"
        network.partition((1, 2, 3), (4,))
        term = network[4].core.term
        network.pass_ticks(50)
        network[4].core.campaign()
        assert network[4].core.term == term
        network.heal()
        network.catch_up()
    network.try_change(1, "v4")
    network.wait(lambda: network[4].members == "voters=(1 2 3 4)", "a promotion")
    network.transfer(4)


@pytest.mark.parametrize(
    "way", [["l4"], ["l4", "r4", "l4"], ["l4", "v4", "l4"], ["l4 r3"], ["l4", "v4", "l4 v3", "l4"]]
)
def test_a_learner_can_be_promoted_however_it_became_a_learner(way: list[str]) -> None:
    network = Network.bootstrapped()
    network.add(4)
    network.elect(1)
    network.catch_up()
    for text in way:
        is_joint = " " in text
        network.try_change(
            1, text, transition=Transition.JOINT_IMPLICIT if is_joint else Transition.AUTO
        )
        network.pass_ticks(10)
        network.catch_up()
        network[1].take_snapshot(trailing=0)
        network.pass_ticks(5)
    assert "learners=(4)" in network[1].members
    network.try_change(1, "v4")
    network.catch_up(4)
    network.transfer(4)
    assert "4)" in network[4].members.partition("learners")[0]


def test_a_voter_demoted_by_a_joint_change_counts_until_the_joint_configuration_is_left() -> None:
    network = Network.bootstrapped(voters=(1, 2, 3, 4))
    network.elect(1)
    network.catch_up()
    network.try_change(1, "l4 r3", transition=Transition.JOINT_EXPLICIT)
    network.catch_up()
    assert network[1].members == "voters=(1 2)&&(1 2 3 4) learners_next=(4)"
    network.kill(3)
    network.partition((1, 2), (4,))  # the old half needs three of four
    network.try_propose(1, "needs 4")
    network.pass_ticks(5)
    assert not network[1].values
    network.heal()
    network.wait(lambda: network[1].values == ["needs 4"], "with 4 it is decided")
    network.try_change(1, "")
    network.wait(lambda: network[1].members == "voters=(1 2) learners=(4)", "the joint one is left")
