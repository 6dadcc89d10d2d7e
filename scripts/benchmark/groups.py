"""Measures the CPU time that groups and unique names cost, in the client and the folder's node.

The queues that are compared take turns in one store. Ordinary messages also run in a second store,
which has never had a group. A message is sent in a batch, and consumed by an empty function. A
claim includes a `put` and a `done`, so that the queue keeps its size.
"""

import itertools
import statistics
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmark.comparison import Samples
from benchmark.crowds import cpu_s
from benchmark.servers import node_of_folder

import metastore
from metastore import ops

GROUPS = 1000
CONCURRENCIES = (8, 100)
CONSUMED = 10_000  # in one round
# A round has many short turns, so that the median ignores those in which a snapshot is written.
CLAIMS, TURNS = 50, 10
FEW, BLOCKED, MANY_GROUPS, NAMES = 10, 500_000, 100_000, 700_000
BATCH = 1000
LIMIT_S = 600.0


class Store:
    def __init__(self, client: metastore.Client, folder: str) -> None:
        client.get("any")  # waits until the node runs
        self.client, self._node = client, node_of_folder(folder)

    def cost_us(self, work: Callable[[], object], count: int) -> float:
        before_s = cpu_s(self._node)
        work()
        return (cpu_s(self._node) - before_s) * 1e6 / count

    def send(self, operations: Iterable[ops.Operation]) -> None:
        for batch in itertools.batched(operations, BATCH, strict=False):
            self.client.batch(batch)

    def add(self, queue: str, count: int, groups: int) -> None:
        """Adds messages to so many groups in turn, or without a group for 0."""
        names = (str(number % groups) if groups else None for number in range(count))
        self.send(ops.enqueue(queue, "", group=name) for name in names)


def measure(engines: Sequence[str], rounds: int) -> None:
    """Prints the rows of each engine."""
    for engine in engines:
        with _store(engine) as plain, _store(engine) as store:
            found = _messages(plain, store, rounds) | _claims(store, rounds)
        with _store(engine) as store:
            found |= _names(store)
        print(f"{engine}, CPU time")
        for name, values in found.items():
            print(f"    {name:68} {statistics.median(values):7.2f}", flush=True)


@contextmanager
def _store(engine: Any) -> Iterator[Store]:
    with tempfile.TemporaryDirectory(prefix="metastore-bench-") as parent:
        folder = str(Path(parent, "store").resolve())
        with metastore.open(folder, engine=engine, timeout_s=LIMIT_S) as client:
            yield Store(client, folder)


def _messages(plain: Store, store: Store, rounds: int) -> Samples:
    samples: Samples = defaultdict(list)
    for concurrency, _ in itertools.product(CONCURRENCIES, range(rounds)):
        grouped, beside, ordinary = (
            one.cost_us(partial(_send_and_consume, one, groups, concurrency), CONSUMED)
            for one, groups in ((store, GROUPS), (store, 0), (plain, 0))
        )
        title = f"`concurrency={concurrency}`"
        samples[f"{title}: an ordinary message, µs"].append(ordinary)
        samples[f"{title}: the same in a store with groups : ordinary"].append(beside / ordinary)
        samples[f"{title}: one of {GROUPS:,} groups : ordinary"].append(grouped / ordinary)
    return samples


def _send_and_consume(store: Store, groups: int, concurrency: int) -> None:
    numbers, is_last = itertools.count(1), threading.Event()

    def work(_: metastore.ConsumedMessage) -> None:
        if next(numbers) == CONSUMED:
            is_last.set()

    store.add(queue := f"consumed-{groups}", CONSUMED, groups)
    with store.client.queue(queue).consume(work, concurrency=concurrency):
        if not is_last.wait(LIMIT_S):
            raise RuntimeError("the consumer has not got all messages")


def _claims(store: Store, rounds: int) -> Samples:
    sizes = {  # the numbers of messages and of groups
        f"{FEW} blocked messages": (FEW + 1, 1),
        f"{BLOCKED:,} blocked messages": (BLOCKED + 1, 1),
        f"{FEW} groups": (2 * FEW, FEW),
        f"{MANY_GROUPS:,} groups": (2 * MANY_GROUPS, MANY_GROUPS),
    }
    for queue, (count, groups) in sizes.items():
        store.add(queue, count, groups)
    samples: Samples = defaultdict(list)
    queues = list(sizes)
    for (few, many), _ in itertools.product((queues[:2], queues[2:]), range(rounds * TURNS)):
        few_us, many_us = (
            store.cost_us(partial(_cycle, store, one), CLAIMS) for one in (few, many)
        )
        samples[f"a claim with {few}, µs"].append(few_us)
        samples[f"a claim with {many} : with {FEW}"].append(many_us / few_us)
    return samples


def _cycle(store: Store, name: str) -> None:
    """Replaces each finished message, so that the queue keeps its size."""
    queue = store.client.queue(name)
    for _ in range(CLAIMS):
        with queue.take() as message:
            queue.put("", group=message.group)


def _names(store: Store) -> Samples:
    """Purges the messages, so that only their names stay. A refused put ends the benchmark."""

    def send(numbers: range) -> None:
        store.send(ops.enqueue("names", "", unique=str(n), unique_for_s=86_400) for n in numbers)

    costs_us = []
    for start in range(0, NAMES, CONSUMED):
        costs_us.append(store.cost_us(partial(send, range(start, start + CONSUMED)), CONSUMED))
        store.client.queue("names").purge()
    (again,) = store.client.batch([ops.enqueue("names", "", unique="0")])
    if again:
        raise RuntimeError("the first name was forgotten within its window")
    return {
        "a put with a name, among the first 30,000 in their window, µs": costs_us[:3],
        f"the same among the last of {NAMES:,}, µs": costs_us[-3:],
    }
