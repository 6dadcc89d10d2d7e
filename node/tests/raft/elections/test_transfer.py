"""Transfers of leadership (§3.10 of the dissertation): possible targets, and when the leader gives
up.
"""

from typing import Any

import pytest

from metastore.node.raft.messages import (
    AppendEntriesReply,
    InstallSnapshot,
    RequestVoteReply,
    TimeoutNow,
    TransferLeadership,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    ProposalDropped,
    RaftRole,
    Transition,
)
from metastore.node.raft.progress import ProgressState
from metastore.node.tests.raft.log_builder import create_snapshot
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server

pytestmark = pytest.mark.usefixtures("storage_mode")


def elected(**settings: Any) -> Network:
    """Returns three nodes, of which 1 leads."""
    network = Network.of(3, **settings)
    network.campaign(1)
    assert network[1].core.role is RaftRole.LEADER
    return network


def transfer(network: Network, to: int, *, asked_at: int = 1) -> None:
    network[asked_at].core.transfer_leadership(to)
    network.settle()


def target(network: Network) -> int:
    return network[1].core.raft.transfer_target


def is_led_by(network: Network, leader: int) -> bool:
    """Returns whether node 1 has this leader and no pending transfer."""
    core = network[1].core
    role = RaftRole.LEADER if leader == 1 else RaftRole.FOLLOWER
    return (core.role, core.leader_id, target(network)) == (role, leader, 0)


SETTINGS = [
    pytest.param({}, id="plain"),
    pytest.param({"check_quorum": True}, id="check quorum"),
    pytest.param({"pre_vote": True}, id="pre-vote"),
    pytest.param({"pre_vote": True, "check_quorum": True}, id="both"),
]


@pytest.mark.parametrize("settings", SETTINGS)
def test_leadership_is_transferred_to_an_up_to_date_follower_and_back(
    settings: dict[str, Any],
) -> None:
    # LeaderTransferToUpToDateNode, LeaderTransferWithCheckQuorum. The original has no test with
    # PreVote. No clock advances here, so the lease of the old leader is always valid and must be
    # bypassed.
    network = elected(**settings)
    transfer(network, 2)
    assert is_led_by(network, 2)
    network.propose(1)
    transfer(network, 1, asked_at=2)
    assert is_led_by(network, 1)


@pytest.mark.parametrize("settings", SETTINGS)
def test_a_follower_forwards_a_transfer_request_to_the_leader(settings: dict[str, Any]) -> None:
    # LeaderTransferToUpToDateNodeFromFollower
    network = elected(**settings)
    transfer(network, 2, asked_at=2)
    assert is_led_by(network, 2)
    network.propose(1)
    transfer(network, 1, asked_at=1)
    assert is_led_by(network, 1)


@pytest.mark.parametrize("settings", SETTINGS)
def test_a_transfer_target_that_is_behind_catches_up_before_it_leads(
    settings: dict[str, Any],
) -> None:
    # LeaderTransferToSlowFollower
    network = elected(**settings)
    network.isolate(3)
    network.propose(1)
    network.heal()
    assert network[1].core.raft.tracker.progress[3].match_index == 1
    transfer(network, 3)
    assert is_led_by(network, 3)
    assert len(network[3].data) == 1


def test_a_transfer_target_that_needs_a_snapshot_leads_only_after_confirming_it() -> None:
    # LeaderTransferAfterSnapshot
    network = elected()
    network.isolate(3)
    network.propose(1)
    leader = network[1]
    create_snapshot(leader.storage, 2, ConfigurationState(voters=(1, 2, 3)))
    leader.storage.compact(2)
    network.heal()
    held: list[AppendEntriesReply] = []

    def hold(message: object) -> bool:
        if not isinstance(message, AppendEntriesReply) or message.sender != 3 or message.rejected:
            return True
        held.append(message)
        return False

    network.filter = hold
    transfer(network, 3)
    assert any(isinstance(message, InstallSnapshot) for message in network.delivered)
    assert (leader.core.role, target(network)) == (RaftRole.LEADER, 3)
    assert leader.core.raft.tracker.progress[3].state is ProgressState.SNAPSHOT
    assert network[3].core.last_applied == 2
    network.filter = lambda message: True
    network.send(*held)
    assert is_led_by(network, 3)


@pytest.mark.parametrize("to", [1, 4])
def test_a_transfer_to_the_leader_itself_or_to_an_unknown_node_has_no_effect(to: int) -> None:
    # LeaderTransferToSelf, LeaderTransferToNonExistingNode
    network = elected()
    transfer(network, to)
    assert is_led_by(network, 1)


def test_a_transfer_to_a_learner_changes_nothing() -> None:
    network = Network(*(Server(node, voters=(1, 2), learners=(3,)) for node in (1, 2, 3)))
    network.campaign(1)
    transfer(network, 3)
    assert is_led_by(network, 1)
    assert not any(isinstance(message, TimeoutNow) for message in network.delivered)


def test_without_a_leader_a_transfer_request_is_dropped() -> None:
    server = Server(1)
    server.core.transfer_leadership(2)
    assert server.read() == []
    assert server.core.raft.drops == {"no leader to ask for a transfer": 1}


@pytest.mark.parametrize("settings", SETTINGS)
def test_a_transfer_is_given_up_after_an_election_timeout(settings: dict[str, Any]) -> None:
    # LeaderTransferTimeout
    network = elected(**settings)
    network.isolate(3)
    transfer(network, 3)
    assert target(network) == 3
    network.tick(1)
    assert target(network) == 3
    network.tick(1, ELECTION_TIMEOUT_TICKS - 1)
    assert is_led_by(network, 1)
    network.propose(1)


def test_a_transfer_ends_one_election_timeout_after_its_request() -> None:
    network = elected()
    network.tick(1, ELECTION_TIMEOUT_TICKS - 1)
    network.isolate(3)
    transfer(network, 3)
    network.tick(1, ELECTION_TIMEOUT_TICKS - 1)
    assert target(network) == 3
    network.tick(1)
    assert target(network) == 0


def test_no_proposal_is_taken_while_a_transfer_is_pending() -> None:
    # LeaderTransferIgnoreProposal. §3.10, step 1: the leader stops accepting new requests.
    network = elected()
    network.isolate(3)
    transfer(network, 3)
    with pytest.raises(ProposalDropped):
        network.propose(1)
    assert network[1].core.raft.tracker.progress[1].match_index == 1
    assert network[1].core.last_index == 1


def test_a_vote_of_a_higher_term_ends_a_pending_transfer() -> None:
    # LeaderTransferReceiveHigherTermVote
    network = elected()
    network.isolate(3)
    transfer(network, 3)
    network.campaign(2)
    assert is_led_by(network, 2)


def test_a_transfer_to_a_node_that_is_removed_is_given_up() -> None:
    # LeaderTransferRemoveNode
    network = elected()
    network.ignore(TimeoutNow)
    transfer(network, 3)
    assert target(network) == 3
    network[1].core.apply_change(ConfigurationChange((Change(ChangeType.REMOVE, 3),)))
    assert is_led_by(network, 1)


def test_a_transfer_to_a_node_that_is_demoted_is_given_up_when_it_stops_voting() -> None:
    # LeaderTransferDemoteNode
    network = elected()
    network.ignore(TimeoutNow)
    transfer(network, 3)
    demotion = ConfigurationChange((Change(ChangeType.ADD_LEARNER, 3),), Transition.JOINT_EXPLICIT)
    network[1].core.apply_change(demotion)
    assert target(network) == 3  # node 3 still votes in the outgoing configuration
    network[1].core.apply_change(ConfigurationChange())
    assert is_led_by(network, 1)


def test_a_transfer_back_to_the_leader_ends_the_pending_one() -> None:
    # LeaderTransferBack
    network = elected()
    network.isolate(3)
    transfer(network, 3)
    transfer(network, 1)
    assert is_led_by(network, 1)


def test_a_second_transfer_to_another_node_replaces_the_first() -> None:
    # LeaderTransferSecondTransferToAnotherNode
    network = elected()
    network.isolate(3)
    transfer(network, 3)
    transfer(network, 2)
    assert is_led_by(network, 2)


def test_a_second_transfer_to_the_same_node_does_not_extend_the_timeout() -> None:
    # LeaderTransferSecondTransferToSameNode
    network = elected()
    network.isolate(3)
    transfer(network, 3)
    network.tick(1)
    transfer(network, 3)
    network.tick(1, ELECTION_TIMEOUT_TICKS - 1)
    assert is_led_by(network, 1)


def test_a_node_outside_its_own_configuration_does_not_campaign_on_request() -> None:
    # TransferNonMember
    server = Server(1, voters=(2, 3, 4))
    server.step(TimeoutNow(sender=2, to=1, term=1))
    assert server.read() == []
    server.step(*(RequestVoteReply(sender=node, to=1, term=1) for node in (2, 3)))
    assert server.core.role is RaftRole.FOLLOWER


def test_a_transfer_target_ignores_a_campaign_request_of_an_earlier_term() -> None:
    network = elected()
    network.campaign(1)
    late = TimeoutNow(sender=1, to=2, term=1)
    network.campaign(3)
    network.send(late)
    assert network[3].core.role is RaftRole.LEADER
    assert network[2].core.leader_id == 3


def test_a_late_campaign_request_elects_no_target_that_lacks_a_committed_entry() -> None:
    network = elected()
    network.isolate(2)
    transfer(network, 2)
    network.tick(1, ELECTION_TIMEOUT_TICKS)  # the leader gives up, and accepts writes again
    network.propose(1)
    assert network[1].core.commit_index > network[2].core.last_index
    network.heal()
    network.send(TimeoutNow(sender=1, to=2, term=1))
    assert (network[2].core.term, network[2].core.role) == (2, RaftRole.FOLLOWER)


def test_a_transfer_request_forwarded_by_a_follower_contains_the_target() -> None:
    network = elected()
    network[3].core.transfer_leadership(2)
    assert network[3].read() == [TransferLeadership(sender=2, to=1, term=1)]
