"""A leader keeps its data, its history and its log within the disk space that the test injects."""

from dataclasses import replace
from pathlib import Path

import pytest

from metastore import ops
from metastore.node.settings.schema import Settings
from metastore.node.storage.snapshots import Saved
from metastore.node.tests.driven_node import Runtime, ask, put, results
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    ExtendedPut,
    Flag,
    LeaseKeepAlive,
    Operation,
    SessionHeader,
    SessionOpen,
)

KIB, MIB = 1 << 10, 1 << 20
SMALL_BYTES = 24 * MIB  # a quota of 1.6 MiB, a log of 1 MiB, and bursts of 256 KiB


def resize(node: Runtime, space_bytes: int) -> None:
    node.environment.space_bytes = space_bytes
    for _ in range(1000 // node.settings.tick_ms):
        node.pass_ticks(1)
        node.settle()


def small_leader(settings: Settings, folder: Path) -> Runtime:
    node = Runtime(settings, folder)
    node.lead()
    resize(node, SMALL_BYTES)
    return node


@pytest.fixture
def node(settings: Settings, tmp_path: Path) -> Runtime:
    return small_leader(settings, tmp_path)


def write(node: Runtime, operation: Operation) -> Saved | None:
    """Returns the report of the snapshot that the write has started, and hides it from the node."""
    was_saving = node.snapshots.finish_soon()
    ask(node, 1, schema.encode_request([operation]))
    node.loop.turn()
    node.settle()
    assert results(node) == [1]
    return node.inbox.get(timeout=10) if node.snapshots.finish_soon() > was_saving else None


def write_and_save(node: Runtime, operation: Operation) -> None:
    if saved := write(node, operation):
        node.snapshots.on_saved(saved)


def is_proposed(node: Runtime) -> bool:
    """Runs a turn, and returns whether it has proposed a waiting write."""
    count = len(node.writes.pending)
    node.loop.turn()
    return len(node.writes.pending) > count


def test_the_alarm_precedes_the_next_write_and_ends_when_the_volume_grows(node: Runtime) -> None:
    for key in (b"a", b"b", b"c"):
        write_and_save(node, schema.put(key, bytes(MIB)))
    assert node.store.key_count == 2
    resize(node, 26 * MIB)
    assert node.store.alarms
    resize(node, 64 * MIB)
    assert not node.store.alarms


def test_a_history_that_is_kept_counts_against_the_disk(settings: Settings, tmp_path: Path) -> None:
    node = small_leader(replace(settings, auto_compact_revisions=0, quota_bytes=0), tmp_path)
    for _ in range(2):
        write_and_save(node, schema.put(b"a", bytes(MIB)))
    resize(node, SMALL_BYTES)
    assert node.store.alarms
    assert node.store.compacted_revision <= 0


def test_writes_wait_while_the_log_outruns_a_snapshot(node: Runtime) -> None:
    assert not write(node, schema.put(b"a", bytes(600 * KIB)))
    saved = write(node, schema.put(b"b", bytes(300 * KIB)))
    assert saved
    assert node.services.is_overflowing()

    for number in range(130):
        ask(node, number, schema.encode_request([schema.put(b"%d" % number, bytes(1000))]))
    assert is_proposed(node)
    node.settle()
    ask(node, 3, put(1))
    assert not is_proposed(node)
    node.answers()
    ask(node, 4, schema.encode_request([LeaseKeepAlive(7)]))
    assert is_proposed(node), "a lease must not expire meanwhile"
    node.settle()
    assert results(node) == [4]
    node.inbox.put(saved)
    assert is_proposed(node)


def test_writes_wait_for_a_snapshot_that_may_not_fit_and_resume_if_it_fails(node: Runtime) -> None:
    resize(node, MIB)
    assert write(node, schema.put(b"a", bytes(700 * KIB)))
    ask(node, 2, put(1))
    assert not is_proposed(node)
    node.inbox.put(Saved(OSError("No space left on device")))
    assert is_proposed(node)


def test_writes_wait_until_a_burst_is_applied(node: Runtime) -> None:
    """A refusal instead would reorder the writes of a pipeline."""
    for number in range(2):
        ask(node, number, schema.encode_request([schema.put(b"a", bytes(300 * KIB))]))
    assert is_proposed(node)
    assert not is_proposed(node)
    assert not node.writes.has_more
    ask(node, 2, schema.encode_request([LeaseKeepAlive(7)]))
    assert is_proposed(node), "a lease must not expire meanwhile"
    assert node.core.uncommitted_bytes < 400 * KIB
    for _ in range(2):
        node.settle()
    assert results(node) == [0, 2, 1]


def test_the_history_of_a_full_store_is_limited_by_the_disk(node: Runtime) -> None:
    write_and_save(node, schema.put(b"backlog", bytes(1400 * KIB)))
    for is_overflowing in (False, False, True):
        write_and_save(node, ExtendedPut(b"a", bytes(500 * KIB), 0, Flag.EXEMPT, 0))
        assert node.services.is_overflowing() == is_overflowing
    assert node.store.alarms


def test_the_replies_that_a_dead_client_has_left_do_not_fill_the_disk(node: Runtime) -> None:
    write(node, schema.put(b"a", bytes(60 * KIB)))
    read = schema.txn([], [ops.get("a"), ops.put("b", "")])
    for session, count in ((1, 1), (2, 20)):
        ask(node, 1, schema.encode_request([SessionOpen(session)]))
        for number in range(1, count + 1):
            ask(node, 1, schema.encode_request([SessionHeader(session, number, 0), read]))
    node.settle()
    assert list(node.store.largest_sessions_beyond(0)) == [2, 1]
    resize(node, SMALL_BYTES)
    assert list(node.store.largest_sessions_beyond(0)) == [1]

    revision = node.store.revision
    for number in (20, 21):
        ask(node, 1, schema.encode_request([SessionHeader(2, number, 0), read]))
    node.settle()
    assert node.store.revision == revision + 1, "the session is open, and applies nothing twice"
