"""The recipes of the guides to queues and rate limits keep their promises."""

import asyncio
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
    example = run_example("groups-and-names.md", "def request_reindex", store)
    with example.reindex.take():
        example.request_reindex("17")
        assert example.reindex.take(0) is None
    with example.reindex.take(60) as second:
        assert second.text == "17"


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
