"""Runs of `every` that hang, block their event loop, are interrupted, or end too late."""

import asyncio
import gc
import logging
import threading
import traceback
import weakref
from contextlib import suppress

import greenlet
import pytest

from integration.jobs.job_runs import (
    WAIT_S,
    Clock,
    Runs,
    job_of,
    revoke_leader,
    stored,
    wait_for_waiters,
)
from metastore import Client, InvalidRequest, Tick, TimedOut, aio
from metastore.activity.jobs import FAILURES_KEPT, RUNS_KEPT, Run
from metastore.client.jobs import periodic
from metastore.client.process.coroutine_runner import run
from metastore.client.runs import dispatcher, shutdown
from metastore.client.runs.calls import CALLING, Call
from metastore.client.runs.owner import run_owners
from metastore.testing import LocalCluster
from metastore.testing.clock import refresh
from metastore.testing.waiting import eventually

PERIOD_S = 0.02
HOUR_S = 3600


def history(client: Client, kind: str) -> list[Run]:
    found = client.range(f"_jobs/recent/every/job/#{kind}/", prefix=True)
    return sorted((Run.decode(item.value) for item in found), key=lambda run: run.number)


def test_an_interrupted_tick_has_three_attempts_and_then_the_next_one_runs(
    node: LocalCluster, first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    runs, clients = Runs(is_open=False), [node.client() for _ in range(4)]
    for client in clients:
        client.every(PERIOD_S, runs, name="job", ttl_s=600)
    for attempt in (1, 2, 3):
        assert runs.wait_for(attempt).attempt == attempt
        revoke_leader(first)
    assert (runs.wait_for(4).attempt, len({tick.time for tick in runs.ticks})) == (1, 2)
    assert [run.outcome for run in history(first, "runs")] == ["interrupted"] * 2 + ["failed"]
    assert "attempt 3 of 3 was interrupted" in stored(first).last.error
    assert [record.levelname for record in caplog.records] == ["WARNING", "WARNING", "ERROR"]
    runs.gate.set()


def test_a_late_result_ends_the_pause_before_the_next_attempt(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(periodic, "REPEAT_DELAY_S", HOUR_S)
    mine, others = Runs(is_open=False), Runs()
    first.every(PERIOD_S, mine, name="job", ttl_s=600)
    late = mine.wait_for(1)
    second.every(PERIOD_S, others, name="job")
    revoke_leader(second)
    eventually("the tick waits for its next attempt", lambda: stored(second).interrupted)
    mine.gate.set()
    assert others.wait_for(1).time > late.time
    assert history(second, "runs")[0].outcome == "ok"


def test_a_late_result_replaces_no_newer_one(first: Client, second: Client) -> None:
    mine, others, clock = Runs(is_open=False), Runs(), Clock(first, second)
    job = first.every(HOUR_S, mine, name="job", ttl_s=600)
    job_of(first)
    clock.time += HOUR_S
    refresh(job._dispatcher)
    mine.wait_for(1)
    clock.time += HOUR_S
    second.every(HOUR_S, others, name="job")
    revoke_leader(second)
    eventually("the next tick is done", lambda: getattr(stored(second).last, "number", 0) == 3)
    before = stored(second)
    mine.gate.set()
    job.stop()
    assert stored(second) == before


def test_a_run_that_exceeds_its_limit_fails_and_the_threads_are_limited(
    first: Client, second: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatcher, "BACKOFF_S_MIN", 0.02)
    mine, others = Runs(is_open=False), Runs()
    first.every(PERIOD_S, mine, name="job", time_limit_s=0.1)
    mine.wait_for(1)
    with second.every(PERIOD_S, others, name="job"):
        others.wait_for(1)
    assert [(tick.attempt, tick.stop.is_set()) for tick in mine.ticks] == [(1, True)] * 3
    assert mine.ticks[0].fencing_token < mine.ticks[1].fencing_token
    failure = history(first, "failures")[0]
    assert "within its time_limit_s of 0.1 s" in failure.error
    assert "self.gate.wait" in failure.traceback
    assert caplog.records[0].exc_info[0] is TimedOut
    eventually("it says why", lambda: "3 runs are still running" in caplog.text)
    mine.gate.set()
    mine.wait_for(4)


@pytest.mark.parametrize("limit", [0, -1, "5", True, float("nan")])
def test_a_wrong_limit_is_refused(first: Client, limit: float) -> None:
    with pytest.raises(InvalidRequest, match="time_limit_s"):
        first.every(60, print, time_limit_s=limit)


def test_a_coroutine_is_cancelled_at_its_limit(node: LocalCluster, first: Client) -> None:
    async def fail() -> None:
        raise ValueError

    async def hang() -> None:
        with suppress(ExceptionGroup):  # the group cancels this task, which is no time limit
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        try:
            await asyncio.Event().wait()
        finally:
            ends.put_nowait(None)

    async def main() -> None:
        async with node.aio_client() as client:
            client.every(PERIOD_S, hang, name="job", time_limit_s=0.05)
            for _ in range(dispatcher.TIMED_OUT_MAX + 1):
                await ends.get()

    ends: asyncio.Queue[None] = asyncio.Queue()
    asyncio.run(main())
    assert "await asyncio.Event().wait()" in history(first, "failures")[0].traceback


def test_a_very_late_run_is_logged_once_with_its_stack(
    first: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(periodic, "LATE_MS_MIN", 200)
    runs = Runs(is_open=False)
    job = first.every(PERIOD_S, runs, name="job")
    (record,) = eventually("it is logged", lambda: caplog.records)
    assert "self.gate.wait" in "".join(traceback.format_tb(record.exc_info[2]))
    assert not job.stop(timeout_s=0.3)
    assert (len(caplog.records), len(runs.ticks)) == (1, 1)
    runs.gate.set()


def test_the_stack_of_a_run_that_waits_for_its_stop_begins_with_its_function(first: Client) -> None:
    def work(tick: Tick) -> None:
        calls.extend(CALLING.get())
        tick.stop.wait()

    def stack() -> list[str]:
        return [frame.name for frame in traceback.extract_tb(calls[0].location.stack())]

    calls: list[Call] = []
    with first.every(PERIOD_S, work, name="job"):
        eventually("it waits", lambda: calls and "wait" in stack(), WAIT_S)
        assert stack()[0] == "work"


def test_a_process_with_a_blocked_event_loop_loses_the_job_and_no_tick(
    node: LocalCluster, first: Client
) -> None:
    async def work(tick: aio.Tick) -> None:
        ticks.append(tick)
        if was_blocked:
            has_returned.set()

    async def main() -> None:
        nonlocal was_blocked
        async with node.aio_client() as client:
            client.every(PERIOD_S, work, name="job", ttl_s=2)
            job_of(first)  # from here on, the loop is blocked
            with first.every(PERIOD_S, work, name="job"):
                wait_for_waiters(first)
                eventually("the other process runs the job", lambda: ticks)
            assert (ticks[0].attempt, stored(first).failures_count) == (1, 0)
            was_blocked = True
            async with asyncio.timeout(WAIT_S):
                await has_returned.wait()

    ticks: list[aio.Tick] = []
    was_blocked, has_returned = False, asyncio.Event()
    asyncio.run(main())


def test_the_history_keeps_the_last_runs_and_the_last_tracebacks(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(tick: Tick) -> None:
        runs(tick)
        if len(runs.ticks) <= FAILURES_KEPT + 1:
            raise ValueError(f"number {len(runs.ticks)} \udc80")

    # pytest-xdist cannot send a report whose captured log has a lone surrogate.
    monkeypatch.setattr(logging.getLogger("metastore.jobs"), "disabled", True)
    runs = Runs()
    with first.every(0.001, work, name="job"):
        runs.wait_for(RUNS_KEPT + FAILURES_KEPT + 2)
    assert [run.outcome for run in history(first, "runs")] == ["ok"] * RUNS_KEPT
    failures = history(first, "failures")
    assert [run.number for run in failures] == list(range(2, FAILURES_KEPT + 2))
    assert "raise ValueError" in failures[0].traceback
    assert "client/runs/" not in failures[0].traceback
    assert (stored(first).consecutive_failures, stored(first).failures_count) == (
        0,
        FAILURES_KEPT + 1,
    )


def test_a_run_that_outlasts_close_keeps_its_job_until_its_lease_ends(
    node: LocalCluster, second: Client
) -> None:
    client, runs, before = node.client(), Runs(is_open=False), set(threading.enumerate())
    client.every(PERIOD_S, runs, name="job", ttl_s=600)
    runs.wait_for(1)
    (runner,) = [one for one in set(threading.enumerate()) - before if "jobs" in one.name]
    client.close(timeout_s=0.05)
    eventually("the runner ends", lambda: not runner.is_alive())
    assert job_of(second).state == "running"
    runs.gate.set()


def test_a_shutdown_names_the_runs_that_it_leaves_in_one_warning(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    runs, quick_runs = Runs(is_open=False), Runs()
    first.every(PERIOD_S, runs, name="slow")
    first.every(HOUR_S, quick_runs, name="idle")
    first.queue("mails").put("")
    first.queue("mails").consume(runs)
    runs.wait_for(2)
    for _ in range(2):  # as by the two exit hooks
        run(shutdown.end_runs(run_owners, 0, shutdown.sleep_in_thread))
    runs.gate.set()
    (warning,) = (one for one in caplog.records if "unfinished" in one.message)
    assert warning.levelname == "WARNING"
    assert "names=['slow', 'mails']" in warning.message


def test_a_failed_coroutine_of_the_threaded_client_frees_its_variables(
    first: Client, caplog: pytest.LogCaptureFixture, request: pytest.FixtureRequest
) -> None:
    async def work(_: object) -> None:
        variables.add(variable := threading.Event())
        raise ValueError(variable.is_set())

    variables: weakref.WeakSet[threading.Event] = weakref.WeakSet()
    caplog.set_level("CRITICAL", "metastore.jobs")  # a captured record would keep the stack
    request.addfinalizer(gc.enable)
    gc.disable()
    queue = first.queue("q", max_attempts=1)
    queue.put("")
    with queue.consume(work):
        eventually("the message has failed", lambda: list(queue.dead_letters()))
    eventually("the variable is freed", lambda: not variables)


def test_a_logging_filter_that_raises_stops_no_job(
    first: Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(tick: Tick) -> None:
        runs(tick)
        raise ValueError("no report")

    runs = Runs()
    monkeypatch.setattr(logging.getLogger("metastore.jobs"), "filters", [lambda _: 1 / 0])
    with first.every(PERIOD_S, work):
        runs.wait_for(2)
    assert "ValueError: no report" in capsys.readouterr().err


class Panic(BaseException):
    """As an extension in Rust raises it."""


class Unprintable:
    def __repr__(self) -> str:
        raise ValueError("detached")


@pytest.mark.parametrize("error", [Panic(), KeyError(Unprintable())], ids=["panic", "unprintable"])
def test_any_exception_of_a_coroutine_is_a_failure(
    node: LocalCluster, first: Client, error: BaseException
) -> None:
    async def work(tick: aio.Tick) -> None:
        attempts.put_nowait(tick.attempt)
        raise error

    async def main() -> None:
        async with asyncio.timeout(WAIT_S), node.aio_client() as client:
            client.every(PERIOD_S, work, name="job")
            assert [await attempts.get(), await attempts.get()] == [1, 1]

    attempts: asyncio.Queue[int] = asyncio.Queue()
    asyncio.run(main())
    assert type(error).__name__ in stored(first).last.error


def test_a_run_in_a_real_thread_does_not_touch_greenlets(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A greenlet that outlives its thread can crash the interpreter, though only now and then."""
    monkeypatch.setattr(greenlet, "getcurrent", None)
    assert first.once("migration", Runs())
