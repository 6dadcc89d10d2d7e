"""Measures how many empty messages a program processes per second, with `metastore.open`.

Each engine has two stores, of which one contains delayed messages. The rows take turns.
"""

import itertools
import statistics
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmark import idle_consumers

import metastore
from metastore import Client, ops

QUEUE = "bench"
CONCURRENCY = 32
DELAYED = 500_000
BATCH = 1000
# In one round of a second, if the rates are as expected.
TAKEN, CONSUMED = 500, 5000
LIMIT_S = 600.0

TAKE = "`take().done()`"
CONSUME = f"a consumer with `concurrency={CONCURRENCY}`"
BEHIND = f"the same behind {DELAYED:,} delayed messages"


def measure(engines: Sequence[str], rounds: int, seconds: float) -> None:
    """Prints the rows of each engine."""
    for engine in engines:
        _measure(engine, rounds, seconds)
        idle_consumers.measure(engine, rounds, seconds)


def _measure(engine: Any, rounds: int, seconds: float) -> None:
    samples: dict[str, list[float]] = {TAKE: [], CONSUME: [], BEHIND: []}
    with (
        tempfile.TemporaryDirectory(prefix="metastore-bench-") as folder,
        metastore.open(Path(folder, "empty"), engine=engine, timeout_s=LIMIT_S) as empty,
        metastore.open(Path(folder, "full"), engine=engine, timeout_s=LIMIT_S) as full,
    ):
        _add(full, DELAYED, delay_s=86_400)
        for _ in range(rounds):
            samples[TAKE].append(_take(empty, max(1, round(TAKEN * seconds))))
            samples[CONSUME].append(_consume(empty, max(1, round(CONSUMED * seconds))))
            samples[BEHIND].append(_consume(full, max(1, round(CONSUMED * seconds))))
    print(f"{engine}, messages per second")
    for name, values in samples.items():
        print(f"    {name:42} {statistics.median(values):8,.0f}", flush=True)


def _add(store: Client, count: int, delay_s: float = 0) -> None:
    for start in range(0, count, BATCH):
        store.batch([ops.enqueue(QUEUE, "", delay_s=delay_s)] * min(BATCH, count - start))


def _take(store: Client, count: int) -> float:
    _add(store, count)
    queue, started_at = store.queue(QUEUE), time.perf_counter()
    for _ in range(count):
        queue.take().done()
    return count / (time.perf_counter() - started_at)


def _consume(store: Client, count: int) -> float:
    """The time includes the start of the consumer, and the end of its last message."""
    numbers, is_last = itertools.count(1), threading.Event()

    def work(_: metastore.ConsumedMessage) -> None:
        if next(numbers) == count:
            is_last.set()

    _add(store, count)
    started_at = time.perf_counter()
    with store.queue(QUEUE).consume(work, concurrency=CONCURRENCY):
        if not is_last.wait(LIMIT_S):
            raise RuntimeError("the consumer has not got all messages")
    return count / (time.perf_counter() - started_at)
