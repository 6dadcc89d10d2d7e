"""PreVote, and clusters that migrate to it (§9.6 of the dissertation).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

import pytest
from msgspec.structs import replace

from metastore.node.raft.messages import Heartbeat, RequestPreVote, RequestPreVoteReply
from metastore.node.raft.model import HardState, RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.roles import roles, terms

pytestmark = pytest.mark.usefixtures("storage_mode")

IN_TERM_1 = HardState(term=1)


def test_a_server_that_missed_two_terms_takes_part_in_the_next_election() -> None:
    # TestNodeWithSmallerTermCanCompleteElection
    network = Network.of(3, pre_vote=True, hard_state=IN_TERM_1)
    network.cut(1, 3)
    network.cut(2, 3)
    network.campaign(1)
    network.campaign(3)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE]
    network.campaign(2)
    assert roles(network) == [RaftRole.FOLLOWER, RaftRole.LEADER, RaftRole.PRE_CANDIDATE]
    assert terms(network) == [3, 3, 1]
    network.heal()
    network.isolate(2)
    network.campaign(3)
    network.campaign(1)
    assert RaftRole.LEADER in (network[1].core.role, network[3].core.role)


def test_two_candidates_that_both_passed_the_pre_vote_split_the_vote_and_try_again() -> None:
    # TestPreVoteWithSplitVote; §5.2
    network = Network.of(3, pre_vote=True, hard_state=IN_TERM_1)
    network.campaign(1)
    network.isolate(1)
    for node in (2, 3):
        network[node].core.campaign()
    network.settle()
    assert roles(network)[1:] == [RaftRole.CANDIDATE, RaftRole.CANDIDATE]
    assert terms(network)[1:] == [3, 3]
    network.campaign(2)
    assert roles(network)[1:] == [RaftRole.LEADER, RaftRole.FOLLOWER]
    assert terms(network)[1:] == [4, 4]


def test_followers_that_lost_their_leader_elect_another_in_spite_of_their_leases() -> None:
    # TestPreVoteWithCheckQuorum
    network = Network.of(3, pre_vote=True, check_quorum=True, hard_state=IN_TERM_1)
    network.campaign(1)
    network.isolate(1)
    network.campaign(3)
    network.campaign(2)
    assert roles(network)[1:] == [RaftRole.LEADER, RaftRole.FOLLOWER]


def migrating_cluster() -> Network:
    """Nodes 1 (the leader) and 2 use PreVote and are in term 2. Node 3 has just been switched to
    PreVote. Before, it campaigned twice while it was isolated. Therefore it has a later term and a
    shorter log."""
    network = Network(
        Server(1, pre_vote=True, hard_state=IN_TERM_1),
        Server(2, pre_vote=True, hard_state=IN_TERM_1),
        Server(3, pre_vote=False, hard_state=IN_TERM_1),
    )
    network.campaign(1)
    network.isolate(3)
    network.propose(1)
    network.campaign(3)
    network.campaign(3)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.CANDIDATE]
    assert terms(network) == [2, 2, 4]
    migrated = network[3].core.raft
    migrated.config = replace(migrated.config, pre_vote=True)
    network.heal()
    return network


def test_a_cluster_that_migrates_to_pre_vote_can_elect_a_leader() -> None:
    # TestPreVoteMigrationCanCompleteElection
    network = migrating_cluster()
    network.isolate(1)
    network.campaign(3)
    network.campaign(2)
    assert roles(network)[1:] == [RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE]
    network.campaign(3)
    network.campaign(2)
    assert RaftRole.LEADER in roles(network)[1:]


def test_a_heartbeat_to_a_pre_candidate_of_a_later_term_deposes_the_leader() -> None:
    # TestPreVoteMigrationWithFreeStuckPreCandidate
    network = migrating_cluster()
    for _ in range(2):
        network.campaign(3)
        assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE]
        assert terms(network) == [2, 2, 4]
    network.send(Heartbeat(sender=1, to=3, term=2))
    assert (network[1].core.role, network[1].core.term) == (RaftRole.FOLLOWER, 4)


def test_a_pre_vote_request_of_an_earlier_term_is_refused_with_the_present_term() -> None:
    # The sender receives the current term from this reply. Without it, a migration can deadlock.
    server = Server(1, hard_state=HardState(term=4), pre_vote=True)
    server.step(RequestPreVote(sender=2, to=1, term=3, last_log_term=2, last_log_index=9))
    assert server.read() == [RequestPreVoteReply(sender=1, to=2, term=4, rejected=True)]
