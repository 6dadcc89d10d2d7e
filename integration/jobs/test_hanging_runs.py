"""A run that hangs stays a finding until it has ended, whatever happens to its job."""

import asyncio
import os
import threading
from collections.abc import Callable
from contextlib import suppress

import pytest
from msgspec.structs import replace

from integration.jobs.job_runs import (
    WAIT_S,
    Runs,
    blocking_its_loop,
    in_thread,
    job_of,
    revoke_leader,
    stored,
    wait_for_findings,
    wait_for_waiters,
)
from metastore import Client, LeaseLost, RequestRefused, Tick
from metastore.activity import findings
from metastore.activity.jobs import FAILED, INTERRUPTED, Record, Run
from metastore.client.jobs import periodic
from metastore.client.runs import hang_report
from metastore.testing.waiting import eventually

PERIOD_S = 0.02
HOUR_S = 3600


@pytest.fixture(autouse=True)
def short_thresholds(monkeypatch: pytest.MonkeyPatch, quick_hang_reports: None) -> None:
    monkeypatch.setattr(periodic, "LATE_MS_MIN", 100)
    monkeypatch.setattr(findings, "LATE_S", 0.1)


@pytest.mark.parametrize("function_of", [in_thread, blocking_its_loop])
@pytest.mark.parametrize("has_standby", [False, True])
def test_a_pause_hides_no_run_that_has_outlived_its_time_limit(
    first: Client, second: Client, hung: Runs, function_of: Callable, has_standby: bool
) -> None:
    first.every(PERIOD_S, function_of(hung), name="job", time_limit_s=0.05)
    hung.wait_for(3)
    if has_standby:
        others = Runs()
        second.every(PERIOD_S, function_of(others), name="job")
        others.wait_for(2)
    eventually("it withdraws", lambda: stored(second).failures_count == 3)
    second.job("job").pause()
    wait_for_findings(second, "has 3 abandoned runs that are still running on")
    assert [run.pid for run in second.job("job").info().abandoned_runs] == [os.getpid()] * 3
    second.job("job").run_now()
    if not has_standby:
        wait_for_findings(second, "3 abandoned runs", "a requested run cannot start")
    hung.gate.set()
    eventually("they have ended", lambda: not job_of(second).abandoned_runs)
    wait_for_findings(second)


def test_later_successes_hide_no_run_that_still_hangs(first: Client, hung: Runs) -> None:
    def work(tick: Tick) -> None:
        (later if hung.ticks else hung)(tick)

    later = Runs()
    with first.every(PERIOD_S, work, name="job", time_limit_s=0.2):
        later.wait_for(2)
        wait_for_findings(first, "has an abandoned run that is still running on")
    wait_for_findings(first, "an abandoned run", "has no process")
    with pytest.raises(RequestRefused, match="is still running the job"):
        first.job("job").remove()
    hung.gate.set()
    wait_for_findings(first, "has no process")
    first.job("job").remove()


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("gives_up", [False, True])
def test_a_takeover_hides_no_run_that_still_hangs(
    first: Client, second: Client, hung: Runs, is_paused: bool, gives_up: bool
) -> None:
    def work(tick: Tick) -> None:
        if hung.ticks:
            return
        hung(tick)
        if gives_up:
            tick.check()

    first.every(PERIOD_S, work, name="job", ttl_s=2)
    hung.wait_for(1)
    second.every(PERIOD_S, work, name="job")
    wait_for_waiters(second)
    if is_paused:
        second.job("job").pause()
    revoke_leader(second)
    wait_for_findings(second, "has an abandoned run that is still running on")
    hung.gate.set()
    eventually("it has ended", lambda: not job_of(second).abandoned_runs)
    wait_for_findings(second)


def test_a_once_that_another_process_has_done_can_still_hang(
    first: Client, second: Client, hung: Runs
) -> None:
    def call() -> None:
        with suppress(LeaseLost):
            first.once("job", hung, ttl_s=2)

    thread = threading.Thread(target=call)
    thread.start()
    hung.wait_for(1)
    revoke_leader(second)
    assert second.once("job", Runs())
    wait_for_findings(second, "has an abandoned run that is still running on")
    hung.gate.set()
    thread.join()
    wait_for_findings(second)


def test_a_coroutine_that_its_time_limit_cancels_leaves_no_finding(first: Client) -> None:
    async def wait() -> None:
        await asyncio.Event().wait()

    first.every(PERIOD_S, wait, name="job", time_limit_s=0.05)
    eventually("it has failed", lambda: stored(first).failures_count)
    first.job("job").pause()
    eventually("its last run has ended", lambda: stored(first).current is None)
    wait_for_findings(first)


def test_the_report_is_renewed_and_ends_with_its_client(
    first: Client, second: Client, hung: Runs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hang_report, "REPORT_TTL_S", 2)
    first.every(HOUR_S, hung, name="job", time_limit_s=0.05)
    first.job("job").pause()
    first.job("job").run_now()

    def version() -> int:
        return getattr(second.get("_jobs/every/job/#abandoned-1"), "version", 0)

    eventually("it is written again", lambda: version() > 1, WAIT_S)
    first.close()
    wait_for_findings(second)


def test_a_late_end_replaces_no_newer_result() -> None:
    lost = Run(number=1, tick_ms=1, attempt=1, host="web", pid=7, started_ms=1, outcome=INTERRUPTED)
    ended = replace(lost, duration_ms=5)
    assert periodic._with_late_end(ended, Record(writer=1, last=lost)).last == ended
    for last in (replace(lost, number=2), replace(lost, outcome=FAILED), ended, None):
        assert periodic._with_late_end(ended, Record(writer=1, last=last)) is None
