"""Membership changes in the core (§6 of the paper, §4 of the dissertation)."""

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Propose,
    TimeoutNow,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    ProposalDropped,
    RaftRole,
    Transition,
)
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server, accept

pytestmark = pytest.mark.usefixtures("storage_mode")


def add(node: int) -> ConfigurationChange:
    return ConfigurationChange((Change(ChangeType.ADD_VOTER, node),))


def remove(node: int) -> ConfigurationChange:
    return ConfigurationChange((Change(ChangeType.REMOVE, node),))


def members(server: Server) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Voters and learners."""
    state = server.core.raft.configuration.to_state()
    return state.voters, state.learners


def test_a_second_change_is_replaced_by_an_empty_entry_until_the_first_is_applied() -> None:
    # StepIgnoreConfig. §4.1: a leader appends no change before the one before it is applied.
    server = Server(1, voters=(1, 2))
    server.elect()
    server.core.propose_change(add(3))
    server.core.propose_change(add(4))
    server.read()
    assert server.log[2] == Entry(1, 3)
    assert server.core.raft.pending_change_index == 2


def test_of_two_changes_proposed_together_the_second_is_replaced_by_an_empty_entry() -> None:
    server = Server(1, voters=(1, 2))
    server.elect()
    both = [Entry(0, 0, EntryType.CONFIGURATION, add(node).encode()) for node in (3, 4)]
    server.step(Propose(entries=tuple(both)))
    server.read()
    assert [entry.type for entry in server.log[1:]] == [EntryType.CONFIGURATION, EntryType.NORMAL]


def test_the_next_change_is_appended_once_the_first_is_applied() -> None:
    network = Network.of(3)
    network.campaign(1)
    network.change(1, remove(3))
    network.change(1, remove(2))
    assert members(network[1]) == ((1,), ())


def test_a_new_leader_appends_no_change_before_it_has_applied_all_inherited_entries() -> None:
    server = Server(1, voters=(1, 2), log=[Entry(1, 1, EntryType.CONFIGURATION, add(3).encode())])
    server.elect()
    server.core.propose_change(add(4))
    server.read()
    assert server.log[-1] == Entry(2, 3)


@pytest.mark.parametrize(
    ("voters", "promotable"),
    [((1,), True), ((1, 2, 3), True), ((), False), ((2, 3), False)],
)
def test_only_a_voter_may_campaign(voters: tuple[int, ...], promotable: bool) -> None:
    # Promotable
    server = Server(1, voters=voters)
    assert server.core.raft.is_promotable is promotable
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    assert (server.core.role is not RaftRole.FOLLOWER) is promotable


def test_the_members_are_in_ascending_order() -> None:
    # RaftNodes
    server = Server(1, voters=(3, 2, 1), learners=(5, 4))
    assert server.core.raft.tracker.ids == (1, 2, 3, 4, 5)
    assert members(server) == ((1, 2, 3), (4, 5))


def test_removing_a_node_commits_the_entries_that_the_smaller_quorum_has() -> None:
    # CommitAfterRemoveNode
    server = Server(1, voters=(1, 2))
    server.lead()
    server.core.propose_change(remove(2))
    server.read()
    change_index = server.core.last_index
    server.core.propose(b"hello")
    server.read()
    assert [entry.index for entry in server.applied] == [1]
    server.step(AppendEntriesReply(sender=2, to=1, term=1, index=change_index))
    ready = server.core.ready()
    assert [entry.type for entry in ready.committed] == [EntryType.CONFIGURATION]
    server.complete(ready)
    server.read()
    assert server.applied[-1].data == b"hello"


@pytest.mark.parametrize("kind", [EntryType.CONFIGURATION_V1, EntryType.CONFIGURATION])
def test_a_node_with_a_committed_but_unapplied_change_does_not_campaign(
    kind: EntryType,
) -> None:
    # ConfChangeCheckBeforeCampaign, ConfChangeV2CheckBeforeCampaign: neither after an election
    # timeout nor in a leadership transfer. It would count votes with an outdated configuration.
    log = [Entry(1, 1), Entry(1, 2, kind, remove(3).encode())]
    server = Server(2, log=log, hard_state=HardState(1, 0, 2))
    roles = []
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    roles.append(server.core.role)
    server.step(TimeoutNow(sender=1, to=2, term=1))
    roles.append(server.core.role)
    server.read()
    server.step(TimeoutNow(sender=1, to=2, term=1))
    roles.append(server.core.role)
    assert roles == [RaftRole.FOLLOWER, RaftRole.FOLLOWER, RaftRole.CANDIDATE]


def test_an_uncommitted_change_does_not_prevent_a_campaign() -> None:
    log = [Entry(1, 1), Entry(1, 2, EntryType.CONFIGURATION, remove(3).encode())]
    server = Server(2, log=log, hard_state=HardState(1, 0, 1))
    server.core.campaign()
    assert server.core.role is RaftRole.CANDIDATE


def test_a_follower_forwards_proposals_unless_forwarding_is_disabled() -> None:
    # DisableProposalForwarding
    for disabled in (False, True):
        server = Server(2, disable_proposal_forwarding=disabled)
        server.step(AppendEntries(sender=1, to=2, term=1))
        server.read()
        if disabled:
            with pytest.raises(ProposalDropped):
                server.core.propose(b"data")
            assert server.read() == []
        else:
            server.core.propose(b"data")
            (forwarded,) = server.read()
            assert isinstance(forwarded, Propose)
            assert (forwarded.to, forwarded.entries[0].data) == (1, b"data")


def test_a_leader_sends_missing_entries_to_a_new_node_as_soon_as_it_is_added() -> None:
    server = Server(1, voters=(1,))
    server.lead()
    server.core.propose_change(add(2))
    (probe,) = [one for one in server.read() if isinstance(one, AppendEntries)]
    assert (probe.to, probe.prev_log_index) == (2, 1)
    server.step(accept(probe))
    assert server.core.raft.tracker.progress[2].match_index == 2


def test_a_leader_does_not_step_down_because_a_new_node_has_not_replied_yet() -> None:
    # The new node has had no time to reply. CheckQuorum must still count it as active.
    server = Server(1, voters=(1,), check_quorum=True)
    server.lead()
    server.core.propose_change(add(2))
    server.read()
    server.tick(ELECTION_TIMEOUT_TICKS)
    assert server.core.role is RaftRole.LEADER


@pytest.mark.parametrize("step_down", [False, True])
def test_a_removed_leader_steps_down_only_if_step_down_on_removal_is_set(step_down: bool) -> None:
    # §4.2.2: without this setting, it continues to lead without counting itself until the other
    # nodes have the change.
    server = Server(1, step_down_on_removal=step_down)
    server.lead()
    state = server.core.apply_change(remove(1))
    assert state == ConfigurationState(voters=(2, 3))
    assert (server.core.role is RaftRole.LEADER) is not step_down
    with pytest.raises(ProposalDropped):
        server.core.propose(b"data")


def test_an_undecodable_or_invalid_membership_change_is_not_appended() -> None:
    server = Server(1, voters=(1,))
    server.lead()
    with pytest.raises(ProposalDropped):
        server.step(Propose(entries=(Entry(0, 0, EntryType.CONFIGURATION, b"\xff"),)))
    with pytest.raises(ValueError, match="exactly one change"):
        server.core.propose_change(
            ConfigurationChange(add(2).changes, Transition.JOINT_EXPLICIT), v1=True
        )
    assert server.core.last_index == 1
