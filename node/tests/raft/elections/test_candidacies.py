"""Allowed role changes, and late replies of a candidate or leader to itself (§5.2).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

import pytest

from metastore.node.raft.messages import Heartbeat, RequestPreVoteReply, RequestVoteReply
from metastore.node.raft.model import HardState, RaftFailed, RaftRole
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.roles import as_leader

pytestmark = pytest.mark.usefixtures("storage_mode")

PRE_VOTE = pytest.mark.parametrize("pre_vote", [False, True], ids=["vote", "pre-vote"])
FOLLOWER, PRE, CANDIDATE, LEADER = (
    RaftRole.FOLLOWER,
    RaftRole.PRE_CANDIDATE,
    RaftRole.CANDIDATE,
    RaftRole.LEADER,
)


@pytest.mark.parametrize(("start", "end"), [(FOLLOWER, LEADER), (LEADER, PRE), (LEADER, CANDIDATE)])
def test_a_role_change_that_raft_does_not_allow_is_a_broken_invariant(
    start: RaftRole, end: RaftRole
) -> None:
    # TestStateTransition; Figure 4
    server = Server(1, voters=(1,))
    server.core.raft.role = start
    with pytest.raises(RaftFailed):
        getattr(server.core.raft, f"become_{end.name.lower()}")()


@PRE_VOTE
def test_a_candidates_own_vote_has_no_effect_after_it_lost_the_election(pre_vote: bool) -> None:
    # TestCandidateSelfVoteAfterLostElection, ...PreVote
    server = Server(1, hard_state=HardState(term=1), pre_vote=pre_vote)
    server.core.campaign()
    ready = server.core.ready()
    server.step(Heartbeat(sender=2, to=1, term=server.core.term))
    assert server.core.role is FOLLOWER
    server.complete(ready)
    assert server.core.role is FOLLOWER
    assert server.core.raft.tracker.tally()[0] == 0


def test_a_candidate_ignores_its_own_late_pre_vote() -> None:
    # TestCandidateDeliversPreCandidateSelfVoteAfterBecomingCandidate
    server = Server(1, pre_vote=True)
    server.core.campaign()
    ready = server.core.ready()
    server.step(*(RequestPreVoteReply(sender=node, to=1, term=1) for node in (2, 3)))
    server.complete(ready)  # delivers the server's own pre-vote
    assert (server.core.role, server.core.raft.tracker.tally()[0]) == (CANDIDATE, 0)
    server.step(RequestVoteReply(sender=2, to=1, term=1))
    assert server.core.role is CANDIDATE
    server.read()  # delivers the server's own vote
    assert server.core.role is LEADER


def test_a_deposed_leaders_acknowledgement_of_its_own_entries_has_no_effect() -> None:
    # TestLeaderMsgAppSelfAckAfterTermChange
    server = Server(1)
    server.lead()
    server.core.propose(b"data")
    ready = server.core.ready()
    server.step(Heartbeat(sender=2, to=1, term=2))
    server.complete(ready)
    assert (server.core.role, server.core.term, server.core.leader_id) == (FOLLOWER, 2, 2)
    assert server.core.commit_index == 1


@PRE_VOTE
def test_a_leader_does_not_campaign(pre_vote: bool) -> None:
    # TestCampaignWhileLeader, TestPreCampaignWhileLeader
    server = as_leader(Server(1, pre_vote=pre_vote))
    term = server.core.term
    server.core.campaign()
    assert server.read() == []
    assert (server.core.role, server.core.term) == (LEADER, term)
