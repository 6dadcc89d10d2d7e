"""The order within a turn of the loop, and the reports of other threads."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgpack
import pytest
import zmq

from metastore.engines.contract import StorageDamaged
from metastore.node.codec import HasBacklog, encode_notice
from metastore.node.monitoring import health
from metastore.node.raft.messages import (
    AppendEntries,
    InstallSnapshot,
    RequestVote,
    StorageApply,
)
from metastore.node.raft.model import ConfigurationState, Entry, EntryType, RaftRole, Snapshot
from metastore.node.runtime.node import Node
from metastore.node.runtime.status import details_of
from metastore.node.runtime.system_environment import ThreadDied
from metastore.node.runtime.voting_rules import TERM_LEAP_MAX
from metastore.node.storage.snapshot_reports import Saved, Sent, SnapshotReceived, Unusable
from metastore.node.tests.driven_node import Runtime, Sockets
from metastore.node.tests.leader_messages import append
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import Canceled, Watched, WatchFlag, WatchRequest

DAMAGE = StorageDamaged("a block is damaged")


@pytest.fixture
def node(make_runtime: Callable[..., Runtime]) -> Runtime:
    return make_runtime((1, 2, 3))


def test_an_exception_in_the_status_thread_stops_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_down(*_: object) -> None:
        raise RuntimeError("out of order")

    loop = Bench(tmp_path, is_started=False).loop
    server = loop.node.sockets.status_server
    monkeypatch.setattr(server, "_reply_to", break_down)
    context: zmq.Context[Any] = zmq.Context()
    request = context.socket(zmq.REQ)
    request.setsockopt(zmq.LINGER, 0)
    request.connect(server.address)
    request.send(msgpack.packb({"method": "status"}))
    with pytest.raises(RuntimeError, match="out of order"):
        loop.run()
    context.destroy(linger=0)


def test_a_thread_that_ends_with_system_exit_is_reported_as_an_error(node: Runtime) -> None:
    node.inbox.put(ThreadDied("status", SystemExit(0)))
    with pytest.raises(RuntimeError, match="status"):
        node.loop.turn()


@pytest.mark.parametrize("report", [Unusable(DAMAGE), Saved(DAMAGE)])
def test_a_store_that_cannot_be_read_stops_the_node_with_the_same_error(
    node: Runtime, report: Unusable | Saved
) -> None:
    node.inbox.put(report)
    with pytest.raises(StorageDamaged, match="a block is damaged"):
        node.loop.turn()


def test_a_message_with_an_implausibly_high_term_does_not_reach_the_core(node: Runtime) -> None:
    highest = node.core.term + TERM_LEAP_MAX
    node.receive(*(RequestVote(sender=2, to=1, term=term) for term in (highest + 1, highest)))
    assert (node.core.term, node.replication.filter.malformed) == (highest, {2: 1})


def test_received_requests_are_proposed_before_the_proposals_of_the_node_itself(
    node: Runtime,
) -> None:
    """Otherwise, a paused node would expire a lease although its renewal waits in the socket."""
    order = []
    node.writes.flush = lambda: order.append("requests")
    node.on_tick = lambda had_requests: order.append("own")
    node.pass_ticks(1)
    assert order == ["requests", "own"]


def test_the_status_contains_the_longest_turn_or_delay_of_the_loop(node: Runtime) -> None:
    def take_long() -> None:
        node.environment.now_s += 7

    node.writes.flush = take_long
    node.loop.turn()
    assert details_of(node).counters["loop.lag_ms_max"] == 7000
    node.environment.now_s = node.loop.next_turn_s + 9
    node.loop.turn()
    assert details_of(node).counters["loop.lag_ms_max"] == 9000


def test_the_status_shows_the_log_after_a_snapshot_and_the_peers_that_receive_none(
    node: Runtime,
) -> None:
    snapshot = Snapshot(50, 1, ConfigurationState(voters=(1, 2, 3)))
    node.core.step(InstallSnapshot(sender=2, to=1, term=9, snapshot=snapshot))
    node.core.raft.role = RaftRole.LEADER
    node.core.raft.tracker.progress[2].match_index = 50
    for node_id in (2, 3, 2, 3):
        node.loop._on_item(Sent(node_id, False, "no progress"))
    node.environment.now_s += health.UNSENT_S_MIN
    details = details_of(node)
    assert (details.log.first_index, details.log.last_index) == (51, 50)
    assert details.symptoms.unsent_snapshots == [(3, "no progress")]
    # Node 3 has not replied yet. The log of a restored node begins above a million.
    assert [peer.lag_entries for peer in details.progress] == [0, 0]


def test_objects_are_excluded_from_garbage_collection_after_a_snapshot_is_saved(
    node: Runtime,
) -> None:
    node.environment.tidy_memory = lambda: node.happened.append("excluded")
    node.loop._on_item(Saved(None))
    assert node.happened == ["excluded"]


def test_a_peer_is_reported_as_unreachable_if_an_append_to_it_was_not_sent(node: Runtime) -> None:
    reported = list[int]()  # H1
    node.core.report_unreachable = reported.append
    node.replication.outbox.add(
        AppendEntries(sender=1, to=2, term=1, prev_log_index=0, prev_log_term=0)
    )
    Node.send_messages(node)
    assert reported == [2]


def test_entries_are_applied_before_the_core_receives_a_snapshot(node: Runtime) -> None:
    """The core uses the members of the snapshot at once. A membership change that is applied after
    that would replace them by earlier ones, and a minority could elect a leader.
    """
    applied, index = [], node.store.last_applied + 1
    entry = Entry(1, index, EntryType.NORMAL, schema.encode_batch([]))
    node.effects._unapplied.append(StorageApply(entries=(entry,)))
    message = InstallSnapshot(sender=2, to=1, term=9, snapshot=Snapshot(50, 1))
    node.snapshot_installer.to_message = lambda _: message
    node.core.step = lambda _: applied.append(node.store.last_applied)
    node.loop._on_item(SnapshotReceived(2, {}, Path()))
    assert applied == [index]


def test_a_peer_that_reports_a_backlog_is_unfit_to_lead(node: Runtime) -> None:
    node.sockets.payloads.append((2, encode_notice(HasBacklog())))
    node.loop.turn()
    assert list(node.cluster._unfit()) == [2]


def test_a_stopping_follower_tells_the_leader_that_it_is_unfit_to_lead(
    make_runtime: Callable[..., Runtime], monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[tuple[object, ...]] = []
    monkeypatch.setattr(Sockets, "send", lambda _, *message: sent.append(message))
    report = (2, encode_notice(HasBacklog()))
    node = make_runtime((1, 2, 3))
    node.receive(append([], commit=1))
    node.pass_ticks(1)
    assert report not in sent
    node.loop.request_stop()
    node.pass_ticks(1)
    assert report in sent


@pytest.mark.parametrize(("start_revision", "reply"), [(0, Canceled), (2, Watched)])
def test_a_node_that_replays_its_log_accepts_only_watches_with_a_start_revision(
    tmp_path: Path, start_revision: int, reply: type
) -> None:
    first = Bench(tmp_path)
    first.do(schema.put(b"key", b"old"))
    first.loop.end()
    bench = Bench(tmp_path, is_started=False)
    bench.loop.begin()
    bench.send(WatchRequest(1, b"key", b"", start_revision, WatchFlag.CURRENT, 1))
    bench.run_until(lambda: bool(bench.environment.replies))
    bench.loop.end()
    assert isinstance(bench.environment.replies[0], reply)


def test_a_node_alone_registers_the_ports_that_the_system_chose(tmp_path: Path) -> None:
    bench = Bench(tmp_path, is_started=False)
    node: Any = bench.node
    del node.sockets.clients.reply  # the registration needs real replies
    bench.loop.begin()
    bench.run_until(
        lambda: node.cluster.members.membership.members[0].addresses == node.sockets.bound
    )
    bench.loop.end()
