"""Which endings of a tick count as an interruption, and when its next attempts begin."""

import asyncio
import threading
from contextlib import suppress

import pytest

from integration.jobs.job_runs import WAIT_S, Clock, job_of, revoke_leader, stored, wait_for_stop
from metastore import Client, LeaseLost, OutcomeUnknown, Tick, Unavailable
from metastore.client.jobs import periodic
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

HOUR_S = 3600


class Interrupted:
    """An hourly job whose first run is interrupted `count` times. The next delay takes an hour.

    Its clock stands just before the next tick. Nothing but the test ends a pause early.
    """

    def __init__(self, client: Client, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
        self.attempts: list[int] = []
        self._count, self._monkeypatch = count, monkeypatch
        self.clock = Clock(client)
        self.clock.time += HOUR_S - 60.05
        monkeypatch.setattr(periodic, "REPEAT_DELAY_S", 0.0001)
        monkeypatch.setattr(periodic, "PAUSE_S_MAX", HOUR_S)
        client.every(HOUR_S, self, name="job")
        self.job = client.job("job")
        eventually("the job is scheduled", lambda: stored(client).next_tick_ms)

    def __call__(self, tick: Tick) -> None:
        self.attempts.append(tick.attempt)
        if len(self.attempts) == self._count:
            self._monkeypatch.setattr(periodic, "REPEAT_DELAY_S", HOUR_S)
        if len(self.attempts) <= self._count:
            tick.stop.request()  # as the client does
            tick.check()

    def wait_for_runs(self, count: int) -> list[str]:
        eventually(f"{count} runs end", lambda: len(self.job.info().runs) >= count, WAIT_S)
        return [run.outcome for run in reversed(self.job.info().runs)]


def test_a_tick_has_ten_attempts_while_the_next_one_is_not_due(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = Interrupted(first, monkeypatch, 10)
    runs.job.run_now()
    assert runs.wait_for_runs(10) == ["interrupted"] * 9 + ["failed"]
    assert runs.attempts == [*range(1, 11)]
    assert "attempt 10 of 10" in stored(first).last.error


def test_a_paused_job_has_no_next_tick_that_could_end_the_attempts(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = Interrupted(first, monkeypatch, 10)
    runs.job.pause()
    runs.clock.time += HOUR_S
    runs.job.run_now()
    assert runs.wait_for_runs(10) == ["interrupted"] * 9 + ["failed"]


@pytest.mark.parametrize("cause", ["next tick", "run_now", "test clock"])
def test_the_delay_before_the_fourth_attempt_keeps_nothing_waiting(
    first: Client, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    runs = Interrupted(first, monkeypatch, 3)
    runs.job.run_now()
    assert runs.wait_for_runs(3) == ["interrupted"] * 3
    match cause:
        case "next tick":
            runs.clock.time += 1
        case "run_now":
            runs.job.run_now()
        case "test clock":
            runs.clock.move(0)
    expected = [1, 2, 3, 4] if cause == "test clock" else [1, 2, 3, 4, 1]
    assert runs.wait_for_runs(len(expected))[3] == "ok"
    assert runs.attempts == expected


def after_outage(link: str) -> Exception:
    error = ValueError("no report")
    setattr(error, link, Unavailable("no leader"))
    return error


@pytest.mark.parametrize(
    ("error", "at_most_once", "outcomes"),
    [
        (Unavailable("no leader"), False, ["interrupted", "ok"]),
        (OutcomeUnknown("no reply"), False, ["interrupted", "ok"]),
        (ExceptionGroup("", [Unavailable("no leader")]), False, ["interrupted", "ok"]),
        (ExceptionGroup("", [Unavailable("no leader"), ValueError()]), False, ["failed"]),
        (after_outage("__cause__"), False, ["interrupted", "ok"]),
        (after_outage("__context__"), False, ["failed"]),
        (OutcomeUnknown("no reply"), True, ["failed"]),
    ],
)
def test_a_tick_that_an_outage_has_failed_is_repeated(
    first: Client, error: Exception, at_most_once: bool, outcomes: list[str]
) -> None:
    def work(tick: Tick) -> None:
        if tick.attempt == 1:
            raise error

    first.every("@yearly", work, name="job", at_most_once=at_most_once)
    first.job("job").run_now()
    eventually("the tick is settled", lambda: stored(first).settled_tick_ms, WAIT_S)
    assert [run.outcome for run in reversed(first.job("job").info().runs)] == outcomes


def test_a_check_that_is_swallowed_after_a_lost_lease_does_not_complete_the_tick(
    first: Client,
) -> None:
    def work(tick: Tick) -> None:
        attempts.append(tick.attempt)
        if tick.attempt == 1:
            wait_for_stop(tick)
            with suppress(LeaseLost):
                tick.check()

    attempts: list[int] = []
    first.every("@yearly", work, name="job", ttl_s=3)
    first.job("job").run_now()
    eventually("the run begins", lambda: attempts)
    revoke_leader(first)
    eventually("the tick is repeated", lambda: attempts == [1, 2], WAIT_S)


def test_a_look_after_the_function_has_returned_does_not_count(first: Client) -> None:
    def work(tick: Tick) -> None:
        ticks.append(tick)
        wait_for_stop(tick)

    def look_before_the_result_is_taken() -> list[object]:
        if dispatcher.is_calling or not ticks:
            return []
        assert ticks[0].stop.is_set()
        return ended_calls()

    ticks: list[Tick] = []
    job = first.every("@yearly", work, name="job")
    dispatcher, ended_calls = job._dispatcher, job._dispatcher.ended_calls
    dispatcher.ended_calls = look_before_the_result_is_taken
    first.job("job").run_now()
    eventually("the run begins", lambda: ticks)
    assert job.stop()
    assert stored(first).last.outcome == "ok"


def test_a_coroutine_that_has_failed_just_before_the_stop_stays_failed(
    node: LocalCluster, second: Client
) -> None:
    async def main() -> None:
        async def work() -> None:
            asyncio.get_running_loop().call_soon(job._dispatcher.stop)  # before its task is done
            has_run.set()
            raise ValueError("no report")

        has_run = asyncio.Event()
        async with node.aio_client(timeout_s=WAIT_S) as client:
            job = client.every("@yearly", work, name="job")
            await client.job("job").run_now()
            await has_run.wait()

    asyncio.run(main())
    assert stored(second).last.outcome == "failed"


def test_a_run_that_exceeds_its_time_limit_during_a_stop_fails(first: Client) -> None:
    def work(tick: Tick) -> None:
        has_begun.set()
        assert may_end.wait(WAIT_S)
        tick.check()

    def end_function_first(call: object) -> object:
        error = time_out(call)
        may_end.set()
        eventually("the function has raised", lambda: call.is_done)
        return error

    has_begun, may_end = threading.Event(), threading.Event()
    job = first.every("@yearly", work, name="job")
    dispatcher, time_out = job._dispatcher, job._dispatcher._time_out
    dispatcher._time_out = end_function_first
    first.job("job").run_now()
    assert has_begun.wait(WAIT_S)
    job.stop(timeout_s=0)
    dispatcher.time_limit_s = 0.001
    assert job.stop()
    assert stored(first).last.outcome == "failed"


@pytest.mark.parametrize("reaction", ["check", "return"])
def test_an_orderly_stop_does_not_say_that_a_lease_is_lost(
    first: Client, second: Client, caplog: pytest.LogCaptureFixture, reaction: str
) -> None:
    def work(tick: Tick) -> None:
        has_begun.set()
        tick.stop.wait(WAIT_S)
        if reaction == "check":
            tick.check()

    has_begun = threading.Event()
    first.every("@yearly", work, name="job")
    first.job("job").run_now()
    assert has_begun.wait(WAIT_S)
    first.close()
    assert "job run interrupted" in caplog.text
    assert " lost" not in caplog.text + job_of(second).last_run.error
