"""Reports of other threads to the loop. The failure of a thread ends the node, whatever else
happens.
"""

from pathlib import Path
from typing import Any

import msgpack
import pytest
import zmq

from metastore.engines.contract import StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node import logs
from metastore.node.exit_codes import ExitCode
from metastore.node.membership import follower_reports
from metastore.node.monitoring import health
from metastore.node.raft.messages import (
    AppendEntries,
    InstallSnapshot,
    Propose,
    RequestVote,
    StorageApply,
)
from metastore.node.raft.model import ConfigurationState, Entry, EntryType, Role, Snapshot
from metastore.node.raft.progress import Inflights, Progress
from metastore.node.runtime.loop import DISK_CLOSE_S, NodeLoop
from metastore.node.runtime.node import Node
from metastore.node.runtime.status import details_of
from metastore.node.runtime.system_environment import SystemEnvironment, ThreadDied
from metastore.node.runtime.voting_rules import TERM_LEAP_MAX
from metastore.node.settings.sources import load
from metastore.node.storage.identity import open_data_directory
from metastore.node.storage.snapshots import Received, Saved, Sent, Unusable
from metastore.node.tests.bootstrap import listed_in
from metastore.node.ticks import AT_ONCE_MAX
from metastore.transport.protocol import schema

TICK_S = 0.1  # the default


@pytest.fixture
def loop(tmp_path: Path) -> NodeLoop:
    """A single node that is open, on ports chosen by the system."""
    settings = load(["--node-id=1", f"--data-dir={tmp_path}", "--address=127.0.0.1:0"], {})
    directory = open_data_directory(tmp_path, settings.cluster_id, 1, "memory")
    store = MemoryStore(tmp_path / "snapshots", node_id=1)
    log = WriteAheadLog(tmp_path / "wal")
    logger = logs.get_logger(node_id=1)
    environment = SystemEnvironment()
    parts = (store, log, None, logger, environment, listed_in(settings))
    return NodeLoop(Node(settings, directory.identity, *parts))


def test_a_node_alone_registers_the_ports_that_the_system_chose(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, on_tick = loop.node, loop._status.on_tick

    def stop_when_registered() -> None:
        on_tick()
        if any(member.directory_id for member in node.members.membership.members):
            loop.request_stop()

    monkeypatch.setattr(loop._status, "on_tick", stop_when_registered)
    sockets: Any = node.sockets
    assert loop.run() == ExitCode.OK
    (own,) = node.members.membership.members
    bound = (sockets.peers, sockets.clients, sockets.status_server, sockets.receiver)
    assert own.addresses == tuple(part.address for part in bound)


@pytest.mark.parametrize("name", ["status", "snapshot receiver"])
def test_the_failure_of_a_server_thread_stops_the_node_with_the_same_error(  # H7
    loop: NodeLoop, name: str
) -> None:
    loop.node.inbox.put(ThreadDied(name, OSError("the handler is broken")))
    with pytest.raises(OSError, match="the handler is broken"):
        loop.run()


DAMAGE = StorageDamaged("a block is damaged")


@pytest.mark.parametrize("report", [Unusable(DAMAGE), Saved(DAMAGE)])
def test_a_store_that_cannot_be_read_stops_the_node_with_the_same_error(
    loop: NodeLoop, report: Unusable | Saved
) -> None:
    with pytest.raises(StorageDamaged, match="a block is damaged"):
        loop._on_item(report)
    loop.request_stop()
    assert loop.run() is ExitCode.OK


def test_an_exception_in_the_status_thread_stops_the_node(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_down(*_: object) -> None:
        raise RuntimeError("out of order")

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


def test_a_message_that_is_refused_because_of_lost_entries_does_not_reach_the_core(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:  # A4
    node = loop.node
    stepped: list[object] = []
    monkeypatch.setattr(node.core, "step", stepped.append)
    monkeypatch.setattr(node.filter, "_lost_tail", Refusing())
    loop._step(RequestVote(sender=2, to=1, term=9))
    assert stepped == []
    loop.request_stop()
    monkeypatch.undo()
    assert loop.run() is ExitCode.OK


def test_a_message_with_an_implausibly_high_term_does_not_reach_the_core(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:  # H8
    node = loop.node
    stepped: list[object] = []
    monkeypatch.setattr(node.core, "step", stepped.append)
    bearable = RequestVote(sender=2, to=1, term=node.core.term + TERM_LEAP_MAX)
    for message in (bearable, RequestVote(sender=2, to=1, term=bearable.term + 1)):
        loop._step(message)
    assert stepped == [bearable]
    assert node.filter.malformed == {2: 1}
    loop.request_stop()
    monkeypatch.undo()
    assert loop.run() is ExitCode.OK


def test_a_proposal_that_a_peer_sends_does_not_reach_the_core(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receiver has not checked whether the entry can be decoded. In the log, it could end every
    node.
    """
    node = loop.node
    monkeypatch.setattr(node.core, "step", lambda _: pytest.fail("the core was given it"))
    loop._step(Propose(sender=2, to=1, entries=(Entry(0, 0, data=b"?"),)))
    assert node.filter.malformed == {2: 1}
    loop.request_stop()
    monkeypatch.undo()
    assert loop.run() is ExitCode.OK


def test_a_thread_that_ends_with_system_exit_is_reported_as_an_error() -> None:
    death = ThreadDied("status", SystemExit(0))
    assert "status" in str(death.exception())
    assert isinstance(death.exception(), Exception)


class Refusing:
    """Replaces a LostTail that keeps all messages from the core."""

    is_missing, durable_commit_index, ticks = True, 9, 0

    def refuses(self, message: object) -> bool:
        return True

    def tick(self) -> None:
        self.ticks += 1


def test_the_core_of_a_node_with_lost_entries_receives_no_ticks(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:  # A4
    node, tail = loop.node, Refusing()
    monkeypatch.setattr(node, "lost_tail", tail)
    monkeypatch.setattr(node.core, "tick", lambda: pytest.fail("the core got a tick"))
    loop._tick(node.ticks.next_s)
    assert tail.ticks > 0
    loop.request_stop()
    monkeypatch.undo()
    assert loop.run() is ExitCode.OK


def test_received_requests_are_proposed_before_the_proposals_of_the_node_itself(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a node that was paused would expire a lease although its renewal is waiting in the
    socket.
    """
    node, order = loop.node, []
    node.disk.start()
    node.writes.waiting_bytes = 1
    monkeypatch.setattr(node.requests, "flush", lambda: order.append("requests"))
    monkeypatch.setattr(node, "on_tick", lambda: order.append("own"))
    loop._turn()
    assert order == ["requests", "own", "own"]  # the first turn is late by two ticks
    monkeypatch.undo()
    loop.end()


def test_the_status_contains_the_duration_of_the_longest_turn_of_the_loop(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This value shows whether missing heartbeats are caused by a blocked loop."""
    node, reported = loop.node, list[int]()

    def take_long() -> bool:
        loop._turn_began -= 7.0
        return True

    def close(_: float) -> None:
        reported.append(details_of(node).counters["loop.lag_ms_max"])
        closing(DISK_CLOSE_S)

    closing = node.close
    monkeypatch.setattr(node, "close", close)
    monkeypatch.setattr(loop._shutdown, "stop_at", 0.0)
    monkeypatch.setattr(loop._shutdown, "is_due", take_long)
    loop.run()
    assert 7000 <= reported[0] < 60_000


def test_the_status_shows_an_empty_log_as_soon_as_a_snapshot_replaces_the_log(
    loop: NodeLoop,
) -> None:
    """The first and the last index must belong to the same log."""
    node = loop.node
    snapshot = Snapshot(50, 1, ConfigurationState(voters=(1, 2)))
    node.core.step(InstallSnapshot(sender=2, to=1, term=9, snapshot=snapshot))
    details = details_of(node)
    assert (details.first_index, details.last_index) == (51, 50)
    loop.end()


def test_a_peer_that_has_not_replied_yet_lacks_only_the_entries_of_the_log(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log of a restored node begins at an index above a million."""
    node = loop.node
    snapshot = Snapshot(1_000_000, 1, ConfigurationState(voters=(1, 2)))
    node.core.step(InstallSnapshot(sender=2, to=1, term=9, snapshot=snapshot))
    monkeypatch.setattr(node.core.raft, "role", Role.LEADER)
    monkeypatch.setattr(node.core.raft.tracker, "progress", {2: Progress(Inflights(1), 0, 1)})
    (peer,) = details_of(node).progress
    monkeypatch.undo()
    loop.end()
    assert peer.lag_entries == 0


def test_the_status_names_a_node_that_needs_a_snapshot_but_receives_none(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = loop.node
    snapshot = Snapshot(50, 1, ConfigurationState(voters=(1, 2)))
    node.core.step(InstallSnapshot(sender=2, to=1, term=9, snapshot=snapshot))
    progress = {2: Progress(Inflights(1), 50, 51), 3: Progress(Inflights(1), 49, 50)}
    monkeypatch.setattr(node.core.raft, "role", Role.LEADER)
    monkeypatch.setattr(node.core.raft.tracker, "progress", progress)
    for node_id in (2, 3, 2, 3):
        loop._on_item(Sent(node_id, False, "no progress at byte 0 of 9"))
    monkeypatch.setattr(health, "UNSENT_S_MIN", 0.0)
    unsent = details_of(node).symptoms.unsent_snapshots
    monkeypatch.undo()
    loop.end()
    assert unsent == [(3, "no progress at byte 0 of 9")]


def test_the_delay_of_a_late_tick_is_recorded(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A late tick means that another thread or process used the processor."""
    node, turn = loop.node, loop._turn

    def begin_late() -> None:
        node.ticks.next_s = loop._clock() - 9.0
        turn()
        loop.is_stopped = True

    monkeypatch.setattr(loop, "_turn", begin_late)
    loop.run()
    assert 9.0 <= node.health.lag_s_max < 60.0


def test_objects_are_excluded_from_garbage_collection_after_a_snapshot_is_saved(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, reported = loop.node, []
    monkeypatch.setattr(node.environment, "tidy_memory", lambda: reported.append("saved"))
    loop._on_item(Saved(None))
    loop.request_stop()
    assert loop.run() is ExitCode.OK
    assert reported == ["saved"]


def test_a_peer_is_reported_as_unreachable_if_an_append_to_it_was_not_sent(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:  # H1
    node, reported = loop.node, list[int]()
    node.disk.start()
    monkeypatch.setattr(node.core, "report_unreachable", reported.append)
    node.outbox.add(AppendEntries(sender=1, to=2, term=1, prev_log_index=0, prev_log_term=0))
    loop._turn()
    assert reported == [2]
    assert node.sockets.peers.counters()["dropped"] == {0: {"unknown peer": 1}}
    loop.end()


def test_entries_are_applied_before_the_core_receives_a_snapshot(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The core uses the members of the snapshot at once. A membership change that is applied after
    that would replace them by earlier ones, and a minority could elect a leader.
    """
    node, applied = loop.node, []
    index = node.store.last_applied + 1
    entry = Entry(1, index, EntryType.NORMAL, schema.encode_batch([]))
    node.effects._unapplied.append(StorageApply(entries=(entry,)))
    message = InstallSnapshot(sender=2, to=1, term=9, snapshot=Snapshot(50, 1))
    monkeypatch.setattr(node.snapshots, "to_message", lambda _: message)
    monkeypatch.setattr(node.core, "step", lambda _: applied.append(node.store.last_applied))
    loop._on_received(Received(2, {}, Path()))
    assert applied == [index]
    monkeypatch.undo()
    loop.end()


def test_a_node_counts_the_ticks_of_a_pause_before_it_reads_a_heartbeat(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader serves lease reads as long as its followers elect no other node. A follower that
    was paused before it read the heartbeat must count all its ticks after that.
    """
    node, now, ticks = loop.node, [100.0], []
    node.disk.start()

    def pause(result: Any) -> Any:
        now[0] += 3.5 * TICK_S
        return result

    def drain(_: int) -> Any:
        ticks.append(node.ticks.count)
        return pause([(2, b"a message")])

    clock = lambda: now[0]  # noqa: E731
    monkeypatch.setattr(loop, "_clock", clock)
    monkeypatch.setattr(node.ticks, "_clock", clock)
    monkeypatch.setattr(node.inbox, "drain", lambda: pause([]))
    monkeypatch.setattr(node.sockets.peers, "drain", drain)
    node.ticks.begin()
    loop._turn()
    assert ticks == [AT_ONCE_MAX]
    assert node.ticks.next_s == now[0] + TICK_S
    monkeypatch.undo()
    loop.end()


def test_a_peer_that_reports_a_backlog_is_unfit_to_lead(
    loop: NodeLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = loop.node
    monkeypatch.setattr(node.sockets.peers, "drain", lambda _: [(2, follower_reports.BACKLOG)])
    loop._take_peers()
    assert list(node._unfit()) == [2]
    assert not node.filter.malformed


def test_the_details_are_published_at_the_next_tick_after_a_change_or_a_read(
    loop: NodeLoop,
) -> None:
    status, board = loop._status, loop.node.status_board
    status.publish()
    first = board._published.details
    status.on_tick()
    assert board._published.details is first
    loop.node.core.raft.term += 1
    status.on_tick()
    second = board._published.details
    assert second is not first
    board.answer("status")
    status.on_tick()
    assert board._published.details is not second
    loop.end()
