"""Old revisions, events, compaction, hashes and alarms in the Store of every engine."""

from typing import Any

import pytest

from metastore.engines.records import RECORD_OVERHEAD_BYTES, record_bytes, tombstone
from metastore.engines.tests.engines_under_test import (
    ALL,
    OPEN,
    every_binding,
    hash_of,
    install,
    read,
    run,
    run_each,
)
from metastore.transport.protocol.schema import (
    COMPACTED,
    FUTURE_REVISION,
    Code,
    CompareResult,
    CompareTarget,
    Op,
    Operation,
    compare,
    delete_range,
    put,
    range_,
    txn,
)

A1 = (b"a", b"1", 2, 2, 1, 0)
B1 = (b"b", b"1", 3, 3, 1, 0)
A2 = (b"a", b"2", 2, 4, 2, 0)
A_GONE = tombstone(b"a", 5)
B_GONE = tombstone(b"b", 5)
A3 = (b"a", b"3", 6, 6, 1, 0)
C1 = (b"c", b"1", 6, 6, 1, 0)
C2 = (b"c", b"2", 6, 7, 2, 0)
EVENTS = [
    (A1, None),
    (B1, None),
    (A2, A1),
    (A_GONE, A2),
    (B_GONE, B1),
    (C1, None),
    (A3, None),
    (C2, C1),
]


def compact(revision: int) -> Operation:
    return (Op.COMPACT, revision, False)


def finish_compaction(store: Any, changes_max: int = 2) -> None:
    while store.compact_step(changes_max):
        pass


@pytest.fixture
def reported(store: Any) -> Any:
    """Returns a store with the history above."""
    fill(store)
    return store


def fill(store: Any) -> None:
    run_each(store, put(b"a", b"1"), put(b"b", b"1"), put(b"a", b"2"), delete_range(*ALL))
    is_new = compare(CompareTarget.VERSION, CompareResult.EQUAL, b"c", 0)
    # Not in key order: events stand in the order of the operations.
    run_each(store, txn([is_new], [put(b"c", b"1"), put(b"a", b"3")]), put(b"c", b"2"))
    assert store.revision == 7


def seen_at(store: Any, revision: int) -> Any:
    result = read(store, range_(*ALL, revision=revision))
    return result if result[0] else list(result[2])


# Reading old revisions


@every_binding
def test_every_revision_can_be_read(reported: Any) -> None:
    states = [[], [A1], [A1, B1], [A2, B1], [], [A3, C1], [A3, C2]]
    assert [seen_at(reported, revision) for revision in range(1, 8)] == states
    assert seen_at(reported, 8) == (Code.OUT_OF_RANGE, FUTURE_REVISION)


def test_a_transaction_reads_its_own_writes_and_creates_one_revision(store: Any) -> None:
    run(store, put(b"gone", b""))
    operations = [put(b"k", b"1"), delete_range(b"gone"), range_(*ALL)]
    (result,) = run(store, txn([], operations))
    assert result[:3] == (Code.OK, 3, True)
    assert result[3][2] == (Code.OK, 3, ((b"k", b"1", 3, 3, 1, 0),), False, 1)
    assert store.revision == 3


# Events


@every_binding
def test_the_history_contains_every_change_with_the_previous_version(reported: Any) -> None:
    assert list(reported.history(1, 7)) == EVENTS
    assert list(reported.history(5, 6)) == EVENTS[3:7]
    assert list(reported.history(8, 9)) == []


def test_take_events_returns_each_event_once_in_the_order_of_the_history(store: Any) -> None:
    run(store, put(b"z", b""))
    assert not store.take_events()[0]
    store.collect_events(True)
    assert not store.take_events()[0]
    run_each(store, put(b"a", b"1"), put(b"b", b"1"))
    store.collect_events(True)  # a second time: nothing is lost
    run(store, delete_range(b"a", b"c"))
    taken = list(store.take_events()[0])
    assert taken == list(store.history(3, 5))
    assert len(taken) == 4
    assert not store.take_events()[0]
    store.collect_events(False)
    run(store, put(b"c", b""))
    assert not store.take_events()[0]


# Compaction


def test_the_compacted_revision_can_be_read_but_no_older_revision(reported: Any) -> None:
    assert run(reported, compact(4)) == ((Code.OK, 7),)
    assert reported.compacted_revision == 4
    for _ in range(2):
        assert seen_at(reported, 3) == (Code.OUT_OF_RANGE, COMPACTED)
        assert [seen_at(reported, r) for r in (4, 5, 6, 7)] == [[A2, B1], [], [A3, C1], [A3, C2]]
        finish_compaction(reported)


@every_binding
def test_compaction_frees_what_cannot_be_read_any_more(reported: Any) -> None:
    before = reported.size_bytes
    run(reported, compact(7))
    finish_compaction(reported, changes_max=1)
    assert reported.size_bytes < before
    assert seen_at(reported, 7) == [A3, C2]
    assert list(reported.history(7, 7)) == [(C2, None)]
    empty_again = reported.size_bytes
    run(reported, delete_range(*ALL))
    run(reported, compact(8))
    finish_compaction(reported)
    run(reported, put(b"a", b"1"))
    run(reported, compact(9))
    finish_compaction(reported)
    assert reported.size_bytes < empty_again
    assert list(reported.scan()) == [(b"a", b"1")]


def test_the_live_bytes_count_only_the_current_versions(reported: Any) -> None:
    assert reported.live_bytes == record_bytes(A3) + record_bytes(C2)
    run(reported, put(b"a", b"a longer value"), delete_range(b"c"))
    assert reported.live_bytes == len(b"a") + len(b"a longer value") + RECORD_OVERHEAD_BYTES


# Hashes


def test_the_hash_depends_only_on_the_versions_that_can_be_read(
    open_store: OPEN, tmp_path: Any
) -> None:
    one, other = open_store("one"), open_store("other")
    for store in (one, other):
        fill(store)
        run(store, compact(5))
    finish_compaction(one)
    assert [hash_of(one, r) for r in (0, 5, 6, 7)] == [hash_of(other, r) for r in (0, 5, 6, 7)]
    before = hash_of(one)
    install(one, other, tmp_path / "received")
    assert hash_of(other) == before
    run(one, put(b"k", b"1"))
    run(other, put(b"k", b"2"))
    assert hash_of(one)[2] != hash_of(other)[2]
    assert hash_of(one, 7) == (Code.OK, 8, *before[2:]), "the past has the same hash as before"


def test_a_hash_result_contains_the_compacted_and_the_hashed_revision(reported: Any) -> None:
    result = hash_of(reported)
    assert (result[0], result[1], *result[3:]) == (Code.OK, 7, -1, 7)
    run(reported, compact(4))
    assert hash_of(reported, 6)[3:] == (4, 6)
    assert hash_of(reported, 3) == (Code.OUT_OF_RANGE, COMPACTED)
    assert hash_of(reported, 8) == (Code.OUT_OF_RANGE, FUTURE_REVISION)


# Alarms
