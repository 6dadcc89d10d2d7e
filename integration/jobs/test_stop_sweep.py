"""Ends runs at many moments around the end of their wait, and checks what they keep.

When a shutdown's time is up, a run whose own thread or task is in a wait hands everything back.
Every other run keeps its message, its job and its locks. After a time limit, every run hands
everything back once it has ended. A run that gives up by returning never completes its work.

Most violations are races within one turn of an event loop. The test's ID seeds the moments, but the
threads still race, so a failure can need several repetitions.
"""

import asyncio
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client, MetastoreError, Queue, TimedOut
from metastore.client.runs import shutdown
from metastore.client.runs.owner import run_owners
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

KINDS = ("consumer", "job", "consumer", "job", "once")  # the runs of one trial
SIGNAL = "run_until_stopped"
TTL_S = 600  # nothing expires during a test
PERMIT_S = 0.15
SPREAD_S = 0.01  # how far the end of a wait can be from the end of its run, on an idle event loop
EXPECTED_EVENTS = (
    "cannot confirm that a message is done",
    "consumer lost its lease",
    "job lost its lease during a run",
    "job run interrupted",
    "leaving runs unfinished",
    "message moved to dead",
    "waiting up to",
)


class Run:
    """The first run of one consumer or job. It waits, and then works in a thread.

    `other` is a second client, which blocks the wait and inspects the store.
    """

    def __init__(self, name: str, kind: str, wait: str, other: Client, rng: random.Random) -> None:
        self.name, self.kind, self.wait, self.other = name, kind, wait, other
        self.has_outer_lock = rng.random() < 0.5
        self.ignores_cancellation = rng.random() < 0.25
        self.work_s = rng.uniform(0, 0.005)
        self.may_end = threading.Event()
        if rng.random() < 0.4:  # otherwise, the work outlasts the run
            self.may_end.set()
        self.gives_up = self.may_end.is_set() and rng.random() < 0.5
        self.steps: list[str] = []
        self.ready_at = 0.0

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name}: {', '.join(self.steps)}>"

    # Different TTLs give each of these its own lease.

    def queue(self, store: Any) -> Any:
        return store.queue(self.name, ttl_s=TTL_S, retry_delay_s=TTL_S)

    def outer_lock(self, store: Any) -> Any:
        return store.lock(f"{self.name}-outer", ttl_s=TTL_S + 1)

    def awaited(self, store: Any) -> Any:
        match self.wait:
            case "lock":
                return store.lock(self.name, ttl_s=TTL_S + 2)
            case "semaphore":
                return store.semaphore(self.name, 1, ttl_s=TTL_S + 2)
            case "permit":
                return store.rate_limit(self.name, 1, per_s=PERMIT_S)
        return store.queue(f"{self.name}-items", ttl_s=TTL_S + 2, max_attempts=1)

    # The functions of the application

    def function(self, tick: Any) -> None:
        if not self.steps:
            with self._recording(), self._waiting():
                self._work(tick.stop)

    async def blocking_coroutine(self, tick: Any) -> None:
        if not self.steps:
            with self._recording(), self._waiting():
                await asyncio.to_thread(self._work, tick.stop)

    async def coroutine(self, tick: Any) -> None:
        if self.steps:
            return
        awaited = self.awaited(self.store)
        with self._recording():
            async with AsyncExitStack() as stack:
                if self.has_outer_lock:
                    await stack.enter_async_context(self.outer_lock(self.store))
                if self.wait == "permit":
                    await awaited.acquire()  # uses up the only permit
                self.ready_at = time.monotonic()
                held = await awaited.take() if self.wait == "take" else awaited
                await stack.enter_async_context(held)
                self.steps.append("won")
                await asyncio.to_thread(self._work, tick.stop)

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        awaited = self.awaited(self.store)
        with ExitStack() as stack:
            if self.has_outer_lock:
                stack.enter_context(self.outer_lock(self.store))
            if self.wait == "permit":
                awaited.acquire()
            self.ready_at = time.monotonic()
            stack.enter_context(awaited.take() if self.wait == "take" else awaited)
            self.steps.append("won")
            yield

    def _work(self, stop: Any) -> None:
        self.steps.append("working")
        if self.gives_up:
            eventually(f"{self} is stopped", stop.is_set, 2 * WAIT_S)
        time.sleep(self.work_s)
        self.may_end.wait(2 * WAIT_S)
        self.steps.append("worked")

    @contextmanager
    def _recording(self) -> Iterator[None]:
        self.steps.append("began")
        try:
            yield
            self.steps.append("gave up" if self.gives_up else "returned")
        except asyncio.CancelledError:
            self.steps.append("cancelled")
            if not self.ignores_cancellation:
                raise
        finally:
            self.steps.append("ended")

    # The steps of a trial

    def start(self, store: Any, style: str) -> None:
        if self.wait in ("lock", "semaphore"):
            self.blocker = self.awaited(self.other).acquire()
        self.store, function = store, getattr(self, style)
        if self.kind == "once":
            self._call_once(partial(store.once, self.name, function, ttl_s=TTL_S), style)
        elif self.kind == "job":
            store.every(0.02, function, name=self.name, ttl_s=TTL_S)
        else:
            self.queue(self.other).put("")
            self.queue(store).consume(function)

    def _call_once(self, once: Callable[[], Any], style: str) -> None:
        """The caller gets an error unless the function succeeds in time."""

        def call() -> None:
            with suppress(MetastoreError, asyncio.CancelledError):
                once()

        async def call_in_task() -> None:
            with suppress(MetastoreError):
                await once()

        if style == "coroutine":
            self._task = asyncio.create_task(call_in_task())
        else:
            threading.Thread(target=call, daemon=True).start()

    def has_reached_its_wait(self) -> bool:
        if not self.ready_at:
            return False
        (self.owner,) = (one for one in run_owners() if one.name == self.name)
        return "won" in self.steps or any(call.is_waiting for call in self.owner.calls)

    def unblock(self) -> None:
        if self.wait == "take":
            self.awaited(self.other).put("")
        elif self.wait != "permit":
            self.blocker.release()

    def exceed_time_limit(self) -> None:
        self.owner.time_limit_s = 0.001
        self.owner.wake()

    def is_settled(self) -> bool:
        return "ended" in self.steps or ("working" in self.steps and not self.may_end.is_set())

    def holdings(self) -> dict[str, bool]:
        """Returns whether each thing that this run can hold is taken in the store."""
        prefixes = {"lock": f"_locks/{self.name}/", "semaphore": f"_semaphores/{self.name}/"}
        found = {}
        if self.wait in prefixes:
            found[self.wait] = self._has_keys(prefixes[self.wait])
        if self.has_outer_lock:
            found["outer lock"] = self._has_keys(f"_locks/{self.name}-outer/")
        if self.wait == "take":
            found["item"] = bool(list(self.awaited(self.other).messages("taken")))
        if self.kind == "consumer":
            found["message"] = bool(list(self.queue(self.other).messages("taken")))
        elif self.store.is_closed:  # a time limit does not end the leadership
            found["job"] = self.other.job(self.name).info().leader is not None
        return found

    def _has_keys(self, prefix: str) -> bool:
        return bool(self.other.range(prefix, prefix=True))

    def check_keeps_everything(self) -> None:
        assert [thing for thing, is_taken in self.holdings().items() if not is_taken] == [], self

    def check_hands_everything_back(self) -> None:
        eventually(f"{self} frees everything", lambda: not any(self.holdings().values()), WAIT_S)
        waiters = f"_rate_limits/waiters/{self.name}/"
        eventually(f"{self} leaves the rate limit", lambda: not self._has_keys(waiters), WAIT_S)

    def check_results(self, *, is_shutdown: bool) -> None:
        """Only its work completes a message or a job, and a mere wait costs no attempt."""
        has_won = "won" in self.steps
        if self.kind == "consumer":
            assert "returned" in self.steps or self.queue(self.other).count() == 1, self
            if is_shutdown and not has_won:
                assert next_attempt(self.queue(self.other)) == 1, self
        elif "returned" not in self.steps and is_shutdown:
            last = self.other.job(self.name).info().last_run
            assert last.outcome == "interrupted" if last else has_won, self
        if self.wait == "take" and not has_won:
            assert next_attempt(self.awaited(self.other)) == 1, self


def next_attempt(queue: Queue) -> int | None:
    if (message := queue.take(timeout_s=WAIT_S)) is None:
        return None
    with message:
        return message.attempts


class ThreadedWorker:
    turn_s = 0.0

    def __init__(self, node: LocalCluster) -> None:
        self.store = node.client(timeout_s=WAIT_S)

    def start(self, run: Run, style: str) -> None:
        run.start(self.store, style)

    def close(self, timeout_s: float) -> None:
        self.store.close(timeout_s)

    def run_until_stopped(self, timeout_s: float) -> None:
        def terminate() -> None:
            while signal.getsignal(signal.SIGTERM) is old_handler:
                time.sleep(0)
            os.kill(os.getpid(), signal.SIGTERM)

        old_handler = signal.getsignal(signal.SIGTERM)
        threading.Thread(target=terminate, daemon=True).start()
        self.store.run_until_stopped(close_timeout_s=timeout_s)


class AsyncWorker:
    """An asyncio client whose event loop spends `turn_s` on other work in each turn."""

    def __init__(self, node: LocalCluster, turn_s: float, stack: ExitStack) -> None:
        self.store, self.turn_s = node.aio_client(timeout_s=WAIT_S), turn_s
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(len(KINDS)))
        thread = threading.Thread(target=self._run_loop)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)

    def _run_loop(self) -> None:
        with self._runner:
            self._loop.run_forever()

    def _keep_busy(self) -> None:
        if self.turn_s and not self.store.is_closed:
            time.sleep(self.turn_s)
            self._loop.call_soon(self._keep_busy)

    def slow_down(self) -> None:
        self._loop.call_soon_threadsafe(self._keep_busy)

    def start(self, run: Run, style: str) -> None:
        async def start() -> None:
            run.start(self.store, style)

        asyncio.run_coroutine_threadsafe(start(), self._loop).result()

    def close(self, timeout_s: float) -> None:
        asyncio.run_coroutine_threadsafe(self.store.close(timeout_s), self._loop).result()


def end_around_the_wins(
    worker: ThreadedWorker | AsyncWorker, runs: list[Run], ending: str, rng: random.Random
) -> None:
    """Ends the waits and the runs at about the same time, in a random order."""
    # The shutdown would wait UNWIND_S in vain for work that outlasts it: for a `once` that it stops
    # last, and for a run that has given up because it might have awaited a `once`.
    for run in (one for one in runs if not one.may_end.is_set()):
        if run.kind == "once":
            run.owner.stop()
        for call in run.owner.calls:
            call.is_left = True
    if isinstance(worker, AsyncWorker):
        worker.slow_down()
    spread_s = SPREAD_S + 4 * worker.turn_s
    if runs[0].wait == "permit":
        time.sleep(max(0, runs[1].ready_at + PERMIT_S - spread_s / 2 - time.monotonic()))
    timers = [threading.Timer(rng.uniform(0, spread_s), run.unblock) for run in runs]
    for timer in timers:
        timer.start()
    time.sleep(rng.uniform(0, 1.5 * spread_s))
    if ending == "time_limit":
        for run in runs:
            run.exceed_time_limit()
    else:
        getattr(worker, ending)(rng.choice((0, 0, rng.uniform(0, SPREAD_S))))
    for timer in timers:
        timer.join()


def check_rule(runs: list[Run], *, is_shutdown: bool) -> None:
    for run in runs:
        eventually(f"{run} works or ends", run.is_settled, WAIT_S)
        if is_shutdown and "working" in run.steps and not run.may_end.is_set():
            run.check_keeps_everything()
    for run in runs:
        run.may_end.set()
        eventually(f"{run} ends", lambda run=run: "ended" in run.steps, WAIT_S)
        if not (is_shutdown and "won" in run.steps):
            run.check_hands_everything_back()
        run.check_results(is_shutdown=is_shutdown)


@pytest.fixture(autouse=True)
def patient_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, one second may not be enough, and the rest is then left to expire."""
    monkeypatch.setattr(shutdown, "UNWIND_S", WAIT_S)
    monkeypatch.setattr("metastore.client.leases.renewer.RELEASE_S", WAIT_S)


@pytest.mark.parametrize("wait", ["lock", "semaphore", "permit", "take"])
@pytest.mark.parametrize(
    ("style", "ending", "trials"),
    [
        pytest.param(style, ending, trials, marks=mark)
        for style in ("function", "blocking_coroutine", "coroutine")
        for ending, short, long in (("close", 3, 50), ("time_limit", 1, 15), (SIGNAL, 1, 15))
        for trials, mark in ((short, pytest.mark.smoke), (long, pytest.mark.long))
        if (style, ending) != ("coroutine", SIGNAL)  # its event loop is not in the main thread
    ],
)
def test_a_run_that_waits_hands_everything_back_and_a_run_that_works_keeps_it(
    node: LocalCluster,
    second: Client,
    caplog: pytest.LogCaptureFixture,
    style: str,
    wait: str,
    ending: str,
    trials: int,
) -> None:
    rng = random.Random(f"{ending}-{trials}-{style}-{wait}")
    kinds = [kind for kind in KINDS if (kind, ending) != ("once", "time_limit")]
    for trial in range(trials):
        runs = [Run(f"run-{trial}-{n}", kind, wait, second, rng) for n, kind in enumerate(kinds)]
        with ExitStack() as stack:
            if style == "coroutine":
                worker = AsyncWorker(node, rng.choice((0, 0.002, 0.01)), stack)
            else:
                worker = ThreadedWorker(node)
            stack.callback(worker.close, WAIT_S)
            for run in runs:
                stack.callback(run.may_end.set)
                worker.start(run, style)
            for run in runs:
                eventually(f"{run} waits", run.has_reached_its_wait, WAIT_S)
            end_around_the_wins(worker, runs, ending, rng)
            check_rule(runs, is_shutdown=ending != "time_limit")

    unexpected = [
        record.getMessage()
        for record in caplog.records
        if not record.getMessage().startswith(EXPECTED_EVENTS)
        and not (record.exc_info and isinstance(record.exc_info[1], TimedOut))
    ]
    assert unexpected == []
