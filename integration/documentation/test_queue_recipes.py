"""The recipes of the guides to queues and rate limits keep their promises."""

import asyncio
import threading
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram

import metastore
from integration.documentation.test_guides import blocks
from metastore import Client, aio, ops
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture
def store(cluster: LocalCluster) -> Client:
    return cluster.client(timeout_s=60)


def run_example(page: str, word: str, store: Client, **names: Any) -> SimpleNamespace:
    """Runs the only example with this word. `names` replace its globals, such as `print`."""
    (code,) = (text for _, text in blocks(page, "python") if word in text)
    names = {"metastore": metastore, "ops": ops, "store": store} | names
    exec(code, names)
    return SimpleNamespace(**names)


def test_two_runs_for_one_item_never_overlap(store: Client) -> None:
    example = run_example("queues.md", "def request_reindex", store)
    with example.reindex.take():
        example.request_reindex("17")
        assert example.reindex.take(0) is None
    with example.reindex.take(60) as second:
        assert second.text == "17"


def test_a_burst_runs_once_after_its_last_change_and_a_change_during_the_run_is_not_lost(
    store: Client,
) -> None:
    def render(*_: object) -> None:
        runs.append(clock.now)
        assert may_finish.wait(60)

    def pass_time(seconds: float) -> None:
        eventually("the message is postponed", lambda: list(queue.messages("delayed")))
        clock.now += seconds
        queue.retry_all_now()

    clock, runs, may_finish = SimpleNamespace(now=0, time=lambda: clock.now), [], threading.Event()
    example = run_example("queues.md", "def changed", store, print=render, time=clock)
    queue = example.previews
    for _ in range(3):
        example.changed("17")
        pass_time(40)
    pass_time(20)
    eventually("it runs", lambda: runs)
    example.changed("17")
    may_finish.set()
    pass_time(60)
    eventually("the queue is empty", lambda: not queue.count())
    assert runs == [80 + 60, 140 + 60]
    assert not store.range("due/", prefix=True)


def test_a_delayed_group_keeps_its_order_and_its_times(store: Client) -> None:
    def record(_: str, step: int) -> None:
        arrivals.append((step, time.time() >= dues[step]))

    example = run_example("queues.md", "def send_when_due", store, print=record, time=time)
    arrivals, dues = [], [time.time() + delay_s for delay_s in (0.6, 0, 0.9)]
    queue = store.queue("steps")
    for step, due in enumerate(dues):
        queue.put(json={"step": step, "due": due}, group="ann")
    queue.consume(example.send_when_due, concurrency=3)
    eventually("the queue is empty", lambda: not queue.count())
    assert arrivals == [(0, True), (1, True), (2, True)]


def test_an_event_that_waits_for_a_later_one_blocks_its_group(store: Client) -> None:
    queue = store.queue("events")
    store.batch([ops.enqueue("events", text, group="ann") for text in ("paid", "created")])
    for _ in range(30):  # more than max_attempts
        message = queue.take(60)
        assert message.text == "paid"
        message.fail(metastore.RetryAfter(0))


def test_a_busy_host_does_not_stall_the_crawler(store: Client) -> None:
    fetched = []
    example = run_example(
        "rate-limits.md", "def crawl", store, print=lambda _, u: fetched.append(u)
    )
    example.pages.pause()
    for number in range(40):
        example.crawl(f"https://busy.example/{number}")
    example.crawl("https://quiet.example/")
    example.pages.resume()
    eventually("the quiet host is fetched", lambda: "https://quiet.example/" in fetched)
    assert fetched.index("https://quiet.example/") < 20


def test_prometheus_counts_and_times_a_consumer(cluster: LocalCluster, store: Client) -> None:
    registry = CollectorRegistry()
    histogram = Histogram("calls", "", registry=registry)
    counter = Counter("failures", "", registry=registry)
    queue = store.queue("calls", max_attempts=1)

    @queue.consume()
    @histogram.time()
    @counter.count_exceptions()
    def work(message: metastore.ConsumedMessage) -> None:
        time.sleep(float(message.text))

    async def work_in_loop(message: aio.ConsumedMessage) -> None:
        with histogram.time(), counter.count_exceptions():
            await asyncio.sleep(float(message.text))

    async def consume_in_loop() -> None:
        async with aio.Client(cluster.endpoints) as client:
            client.queue("tasks", max_attempts=1).consume(work_in_loop)
            await asyncio.to_thread(send_and_wait, "tasks")

    def send_and_wait(name: str) -> None:
        store.batch([ops.enqueue(name, text) for text in ("0.2", "not a number")])
        eventually("the queue is empty", lambda: not store.queue(name).count())

    send_and_wait("calls")
    asyncio.run(consume_in_loop())
    value = registry.get_sample_value
    assert (value("calls_count"), value("failures_total")) == (4, 2)
    assert value("calls_sum") >= 0.39


def test_a_batch_takes_as_many_messages_as_the_guide_says(store: Client) -> None:
    assert len(store.batch([ops.enqueue("mails", "")] * 4095)) == 4095
    with pytest.raises(metastore.InvalidRequest):
        store.batch([ops.enqueue("mails", "")] * 4096)
