"""The core's requests are performed in the order that its guarantees need."""

from collections.abc import Callable
from pathlib import Path
from queue import Queue

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import SnapshotMeta
from metastore.engines.memory.store import MemoryStore
from metastore.node.raft.messages import (
    AppendEntriesReply,
    InstallSnapshot,
    RequestPreVoteReply,
    RequestVote,
    StorageApply,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    RaftFailed,
    RaftRole,
)
from metastore.node.requests.write_requests import Proposal
from metastore.node.runtime import effects
from metastore.node.storage.disk import Append
from metastore.node.storage.snapshot_reports import Saved, SnapshotReceived
from metastore.node.tests.bootstrap import bootstrapped_by
from metastore.node.tests.driven_node import CLIENT, Runtime
from metastore.node.tests.leader_messages import append, normal, put
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.auth_ops import RoleAdd
from metastore.transport.protocol.envelope import Canceled, ErrorCode, WatchRequest

type MakeRuntime = Callable[..., Runtime]
THREE = (1, 2, 3)


# --- applying


def test_committed_entries_reach_the_store_and_the_in_memory_log_in_order(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    sent = [normal(2, put(b"a")), normal(3, put(b"b")), normal(4, put(b"c"))]
    node.step(append(sent, commit=3))
    node.settle()
    assert node.store.last_applied == 3
    assert [key for key, _ in items_of(node.store)] == [b"a", b"b"]
    assert node.in_memory_log.entries(2, 5, 1 << 20) == sent
    assert node.in_memory_log.initial_state()[0].term == 2
    node.step(append([], commit=4, prev=4))
    node.settle()
    assert [key for key, _ in items_of(node.store)] == [b"a", b"b", b"c"]


def test_a_long_backlog_is_applied_in_parts_so_that_ticks_come_between(
    make_runtime: MakeRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Entries of a few bytes can delete thousands of keys."""
    monkeypatch.setattr(effects, "APPLIED_AT_ONCE", 1)
    monkeypatch.setattr(effects, "APPLYING_S_PER_TURN", 0.0)
    node = make_runtime(THREE)
    node.step(append([normal(index, put(b"a")) for index in range(2, 5)], commit=1))
    node.settle()
    node.core.step(append([], commit=4, prev=4))
    found = [(node.effects.carry_out_some(), node.store.last_applied) for _ in range(3)]
    assert found == [(True, 2), (True, 3), (False, 4)]


def test_an_entry_that_is_not_the_next_one_stops_the_node(make_runtime: MakeRuntime) -> None:
    node = make_runtime(THREE)
    node.effects._unapplied.append(StorageApply(entries=(normal(3),)))
    with pytest.raises(RaftFailed, match="entry 3 after entry 1"):
        node.carry_out()


def test_a_request_is_refused_if_an_entry_of_another_term_replaced_its_entry(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    node.writes.pending[2] = Proposal(1, [(CLIENT, 9)], [])
    node.step(append([normal(2, put(b"theirs"))], commit=2))
    node.settle()
    [answer] = node.answers()
    assert isinstance(answer, envelope.Error)
    assert (answer.request_id, answer.code) == (9, ErrorCode.NOT_LEADER)
    assert len(node.writes.pending) == 0


def test_a_configuration_entry_updates_the_members_and_counts_as_applied(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE)
    change = ConfigurationChange((Change(ChangeType.ADD_LEARNER, 4),))
    entries = [
        normal(2, put(b"a")),
        Entry(2, 3, EntryType.CONFIGURATION, change.encode()),
        normal(4, put(b"b")),
    ]
    node.step(append(entries, commit=4))
    node.settle()
    assert node.store.last_applied == 4
    assert [key for key, _ in items_of(node.store)] == [b"a", b"b"]
    assert node.membership.configuration == ConfigurationState(voters=THREE, learners=(4,))
    assert node.membership.index == 3
    assert node.store.applied == SnapshotMeta(4, 2, node.membership.encode())


def test_the_node_is_notified_once_after_each_group_of_applied_entries(
    make_runtime: MakeRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the lease clock were notified late, leases would last too long."""
    node, notified_at = make_runtime(THREE), list[int]()
    monkeypatch.setattr(node, "on_applied", lambda: notified_at.append(node.store.last_applied))
    node.step(append([normal(index, put(b"a")) for index in range(2, 9)], commit=8))
    node.settle()
    assert notified_at == [2, 4, 8]  # groups of 1, 2 and 4 entries


def test_an_acknowledgement_is_sent_before_entries_are_applied(make_runtime: MakeRuntime) -> None:
    """One entry can take long to apply. The leader must not wait for that."""
    node = make_runtime(THREE)
    node.step(append([normal(2, put(b"a"))], commit=1))
    node.core.step(append([], commit=2, prev=2))
    node.effects.on_durable(node.disk.work(1))
    node.happened.clear()
    node.effects.carry_out_some()
    assert node.happened == ["sent", "applied"]


def test_new_entries_are_sent_before_committed_ones_are_applied(make_runtime: MakeRuntime) -> None:
    """The followers then apply a large entry at the same time as the leader."""
    node = make_runtime(THREE)
    node.lead()
    node.acknowledge()
    for is_followed, expected in ((True, ["sent", "applied"]), (False, ["applied"])):
        node.core.propose(schema.encode_batch([put(b"large")]))
        node.settle()
        node.sent()
        last = node.core.last_index
        node.core.step(AppendEntriesReply(sender=2, to=1, term=node.core.term, index=last))
        if is_followed:
            node.core.propose(schema.encode_batch([put(b"next")]))
        node.happened.clear()
        node.effects.carry_out_some()
        assert node.happened == expected


# --- snapshots


def received_file(folder: Path, index: int, first: bytes = put(b"from-2")) -> SnapshotReceived:
    """Returns the report about a snapshot of another node's state at `index`. `first` is the
    first request that the other node has applied."""
    other = MemoryStore(folder / "other", node_id=2)
    other.skip(1, 1, bootstrapped_by(1, 2, 3, 5).encode())
    other.apply([normal(2, first), *(normal(i, put(b"from-2")) for i in range(3, index + 1))])
    done: Queue[Exception | None] = Queue()
    meta = other.save_snapshot(done.put)
    assert done.get(timeout=10) is None
    metadata = {
        "message_term": 2,
        "index": index,
        "term": 2,
        "configuration": meta.configuration,
    }
    return SnapshotReceived(2, metadata, other.export_snapshot(meta))


def received_snapshot(node: Runtime, folder: Path, index: int) -> InstallSnapshot:
    """Returns the core's message for `received_file`, as in the loop."""
    message = node.snapshot_installer.to_message(received_file(folder, index))
    assert message is not None
    return message


def test_a_snapshot_that_needs_the_memory_of_the_state_waits_until_that_state_is_saved(
    make_runtime: MakeRuntime, tmp_path: Path
) -> None:
    node, received = make_runtime(THREE, entries_max=3), received_file(tmp_path, 20)
    node.step(append([normal(i, put(b"k")) for i in range(2, 5)], commit=4))
    node.settle()
    saved = node.inbox.get(timeout=10)
    node.snapshot_installer._has_room_for = lambda store, file_bytes: False
    node.snapshot_installer.prepare(received.sender, received.metadata, received.path)
    node.inbox.put(received)
    node.pass_ticks(2)
    assert node.store.last_applied == 4
    node.inbox.put(saved)
    node.pass_ticks(2)
    assert node.store.last_applied == 20


def test_a_snapshot_replaces_the_state_before_it_is_recorded_in_the_log(
    make_runtime: MakeRuntime, tmp_path: Path
) -> None:
    """D5: the new state must exist before the log begins at the snapshot. Otherwise a crash in
    between would leave a log without its state.
    """
    node = make_runtime(THREE)
    node.step(received_snapshot(node, tmp_path, 20))
    assert node.store.last_applied == 20
    [job] = node.disk.jobs
    assert isinstance(job, Append)
    assert job.snapshot is not None
    assert job.snapshot.index == 20
    assert node.in_memory_log.last_index() == 1
    assert not any(isinstance(message, AppendEntriesReply) for message in node.sent())
    node.work()
    assert (node.in_memory_log.newest.index, node.in_memory_log.last_index()) == (20, 20)
    assert [m.index for m in node.sent() if isinstance(m, AppendEntriesReply)] == [20]
    assert node.membership.configuration.voters == (1, 2, 3, 5), "expected the snapshot's voters"
    assert node.store.applied.configuration == node.membership.encode()
    assert node.store.applied.term == 2
    assert node.happened == ["installed"]


def test_a_snapshot_that_changes_permissions_cancels_denied_watches_before_any_event(
    make_runtime: MakeRuntime, tmp_path: Path
) -> None:
    node = make_runtime(THREE)
    node.cluster.split_brain_guard.update = lambda: None  # the guard would cancel all watches
    watch = WatchRequest(1, b"from-2", credit=100)
    node.services.watches.on_frame(CLIENT, watch, is_replaying=False)
    node.serving.admission.why_not_watch = lambda *_: "denied"
    received = received_file(tmp_path, 20, schema.encode_request([RoleAdd("web")]))
    node.step(node.snapshot_installer.to_message(received))
    node.services.watches.flush()
    assert node.answers()[1:] == [Canceled(1, 0, "denied")]


def test_large_entries_are_applied_in_parts_too(
    make_runtime: MakeRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The core returns only a few large entries at once."""
    monkeypatch.setattr(effects, "APPLYING_S_PER_TURN", 0.0)
    node = make_runtime(THREE)
    node.core.raft.log._committed_bytes_max = 1  # one entry for each Ready
    node.step(append([normal(index, put(b"a")) for index in range(2, 5)], commit=1))
    node.settle()
    node.core.step(append([], commit=4, prev=4))
    assert node.effects.carry_out_some()
    assert node.store.last_applied < 4


def test_entries_that_follow_an_installed_snapshot_are_applied_on_top(
    make_runtime: MakeRuntime, tmp_path: Path
) -> None:
    node = make_runtime(THREE)
    node.step(received_snapshot(node, tmp_path, 20))
    node.step(append([normal(21, put(b"next"))], commit=21, prev=20))
    node.settle()
    assert node.store.last_applied == 21
    assert [key for key, _ in items_of(node.store)] == [b"from-2", b"next"]


def test_a_candidate_requests_votes_only_after_its_own_vote_is_durable(
    make_runtime: MakeRuntime,
) -> None:
    """The votes of the two other nodes are sufficient. After a power failure, they could elect the
    same candidate again in the same term, when it has a different log. One of two acknowledged
    writes would be lost.
    """
    node = make_runtime(THREE)
    node.core.campaign()
    node.settle()
    node.sent()
    node.step(RequestPreVoteReply(sender=2, to=1, term=node.core.term + 1))
    assert node.core.role is RaftRole.CANDIDATE
    assert node.sent() == []
    node.work()
    assert [(type(message), message.to) for message in node.sent()] == [
        (RequestVote, 2),
        (RequestVote, 3),
    ]


def test_a_snapshot_starts_after_enough_entries_and_carries_the_applied_term(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime(THREE, entries_max=3)
    node.step(append([normal(i, put(b"k")) for i in range(2, 5)], commit=4))
    node.settle()
    assert node.inbox.get(timeout=10) == Saved(None)
    meta = node.store.latest_snapshot()
    assert meta is not None
    assert (meta.index, meta.term) == (4, 2)
