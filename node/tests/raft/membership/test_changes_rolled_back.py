"""A membership change is appended but never committed (scenario E4). The tests include cuts,
restarts and truncation.

Only applied changes affect the current configuration. A truncated change never took effect, so no
old configuration has to be restored.
"""

import pytest

from metastore.node.raft.model import EntryType, Transition
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Stage

pytestmark = pytest.mark.usefixtures("storage_mode")

BEFORE = "voters=(1 2 3) learners=(4)"
CHANGES = ["v4", "r3", "l3", "l5", "r4", "v4 r3", "v5 l1 r2"]


def a_change_is_overwritten(text: str, *, restarts: bool) -> Network:
    """Node 1 appends a change that no other node receives. Another leader commits a different
    entry. Then the links of 1 are healed.
    """
    network = Network.bootstrapped(learners=(4,))
    network.elect(1)
    network.catch_up()
    network.partition((2, 3, 4))
    network.try_change(1, text)
    assert network[1].uncommitted()[-1].type is EntryType.CONFIGURATION
    if restarts:
        network.kill(1)
        network.restart(1)
    network.wait(lambda: network[2].leads or network[3].leads, "one of the others leads")
    leader = network[2] if network[2].leads else network[3]
    network.try_propose(leader.id, "instead")
    network.catch_up(2, 3)
    network.heal()
    network.catch_up(1, 2, 3, 4)
    return network


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("text", CHANGES)
def test_an_overwritten_membership_change_has_no_effect_on_the_configuration(
    text: str, restarts: bool
) -> None:
    network = a_change_is_overwritten(text, restarts=restarts)
    assert {network[node].members for node in (1, 2, 3, 4)} == {BEFORE}
    assert all(network[node].values == ["instead"] for node in (1, 2, 3, 4))
    network.kill(1, 2, 3, 4, power=False)
    network.restart(1, 2, 3, 4)
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.catch_up()
    assert {network[node].members for node in (1, 2, 3, 4)} == {BEFORE}


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("stage", list(Stage))
def test_a_membership_change_is_completed_or_discarded_after_its_leader_is_killed(
    stage: Stage, power: bool
) -> None:
    network = Network.bootstrapped(learners=(4,))
    network.elect(1)
    network.catch_up()
    network[1].dies_at = stage
    network.try_change(1, "v4 r3", transition=Transition.JOINT_IMPLICIT)
    network.kill(1, power=power)
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.restart(1)
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.pass_ticks(60)
    network.catch_up()
    assert network[1].members in (BEFORE, "voters=(1 2 4)")
    assert network[1].members == network[2].members == network[4].members


@pytest.mark.parametrize("text", ["v4", "v4 r3"])
def test_a_follower_that_was_killed_starts_with_the_configuration_of_its_last_snapshot(
    text: str,
) -> None:
    network = Network.bootstrapped(learners=(4,))
    network.elect(1)
    network.catch_up()
    for server in network.servers.values():
        server.take_snapshot(trailing=0)
    network.try_change(1, text)
    network.wait(lambda: network[2].members != BEFORE, "a change")
    network.catch_up()
    after = network[2].members
    network.kill(2)
    network.restart(2)
    assert network[2].members == BEFORE
    network.catch_up()
    assert network[2].members == after
