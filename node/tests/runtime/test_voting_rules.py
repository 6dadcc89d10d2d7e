"""A node takes no part in elections while it lacks committed entries. A sole voter first contacts
the other members that its settings name."""

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.raft.messages import (
    Heartbeat,
    Message,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    Entry,
    EntryType,
    RaftRole,
)
from metastore.node.settings.schema import Settings
from metastore.node.tests.driven_node import ELECTION_TICKS, Runtime, ask, errors, get
from metastore.node.tests.leader_messages import append, normal, put
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel

type MakeRuntime = Callable[..., Runtime]
COMMITTED = 4
ELECTIONS: Sequence[Message] = (
    RequestVote(sender=2, to=1, term=3, last_log_index=9, last_log_term=2),
    RequestPreVote(sender=2, to=1, term=3, last_log_index=9, last_log_term=2),
    TimeoutNow(sender=2, to=1, term=2),
)


def after_the_loss(make_runtime: MakeRuntime, voters: Sequence[int] = (1, 2, 3)) -> Runtime:
    """Returns a node that has entry 2. Entries 3 and 4 were committed but are lost."""
    node = make_runtime(voters)
    node.replication.raft_log.append([normal(2, put(b"a"))], (2, 0, COMMITTED), None)
    node.replication.raft_log.sync()
    node.replication.raft_log.close()
    node.store.close()
    return make_runtime(voters)


@pytest.fixture
def node(make_runtime: MakeRuntime) -> Runtime:
    return after_the_loss(make_runtime)


@pytest.mark.parametrize("message", ELECTIONS, ids=lambda message: message.name)
def test_a_node_with_lost_entries_refuses_vote_requests_and_requests_to_lead(
    node: Runtime, message: Message
) -> None:
    node.receive(message)  # A4
    node.settle()
    assert node.sent() == []
    node.replication.lost_tail.durable_commit_index = 0
    node.on_applied()
    node.receive(message)
    node.settle()
    assert node.sent(), "a node with a complete log must react to the same message"


def test_a_node_with_lost_entries_starts_no_election_without_a_leader(node: Runtime) -> None:
    node.pass_ticks(5 * ELECTION_TICKS)
    assert node.core.role is RaftRole.FOLLOWER


def test_a_node_with_lost_entries_starts_no_election_when_its_leader_disconnects(
    node: Runtime,
) -> None:
    node.receive(Heartbeat(sender=2, to=1, term=2, successors=(1, 3)))
    node.replication.failover.on_closed({2})
    assert (node.core.leader_id, node.core.role) == (0, RaftRole.FOLLOWER)


def test_a_node_takes_part_in_elections_again_after_it_has_committed_the_lost_entries(
    node: Runtime,
) -> None:
    sent: list[Entry] = [normal(3, put(b"b")), normal(4, put(b"c"))]
    node.receive(append(sent, commit=3, prev=2))
    node.settle()
    assert node.replication.lost_tail.is_missing, (
        "the entries must count as missing until they are committed"
    )
    node.receive(append([], commit=4, prev=4))
    node.settle()
    assert not node.replication.lost_tail.is_missing
    assert not any(node.replication.lost_tail.refuses(message) for message in ELECTIONS)
    node.pass_ticks(2 * ELECTION_TICKS)
    assert node.core.role is RaftRole.PRE_CANDIDATE


def test_the_commit_index_of_lost_entries_is_kept_over_a_restart(
    node: Runtime, settings: Settings, tmp_path: Path
) -> None:
    node.step(replace(append([normal(3, put(b"b"))], commit=2, prev=2), term=3))
    node.settle()
    node.replication.raft_log.close()
    found = WriteAheadLog(tmp_path / "wal").recover()
    assert found.hard_state[0] == 3, "the new term must have been stored"
    assert found.durable_commit_index == COMMITTED


def test_a_sole_voter_continues_without_its_lost_entries(make_runtime: MakeRuntime) -> None:
    """No other node could send the missing entries."""
    node = after_the_loss(make_runtime, (1,))
    assert not node.replication.lost_tail.is_missing


@pytest.mark.parametrize("message", ELECTIONS)
def test_a_node_without_a_log_does_not_vote(make_runtime: MakeRuntime, message: Message) -> None:
    assert (
        make_runtime(None).replication.filter.why_not(message)
        == "a node without a log does not vote"
    )


def test_a_node_without_a_log_serves_no_local_reads(make_runtime: MakeRuntime) -> None:
    node = make_runtime(None)
    ask(node, 1, get(), ReadLevel.LOCAL)
    node.turn()
    assert [error.code for error in errors(node)] == [ErrorCode.NOT_LEADER]


def test_a_single_node_starts_an_election_immediately(make_runtime: MakeRuntime) -> None:
    node = make_runtime((1,))
    node.cluster.leader_search.begin()
    assert node.core.role is not RaftRole.FOLLOWER


def before_the_replay_of_a_change(
    make_runtime: MakeRuntime, kind: ChangeType = ChangeType.ADD_LEARNER, commit_index: int = 2
) -> Runtime:
    """Returns a sole voter that has just started, and was not allowed to campaign."""
    node = make_runtime((1,))
    change = ConfigurationChange((Change(kind, 2),))
    entry = Entry(2, 2, EntryType.CONFIGURATION, change.encode())
    node.replication.raft_log.append([entry], (2, 0, commit_index), None)
    node.replication.raft_log.sync()
    node.replication.raft_log.close()
    node.store.close()
    node = make_runtime((1,))
    node.cluster.leader_search.begin()
    assert node.core.role is RaftRole.FOLLOWER
    return node


def test_a_single_node_starts_an_election_once_it_has_replayed_a_membership_change(
    make_runtime: MakeRuntime,
) -> None:
    node = before_the_replay_of_a_change(make_runtime)
    node.pass_ticks(2)
    node.settle()
    assert node.core.role is RaftRole.LEADER


def test_a_node_that_hears_a_leader_does_not_campaign_early_because_it_was_once_alone(
    make_runtime: MakeRuntime,
) -> None:
    node = before_the_replay_of_a_change(make_runtime)
    node.step(append([], commit=2, prev=2))
    node.pass_ticks(2)
    assert (node.core.is_sole_voter, node.core.role) == (True, RaftRole.FOLLOWER)


def test_a_single_node_that_may_be_a_copy_does_not_campaign_after_its_replay(
    make_runtime: MakeRuntime,
) -> None:
    node = before_the_replay_of_a_change(make_runtime)
    node.cluster.split_brain_guard._former_address = "127.0.0.1:1"
    node.pass_ticks(2)
    assert (node.store.last_applied, node.core.role) == (2, RaftRole.FOLLOWER)


def test_a_node_with_lost_entries_does_not_vote_because_it_was_once_alone(
    make_runtime: MakeRuntime,
) -> None:
    node = before_the_replay_of_a_change(make_runtime, ChangeType.ADD_VOTER, COMMITTED)
    assert all(map(node.replication.filter.why_not, ELECTIONS))


@pytest.mark.parametrize("kind", [ChangeType.ADD_LEARNER, ChangeType.ADD_VOTER])
def test_a_moved_node_continues_without_replies_only_if_it_is_still_the_sole_voter(
    make_runtime: MakeRuntime, kind: ChangeType
) -> None:
    guard = before_the_replay_of_a_change(make_runtime, kind).cluster.split_brain_guard
    guard._former_address = "127.0.0.1:1"
    guard._check_move()
    assert guard.may_be_copy is (kind is ChangeType.ADD_VOTER)
