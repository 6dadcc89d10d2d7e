"""Elections in a network of servers, with and without PreVote (§5.2 and §5.4.1 of the paper).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

import contextlib
from collections.abc import Sequence

import pytest

from metastore.node.raft.messages import (
    RequestPreVote,
    RequestPreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from metastore.node.raft.model import Entry, HardState, ProposalDropped, RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.roles import put_in_role, roles, terms

pytestmark = pytest.mark.usefixtures("storage_mode")

PRE_VOTE = pytest.mark.parametrize("pre_vote", [False, True], ids=["vote", "pre-vote"])
LIVE: tuple[int, ...] = ()
HOLE = None


def last_indexes(network: Network) -> list[int]:
    return [server.core.last_index for server in network.servers.values()]


@PRE_VOTE
@pytest.mark.parametrize(
    ("logs", "role", "term"),
    [
        ((LIVE, LIVE, LIVE), RaftRole.LEADER, 1),
        ((LIVE, LIVE, HOLE), RaftRole.LEADER, 1),
        ((LIVE, HOLE, HOLE), RaftRole.CANDIDATE, 1),
        ((LIVE, HOLE, HOLE, LIVE), RaftRole.CANDIDATE, 1),
        ((LIVE, HOLE, HOLE, LIVE, LIVE), RaftRole.LEADER, 1),
        # three logs are more up to date than the candidate's
        ((LIVE, (1,), (1,), (1, 1), LIVE), RaftRole.FOLLOWER, 1),
    ],
)
def test_a_candidate_that_reaches_a_majority_is_elected(
    logs: Sequence[Sequence[int] | None], role: RaftRole, term: int, pre_vote: bool
) -> None:
    # TestLeaderElection, TestLeaderElectionPreVote; §5.2
    network = Network.with_logs(*logs, pre_vote=pre_vote)
    network.campaign(1)
    if pre_vote and role is RaftRole.CANDIDATE:
        role, term = RaftRole.PRE_CANDIDATE, 0
    assert (network[1].core.role, network[1].core.term) == (role, term)


@PRE_VOTE
def test_a_new_leader_overwrites_an_uncommitted_newer_entry_that_it_lacks(
    pre_vote: bool,
) -> None:
    # TestLeaderElectionOverwriteNewerLogs, ...PreVote; §5.3
    voters = range(1, 6)
    voted = HardState(term=2, voted_for=3)
    network = Network(
        Server(1, voters=voters, log=(1,), pre_vote=pre_vote),
        Server(2, voters=voters, log=(1,), pre_vote=pre_vote),
        Server(3, voters=voters, log=(2,), pre_vote=pre_vote),
        Server(4, voters=voters, hard_state=voted, pre_vote=pre_vote),
        Server(5, voters=voters, hard_state=voted, pre_vote=pre_vote),
    )
    network.campaign(1)  # receives term 2
    assert (network[1].core.role, network[1].core.term) == (RaftRole.FOLLOWER, 2)
    network.campaign(1)
    assert (network[1].core.role, network[1].core.term) == (RaftRole.LEADER, 3)
    assert [server.terms for server in network.servers.values()] == [[1, 3]] * 5


@pytest.mark.parametrize("role", list(RaftRole))
def test_a_server_in_any_role_grants_its_vote_in_a_later_term(role: RaftRole) -> None:
    # TestVoteFromAnyState; §5.1
    server = put_in_role(Server(1, hard_state=HardState(term=1)), role)
    term = server.core.term + 1
    server.step(RequestVote(sender=2, to=1, term=term, last_log_term=term, last_log_index=42))
    assert server.read()[-1] == RequestVoteReply(sender=1, to=2, term=term)
    assert (server.core.role, server.core.term, server.voted_for) == (RaftRole.FOLLOWER, term, 2)


@pytest.mark.parametrize("role", list(RaftRole))
def test_a_pre_vote_is_granted_in_any_role_and_changes_nothing(role: RaftRole) -> None:
    # TestPreVoteFromAnyState; §9.6 of the dissertation
    server = put_in_role(Server(1, hard_state=HardState(term=1)), role)
    server.read()
    before = (server.core.role, server.core.term, server.voted_for)
    term = server.core.term + 1
    server.step(RequestPreVote(sender=2, to=1, term=term, last_log_term=term, last_log_index=42))
    assert server.read()[-1] == RequestPreVoteReply(sender=1, to=2, term=term)
    assert (server.core.role, server.core.term, server.voted_for) == before


def duel(pre_vote: bool) -> Network:
    """Nodes 1 and 3 campaign while the link between them is cut, and 1 wins. Then the link is
    healed, and 3 campaigns again."""
    network = Network.of(3, pre_vote=pre_vote)
    network.cut(1, 3)
    network.campaign(1)
    network.campaign(3)
    assert roles(network)[0] is RaftRole.LEADER
    assert roles(network)[2] is (RaftRole.FOLLOWER if pre_vote else RaftRole.CANDIDATE)
    network.heal()
    network.campaign(3)
    return network


def test_a_candidate_that_cannot_win_still_deposes_the_leader_without_pre_vote() -> None:
    # TestDuelingCandidates
    network = duel(pre_vote=False)
    assert roles(network) == [RaftRole.FOLLOWER] * 3
    assert terms(network) == [2, 2, 2]
    assert last_indexes(network) == [1, 1, 0]


def test_a_pre_candidate_that_cannot_win_does_not_depose_the_leader() -> None:
    # TestDuelingPreCandidates; §9.6 of the dissertation
    network = duel(pre_vote=True)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.FOLLOWER]
    assert terms(network) == [1, 1, 1]
    assert last_indexes(network) == [1, 1, 0]


@PRE_VOTE
@pytest.mark.parametrize(
    ("role", "last_index", "last_term", "voted_for", "refused"),
    [
        *((RaftRole.FOLLOWER, index, term, 0, term < 3) for index in (0, 1) for term in range(4)),
        *((RaftRole.FOLLOWER, index, term, 0, term < 2) for index in (2, 3) for term in range(4)),
        (RaftRole.FOLLOWER, 3, 2, 2, False),
        (RaftRole.FOLLOWER, 3, 2, 1, True),
        (RaftRole.LEADER, 3, 3, 1, True),
        (RaftRole.PRE_CANDIDATE, 3, 3, 1, True),
        (RaftRole.CANDIDATE, 3, 3, 1, True),
    ],
)
def test_a_vote_depends_on_the_logs_and_on_an_earlier_vote(
    role: RaftRole, last_index: int, last_term: int, voted_for: int, refused: bool, pre_vote: bool
) -> None:
    # TestRecvMsgVote, TestRecvMsgPreVote; §5.2, §5.4.1: own log [2, 2], request at the own term
    term = max(2, last_term)
    if role in (RaftRole.LEADER, RaftRole.CANDIDATE):
        hard_state = HardState(term=term - 1)
    else:
        hard_state = HardState(term=term, voted_for=voted_for)
    server = put_in_role(Server(1, log=(2, 2), hard_state=hard_state), role)
    server.read()
    assert (server.core.term, server.voted_for) == (term, voted_for)
    request_class = RequestPreVote if pre_vote else RequestVote
    reply_class = RequestPreVoteReply if pre_vote else RequestVoteReply
    server.step(
        request_class(sender=2, to=1, term=term, last_log_term=last_term, last_log_index=last_index)
    )
    assert server.read() == [reply_class(sender=1, to=2, term=term, rejected=refused)]


@PRE_VOTE
@pytest.mark.parametrize(
    ("size", "holes", "succeeds"),
    [
        (3, (), True),
        (3, (3,), True),
        (3, (2, 3), False),
        (4, (2, 3), False),
        (5, (2, 3), True),
    ],
)
def test_a_proposal_needs_a_leader(
    size: int, holes: Sequence[int], succeeds: bool, pre_vote: bool
) -> None:
    # TestProposal: without a leader every log stays empty
    network = Network.of(size, holes=holes, pre_vote=pre_vote)
    network.campaign(1)
    with contextlib.nullcontext() if succeeds else pytest.raises(ProposalDropped):
        network.propose(1)
    expected = [Entry(1, 1), Entry(1, 2, data=b"somedata")] if succeeds else []
    assert all(server.log == expected for server in network.servers.values())
