"""CheckQuorum and the resulting lease of a leader (§6.2 and §4.2.3 of the dissertation).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

from typing import Any

import pytest

from metastore.node.raft.messages import (
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    RequestPreVote,
    RequestVote,
)
from metastore.node.raft.model import (
    HardState,
    RaftRole,
)
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server
from metastore.node.tests.raft.roles import roles, terms

pytestmark = pytest.mark.usefixtures("storage_mode")


def is_leader(server: Server) -> bool:
    return server.core.role is RaftRole.LEADER


def checked_network(**settings: Any) -> Network:
    """Node 1 leads in term 2, and no follower's lease has expired."""
    network = Network.of(3, check_quorum=True, hard_state=HardState(term=1), **settings)
    network.campaign(1)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.FOLLOWER]
    assert terms(network) == [2, 2, 2]
    return network


def let_lease_expire(server: Server) -> None:
    """The server receives no message for an election timeout, but does not start an election
    yet."""
    server.core.raft.randomized_election_timeout = ELECTION_TIMEOUT_TICKS + 1
    server.tick(ELECTION_TIMEOUT_TICKS)


def test_a_leader_with_replies_from_a_majority_stays_leader() -> None:
    # TestLeaderStepdownWhenQuorumActive
    server = Server(1, check_quorum=True)
    server.elect()
    for _ in range(ELECTION_TIMEOUT_TICKS + 1):
        server.step(HeartbeatReply(sender=2, to=1, term=1))
        server.tick()
    assert server.core.role is RaftRole.LEADER


def test_a_leader_without_replies_steps_down() -> None:
    # TestLeaderStepdownWhenQuorumLost
    server = Server(1, check_quorum=True)
    server.elect()
    server.tick(ELECTION_TIMEOUT_TICKS + 1)
    assert (server.core.role, server.core.term, server.core.leader_id) == (RaftRole.FOLLOWER, 1, 0)


def test_a_reply_counts_for_only_one_quorum_check() -> None:
    server = Server(1, check_quorum=True)
    server.lead()
    server.tick(ELECTION_TIMEOUT_TICKS)
    assert is_leader(server)
    server.tick(ELECTION_TIMEOUT_TICKS)
    assert not is_leader(server)


def test_replies_of_learners_do_not_count_in_the_quorum_check() -> None:
    server = Server(1, voters=(1, 2, 3), learners=(4, 5), check_quorum=True)
    server.elect()
    for _ in range(ELECTION_TIMEOUT_TICKS):
        server.step(*(HeartbeatReply(sender=node, to=1, term=1) for node in (4, 5)))
        server.tick()
    assert server.core.role is RaftRole.FOLLOWER


def test_a_follower_of_an_active_leader_does_not_reply_to_a_candidate() -> None:
    # TestLeaderSupersedingWithCheckQuorum
    network = checked_network()
    network.campaign(3)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.CANDIDATE]
    assert terms(network) == [2, 2, 3]
    let_lease_expire(network[2])
    network.campaign(3)
    assert network[3].core.role is RaftRole.LEADER
    assert network[1].core.role is RaftRole.FOLLOWER


def test_a_candidate_in_a_later_term_deposes_the_leader_and_can_then_be_elected() -> None:
    # TestFreeStuckCandidateWithCheckQuorum
    network = checked_network()
    network.isolate(1)
    for term in (3, 4):
        network.campaign(3)
        assert roles(network)[1:] == [RaftRole.FOLLOWER, RaftRole.CANDIDATE]
        assert terms(network) == [2, 2, term]
    network.heal()
    network.send(Heartbeat(sender=1, to=3, term=2))
    assert (network[1].core.role, network[1].core.term) == (RaftRole.FOLLOWER, 4)
    network.campaign(3)
    assert network[3].core.role is RaftRole.LEADER


def test_without_pre_vote_a_follower_that_timed_out_deposes_the_leader() -> None:
    # TestDisruptiveFollower
    network = checked_network()
    network[3].tick(2 * ELECTION_TIMEOUT_TICKS)
    requests = network[3].read()
    assert {type(message) for message in requests} == {RequestVote}
    network.send(Heartbeat(sender=1, to=3, term=2))
    assert roles(network) == [RaftRole.FOLLOWER, RaftRole.FOLLOWER, RaftRole.CANDIDATE]
    assert terms(network) == [3, 2, 3]


def test_with_pre_vote_a_follower_that_is_behind_does_not_depose_the_leader() -> None:
    # TestDisruptiveFollowerPreVote
    network = checked_network(pre_vote=True)
    network.isolate(3)
    for _ in range(3):
        network.propose(1)
    network.heal()
    network.campaign(3)
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE]
    assert terms(network) == [2, 2, 2]
    network.send(Heartbeat(sender=1, to=3, term=2))
    assert roles(network) == [RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.FOLLOWER]


@pytest.mark.parametrize("pre_vote", [False, True], ids=["vote", "pre-vote"])
def test_a_leadership_transfer_needs_no_pre_vote_and_bypasses_the_lease(pre_vote: bool) -> None:
    # §3.10 of the dissertation: the leader itself requests the transfer
    network = checked_network(pre_vote=pre_vote)
    network.delivered.clear()
    network[1].core.transfer_leadership(2)
    network.settle()
    assert roles(network) == [RaftRole.FOLLOWER, RaftRole.LEADER, RaftRole.FOLLOWER]
    assert terms(network) == [3, 3, 3]
    assert RequestPreVote not in {type(message) for message in network.delivered}
    assert all(m.forced for m in network.delivered if isinstance(m, RequestVote))


@pytest.mark.parametrize("setting", ["check_quorum", "pre_vote"])
def test_a_heartbeat_of_an_earlier_term_is_answered_with_the_current_term(setting: str) -> None:
    # Otherwise a node in a later term that neither starts elections nor follows would be isolated
    # permanently.
    on: dict[str, Any] = {setting: True}
    server = Server(1, hard_state=HardState(term=5), **on)
    server.step(Heartbeat(sender=2, to=1, term=3))
    assert server.read() == [AppendEntriesReply(sender=1, to=2, term=5)]
