"""The waits of workers in the watch service. client/tests/queues/test_idle_workers.py has the
tests with whole clusters."""

import math
from pathlib import Path

import pytest

from metastore.engines.mvcc import EVENTS_MAX
from metastore.node.services import watch_service
from metastore.node.tests.watchers import Bench
from metastore.transport.protocol.envelope import Canceled, WaitedQueue, WaitRequest, Woken
from metastore.transport.protocol.queue_keys import TAKEN, ready_key
from metastore.transport.protocol.schema import delete_range, put

ONE, TWO = b"one/#", b"two/#"


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


def wait(bench: Bench, client: bytes, *prefixes: bytes, limit: int | None = None) -> None:
    queues = tuple(WaitedQueue(prefix, limit) for prefix in prefixes)
    bench.ask(WaitRequest(1, queues, 0, 0).encode(), client)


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


def test_a_delete_that_is_too_large_for_events_frees_its_slots(bench: Bench) -> None:
    bench.commit(*(put(ONE + TAKEN + b"%d" % number, b"") for number in range(EVENTS_MAX + 1)))
    add_message(bench, ONE)
    wait(bench, b"A", ONE, limit=1)
    assert woken(bench) == {}
    bench.commit(delete_range(ONE + TAKEN, ONE + b"taken0"))
    assert woken(bench) == {b"A": (0,)}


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
