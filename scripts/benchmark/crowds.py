"""Measures the CPU time of a call when many asyncio tasks of one process wait for the same name.

The time includes the client and the node of its folder. Small and large crowds take turns.
"""

import asyncio
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import psutil
from benchmark.comparison import Samples
from benchmark.servers import node_of_folder

from metastore import aio

NAME = "bench"
FEW_TASKS, MANY_TASKS = 100, 10_000
# A small crowd is repeated, because psutil rounds the time of the node to 10 ms.
CALLS_MIN = 2000
PERMITS_PER_S = 1000  # high, so that the tasks wait for the store rather than for the clock

type Recipe = Callable[[aio.Client], AbstractAsyncContextManager[object]]
RECIPES: dict[str, Recipe] = {
    "lock": lambda store: store.lock(NAME),
    "rate limit": lambda store: store.rate_limit(NAME, PERMITS_PER_S, per_s=1),
}


def measure(engines: Sequence[str], rounds: int) -> None:
    """Prints the rows of each engine."""
    for engine in engines:
        with tempfile.TemporaryDirectory(prefix="metastore-bench-") as parent:
            folder = str(Path(parent, "store").resolve())
            found = asyncio.run(_measure(folder, engine, rounds))
        print(f"{engine}, CPU time of a call")
        for name, values in found.items():
            print(f"    {name:46} {statistics.median(values):5.2f}", flush=True)


async def _measure(folder: str, engine: Any, rounds: int) -> Samples:
    samples: Samples = defaultdict(list)
    async with aio.open(folder, engine=engine) as store:
        await store.get(NAME)  # waits until the node runs
        node = node_of_folder(folder)
        for title, recipe in RECIPES.items():
            await _run_crowd(store, recipe, FEW_TASKS)  # warms up both processes
            for _ in range(rounds):
                few_ms = await _call_cost_ms(store, node, recipe, FEW_TASKS)
                many_ms = await _call_cost_ms(store, node, recipe, MANY_TASKS)
                samples[f"{title}, {FEW_TASKS:,} tasks, ms"].append(few_ms)
                samples[f"{title}, {MANY_TASKS:,} tasks, ms"].append(many_ms)
                samples[f"{title}, {MANY_TASKS:,} : {FEW_TASKS:,} tasks"].append(many_ms / few_ms)
    return samples


async def _call_cost_ms(
    store: aio.Client, node: psutil.Process, recipe: Recipe, tasks: int
) -> float:
    repetitions = max(1, CALLS_MIN // tasks)
    before_s = cpu_s(node)
    for _ in range(repetitions):
        await _run_crowd(store, recipe, tasks)
    return (cpu_s(node) - before_s) * 1000 / (repetitions * tasks)


async def _run_crowd(store: aio.Client, recipe: Recipe, tasks: int) -> None:
    async def call() -> None:
        async with recipe(store):
            await asyncio.sleep(0)

    await asyncio.gather(*(call() for _ in range(tasks)))


def cpu_s(node: psutil.Process) -> float:
    """Returns the CPU time of this process and the node."""
    used = node.cpu_times()
    return time.process_time() + used.user + used.system
