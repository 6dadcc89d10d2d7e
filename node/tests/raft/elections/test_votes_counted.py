"""Repeated votes, repeated vote requests, and votes in a term that has a leader (B1 to B3)."""

import pytest

from metastore.node.raft.messages import AppendEntries, Message, RequestVote
from metastore.node.raft.model import RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server, grant, refuse

pytestmark = pytest.mark.usefixtures("storage_mode")

# B1: repeated answers


def two_of_five_hear_everything_three_times(*, pre_vote: bool) -> Network:
    """Nodes 1 and 2 are separated from the others, and every message arrives three times. Raises
    Broken if both sides elect a leader in the same term."""
    network = Network.as_nodes(5, pre_vote=pre_vote, check_quorum=False)
    for node in (1, 2):
        for other in (3, 4, 5):
            network.cut(node, other)
    network.copies = 3
    network.campaign(1)
    network.campaign(3)
    network.pass_ticks()
    return network


@pytest.mark.parametrize("pre_vote", [False, True], ids=["vote", "pre-vote"])
def test_votes_that_arrive_three_times_are_one_vote(pre_vote: bool) -> None:
    network = two_of_five_hear_everything_three_times(pre_vote=pre_vote)
    assert network[1].core.role is not RaftRole.LEADER
    assert network.leader is network[3]


def test_a_cluster_keeps_its_leader_when_every_message_arrives_twice() -> None:
    network = Network.as_nodes(3)
    network.copies = 2
    for _ in range(5):
        network.decide(100)
        network.pass_ticks(20)
    assert len(network.checks.leaders) == 1


# B2: a repeated request


def test_a_restarted_voter_repeats_its_vote_and_refuses_another_candidate() -> None:
    server = Server(2)
    request = RequestVote(sender=1, to=2, term=1)
    server.step(request)
    server.read()
    server = Server(2, hard_state=server.storage.initial_state()[0])
    other = RequestVote(sender=3, to=2, term=1)
    server.step(request, other)
    assert server.read() == [grant(request), refuse(other)]


# B3: a step down within a term


def a_candidate_yields_and_starts_again() -> list[Message]:
    """Returns the reply of node 3 to a vote request of 2 in term 1.

    Node 3 campaigned in this term, but 1 was elected. Node 3 followed 1 and was then restarted, so
    that it has no leader when the request arrives."""
    server = Server(3)
    server.core.campaign()
    server.read()
    server.step(AppendEntries(sender=1, to=3, term=1))
    server.read()
    assert (server.core.role, server.core.leader_id) == (RaftRole.FOLLOWER, 1)
    server = Server(3, hard_state=server.storage.initial_state()[0])
    server.step(RequestVote(sender=2, to=3, term=1))
    return server.read()


def test_a_candidate_that_becomes_a_follower_grants_no_second_vote_in_its_term() -> None:
    assert a_candidate_yields_and_starts_again() == [refuse(RequestVote(sender=2, to=3, term=1))]
