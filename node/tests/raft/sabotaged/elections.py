"""Functions that each disable one protection of elections, for twin tests. Contains no tests.

Each function takes pytest's `monkeypatch`, and its docstring describes the wrong behaviour.
sabotaged/log.py contains those for the log. sabotaged/members.py contains members that do not
follow their core.
"""

import pytest

from metastore.node.raft import (
    elections,
    leadership,
    raft,
)
from metastore.node.raft import messages as m
from metastore.node.raft.configuration import Tracker
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.raft import Raft
from metastore.node.raft.state import RaftState

Handler = raft.Handler


def handle(
    patch: pytest.MonkeyPatch, message: type[m.Message], handler: Handler, *tables: str
) -> None:
    """Replaces the handler of a message in the named tables, or in all tables."""
    for name in tables or ("FOLLOWER", "CANDIDATE", "LEADER"):
        patch.setitem(getattr(raft, name), message, handler)


# Elections


def silence_on_old_pre_votes(patch: pytest.MonkeyPatch) -> None:
    """Sends no reply to a pre-vote of an earlier term, so the sender never receives the later
    term."""
    on_lower_term = Raft._on_lower_term

    def silent(self: Raft, message: m.Message) -> None:
        if not isinstance(message, m.RequestPreVote):
            on_lower_term(self, message)

    patch.setattr(Raft, "_on_lower_term", silent)


def pre_votes_with_the_voters_term(patch: pytest.MonkeyPatch) -> None:
    """Sends granted pre-votes with the voter's own term instead of the requested term."""

    def grants(state: RaftState, request: elections.AnyVoteRequest) -> None:
        waiting = len(state.messages_after_append)
        elections.on_vote_request(state, request)
        for place, reply in enumerate(state.messages_after_append[waiting:], waiting):
            if isinstance(reply, m.RequestPreVoteReply):
                own = m.RequestPreVoteReply(
                    sender=reply.sender, to=reply.to, term=state.term, rejected=reply.rejected
                )
                state.messages_after_append[place] = own

    handle(patch, m.RequestPreVote, grants)


def leaders_never_step_down(patch: pytest.MonkeyPatch) -> None:
    """Lets a leader go on leading without replies from a quorum. The leases of its followers are
    unchanged.
    """

    def stays(state: RaftState, message: m.CheckQuorum) -> None:
        for progress in state.tracker.progress.values():
            progress.recently_active = True
        leadership.on_check_quorum(state, message)

    handle(patch, m.CheckQuorum, stays, "LEADER")


def heartbeats_leave_the_timer(patch: pytest.MonkeyPatch, node_id: int) -> None:
    """Lets the election timer of this node continue when a heartbeat arrives."""
    heard = raft.FOLLOWER[m.Heartbeat]

    def runs_on(state: RaftState, message: m.Heartbeat) -> None:
        elapsed = state.election_elapsed
        heard(state, message)
        if state.id == node_id:
            state.election_elapsed = elapsed

    handle(patch, m.Heartbeat, runs_on, "FOLLOWER")


def every_answer_is_another_vote(patch: pytest.MonkeyPatch) -> None:
    """Counts a repeated vote as the vote of another node that has not replied yet."""
    record_vote = Tracker.record_vote

    def counts_messages(self: Tracker, node_id: int, granted: bool) -> None:
        missing = sorted(self.configuration.all_voters - self.votes.keys())
        is_repeated = node_id in self.votes and missing
        record_vote(self, missing[0] if is_repeated else node_id, granted)

    patch.setattr(Tracker, "record_vote", counts_messages)


def one_grant_for_each_vote(patch: pytest.MonkeyPatch) -> None:
    """Lets a node that has voted refuse all further requests in that term, even from its own
    candidate.
    """

    def refuses(state: RaftState, request: m.RequestVote) -> None:
        if state.voted_for == request.sender:
            return elections.refuse_vote(state, request)
        elections.on_vote_request(state, request)

    handle(patch, m.RequestVote, refuses)


def stepping_down_frees_the_vote(patch: pytest.MonkeyPatch) -> None:
    """Clears the vote of a node when it becomes a follower."""
    become_follower = RaftState.become_follower

    def forgets(self: RaftState, term: int, leader_id: int) -> None:
        become_follower(self, term, leader_id)
        self.voted_for = NO_NODE

    patch.setattr(RaftState, "become_follower", forgets)
