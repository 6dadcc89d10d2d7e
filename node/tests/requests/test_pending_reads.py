"""Linearizable reads wait for a confirmation that began after they arrived (§6.4)."""

import math
from collections.abc import Iterable

import pytest

from metastore.node.replies import DecodedRequest
from metastore.node.requests import pending_reads
from metastore.node.requests.pending_reads import READ_TIMEOUT_TICKS, PendingReads
from metastore.node.tests.scripted_barrier import ScriptedBarrier


def read(name: str, data: bytes = b"") -> DecodedRequest:
    return DecodedRequest((name.encode(), 1), data, (), 0, 0.0)


def names(requests: Iterable[DecodedRequest]) -> list[str]:
    return [request.waiter[0].decode() for request in requests]


def served(reads: PendingReads) -> list[str]:
    return names(request for _, request in reads.take_ready())


@pytest.fixture
def barrier() -> ScriptedBarrier:
    return ScriptedBarrier()


@pytest.fixture
def reads(barrier: ScriptedBarrier) -> PendingReads:
    return PendingReads(barrier)


def test_a_read_waits_until_its_index_is_applied_here(
    reads: PendingReads, barrier: ScriptedBarrier
) -> None:
    reads.add(read("a"), 0)
    barrier.answer(1)
    assert served(reads) == []
    barrier.store.last_applied = 1
    assert served(reads) == ["a"]


def test_a_read_that_arrives_later_is_not_served_by_an_earlier_confirmation(
    reads: PendingReads, barrier: ScriptedBarrier
) -> None:
    reads.add(read("early"), 0)
    barrier.flush()
    reads.add(read("late"), 0)
    barrier.answer(0)
    assert served(reads) == ["early"]
    barrier.answer(0)
    assert served(reads) == ["late"]


def test_a_late_reply_for_earlier_reads_confirms_no_others(
    reads: PendingReads, barrier: ScriptedBarrier
) -> None:
    reads.add(read("a"), 0)
    barrier.flush()
    barrier.ticks.count = READ_TIMEOUT_TICKS
    reads.take_expired(READ_TIMEOUT_TICKS)
    reads.add(read("b"), READ_TIMEOUT_TICKS)
    barrier.flush()
    barrier.confirm(barrier.contexts[0], 0)
    assert served(reads) == []


def test_reads_that_no_quorum_confirms_expire(
    reads: PendingReads, barrier: ScriptedBarrier
) -> None:
    reads.add(read("asked"), 0)
    barrier.flush()
    reads.add(read("waiting"), 1)
    assert reads.take_expired(READ_TIMEOUT_TICKS - 1) == []
    assert names(reads.take_expired(READ_TIMEOUT_TICKS)) == ["asked"]
    assert names(reads.take_expired(READ_TIMEOUT_TICKS + 1)) == ["waiting"]
    assert len(reads) == 0


def test_a_long_read_delays_no_other_read_and_keeps_its_deadline(reads: PendingReads) -> None:
    for name in ("long", "short"):
        reads.add_ready(read(name), 3)
    tick, request = next(iter(reads.take_ready()))
    reads.long.add_waiting(request, tick)
    assert served(reads) == ["short"]
    assert reads.take_expired(READ_TIMEOUT_TICKS + 2) == []
    assert names(reads.take_expired(READ_TIMEOUT_TICKS + 3)) == ["long"]
    assert not reads.has_long
    reads.long.add_waiting(request, tick)
    assert reads.long.take_next(start=lambda _: iter(()))[:2] == (3, read("long"))
    assert len(reads) == 0


def test_reads_expire_in_every_stage(reads: PendingReads, barrier: ScriptedBarrier) -> None:
    reads.add(read("confirmed"), 0)
    barrier.answer(9)
    reads.add(read("asked"), 0)
    barrier.flush()
    reads.add(read("waiting"), 0)
    assert len(reads) == 3
    assert names(reads.take_expired(math.inf)) == ["confirmed", "asked", "waiting"]
    assert len(reads) == 0


@pytest.mark.parametrize("end", ["ready", "expired early", "expired late"])
def test_the_total_size_of_waiting_reads_is_limited(
    reads: PendingReads, barrier: ScriptedBarrier, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    monkeypatch.setattr(pending_reads, "READS_BYTES_MAX", 10)
    large = read("a", b"1234567890")
    assert reads.has_capacity(large)
    reads.add(large, 0)
    assert not reads.has_capacity(read("a", b"1"))
    if end == "ready":
        barrier.answer(0)
        assert list(reads.take_ready()) == [(0, large)]
    else:
        if end == "expired late":
            barrier.flush()
        assert reads.take_expired(READ_TIMEOUT_TICKS) == [large]
    assert reads.has_capacity(large)
    assert not reads.has_capacity(read("a", b"12345678901"))
