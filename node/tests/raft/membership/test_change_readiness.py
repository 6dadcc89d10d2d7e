"""Tests the reports of a leader before a membership change or a leadership transfer."""

import pytest

from metastore.node.raft.messages import AppendEntriesReply, TimeoutNow
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Transition
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS

pytestmark = pytest.mark.usefixtures("storage_mode")

LEARN_4 = ConfigurationChange((Change(ChangeType.ADD_LEARNER, 4),))


def led() -> Network:
    network = Network.of(3)
    network.campaign(1)
    return network


def test_a_leader_that_has_committed_in_its_term_may_propose_a_change() -> None:
    assert led()[1].core.may_propose_change


def test_a_leader_that_has_committed_nothing_in_its_term_may_not_propose_a_change() -> None:
    network = Network.of(3)
    network.ignore(AppendEntriesReply)
    network.campaign(1)
    assert not network[1].core.may_propose_change


def test_applied_entries_of_earlier_terms_do_not_allow_a_change_proposal() -> None:
    # Node 2 has applied all inherited entries, but node 1 may have a change that node 2 lacks.
    network = led()
    network.filter = lambda m: not (isinstance(m, AppendEntriesReply) and m.to == 2)
    network.campaign(2)
    core = network[2].core
    assert core.last_applied == core.last_index - 1
    assert not core.may_propose_change


def test_no_change_may_be_proposed_while_another_is_pending() -> None:
    network = led()
    network.ignore(AppendEntriesReply)
    network.change(1, LEARN_4)
    assert not network[1].core.may_propose_change
    network.heal()
    network.propose(1)
    assert network[1].core.may_propose_change


def test_no_change_may_be_proposed_in_a_joint_configuration() -> None:
    network = led()
    joint = ConfigurationChange(LEARN_4.changes, Transition.JOINT_EXPLICIT)
    network.change(1, joint)
    assert not network[1].core.may_propose_change
    network.change(1, ConfigurationChange())
    assert network[1].core.may_propose_change


def test_no_change_may_be_proposed_during_a_leadership_transfer() -> None:
    network = led()
    network.ignore(TimeoutNow)
    core = network[1].core
    core.transfer_leadership(2)
    network.settle()
    assert (core.transfer_target, core.may_propose_change) == (2, False)
    network.tick(1, ELECTION_TIMEOUT_TICKS)
    assert (core.transfer_target, core.may_propose_change) == (0, True)


def test_a_leader_returns_the_match_index_of_each_member() -> None:
    network = led()
    network.isolate(3)
    network.propose(1)
    core = network[1].core
    assert [core.match_index_or_none(node) for node in (1, 2, 3, 9)] == [2, 2, 1, None]
