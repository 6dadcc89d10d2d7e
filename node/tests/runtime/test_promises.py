"""Votes and acknowledgements are sent only after they are durable. Replies to heartbeats do not
wait for the disk."""

from collections.abc import Callable

from msgspec.structs import replace

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    RequestVote,
    RequestVoteReply,
)
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Entry, EntryType
from metastore.node.storage.disk import Append
from metastore.node.tests.driven_node import CLIENT, Runtime
from metastore.node.tests.leader_messages import append, normal, put
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.auth_ops import RoleAdd

type MakeRuntime = Callable[..., Runtime]
THREE = (1, 2, 3)


def test_a_vote_is_sent_only_after_it_is_durable(make_runtime: MakeRuntime) -> None:
    node = make_runtime(THREE)
    node.step(RequestVote(sender=2, to=1, term=2, last_log_index=1, last_log_term=1))
    assert node.sent() == []
    assert node.disk.outstanding == 1
    node.work()
    assert node.sent() == [RequestVoteReply(sender=1, to=2, term=2, rejected=False)]


def test_entries_are_acknowledged_only_after_they_are_durable(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.step(append([normal(2), normal(3)]))
    assert not any(isinstance(message, AppendEntriesReply) for message in node.sent())
    node.work()
    [reply] = node.sent()
    assert isinstance(reply, AppendEntriesReply)
    assert (reply.index, reply.rejected) == (3, False)


def test_a_commit_index_without_entries_is_acknowledged_without_a_disk_write(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.step(append([normal(2, put(b"k"))]))
    node.work()
    node.sent()
    node.step(append([], commit=2, prev=2))
    assert node.disk.jobs == []
    assert node.sent() == [AppendEntriesReply(sender=1, to=2, term=2, index=2)]
    assert node.store.last_applied == 2


def test_a_commit_index_is_acknowledged_after_the_disk_has_reported_earlier_entries(
    make_runtime: MakeRuntime,
) -> None:
    """Otherwise, the core would treat entries as stable that the in-memory log still lacks."""
    node = make_runtime(THREE)
    node.step(append([normal(2, put(b"k"))]))
    durable = node.disk.work()  # synced, but not yet reported to the loop
    node.step(append([], commit=2, prev=2))
    assert node.sent() == []
    node.effects.on_durable(durable)
    node.work()
    replies = node.sent()
    assert replies[-1] == AppendEntriesReply(sender=1, to=2, term=2, index=2)
    assert node.store.last_applied == 2


def test_a_commit_index_that_was_not_written_never_replaces_a_later_vote(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.step(append([normal(2, put(b"k"))]))
    node.settle()
    node.step(append([], commit=2, prev=2))
    node.step(RequestVote(sender=3, to=1, term=9, last_log_index=9, last_log_term=2, forced=True))
    node.settle()
    assert node.replication.raft_log.recover().hard_state == (9, 3, 2)
    node.step(replace(append([normal(3)], commit=2, prev=2), term=9))
    node.settle()
    assert node.replication.raft_log.recover().hard_state == (9, 3, 2)


def test_a_single_voter_commits_and_answers_only_after_its_own_sync(
    make_runtime: MakeRuntime,
) -> None:
    """Scenario A6."""
    node = make_runtime()
    node.lead()
    node.requests.request(CLIENT, envelope.Request(7, 0, put(b"k")))
    node.turn()
    assert node.answers() == []
    assert node.store.key_count == 0
    node.work()
    assert [answer.request_id for answer in node.answers()] == [7]
    assert node.store.key_count == 1


def test_the_leader_sends_entries_to_its_followers_before_its_own_sync(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.lead()
    first = node.core.last_index
    node.step(AppendEntriesReply(sender=2, to=1, term=node.core.term, index=first))
    node.settle()
    node.sent()
    node.requests.request(CLIENT, envelope.Request(7, 0, put(b"k")))
    node.turn()
    assert node.disk.outstanding == 1
    [sent] = [m for m in node.sent() if isinstance(m, AppendEntries) and m.entries]
    assert (sent.to, sent.entries[-1].index) == (2, first + 1)


def test_the_leader_counts_its_own_entry_only_once_it_is_durable(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.lead()
    node.acknowledge()
    node.requests.request(CLIENT, envelope.Request(7, 0, put(b"k")))
    node.turn()
    last = node.core.last_index
    node.step(AppendEntriesReply(sender=2, to=1, term=node.core.term, index=last))
    assert node.answers() == []
    node.settle()
    assert [answer.request_id for answer in node.answers()] == [7]


def test_a_heartbeat_is_answered_without_waiting_for_the_disk(make_runtime: MakeRuntime) -> None:
    node = make_runtime(THREE)
    node.step(append([normal(2)]))
    node.settle()
    node.sent()
    node.step(append([normal(3)], prev=2))
    node.step(Heartbeat(sender=2, to=1, term=2, commit_index=1))
    assert node.disk.outstanding == 1
    assert [type(message) for message in node.sent()] == [HeartbeatReply]


def commit_index_on_disk(node: Runtime) -> int:
    """Returns the highest commit index in the appends that wait for the disk."""
    states = [job.message.hard_state for job in node.disk.jobs if isinstance(job, Append)]
    return max(state.commit_index for state in states if state is not None)


def test_a_commit_index_received_without_entries_is_written_with_the_next_entry(
    make_runtime: MakeRuntime,
) -> None:
    # Scenario E1 with a restart (node/tests/raft/membership/test_single_changes.py). Without the
    # commit index, the node's disk has a membership change but not the commit of the previous one.
    # The node then uses an old configuration in elections.
    node = make_runtime((1, 2, 3))
    node.step(append([normal(2, put(b"a"))], commit=1))
    node.settle()
    node.step(append([], commit=2, prev=2))
    assert not node.disk.jobs
    node.step(append([normal(3, put(b"b"))], commit=2, prev=2))
    assert commit_index_on_disk(node) == 2


def test_the_commit_index_of_a_membership_change_is_written_immediately(
    make_runtime: MakeRuntime,
) -> None:
    """One of two nodes was removed and its directory deleted. The other node restarted before any
    further write, and then requested the removed node's vote without end.
    """
    node = make_runtime((1, 2, 3))
    removal = ConfigurationChange((Change(ChangeType.REMOVE, 3),)).encode()
    node.step(append([Entry(2, 2, EntryType.CONFIGURATION, removal)], commit=1))
    node.settle()
    node.step(append([], commit=2, prev=2))
    assert commit_index_on_disk(node) == 2


def test_the_commit_index_of_a_change_of_permissions_is_written_immediately(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.step(append([normal(2, schema.encode_request([RoleAdd("web")]))], commit=1))
    node.settle()
    node.step(append([], commit=2, prev=2))
    assert commit_index_on_disk(node) == 2


def test_the_commit_index_of_a_membership_change_is_synced_despite_a_pending_append(
    make_runtime: MakeRuntime,
) -> None:
    """The commit index was part of that append, so it was written but never synced."""
    node = make_runtime((1, 2, 3))
    removal = ConfigurationChange((Change(ChangeType.REMOVE, 3),)).encode()
    node.step(append([Entry(2, 2, EntryType.CONFIGURATION, removal)], commit=1))
    node.settle()
    node.step(append([normal(3, put(b"a"))], commit=1, prev=2))
    node.step(append([], commit=2, prev=2))
    last = node.disk.jobs[-1]
    assert isinstance(last, Append)
    assert last.message.hard_state is not None
    assert (last.force_sync, last.message.hard_state.commit_index) == (True, 2)


def test_a_leader_writes_its_commit_index_with_its_next_entry(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1,))
    node.core.campaign()
    node.turn()
    node.settle()
    committed = node.core.commit_index
    node.core.propose(put(b"a"))
    node.turn()
    assert committed > 1
    assert commit_index_on_disk(node) == committed
