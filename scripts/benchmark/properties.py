"""Measures each option of a message, at a small size and at ten times that size.

CPU time is that of the client and the folder's node together. The cases are coroutines, so that one
implementation serves both clients. Each case raises an error unless its work was really done.
If the ratio of the two sizes is 1, ten times the size costs ten times as much.

* Messages are empty. They are sent in batches, and consumed by an empty function. The outbox uses
  SQLite, the ORM and the threaded client.
* Tracing uses the SDK of OpenTelemetry with spans and metrics, but exports nothing.
* Rows with expired messages and with retries omit the sending. The retries become due at once
  through `retry_all_now`, and another tenant's message is sent behind them.
* The long calls all run at once in one consumer, until `cancel(running=True)` stops each of them.
* The node's CPU time has a resolution of 10 ms, so the idle figures are rough.
"""

import asyncio
import inspect
import itertools
import logging
import os
import statistics
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import sqlalchemy as sa
from benchmark.comparison import Samples
from benchmark.crowds import cpu_s
from benchmark.groups import BATCH, LIMIT_S
from benchmark.pages import tables
from benchmark.servers import node_of_folder
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from sqlalchemy import orm

import metastore
from metastore import aio, ops
from metastore.integrations.opentelemetry import Instrumentation
from metastore.integrations.sqlalchemy import Outbox

ROUTES = ("threads", "asyncio", "outbox")
CLIENTS = ROUTES[:2]
SLOTS = 16
GROUPS, GROUP_LIMIT = 20, 3
HEADERS = {"request-id": "0af7651916cd43dd8448eb211c80319c", "tenant": "acme"}
IDLE_S = 2.0
TIMED_CANCELS = 20
CPU = "CPU µs each"

type Options = dict[str, Any]
type Figures = dict[str, float]  # by their units


class Route:
    """A new queue, and the way in which it is used. The outbox has the threaded client."""

    def __init__(self, name: str, client: Any, folder: str) -> None:
        self.name, self._client, self._folder = name, client, folder
        self.cpu_s = partial(cpu_s, node_of_folder(folder))
        self.queue = client.queue(f"bench-{time.monotonic_ns()}")

    async def send(self, messages: Iterable[Options]) -> None:
        batches = itertools.batched(({"value": ""} | one for one in messages), BATCH, strict=False)
        if self.name != "outbox":
            for batch in batches:
                operations = [ops.enqueue(self.queue.name, **one) for one in batch]
                await _result(self._client.batch(operations))
            return
        outbox, engine = Outbox(sa.MetaData()), sa.create_engine(f"sqlite:///{self._folder}.db")
        outbox.table.create(engine, checkfirst=True)
        for batch in batches:
            with orm.Session(engine) as session, session.begin():
                for one in batch:
                    outbox.put(session, self.queue.name, **one)
        outbox.flush(self._client, engine)
        engine.dispose()

    async def consume(self, count: int, work: Callable[[Any], object] = lambda _: None) -> None:
        """Runs a consumer until it has made `count` calls."""
        numbers, is_last = itertools.count(1), threading.Event()

        def call(message: Any) -> None:
            try:
                work(message)
            finally:
                if next(numbers) == count:
                    is_last.set()

        async def call_in_loop(message: Any) -> None:
            call(message)

        function = call_in_loop if self.name == "asyncio" else call
        consumer = self.queue.consume(function, concurrency=SLOTS)
        _check(await asyncio.to_thread(is_last.wait, LIMIT_S), "messages are missing")
        await _result(consumer.stop())
        _check(next(numbers) == count + 1, "too many messages have run")

    def cost_us(self, before_s: float, count: int) -> float:
        return (self.cpu_s() - before_s) * 1e6 / count


async def _result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def _check(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(f"the benchmark is invalid: {problem}")


def _group(number: int, **options: Any) -> Options:
    return {"group": str(number % GROUPS), **options}


async def _backlog(
    options: Callable[[int], Options], route: Route, count: int, header: str = ""
) -> Figures:
    """Sends and consumes messages, which must all arrive with `header` if one is given."""
    before_s, seen = route.cpu_s(), []
    await route.send(map(options, range(count)))
    await route.consume(count, lambda message: seen.append(not header or message.headers[header]))
    _check(len(seen) == count, "a header is missing")
    return {CPU: route.cost_us(before_s, count)}


async def _hooked(route: Route, count: int) -> Figures:
    events = itertools.count()

    def hook(event: Any) -> Iterator[None]:
        yield
        next(events)

    metastore.add_hook(hook)
    figures = await _backlog(lambda _: {}, route, count)
    metastore.remove_hook(hook)
    _check(next(events) == 2 * count, "the hook has missed an event")
    return figures


async def _traced(route: Route, count: int) -> Figures:
    spans = itertools.count()

    class Counter(SpanProcessor):
        def on_end(self, span: ReadableSpan) -> None:
            next(spans)

    tracers = TracerProvider(shutdown_on_exit=False)
    tracers.add_span_processor(Counter())
    meters = MeterProvider([InMemoryMetricReader()], shutdown_on_exit=False)
    instrumentation = Instrumentation(tracers, meters)
    figures = await _backlog(lambda _: {}, route, count, header="traceparent")
    instrumentation.stop()
    _check(next(spans) == 2 * count, "a span is missing")
    return figures


async def _replaced(route: Route, count: int) -> Figures:
    before_s, seen = route.cpu_s(), []
    options = {"unique": "one", "group": "one", "replace": True}
    await route.send(options | {"value": str(number)} for number in range(count))
    await route.consume(1, lambda message: seen.append(message.text))
    _check(seen == [str(count - 1)], "a replaced message has run")
    return {CPU: route.cost_us(before_s, count)}


async def _cancelled(route: Route, count: int) -> Figures:
    before_s = route.cpu_s()
    await route.send({"unique": str(number)} for number in range(count))
    for number in range(count):
        _check(await _result(route.queue.cancel(unique=str(number))), "a name is missing")
    return {CPU: route.cost_us(before_s, count)}


async def _expired(options: Callable[[int], Options], route: Route, count: int) -> Figures:
    """Measures only the deletion. The consumer's one call is for a message behind the others."""
    await route.send(options(number) | {"expires_s": 0.001} for number in range(count))
    await route.send([options(count - 1)])
    await asyncio.sleep(0.01)
    before_s = route.cpu_s()
    await route.consume(1)
    while await _result(route.queue.count()):  # other groups can be longer than that message's
        _check(await _result(route.queue.take(timeout_s=0)) is None, "an expired message has run")
    return {CPU: route.cost_us(before_s, count)}


async def _retried(route: Route, count: int) -> Figures:
    def postpone(_: object) -> None:
        raise metastore.RetryAfter(3600)

    await route.send(_group(number, group_limit=GROUP_LIMIT) for number in range(count))
    await route.consume(count, postpone)
    _check(await _result(route.queue.retry_all_now()) == count, "a retry is missing")
    await route.send([{"group": "other", "group_limit": GROUP_LIMIT}])
    before_s, began_s = route.cpu_s(), time.perf_counter()
    started_s: dict[str, float] = {}
    await route.consume(count + 1, lambda one: started_s.setdefault(one.group, time.perf_counter()))
    wait_ms = (started_s["other"] - began_s) * 1000
    return {CPU: route.cost_us(before_s, count), "ms that another tenant waits": wait_ms}


async def _long_calls(route: Route, count: int) -> Figures:
    started: list[str] = []
    ended_s: dict[str, float] = {}

    def call(message: metastore.ConsumedMessage) -> None:
        started.append(message.id)
        message.stop.wait()
        ended_s[message.id] = time.perf_counter()

    async def call_in_loop(message: aio.ConsumedMessage) -> None:
        started.append(message.id)
        try:
            await asyncio.Event().wait()
        finally:
            ended_s[message.id] = time.perf_counter()

    async def reach(calls: Any, length: int) -> None:
        async with asyncio.timeout(LIMIT_S):
            while len(calls) < length:
                await asyncio.sleep(0.005)

    await route.send({} for _ in range(count))
    function = call_in_loop if route.name == "asyncio" else call
    consumer = route.queue.consume(function, concurrency=count)
    await reach(started, count)
    await asyncio.sleep(1)  # until the consumer has opened its watch
    before_s = route.cpu_s()
    await asyncio.sleep(IDLE_S)
    idle_ms, delays_ms = (route.cpu_s() - before_s) * 1000 / IDLE_S, []
    _check(not ended_s, "a call has ended by itself")
    before_s = route.cpu_s()
    for number, message_id in enumerate(started):
        began_s = time.perf_counter()
        _check(await _result(route.queue.cancel(message_id, running=True)), "a call is missing")
        if number < TIMED_CANCELS:
            await reach(ended_s, number + 1)
            delays_ms.append((ended_s[message_id] - began_s) * 1000)
    await reach(ended_s, count)
    await _result(consumer.stop())
    return {
        "idle CPU ms per second": idle_ms,
        "ms until a cancel arrives": statistics.median(delays_ms),
        "CPU µs for each cancel": route.cost_us(before_s, count),
    }


class Case(NamedTuple):
    run: Callable[[Route, int], Awaitable[Figures]]
    size: int = 2000  # the larger one
    routes: Sequence[str] = ROUTES


CASES = {
    "plain messages": Case(partial(_backlog, lambda _: {})),
    "messages with `headers`": Case(
        partial(_backlog, lambda _: {"headers": HEADERS}, header="tenant")
    ),
    "messages with `expires_s`": Case(partial(_backlog, lambda _: {"expires_s": 3600})),
    "messages with `max_attempts`": Case(partial(_backlog, lambda _: {"max_attempts": 3})),
    "messages with `group_limit`": Case(
        partial(_backlog, partial(_group, group_limit=GROUP_LIMIT))
    ),
    "messages with a delay in a group": Case(partial(_backlog, partial(_group, delay_s=0.05))),
    "messages with a hook": Case(_hooked),
    "messages with tracing": Case(_traced),
    "replacements of one name": Case(_replaced, 10_000),
    "cancellations by name": Case(_cancelled, 1000),
    "expired messages": Case(partial(_expired, lambda _: {}), 100_000, ROUTES[:1]),
    "expired messages in groups": Case(partial(_expired, _group), 10_000, CLIENTS),
    "retries of limited groups": Case(_retried, 5000, CLIENTS),
    "long calls": Case(_long_calls, 1000, CLIENTS),
}


def measure(engines: Sequence[str], rounds: int, only: str) -> None:
    """Prints the rows of each engine."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or else each start would compile the node
    logging.getLogger("metastore").setLevel(logging.ERROR)  # expiry and retries are logged
    for engine in engines:
        print(f"{engine}: a tenth of the size, the whole size, and their ratio", flush=True)
        for title, case in CASES.items():
            for route in case.routes:
                if only in (name := f"{case.size:,} {title}, {route}"):
                    rows = asyncio.run(_measure(engine, case, route, rounds))
                    for unit, samples in rows.items():
                        row = f"{name}: {unit}"
                        cells = (f"{cell:>24}" for cell in _cells(samples))
                        print(f"    {row:72}", *cells, flush=True)


async def _measure(engine: str, case: Case, name: str, rounds: int) -> dict[str, Samples]:
    """Uses a new store, so that no row pays for the snapshot or the compaction of another."""
    rows: dict[str, Samples] = defaultdict(lambda: defaultdict(list))
    async with _store(engine, name) as (client, folder):
        await _backlog(lambda _: {}, Route(name, client, folder), 100)  # warms up both processes
        sizes = {"small": case.size // 10, "large": case.size}
        for _, (size, count) in itertools.product(range(rounds), sizes.items()):
            route = Route(name, client, folder)
            for unit, figure in (await case.run(route, count)).items():
                rows[unit][size].append(figure)
            _check(not await _result(route.queue.count()), "messages are left")
            _check(not await _result(route.queue.dead_letters()), "messages have failed")
    return rows


@asynccontextmanager
async def _store(engine: Any, route: str) -> AsyncIterator[tuple[Any, str]]:
    async with AsyncExitStack() as stack:
        parent = stack.enter_context(tempfile.TemporaryDirectory(prefix="metastore-bench-"))
        folder = str(Path(parent, "store").resolve())
        stack.callback(_end_node, folder)
        client: metastore.Client | aio.Client
        if route == "asyncio":
            client = aio.open(folder, engine=engine, timeout_s=LIMIT_S)
            await stack.enter_async_context(client)
        else:
            client = stack.enter_context(metastore.open(folder, engine=engine, timeout_s=LIMIT_S))
        await _result(client.get("any"))  # waits until the node runs
        yield client, folder


def _end_node(folder: str) -> None:
    """The node outlives its client, and would write a snapshot during the next row."""
    with suppress(ValueError, psutil.NoSuchProcess):  # it has already ended
        (node := node_of_folder(folder)).kill()
        while node.status() != psutil.STATUS_ZOMBIE:
            time.sleep(0.01)


def _cells(samples: Samples) -> list[str]:
    """Returns the small and the large figure of a row, and their ratio."""
    sizes = samples["small"], samples["large"]
    figures = [(statistics.median(one), min(one), max(one)) for one in sizes]
    cells = ["{} ({} to {})".format(*map(tables.number, one)) for one in figures]
    small, large = map(statistics.median, sizes)
    return [*cells, f"{large / small:.2f}" if small else ""]
