"""Linearizable reads wait for a confirmation that began after they arrived (§6.4)."""

import math
from collections.abc import Iterable

import pytest

from metastore.node.replies import DecodedRequest
from metastore.node.requests import read_requests
from metastore.node.requests.read_requests import READ_RETRY_TICKS, READ_TIMEOUT_TICKS, PendingReads


def read(name: str, data: bytes = b"") -> DecodedRequest:
    return DecodedRequest((name.encode(), 1), data, (), 0, 0.0)


def names(requests: Iterable[DecodedRequest]) -> list[str]:
    return [request.waiter[0].decode() for request in requests]


def served(reads: PendingReads, last_applied: int) -> list[str]:
    return names(request for _, request in reads.take_ready(last_applied))


def asked(reads: PendingReads, tick: int = 0) -> bytes:
    context = reads.to_ask(tick)
    if context is None:
        raise AssertionError("nothing was asked")
    return context


def test_a_read_waits_until_its_index_is_applied_here() -> None:
    reads = PendingReads(b"a")
    reads.add(read("a"), 0)
    reads.confirm(asked(reads), 5)
    assert list(reads.take_ready(4)) == []
    assert served(reads, 5) == ["a"]


def test_a_read_that_arrives_later_is_not_served_by_an_earlier_confirmation() -> None:
    reads = PendingReads(b"a")
    reads.add(read("early"), 0)
    context = asked(reads)
    reads.add(read("late"), 0)
    assert reads.to_ask(0) is None  # one at a time
    reads.confirm(context, 5)
    assert served(reads, 9) == ["early"]
    reads.confirm(context, 5)  # the same answer again, late
    assert list(reads.take_ready(9)) == []
    reads.confirm(asked(reads), 6)
    assert served(reads, 9) == ["late"]


def test_the_reply_to_any_of_the_repeated_requests_confirms_the_reads() -> None:
    """Otherwise no read would succeed while each reply takes longer than the retry time."""
    reads = PendingReads(b"a")
    reads.add(read("a"), 0)
    first = asked(reads, 0)
    assert reads.to_ask(READ_RETRY_TICKS - 1) is None
    second = asked(reads, READ_RETRY_TICKS)
    assert second != first
    reads.confirm(first, 3)
    assert served(reads, 3) == ["a"]
    reads.confirm(second, 4)  # too late to matter
    assert list(reads.take_ready(9)) == []


def test_a_late_reply_for_earlier_reads_confirms_no_others() -> None:
    reads = PendingReads(b"a")
    reads.add(read("a"), 0)
    first = asked(reads, 0)
    reads.take_expired(READ_TIMEOUT_TICKS)
    reads.add(read("b"), READ_TIMEOUT_TICKS)
    asked(reads, READ_TIMEOUT_TICKS)
    reads.confirm(first, 3)
    assert list(reads.take_ready(9)) == []


def test_reads_that_no_quorum_confirms_expire() -> None:
    reads = PendingReads(b"a")
    reads.add(read("asked"), 0)
    asked(reads)
    reads.add(read("waiting"), 1)
    assert reads.take_expired(READ_TIMEOUT_TICKS - 1) == []
    assert names(reads.take_expired(READ_TIMEOUT_TICKS)) == ["asked"]
    assert names(reads.take_expired(READ_TIMEOUT_TICKS + 1)) == ["waiting"]
    assert len(reads) == 0


def test_a_long_read_delays_no_other_read_and_keeps_its_deadline() -> None:
    reads = PendingReads(b"a")
    for name in ("long", "short"):
        reads.add_ready(read(name), 3)
    tick, request = next(iter(reads.take_ready(0)))
    reads.add_long(request, tick)
    assert served(reads, 0) == ["short"]
    assert reads.long_or_none == (3, read("long"), {})
    assert reads.take_expired(READ_TIMEOUT_TICKS + 2) == []
    assert names(reads.take_expired(READ_TIMEOUT_TICKS + 3)) == ["long"]
    assert reads.long_or_none is None
    reads.add_long(request, tick)
    reads.end_long()
    assert len(reads) == 0


def test_reads_expire_in_every_stage() -> None:
    reads = PendingReads(b"a")
    reads.add(read("confirmed"), 0)
    reads.confirm(asked(reads), 9)
    reads.add(read("asked"), 0)
    asked(reads)
    reads.add(read("waiting"), 0)
    assert len(reads) == 3
    assert names(reads.take_expired(math.inf)) == ["confirmed", "asked", "waiting"]
    assert len(reads) == 0


@pytest.mark.parametrize("end", ["ready", "expired early", "expired late"])
def test_the_total_size_of_waiting_reads_is_limited(
    monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    monkeypatch.setattr(read_requests, "READS_BYTES_MAX", 10)
    reads = PendingReads(b"a")
    large = read("a", b"1234567890")
    assert reads.has_room(large)
    reads.add(large, 0)
    assert not reads.has_room(read("a", b"1"))
    if end == "ready":
        reads.confirm(asked(reads), 5)
        assert list(reads.take_ready(5)) == [(0, large)]
    else:
        if end == "expired late":
            asked(reads)
        assert reads.take_expired(READ_TIMEOUT_TICKS) == [large]
    assert reads.has_room(large)
    assert not reads.has_room(read("a", b"12345678901"))
