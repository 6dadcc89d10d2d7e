"""Learners (§4.2.1 of the dissertation) receive the log, but never lead or count for a majority."""

from metastore.node.raft.messages import (
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from metastore.node.raft.model import Role
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server


def test_a_learner_starts_no_election() -> None:
    # LearnerElectionTimeout
    server = Server(2, voters=(1,), learners=(2,))
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    assert (server.core.role, server.core.term) == (Role.FOLLOWER, 0)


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
    assert network[2].core.role is Role.FOLLOWER
    assert network[1].core.role is Role.LEADER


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
