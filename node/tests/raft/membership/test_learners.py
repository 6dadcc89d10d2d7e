"""Learners (§4.2.1 of the dissertation) receive the log, but never lead or count for a majority."""

import pytest

from metastore.node.raft.messages import (
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from metastore.node.raft.model import RaftRole, Transition
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server

pytestmark = pytest.mark.usefixtures("storage_mode")


def test_a_learner_starts_no_election() -> None:
    # LearnerElectionTimeout
    server = Server(2, voters=(1,), learners=(2,))
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    assert (server.core.role, server.core.term) == (RaftRole.FOLLOWER, 0)


def learning() -> Network:
    """Returns a network in which node 1 leads and node 2 is a learner."""
    network = Network(*(Server(node, voters=(1,), learners=(2,)) for node in (1, 2)))
    network.campaign(1)
    return network


def test_a_learner_does_not_campaign_even_on_request() -> None:
    # LearnerCampaign
    network = learning()
    network.campaign(2)
    network.send(TimeoutNow(sender=1, to=2, term=1))
    assert network[2].core.role is RaftRole.FOLLOWER
    assert network[1].core.role is RaftRole.LEADER


def test_a_learner_without_heartbeats_keeps_its_leader_id_but_reports_lost_contact() -> None:
    network = learning()
    network.tick(1, 1)
    learner = network[2].core
    assert learner.hears_leader
    network.tick(2, ELECTION_TIMEOUT_TICKS)
    assert (learner.leader_id, learner.hears_leader) == (1, False)
    assert network[1].core.hears_leader
    network.tick(1, 1)
    assert learner.hears_leader


def test_a_learner_grants_votes() -> None:
    # LearnerCanVote: its configuration may be older than its promotion.
    server = Server(2, voters=(1,), learners=(2,))
    server.step(RequestVote(sender=1, to=2, term=2, last_log_index=11, last_log_term=11))
    assert server.read() == [RequestVoteReply(sender=2, to=1, term=2)]
    assert server.voted_for == 1


def test_a_learner_receives_the_log_and_the_commit_index() -> None:
    # LearnerLogReplication
    network = learning()
    network.propose(1)
    network.beat(1)
    assert network[2].log == network[1].log
    assert network[2].core.commit_index == network[1].core.commit_index == 2
    assert network[1].core.raft.tracker.progress[2].match_index == 2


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
        network.pass_ticks(50)
        network[4].core.campaign()
        assert network[4].core.role is RaftRole.FOLLOWER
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
    assert network[1].members == "voters=(1 2) voters_outgoing=(1 2 3 4) learners_next=(4)"
    network.kill(3)
    network.partition((1, 2), (4,))  # the old half needs three of four
    network.try_propose(1, "needs 4")
    network.pass_ticks(5)
    assert not network[1].values
    network.heal()
    network.wait(lambda: network[1].values == ["needs 4"], "with 4 it is decided")
    network.try_change(1, "")
    network.wait(lambda: network[1].members == "voters=(1 2) learners=(4)", "the joint one is left")
