"""No request, and no burst of requests, keeps the loop from its next turn for long."""

import itertools
import time
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from metastore.node.requests import read_requests
from metastore.node.requests.pending_reads import (
    LONG_READS_MAX,
    OLDEST_TICKS_MAX,
    RUNNING_TICKS_MAX,
)
from metastore.node.runtime.loop import CLIENTS_S_PER_TURN
from metastore.node.tests.sole_node import CLIENT, Bench
from metastore.transport.client_socket import ClientMessage
from metastore.transport.errors import Malformed
from metastore.transport.limits import TXN_ITEMS_MAX, RequestLimits
from metastore.transport.protocol import envelope, rules, schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.operations import CompareResult, CompareTarget, Operation
from metastore.transport.protocol.schema import put, range_, txn

EXISTS = schema.compare(CompareTarget.VERSION, CompareResult.GREATER, b"k0", 0)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    made.do(*(put(b"k%d" % number, b"") for number in range(9)))
    yield made
    made.loop.end()


def request(*operations: Operation, request_id: int = 1) -> envelope.Request:
    return envelope.Request(request_id, ReadLevel.LOCAL, schema.encode_request(operations))


def reply_to(bench: Bench, *operations: Operation) -> Any:
    replies = bench.environment.replies
    replies.clear()
    bench.send(request(*operations))
    bench.run_until(lambda: bool(replies))
    return replies[0]


def slow_down(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a second pass whenever a clock is read, and makes reads pause as often as possible."""
    clock = itertools.count().__next__
    monkeypatch.setattr(bench.node.serving.times, "clock", clock)
    monkeypatch.setattr(time, "thread_time", clock)
    monkeypatch.setattr(read_requests, "SLICE_KEYS", 1)


COUNT = range_(b"k", b"l", count_only=True)


@pytest.mark.parametrize("is_slow", [False, True])
def test_the_speed_of_a_node_does_not_decide_whether_a_request_is_accepted(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    monkeypatch.setattr(read_requests, "READ_WORK_MAX", 10 * rules.SEARCH_WORK)
    old = range_(b"k", b"l", revision=3)
    if is_slow:
        slow_down(bench, monkeypatch)
    assert isinstance(reply_to(bench, *[COUNT] * 11), envelope.Results)
    assert reply_to(bench, *[COUNT] * 12).code == ErrorCode.TOO_LARGE
    assert isinstance(reply_to(bench, put(b"x", b""), *[old] * 10), envelope.Results)


def test_a_branch_that_is_not_taken_costs_nothing(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "READ_KEYS_MAX", 2)
    before = bench.node.store.revision
    reply_to(bench, txn([EXISTS], [put(b"x", b"")], [range_(b"k", b"l")]))
    assert bench.node.store.revision == before + 1


def test_long_reads_take_turns_and_delay_no_other_read(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(bench, monkeypatch)
    replies = bench.environment.replies
    replies.clear()
    for number, count in enumerate([12] * (LONG_READS_MAX - 1) + [4, 3]):
        bench.send(request(*[COUNT] * count, request_id=number))
    bench.send(request(range_(b"k0"), request_id=99))
    bench.run_until(lambda: len(replies) == LONG_READS_MAX + 2)
    assert [one.request_id for one in replies[:3]] == [99, LONG_READS_MAX - 1, LONG_READS_MAX]
    assert all(isinstance(one, envelope.Results) for one in replies)


def test_an_old_read_gives_way_only_if_another_read_waits_for_its_place(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(bench, monkeypatch)
    reads, replies = bench.node.serving.reads, bench.environment.replies
    replies.clear()
    for number in range(LONG_READS_MAX):
        bench.send(request(*[COUNT] * 50, request_id=number))
    bench.run_until(lambda: len(reads.pending.long.running) == LONG_READS_MAX)
    bench.node.ticks.count += RUNNING_TICKS_MAX
    reads.expire()
    bench.send(request(*[COUNT] * 3, request_id=99))
    bench.loop.turn()
    assert replies == []
    reads.expire()
    bench.run_until(lambda: len(replies) == LONG_READS_MAX + 1)
    assert [type(one) for one in replies] == [envelope.Error, *[envelope.Results] * LONG_READS_MAX]
    assert replies[0].request_id != 0, "the oldest read must always make progress"
    assert replies[1].request_id == 99


def test_even_the_oldest_read_does_not_run_forever(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(bench, monkeypatch)
    pending = bench.node.serving.reads.pending
    bench.send(request(*[COUNT] * 50))
    bench.run_until(lambda: bool(pending.long.running))
    end_tick = pending.long.running[0].arrival_tick + OLDEST_TICKS_MAX
    assert not pending.take_expired(end_tick - 1)
    assert len(pending.take_expired(end_tick)) == 1
    assert not pending.long.running


def test_the_transactions_of_a_request_are_limited_together(bench: Bench) -> None:
    nested = txn([], [txn([EXISTS] * 28)], [txn([], [range_(b"k")] * 28)])  # 64 items
    allowed = [nested] * (TXN_ITEMS_MAX // 64)
    assert isinstance(reply_to(bench, *allowed), envelope.Results)
    refusal = reply_to(bench, *allowed, txn([EXISTS]))
    assert (refusal.code, "in total" in refusal.message) == (ErrorCode.INVALID, True)


def test_the_largest_transaction_of_the_setting_is_always_allowed() -> None:
    steps = [range_(b"k")] * 7000
    data = schema.encode_request([txn([EXISTS] * 7000, steps, steps)])
    assert schema.decode_client_request(data, RequestLimits(txn_operations=7000).txn_items)


def test_a_burst_of_slow_requests_is_served_in_order_over_several_turns(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    burst = [ClientMessage(CLIENT, request(range_(b"k0"), request_id=n), "") for n in range(5)]
    arrivals, replies = iter([burst[:3], burst[3:]]), bench.environment.replies
    monkeypatch.setattr(bench.node.sockets.clients, "drain", lambda *_: next(arrivals, []))
    clock = itertools.count(0, 2 * CLIENTS_S_PER_TURN).__next__
    monkeypatch.setattr(bench.node.serving.times, "clock", clock)
    replies.clear()
    bench.loop.turn()
    assert (len(replies), len(bench.node.serving.reads.pending)) == (1, 0)
    assert bench.loop.has_more
    bench.run_until(lambda: len(replies) == len(burst))
    assert [reply.request_id for reply in replies] == list(range(5))


def test_array_headers_without_elements_allocate_no_memory() -> None:
    length = 100_000
    frame = (b"\xdd" + length.to_bytes(4)) * 100 + bytes(length)
    tracemalloc.start()
    try:
        with pytest.raises(Malformed):
            envelope.decode_client_frame(frame)
        assert tracemalloc.get_traced_memory()[1] < 10 * length
    finally:
        tracemalloc.stop()
