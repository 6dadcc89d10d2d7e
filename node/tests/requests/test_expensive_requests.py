"""No request, and no burst of requests, keeps the loop from its next turn for long."""

import itertools
import time
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.reading import ranges, response_budget
from metastore.node.requests.read_requests import READ_CPU_S_MAX, TOO_SLOW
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


def slow_down(bench: Bench, monkeypatch: pytest.MonkeyPatch, *, uses_cpu: bool) -> None:
    """Lets a tenth of the limit pass whenever a clock is read."""
    clock = itertools.count(0, READ_CPU_S_MAX / 10).__next__
    monkeypatch.setattr(bench.node.serving.times, "clock", clock)
    monkeypatch.setattr(time, "thread_time", clock if uses_cpu else lambda: 0.0)


@pytest.mark.parametrize("operation", [range_(b"k", b"l", count_only=True), txn([EXISTS])])
@pytest.mark.parametrize("uses_cpu", [True, False])
def test_slow_reads_are_refused_unless_the_machine_is_only_busy(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, operation: Operation, uses_cpu: bool
) -> None:
    slow_down(bench, monkeypatch, uses_cpu=uses_cpu)
    reply = reply_to(bench, *[operation] * 100)
    if uses_cpu:
        assert (reply.code, reply.message) == (ErrorCode.TOO_LARGE, TOO_SLOW)
    else:
        assert isinstance(reply, envelope.Results)
    assert isinstance(reply_to(bench, operation), envelope.Results)


def test_the_time_limit_also_ends_a_long_count(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench.do(*(put(b"k-%d" % number, b"") for number in range(100)))
    monkeypatch.setattr(response_budget, "SLICED_RANGES_MAX", 0)
    monkeypatch.setattr(response_budget, "COUNTED_AT_ONCE", 1)
    monkeypatch.setattr(ranges, "FEW_CHANGES", 1)
    monkeypatch.setattr(ranges, "FEW_KEYS", 1)
    slow_down(bench, monkeypatch, uses_cpu=True)
    assert reply_to(bench, range_(b"k", b"l", revision=3, count_only=True)).message == TOO_SLOW


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("value_bytes", [0, 1000])
def test_one_range_is_refused_only_if_it_loads_large_values_in_vain(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, is_old: bool, value_bytes: int
) -> None:
    bench.do(*(put(b"v%d" % number, bytes(value_bytes)) for number in range(100)))
    revision = bench.node.store.revision if is_old else 0
    bench.do(put(b"other", b""))
    monkeypatch.setattr(rules, "SLICE_KEYS", 2)
    monkeypatch.setattr(rules, "FIRST_PAGE_KEYS", 2)
    monkeypatch.setattr(rules, "PAGE_BYTES", 1000)
    slow_down(bench, monkeypatch, uses_cpu=True)
    reply = reply_to(bench, range_(b"v", b"w", revision=revision, keys_only=True))
    assert isinstance(reply, envelope.Error if value_bytes else envelope.Results)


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
