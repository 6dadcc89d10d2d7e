"""The waits of workers in the watch service. client/tests/queues/test_idle_workers.py has the
tests with whole clusters."""

import math
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.mvcc.key_space import EVENTS_MAX
from metastore.engines.queues.claiming import Outlook
from metastore.node.services import queue_waits, watch_service
from metastore.node.services.queue_waits import LOOKS_S_PER_TURN, REST_FACTOR, REST_S_MAX
from metastore.node.tests.watchers import Bench, commit, install
from metastore.transport.protocol.envelope import Canceled, WaitedQueue, WaitRequest, Woken
from metastore.transport.protocol.queue_keys import (
    PAUSED,
    READY,
    TAKEN,
    due_key,
    ready_key,
    timed_key,
)
from metastore.transport.protocol.schema import delete_range, put

ONE, TWO = b"one/#", b"two/#"


class Clock:
    """Moves only when the store peeks at a queue in `peek_s`."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.peek_s: dict[bytes, float] = {}


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def bench(tmp_path: Path, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Bench:
    made = Bench(tmp_path, lambda: clock.now_s)
    peek = made.store.peek_queue

    def timed_peek(queue: bytes, *arguments: Any) -> Outlook:
        clock.now_s += clock.peek_s.get(queue, 0.0)
        return peek(queue, *arguments)

    monkeypatch.setattr(made.store, "peek_queue", timed_peek)
    return made


def wait(
    bench: Bench, client: bytes, *prefixes: bytes, limit: int | None = None, now_ms: int = 0
) -> None:
    queues = tuple(WaitedQueue(prefix, limit) for prefix in prefixes)
    bench.ask(WaitRequest(1, queues, 0, now_ms).encode(), client)


def woken(bench: Bench) -> dict[bytes, tuple[int, ...]]:
    bench.watching.flush()
    arrived = {client: bench.wire.take(client) for client in list(bench.wire.arrived)}
    return {
        client: frame.positions
        for client, frames in arrived.items()
        for frame in frames
        if isinstance(frame, Woken)
    }


def add_message(bench: Bench, prefix: bytes) -> None:
    bench.commit(put(prefix + ready_key(b"%020d" % bench.store.revision, 0), b"0"))


def test_a_worker_is_woken_once_and_hears_of_all_its_queues(bench: Bench) -> None:
    for client in (b"A", b"B", b"C"):
        wait(bench, client, ONE, TWO)
    add_message(bench, TWO)
    assert woken(bench) == {b"A": (1,)}
    add_message(bench, ONE)
    assert woken(bench) == {b"B": (0, 1)}


def test_a_worker_that_loses_the_permission_for_one_queue_passes_its_turn_on(bench: Bench) -> None:
    wait(bench, b"A", ONE, TWO)
    wait(bench, b"B", ONE)
    add_message(bench, ONE)
    assert woken(bench) == {b"A": (0,)}
    bench.watching.cancel_denied(lambda _, key, __: "not yours" if key == TWO else "")
    assert woken(bench) == {b"B": (0,)}


def test_a_delete_that_is_too_large_for_events_wakes_a_worker(bench: Bench) -> None:
    bench.commit(*(put(b"earlier/%d" % number, b"") for number in range(2 * EVENTS_MAX)))
    bench.commit(put(ONE + PAUSED, b""))
    add_message(bench, ONE)
    wait(bench, b"A", ONE)
    assert woken(bench) == {}
    bench.commit(delete_range(b"earlier/", ONE + READY))
    assert woken(bench) == {b"A": (0,)}


def test_a_snapshot_with_a_message_wakes_a_worker(bench: Bench, tmp_path: Path) -> None:
    wait(bench, b"A", ONE)
    assert woken(bench) == {}
    add_message(leader := Bench(tmp_path / "leader"), ONE)
    install(leader.store, bench.store, tmp_path / "received")
    assert woken(bench) == {b"A": (0,)}


@pytest.mark.parametrize(("wrong_ms", "early"), [(0, []), (10**9, [b"A", b"B"])])
def test_a_wrong_clock_delays_no_message_and_costs_each_worker_at_most_one_claim(
    bench: Bench, clock: Clock, wrong_ms: int, early: list[bytes]
) -> None:
    bench.commit(put(ONE + timed_key(b"%020d" % 1, 100_900), b"0"))
    wait(bench, b"A", ONE, now_ms=100_000)
    wait(bench, b"B", ONE, now_ms=wrong_ms)
    for client in early:
        assert woken(bench) == {client: (0,)}
        bench.cancel(1, client)
        wait(bench, client, ONE, now_ms=100_000)
    assert woken(bench) == {}
    clock.now_s = bench.watching.waits.next_s
    assert clock.now_s == pytest.approx(0.901)
    assert woken(bench) == {b"A": (0,)}


def test_a_queue_whose_looks_are_slow_rests_and_delays_no_other(bench: Bench, clock: Clock) -> None:
    clock.peek_s[ONE] = 0.01
    for limit in range(1, 101):
        wait(bench, b"%d" % limit, ONE, limit=limit)
    wait(bench, b"A", TWO)
    add_message(bench, TWO)
    assert (woken(bench), clock.now_s) == ({b"A": (0,)}, 0.01)
    add_message(bench, ONE)
    assert woken(bench) == {}
    assert bench.watching.waits.next_s == pytest.approx((1 + REST_FACTOR) * 0.01)
    for limit in (*range(2, 101), 1):  # each line gets its turn
        clock.now_s += 1
        assert woken(bench) == {b"%d" % limit: (0,)}
        bench.cancel(1, b"%d" % limit)


def test_a_suspension_during_a_look_causes_only_a_short_rest(bench: Bench, clock: Clock) -> None:
    clock.peek_s[ONE] = 3600
    wait(bench, b"A", ONE)
    assert woken(bench) == {}
    add_message(bench, ONE)
    clock.now_s += REST_S_MAX
    assert woken(bench) == {b"A": (0,)}


def test_a_turn_looks_at_some_queues_and_a_woken_worker_checks_the_others(
    bench: Bench, clock: Clock
) -> None:
    prefixes = [b"%d/#" % number for number in range(100)]
    clock.peek_s = dict.fromkeys(prefixes, LOOKS_S_PER_TURN / 39.5)
    add_message(bench, prefixes[50])
    wait(bench, b"A", *prefixes)
    assert bench.watching.flush()
    assert woken(bench) == {b"A": (50, *range(80, 100))}


def test_events_that_take_too_long_to_match_still_wake_a_worker(
    bench: Bench, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_waits, "PREFIX_BYTES_MAX", 100)
    clock.peek_s[TWO] = 0.0001
    wait(bench, b"A", ONE, TWO)
    assert woken(bench) == {}
    commit(bench.store, put(100 * READY, b""))
    add_message(bench, ONE)
    assert woken(bench) == {b"A": (0,)}
    assert clock.now_s == 2 * clock.peek_s[TWO], "expected a second look at all queues"


@pytest.mark.parametrize("prefix", [b"", b"pause", PAUSED, ONE + READY, TAKEN + ONE])
def test_a_prefix_may_resemble_the_keys_of_another_queue(bench: Bench, prefix: bytes) -> None:
    wait(bench, b"A", ONE + b"other", prefix)
    assert woken(bench) == {}
    bench.commit(put(prefix + due_key(b"%020d" % 1, 0, 0), b"0"))
    assert woken(bench) == {b"A": (1,)}


def test_each_queue_of_a_wait_counts_as_a_watch(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, "WATCHES_MAX", 4)
    wait(bench, b"A", ONE, TWO)
    wait(bench, b"B", ONE, TWO)
    assert bench.wire.take(b"B") == [Canceled(1, 0, watch_service.TOO_MANY, True)]


@pytest.mark.parametrize("has_message", [False, True])
def test_ended_waits_leave_nothing_behind(bench: Bench, has_message: bool) -> None:
    wait(bench, b"A", ONE, TWO, ONE)
    wait(bench, b"B", TWO, limit=2)
    if has_message:
        add_message(bench, TWO)
        assert len(woken(bench)) == 2
    for client in (b"A", b"B"):
        bench.cancel(1, client)
    waits = bench.watching.waits
    assert (list(waits._lines), waits.queues_count, waits.next_s) == ([], 0, math.inf)
