"""When an entry is committed, in a network and in the function that applies the rule (§5.4.2).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

from collections.abc import Sequence
from typing import Any

import pytest

from metastore.node.raft.messages import AppendEntries, AppendEntriesReply, HeartbeatReply
from metastore.node.raft.model import (
    ConfigurationChange,
    Entry,
    HardState,
    RaftRole,
)
from metastore.node.raft.replication import advance_commit, broadcast_append
from metastore.node.tests.raft.change_group import changes
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.roles import progress_of

pytestmark = pytest.mark.usefixtures("storage_mode")


def leader_that_reached_one_of_four() -> Network:
    network = Network.of(5)
    network.campaign(1)
    for node in (3, 4, 5):
        network.cut(1, node)
    network.propose(1)
    network.propose(1)
    assert network[1].core.commit_index == 1
    network.heal()
    return network


def test_entries_of_earlier_terms_commit_only_with_an_entry_of_the_new_leaders_term() -> None:
    # TestCannotCommitWithoutNewTermEntry; §5.4.2
    network = leader_that_reached_one_of_four()
    network.ignore(AppendEntries)
    network.campaign(2)
    assert network[2].core.role is RaftRole.LEADER
    assert network[2].core.commit_index == 1
    network.heal()
    network.beat(2)
    network.propose(2)
    assert network[2].core.commit_index == 5


def test_the_empty_entry_of_a_new_leader_commits_the_old_ones() -> None:
    # TestCommitWithoutNewTermEntry; §8
    network = leader_that_reached_one_of_four()
    network.campaign(2)
    assert {server.core.commit_index for server in network.servers.values()} == {4}


@pytest.mark.parametrize(
    ("match", "log", "term", "commit"),
    [
        ((1,), (1,), 1, 1),
        ((1,), (1,), 2, 0),
        ((2,), (1, 2), 2, 2),
        ((1,), (2,), 2, 1),
        # odd
        ((2, 1, 1), (1, 2), 1, 1),
        ((2, 1, 1), (1, 1), 2, 0),
        ((2, 1, 2), (1, 2), 2, 2),
        ((2, 1, 2), (1, 1), 2, 0),
        # even
        ((2, 1, 1, 1), (1, 2), 1, 1),
        ((2, 1, 1, 1), (1, 1), 2, 0),
        ((2, 1, 1, 2), (1, 2), 1, 1),
        ((2, 1, 1, 2), (1, 1), 2, 0),
        ((2, 1, 2, 2), (1, 2), 2, 2),
        ((2, 1, 2, 2), (1, 1), 2, 0),
    ],
)
def test_a_commit_needs_a_majority_and_an_entry_of_the_present_term(
    match: Sequence[int], log: Sequence[int], term: int, commit: int
) -> None:
    # TestCommit; §5.3, §5.4.2
    voters = range(1, len(match) + 1)
    server = Server(1, voters=voters, log=log, hard_state=HardState(term=term))
    for node, index in zip(voters, match, strict=True):
        progress = progress_of(server, node)
        progress.match_index, progress.next_index = index, index + 1
    assert advance_commit(server.core.raft) is (commit > 0)
    assert server.core.commit_index == commit


# C4


def an_answer_of_an_earlier_term(index: int = 3, term: int = 1) -> Server:
    """Returns a leader that receives an old acknowledgement.

    Node 1 leads in term 3 with entries 1 to 3 of term 1. Node 2 acknowledged these entries in term
    1 and later replaced them by those of another leader. The reply of term 1 arrives only now.
    """
    leader = Server(1, log=[1, 1, 1], hard_state=HardState(2, 0, 0))
    leader.elect()
    assert leader.core.term == 3
    leader.step(AppendEntriesReply(sender=2, to=1, term=term, index=index))
    return leader


def test_a_leader_ignores_acknowledgements_from_its_own_earlier_term() -> None:
    assert progress_of(an_answer_of_an_earlier_term(), 2).match_index == 0


def test_a_leader_ignores_acknowledgements_beyond_its_own_log() -> None:
    leader = an_answer_of_an_earlier_term(index=5, term=3)
    assert progress_of(leader, 2).match_index == 0


def test_a_heartbeat_reply_acknowledges_no_entry() -> None:
    # Unlike an acknowledgement, this reply does not wait for the follower's disk.
    leader = Server(1, voters=(1, 2, 3))
    leader.lead()
    leader.core.propose(b"sent")
    leader.read()
    leader.step(HeartbeatReply(sender=2, to=1, term=leader.core.term))
    assert (progress_of(leader, 2).match_index, leader.core.commit_index) == (1, 1)


def the_same_entry_written_over_and_back() -> Server:
    """Returns a server that writes entry 1 three times.

    The first version is being written when a leader of term 2 replaces it. The leader of term 3
    restores the first version. The first write completes and the entry is reported as committed.
    Then the second write completes.
    """
    server = Server(2, slow_storage=True)
    first, other = Entry(1, 1, data=b"first"), Entry(2, 1, data=b"other")
    for sender, term, entry in ((1, 1, first), (3, 2, other), (1, 3, first)):
        server.step(AppendEntries(sender=sender, to=2, term=term, entries=(entry,)))
        server.read()
    assert len(server.appends) == 3
    server.write(1)
    server.step(
        AppendEntries(sender=1, to=2, term=3, prev_log_index=1, prev_log_term=1, commit_index=1)
    )
    server.read()
    return server


def test_a_late_write_of_an_overwritten_entry_does_not_make_the_restored_entry_durable() -> None:
    server = the_same_entry_written_over_and_back()
    assert not server.applies
    server.settle()
    assert server.applied == server.log == [Entry(1, 1, data=b"first")]


# C6


def without_step_down(**settings: Any) -> dict[str, Any]:
    return {"step_down_on_removal": False, "check_quorum": False, **settings}


def a_leader_that_is_no_voter(text: str) -> Network:
    """Returns a network of 1 to 4 whose leader 1 is not a voter.

    Node 1 was removed or became a learner, and still leads. The links to 3 and 4 are then cut, so
    that only node 2 can acknowledge. This is no majority of 2, 3 and 4. A new entry is proposed.
    """
    network = Network.of(4, **without_step_down())
    network.campaign(1)
    network.change(1, ConfigurationChange(tuple(changes(text))))
    assert network[1].core.role is RaftRole.LEADER
    network.isolate(3)
    network.isolate(4)
    if text.startswith("l"):
        network.propose(1, b"of a leader that is no voter")
    # The leader accepts no proposals, but one may have been in progress when the leader was
    # removed.
    else:
        network[1].core.raft.append_own((Entry(0, 0),))
        broadcast_append(network[1].core.raft)
        network.settle()
    return network


@pytest.mark.parametrize("text", ["r1", "l1"])
def test_a_leader_that_is_not_a_voter_does_not_count_its_own_entries(text: str) -> None:
    leader = a_leader_that_is_no_voter(text)[1].core
    assert leader.commit_index == leader.last_index - 1
