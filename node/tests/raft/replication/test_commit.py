"""When an entry is committed, in a network and in the function that applies the rule (§5.4.2).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

from collections.abc import Sequence

import pytest

from metastore.node.raft.messages import AppendEntries
from metastore.node.raft.model import HardState, Role
from metastore.node.raft.replication import advance_commit
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.roles import progress_of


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
    assert network[2].core.role is Role.LEADER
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
