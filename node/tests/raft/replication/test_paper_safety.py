"""The Raft paper, §5.4: what makes a leader's log complete and a commit final."""

from collections.abc import Sequence

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestVote,
    RequestVoteReply,
)
from metastore.node.raft.model import HardState, RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server

pytestmark = pytest.mark.usefixtures("storage_mode")


@pytest.mark.parametrize(("log", "term"), [((1,), 2), ((1, 2), 3)])
def test_a_vote_request_contains_the_last_index_and_term_of_the_candidates_log(
    log: Sequence[int], term: int
) -> None:
    # §5.4.1: The RequestVote RPC includes information about the candidate's log.
    giver = Server(2, log=log)
    server = Server(1)
    server.step(AppendEntries(sender=2, to=1, term=term - 1, entries=tuple(giver.log)))
    server.read()
    server.tick(2 * ELECTION_TIMEOUT_TICKS - 1)
    assert server.read() == [
        RequestVote(sender=1, to=node, term=term, last_log_index=len(log), last_log_term=log[-1])
        for node in (2, 3)
    ]


@pytest.mark.parametrize(
    ("log", "last_term", "last_index", "refused"),
    [
        # same last term
        ((1,), 1, 1, False),
        ((1,), 1, 2, False),
        ((1, 1), 1, 1, True),
        # the candidate's is later
        ((1,), 2, 1, False),
        ((1,), 2, 2, False),
        ((1, 1), 2, 1, False),
        # the voter's is later
        ((2,), 1, 1, True),
        ((2,), 1, 2, True),
        ((2, 2), 1, 1, True),
    ],
)
def test_a_voter_denies_its_vote_if_its_own_log_is_more_up_to_date(
    log: Sequence[int], last_term: int, last_index: int, refused: bool
) -> None:
    # §5.4.1: The voter denies its vote if its own log is more up-to-date than the candidate's.
    server = Server(1, voters=(1, 2), log=log)
    server.step(
        RequestVote(sender=2, to=1, term=3, last_log_term=last_term, last_log_index=last_index)
    )
    assert server.read() == [RequestVoteReply(sender=1, to=2, term=3, rejected=refused)]


@pytest.mark.parametrize(("index", "commit_index"), [(1, 0), (2, 0), (3, 3)])
def test_only_entries_of_the_leaders_term_commit_by_counting_replicas(
    index: int, commit_index: int
) -> None:
    # §5.4.2: Only log entries from the leader's current term are committed by counting replicas;
    # once an entry from the current term has been committed in this way, then all prior entries are
    # committed indirectly.
    server = Server(1, voters=(1, 2), log=(1, 2), hard_state=HardState(term=2))
    server.elect()
    assert server.core.term == 3
    server.core.propose(b"")
    server.read()
    server.step(AppendEntriesReply(sender=2, to=1, term=3, index=index))
    assert server.core.commit_index == commit_index


def test_a_server_that_lacks_an_entry_on_a_majority_is_not_elected() -> None:
    # §5.4.1: a candidate must contact a majority of the cluster in order to be elected, which means
    # that every committed entry must be present in at least one of those servers.
    network = Network.with_logs((1,), (1, 2), (1, 2))
    network.campaign(1)
    network.campaign(1)
    assert network[1].core.role is RaftRole.FOLLOWER
    network.campaign(2)
    assert network[2].core.role is RaftRole.LEADER
    assert network[1].terms == network[3].terms == network[2].terms
