"""Membership changes of two successive leaders cannot create two majorities (scenario E1).

In the known counter-example, a leader appends a change that reaches one voter. A leader of a later
term appends another change before it has committed an entry of its own term. Each uses the
configuration in its own log, and both commit without each other. MetaStore has three protections. A
change takes effect only when it is applied. A leader appends a change only after it has applied all
inherited entries and the previous change. No node starts an election while its log has a committed
change that it has not applied.
"""

from typing import Any

import pytest

from metastore.node.raft.model import RaftRole
from metastore.node.tests.raft.raft_checks import LOST, Broken
from metastore.node.tests.raft.raft_network import Network

pytestmark = pytest.mark.usefixtures("storage_mode")


def two_leaders_add_a_member_each() -> Network:
    """Nodes 1 to 4 are the members, and two leaders each add one.

    Node 1 adds 5 and reaches only that node. Node 2 wins an election with the vote of 4, which
    receives nothing afterwards. Node 2 adds 6 before it has committed an entry of its term. Then 5
    starts elections with 1 and 4.
    """
    network = Network.bootstrapped(voters=(1, 2, 3, 4), check_quorum=False, pre_vote=False)
    network.add(5)
    network.add(6)
    network.elect(1)
    network.catch_up()
    network.partition((1, 5), (2, 3, 4, 6))
    network.try_change(1, "v5")
    network.pass_ticks(5)
    network[2].core.campaign()
    network.wait(lambda: network[2].leads, "an election")
    network.partition((1, 5), (2, 3, 6))
    network.try_change(2, "v6")
    network.try_propose(2, "of the second leader")
    network.pass_ticks(5)
    network.partition((1, 4, 5), (2, 3, 6))
    network[4].core.raft.randomized_election_timeout = 100
    for _ in range(2):  # its first term is that of the second leader
        network[5].core.campaign()
        network.pass_ticks(5)
    network.try_propose(5, "of the first leader's side")
    network.pass_ticks(5)
    return network


def test_a_voter_added_by_an_old_leader_does_not_count_before_the_change_is_applied() -> None:
    network = two_leaders_add_a_member_each()
    assert not network[5].values
    network.heal()
    network.catch_up()
    assert network[1].members in ("voters=(1 2 3 4 5)", "voters=(1 2 3 4 6)")


def a_leader_that_does_not_wait(**settings: Any) -> Network:
    """Node 1 adds 4 and then 5 without waiting.

    Node 2 has both changes in its log but no information about their commit. Nodes 1, 4 and 5
    commit an entry. Then 2 starts an election with 3.
    """
    network = Network.bootstrapped(check_quorum=False, **settings)
    network.add(4)
    network.add(5)
    network.elect(1)
    network.catch_up()
    network.drop(1, 3)
    network.drop(2, 1)
    network.try_change(1, "v4")
    network.try_change(1, "v5")
    network.pass_ticks(3)
    network.partition((1, 3))
    network.pass_ticks(10)
    network.partition((1, 4, 5), (2, 3))
    network.try_propose(1, "decided by three of five")
    network.pass_ticks(5)
    network[2].core.campaign()
    network.pass_ticks(10)
    return network


def test_twin_two_pending_membership_changes_at_once_lose_a_committed_entry() -> None:
    # The leader appends the second change before it has applied the first one.
    with pytest.raises(Broken, match=LOST):
        a_leader_that_does_not_wait(disable_change_validation=True)


def test_a_leader_does_not_append_a_second_change_before_the_first_is_applied() -> None:
    network = a_leader_that_does_not_wait()
    assert network[1].members == "voters=(1 2 3 4)"
    assert not network[1].values
    assert network.checks.changes_of_one_log_max == 1


def a_restart_with_a_change_to_apply() -> Network:
    """Both changes are committed and in the log of node 1, which restarts with an older snapshot.

    Node 4 leads and commits an entry with 3 and 5. Then 1 starts elections with 2.
    """
    network = Network.bootstrapped(check_quorum=False)
    network.add(4)
    network.add(5)
    network.elect(1)
    network.catch_up()
    network.partition((1, 2, 4, 5))
    network.try_change(1, "v4")
    network.catch_up(2, 4)
    network.try_change(1, "v5")
    network.catch_up(2, 4, 5)
    network.kill(1)
    network.partition((3, 4, 5))
    network.elect(4)
    network.try_propose(4, "decided by three of five")
    network.catch_up(3, 5)
    network.restart(1)
    network[1].core.campaign()  # before its first work, which applies the change
    assert network[1].core.role is RaftRole.FOLLOWER
    network.partition((3, 4, 5), (1, 2))
    network.pass_ticks(60)
    return network


def test_a_restarted_node_with_unapplied_changes_does_not_win_an_election() -> None:
    network = a_restart_with_a_change_to_apply()
    assert not network[1].leads
    assert network[4].values == ["decided by three of five"]
