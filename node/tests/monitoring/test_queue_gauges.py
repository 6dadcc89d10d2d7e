"""A node counts the messages of each queue for its metrics port."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from metastore.activity import queue_listing
from metastore.activity.queues import Counts, queue_prefix
from metastore.engines import store
from metastore.metrics import queue_gauges
from metastore.node.monitoring import activity
from metastore.node.monitoring.metrics_server import metrics_text
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Claim,
    Enqueue,
    LeaseGrant,
    TaggedEnqueue,
    prefix_end,
)
from metastore.transport.protocol.queue_keys import PAUSED

MESSAGES, AGE = "metastore_queue_messages", "metastore_queue_oldest_ready_age_seconds"
OMITTED = "metastore_queues_omitted"
MAILS = queue_prefix(b"", b"mails")
LEASE = 7
ROCKSDB = pytest.param("rocksdb", marks=pytest.mark.rocksdb)
type Samples = dict[tuple[str, ...], float]  # by the metric's name, the namespace, queue and state


@pytest.fixture
def bench(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Bench]:
    made = Bench(tmp_path, f"--engine={getattr(request, 'param', 'memory')}")
    made.node.monitoring.readiness.on_registered()
    made.run_until(lambda: made.tick() or not made.node.waits_for())
    made.do(LeaseGrant(LEASE, 100_000))
    yield made
    made.loop.end()


def add(queue: bytes = MAILS, delay_s: int = 0, priority: int = 0) -> Enqueue:
    return Enqueue(queue, b"body", 1000 * delay_s, 0, priority, 0)


def claim(count: int) -> Claim:
    return Claim(MAILS, count, LEASE, None)


def scrape(bench: Bench) -> Samples:
    bench.loop._status.publish()
    text = metrics_text(bench.node.status_board).decode()
    labels = ("queue_namespace", "queue", "state")
    return {
        (one.name, *(one.labels[name] for name in labels if name in one.labels)): one.value
        for family in text_string_to_metric_families(text)
        for one in family.samples
        if one.name.startswith("metastore_queue")
    }


def refreshed(bench: Bench, after_s: float = activity.REST_S_MAX) -> Samples:
    bench.environment.wait(after_s)
    scrape(bench)
    while bench.node.monitoring.activity.continue_work():
        pass
    return scrape(bench)


def counts(samples: Samples, queue: str = "mails", namespace: str = "") -> tuple[float, ...]:
    return tuple(samples[MESSAGES, namespace, queue, state] for state in Counts._fields)


@pytest.mark.parametrize("bench", ["memory", ROCKSDB], indirect=True)
def test_each_message_is_counted_in_one_state_and_a_drained_queue_drops_to_zero(
    bench: Bench,
) -> None:
    shop = queue_prefix(b"shop/", b"tasks/default/mails")
    bench.do(add(), claim(1), schema.put(MAILS + b"dead/1", b""), add(shop))
    bench.do(*[add(delay_s=40)] * 3, *[add(delay_s=5000)] * 2)
    samples = refreshed(bench, after_s=100)
    assert counts(samples) == (3, 2, 1, 1, 0), "due messages must count as ready before any claim"
    assert samples[AGE, "", "mails"] == 60
    assert counts(samples, "tasks/default/mails", "shop/") == (1, 0, 0, 0, 0)
    bench.do(*(schema.delete_range(prefix, prefix_end(prefix)) for prefix in (MAILS, shop)))
    for _ in range(3):  # includes a new search, which no longer finds the namespace
        assert refreshed(bench) == dict.fromkeys(samples, 0)


def test_the_age_is_that_of_the_oldest_free_message_of_any_priority(bench: Bench) -> None:
    bench.do(add(priority=100), add(priority=100), claim(2))
    bench.environment.wait(10)
    bench.do(add(priority=-100))
    bench.environment.wait(10)
    bench.do(*(add(priority=priority) for priority in range(20) for _ in range(4)))
    assert refreshed(bench, after_s=10)[AGE, "", "mails"] == 20


def test_blocked_messages_have_a_count_and_an_age_of_their_own(bench: Bench) -> None:
    bench.node.cluster.members.cluster_version = 2  # as after the node's registration
    bench.do(*[TaggedEnqueue(MAILS, b"", 0, 0, 0, 0, b"group", b"", 0)] * 3, claim(1))
    samples = refreshed(bench, after_s=30)
    assert (counts(samples), samples[AGE, "", "mails"]) == ((0, 0, 1, 0, 2), 0)
    assert samples["metastore_queue_oldest_blocked_age_seconds", "", "mails"] == 30


def test_an_unknown_age_is_absent(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_listing, "CLAIMS_MAX", 2)
    bench.do(*[add()] * 5, claim(3))
    samples = refreshed(bench)
    assert counts(samples) == (2, 0, 3, 0, 0)
    assert (AGE, "", "mails") not in samples


def test_the_longest_queues_are_shown_and_the_others_are_counted(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_gauges, "QUEUES_MAX", 3)
    bench.do(*(add(queue_prefix(b"", b"%d" % number)) for number in range(10)))
    assert refreshed(bench)[OMITTED,] == 7
    bench.do(add(), add(), add(queue_prefix(b"", b"z")))
    samples = refreshed(bench)
    assert counts(samples) == (2, 0, 0, 0, 0)
    assert (len(samples), samples[OMITTED,]) == (3 * 8 + 1, 9)


def test_any_names_get_distinct_labels(bench: Bench) -> None:
    names = [b"\xff", b"\\xff", 'é"\n'.encode(), b"x" * 5000 + b"1", b"x" * 5000 + b"2"]
    bench.do(*(add(queue_prefix(b"", name)) for name in names))
    labels = sorted(key[2] for key in refreshed(bench) if key[0] == AGE)
    assert [label for label in labels if "x" * 9 not in label] == ["\\\\xff", "\\xff", 'é"\n']
    assert [len(label) for label in labels if "x" * 9 in label] == [219, 219]


def test_the_status_has_no_queue_names_and_starts_no_count(bench: Bench) -> None:
    board, monitor = bench.node.status_board, bench.node.monitoring.activity
    bench.do(add())
    board.answer("status")
    while monitor.continue_work():
        pass
    assert monitor.summary().findings
    assert monitor.queue_gauges() is None
    assert counts(refreshed(bench))
    assert "mails" not in repr(board.answer("status"))


def test_a_hanging_node_reports_no_gauges(bench: Bench) -> None:
    bench.do(add())
    assert refreshed(bench)
    bench.environment.wait(60)
    assert b"metastore_queue" not in metrics_text(bench.node.status_board)


@pytest.mark.parametrize("bench", [ROCKSDB], indirect=True)
def test_a_long_count_pauses_for_writes_and_is_not_repeated(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "CACHED_COUNT_MIN", 500)
    monkeypatch.setattr(activity, "COUNT_SLICE_KEYS", 1)
    for _ in range(12):
        bench.do(*[add(), add(delay_s=1)] * 50)
    bench.environment.wait(2)
    records: Any = bench.node.store._state.keys.records
    scrape(bench)
    while not records._counts._running:
        assert bench.node.monitoring.activity.continue_work()
    with monkeypatch.context() as paused:  # otherwise, the count could end before the write
        paused.setattr(bench.node.monitoring.activity, "continue_work", lambda: False)
        bench.do(add(priority=1), add(priority=-1))  # before and after the position of the count
    while bench.node.monitoring.activity.continue_work():
        pass
    assert counts(scrape(bench)) == (1202, 0, 0, 0, 0)
    assert len(records._counts._counts) == 3, "expected cached counts for ready, timed and delayed"
    bench.do(schema.delete_range(MAILS, prefix_end(MAILS)))
    assert counts(refreshed(bench)) == (0, 0, 0, 0, 0)
    assert not records._counts._counts, "the cached counts of a deleted queue must be dropped"


def test_a_pause_is_shown_even_in_an_empty_queue(bench: Bench) -> None:
    bench.do(schema.put(MAILS + PAUSED, b""))
    assert refreshed(bench)["metastore_queue_paused", "", "mails"] == 1
    bench.do(schema.delete_range(MAILS + PAUSED))
    assert refreshed(bench)["metastore_queue_paused", "", "mails"] == 0
