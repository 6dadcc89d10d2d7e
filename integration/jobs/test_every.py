"""`every` with a real node. Each client stands for one process."""

import asyncio
import gc
import re
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial, update_wrapper
from typing import Any

import pytest

from integration.jobs.job_runs import (
    WAIT_S,
    Clock,
    Runs,
    gaps_s,
    job_of,
    revoke_leader,
    shift_clock,
    stored,
    wait_for_stop,
    wait_for_waiters,
)
from integration.support.tenants import add_token, client_of
from metastore import (
    Client,
    ClientClosed,
    ClientMisused,
    InvalidRequest,
    LeaseLost,
    OutcomeUnknown,
    PermissionDenied,
    RequestRefused,
    Tick,
    aio,
)
from metastore.client.runs.runner import RunnerBackend
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

PERIOD_S = 0.02
HOUR_S = 3600
YEAR_S = 365 * 24 * HOUR_S
KEY = "_jobs/every/job"


def test_one_process_runs_the_ticks_with_two_writes_each(first: Client, second: Client) -> None:
    mine, others = Runs(), Runs()
    job = first.every(timedelta(seconds=PERIOD_S), mine, name="job")
    mine.wait_for(1)
    waiting = second.every(PERIOD_S, others, name="job")
    wait_for_waiters(first)
    start = len(mine.ticks) + 1
    assert mine.wait_for(start + 5).fencing_token - mine.wait_for(start).fencing_token == 10
    assert min(gaps_s(mine.ticks)) >= PERIOD_S
    assert mine.ticks[-1].time <= datetime.now(UTC)
    assert not others.ticks
    assert repr(job) == "<PeriodicJob 'job' every 0.02 s, leading>"
    assert repr(waiting) == "<PeriodicJob 'job' every 0.02 s, waiting>"


@pytest.mark.smoke
def test_a_hand_over_neither_repeats_nor_drops_a_tick(first: Client, second: Client) -> None:
    mine, others = Runs(), Runs()
    clock = Clock(first, second)
    job = first.every(HOUR_S, mine, name="job")
    job_of(first)
    second.every(HOUR_S, others, name="job")
    wait_for_waiters(first)
    clock.move(HOUR_S)
    mine.wait_for(1)
    assert job.stop()
    eventually("the other one leads", lambda: job_of(first).leader)
    clock.move(HOUR_S)
    assert gaps_s([*mine.ticks, others.wait_for(1)]) == [HOUR_S]
    assert others.ticks[0].fencing_token > mine.ticks[-1].fencing_token


def test_a_clock_that_goes_back_repeats_no_tick_and_its_wait_is_logged(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    runs, clock = Runs(), Clock(first)
    first.every(HOUR_S, runs, name="job")
    job_of(first)
    for hours in (1, -5, 3, 2, 1):
        clock.move(hours * HOUR_S)
    assert gaps_s(runs.ticks) == [HOUR_S]
    assert sum("waiting for the clock" in text for text in caplog.messages) == 1


def test_a_clock_that_is_corrected_applies_at_once(first: Client) -> None:
    runs, clock = Runs(), Clock(first)
    first.every(HOUR_S, runs, name="job")
    job_of(first)
    clock.move(8 * HOUR_S)
    assert [clock.time - tick.time.timestamp() < HOUR_S for tick in runs.ticks] == [True]


def test_a_tick_from_next_year_does_not_stop_the_job(first: Client, second: Client) -> None:
    mine, others = Runs(), Runs()
    shift_clock(first, YEAR_S)
    with first.every(PERIOD_S, mine, name="job"):
        mine.wait_for(1)
    second.every(PERIOD_S, others, name="job")
    assert others.wait_for(1).time <= datetime.now(UTC)


def test_ticks_that_were_missed_without_a_process_cause_one_run(
    first: Client, second: Client
) -> None:
    runs = Runs()
    shift_clock(first, -10 * HOUR_S)
    with first.every("0 * * * *", runs, name="job"):
        job_of(first)
    before = datetime.now(UTC)
    second.every("0 * * * *", runs, name="job")
    tick = runs.wait_for(1)
    assert before - timedelta(hours=1) < tick.time <= datetime.now(UTC)
    eventually("the result is stored", lambda: job_of(first).last_run)
    assert job_of(first).next_tick > before


def test_a_run_longer_than_the_period_is_followed_by_one_run(first: Client) -> None:
    runs = Runs(is_open=False)
    first.every(PERIOD_S, runs, name="job")
    late = runs.wait_for(1).time + timedelta(seconds=10 * PERIOD_S)
    eventually("ten ticks have passed", lambda: datetime.now(UTC) > late)
    assert len(runs.ticks) == 1
    runs.gate.set()
    assert runs.wait_for(2).time >= late - timedelta(seconds=PERIOD_S)


def test_the_schedule_of_the_new_leader_applies(first: Client, second: Client) -> None:
    runs = Runs()
    with first.every(YEAR_S, runs, name="job"):
        job_of(first)
    with second.every(0.3, runs, name="job"):
        runs.wait_for(1)
    shift_clock(first, -HOUR_S)  # so that no tick of the old schedule is overdue
    first.every(YEAR_S, runs, name="job")
    eventually("the schedule has changed", lambda: "31536000" in job_of(first).schedule)
    assert job_of(first).next_tick.timestamp() % YEAR_S == 0


@pytest.mark.parametrize("ending", ["stop", "close"])
def test_a_run_ends_before_its_job_is_handed_over(
    node: LocalCluster, second: Client, ending: str
) -> None:
    def work(tick: Tick) -> None:
        mine(tick)
        with first.lock("inner"):  # the client is still open
            first.put("finished", "yes")

    first, mine, others = node.client(timeout_s=WAIT_S), Runs(is_open=False), Runs()
    update_wrapper(others, work, updated=())  # one function for both clients of this process
    job = first.every(PERIOD_S, work, name="job")
    tick = mine.wait_for(1)
    second.every(PERIOD_S, others, name="job")
    wait_for_waiters(second)
    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(job.stop if ending == "stop" else first.close)
        assert wait_for_stop(tick)
        assert (job_of(second).state, ended.done(), others.ticks) == ("running", False, [])
        mine.gate.set()
    assert others.wait_for(1).time > tick.time
    assert second.get("finished") is not None


def test_a_finished_tick_fails_its_check_although_its_process_still_leads(first: Client) -> None:
    runs = Runs()
    job = first.every(PERIOD_S, runs, name="job")
    runs.wait_for(2)
    with pytest.raises(LeaseLost, match="has ended"):
        runs.ticks[0].check()
    assert job.is_leader


def test_a_function_can_give_its_run_to_the_next_process(first: Client, second: Client) -> None:
    def work(tick: Tick) -> None:
        mine(tick)
        tick.check()

    mine, others = Runs(is_open=False), Runs()
    job = first.every(PERIOD_S, work, name="job")
    tick = mine.wait_for(1)
    assert not job.stop(timeout_s=0)
    mine.gate.set()
    assert job.stop()
    assert job_of(second).last_run.outcome == "interrupted"
    second.every(PERIOD_S, others, name="job")
    assert (others.wait_for(1).time, others.ticks[0].attempt) == (tick.time, 2)


@pytest.mark.parametrize("ending", ["stop", "close"])
def test_a_function_can_end_its_own_job(first: Client, second: Client, ending: str) -> None:
    def work() -> None:
        assert started.wait(WAIT_S)
        job.stop() if ending == "stop" else first.close()

    started = threading.Event()
    job = first.every(PERIOD_S, work, name="job")
    started.set()
    eventually("the job has stopped", lambda: job_of(second).state == "stopped", timeout_s=10)
    assert job_of(second).last_run.outcome == "ok"


@pytest.mark.parametrize("at_most_once", [False, True])
def test_a_run_that_has_lost_its_lease_is_repeated_unless_at_most_once(
    first: Client, second: Client, at_most_once: bool
) -> None:
    mine, others = Runs(is_open=False), Runs(is_open=False)
    job = first.every(PERIOD_S, mine, name="job", at_most_once=at_most_once, ttl_s=2)
    cut = mine.wait_for(1)
    second.every(PERIOD_S, others, name="job", at_most_once=at_most_once)
    revoke_leader(second)
    following = others.wait_for(1)
    assert following.fencing_token > cut.fencing_token
    assert (following.time == cut.time, following.attempt) == (not at_most_once, 2 - at_most_once)
    assert cut.stop.wait(WAIT_S)
    mine.gate.set()
    job.stop()
    assert job_of(second).state == "running", "the old leader has overwritten the record"
    others.gate.set()


def test_a_leader_that_has_not_noticed_its_loss_begins_no_run(
    first: Client, second: Client
) -> None:
    runs = Runs(is_open=False)
    first.every(PERIOD_S, runs, name="job", ttl_s=600)
    tick = runs.wait_for(1)
    revoke_leader(second)
    with second.lock(KEY, etcd_compatible=True):  # the next leader, before its first write
        runs.gate.set()
        eventually("it waits, or runs", lambda: job_of(second).waiters or len(runs.ticks) > 1)
        assert len(runs.ticks) == 1
    assert runs.wait_for(2).time > tick.time, "the finished run was repeated"


def test_writes_whose_replies_are_lost_repeat_no_tick(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_reply(backend: Any, operations: Any, *arguments: Any, **options: Any) -> Any:
        results = await do(backend, operations, *arguments, **options)
        record = re.search("{.*}", repr(operations))
        if record and record[0] not in sent:
            sent.append(record[0])
            raise OutcomeUnknown("no reply")
        return results

    runs, sent, do = Runs(), [], RunnerBackend.perform
    monkeypatch.setattr(RunnerBackend, "perform", lose_reply)
    first.every(PERIOD_S, runs, name="job", at_most_once=True)
    runs.wait_for(2)
    assert len(sent) >= 4
    assert stored(first).failures_count == 0
    assert min(gaps_s(runs.ticks)) > 0


@pytest.mark.smoke
@pytest.mark.parametrize("error", [ValueError("no report"), SystemExit("no report")])
def test_an_exception_ends_the_tick_and_is_logged_and_stored(
    first: Client, caplog: pytest.LogCaptureFixture, error: BaseException
) -> None:
    def send_reports(tick: Tick) -> None:
        runs(tick)
        raise error

    runs = Runs()
    with first.every(PERIOD_S, send_reports):
        assert runs.wait_for(2).attempt == 1
    job = job_of(first)
    assert (job.name, job.last_run.outcome) == ("send_reports", "failed")
    assert job.last_run.error == f"{type(error).__name__}: no report"
    assert caplog.records[0].exc_info[1] is error


def test_a_job_continues_after_its_record_was_deleted(first: Client) -> None:
    runs = Runs()
    first.every(PERIOD_S, runs, name="job")
    runs.wait_for(1)
    first.delete(KEY)
    runs.wait_for(len(runs.ticks) + 2)
    assert min(gaps_s(runs.ticks)) > 0


def test_a_name_stands_for_one_function_of_a_client(first: Client) -> None:
    def sync(region: str) -> None: ...

    north = partial(sync, "north")
    job = first.every(60, north)
    assert first.every(60, north) is job
    for schedule, function in ((60, partial(sync, "south")), (30, north)):
        with pytest.raises(InvalidRequest, match="another job named 'sync'"):
            first.every(schedule, function)
    job.stop()
    assert first.every(30, north) is not job
    first.close()
    with pytest.raises(ClientClosed):
        first.every(60, north)


def test_a_stopped_job_is_freed_and_a_running_one_keeps_its_name(first: Client) -> None:
    def is_freed() -> bool:
        gc.collect()
        return function() is None

    first.every(60, Runs(), name="running")
    with first.every(60, runs := Runs(), name="stopped"):
        function = weakref.ref(runs)
    del runs
    eventually("the function is freed", is_freed)
    with pytest.raises(InvalidRequest, match="another job named 'running'"):
        first.every(60, print, name="running")


def test_two_clients_of_a_process_cannot_give_one_name_to_two_functions(
    first: Client, second: Client
) -> None:
    first.every(60, Runs(), name="job")
    with pytest.raises(InvalidRequest, match=r"another job named 'job' \(\S*job_runs:Runs"):
        second.every(60, print, name="job")
    second.namespace("shop/").every(60, print, name="job")


def test_a_function_that_is_defined_again_replaces_its_job(first: Client, second: Client) -> None:
    cell = "@store.every(0.02)\ndef report(): versions.add({})\n"
    notebook: dict[str, Any] = {"__name__": "notebook", "store": first, "versions": set()}
    for version, notebook["store"] in enumerate((first, first, second)):
        exec(cell.format(version), notebook)
        eventually("it runs", lambda version=version: version in notebook["versions"])
    assert job_of(first).waiters == ()
    assert notebook["report"]() is None, "the decorator has not returned the function"
    with pytest.raises(InvalidRequest, match="another job named 'report'"):
        exec(cell.format(3) + cell.format(4), notebook)


def test_a_tick_after_a_pause_runs_even_if_no_process_had_the_job(first: Client) -> None:
    runs, clock = Runs(), Clock(first)
    with first.every(HOUR_S, runs, name="job"):
        job_of(first)
    for missed_s, count in ((0, 0), (HOUR_S, 1)):
        first.job("job").pause()
        clock.move(5 * HOUR_S)
        first.job("job").resume()
        clock.move(missed_s)
        with first.every(HOUR_S, runs, name="job"):
            clock.move(0)
        assert len(runs.ticks) == count


def test_a_requested_run_of_a_paused_job_is_repeated(first: Client, second: Client) -> None:
    mine, others = Runs(is_open=False), Runs()
    first.every(YEAR_S, mine, name="job")
    job_of(first)
    first.job("job").pause()
    first.job("job").run_now()
    mine.wait_for(1)
    second.every(YEAR_S, others, name="job")
    revoke_leader(second)
    assert others.wait_for(1).attempt == 2
    mine.gate.set()


def test_a_tick_that_is_due_also_serves_a_request(first: Client) -> None:
    runs, clock = Runs(), Clock(first)
    with first.every(HOUR_S, runs, name="job"):
        job_of(first)
    first.job("job").run_now()
    clock.move(HOUR_S)
    first.every(HOUR_S, runs, name="job")
    clock.move(0)
    assert len(runs.ticks) == 1


def test_fields_of_another_version_are_kept(first: Client) -> None:
    runs = Runs()
    first.put(KEY, json={"writer": 1, "priority": [7]})
    first.every(PERIOD_S, runs, name="job")
    runs.wait_for(2)
    assert first.get(KEY).json()["priority"] == [7]


def test_idle_jobs_have_no_threads(first: Client) -> None:
    before = set(threading.enumerate())
    jobs = [first.every(YEAR_S, print, name=f"job{number}") for number in range(50)]
    eventually("all lead", lambda: all(job.is_leader for job in jobs))
    (runner,) = [one for one in set(threading.enumerate()) - before if "leases" not in one.name]
    assert all(job.stop() for job in jobs)
    eventually("the runner ends with its last job", lambda: not runner.is_alive())


def test_a_job_starts_without_a_cluster_and_survives_an_outage_and_a_full_store() -> None:
    runs = Runs()
    with LocalCluster(1, settings={"quota_bytes": 1 << 20}) as cluster:
        client = cluster.client(timeout_s=0.3)
        cluster.kill(1)
        job = client.every(PERIOD_S, runs, name="job", ttl_s=2)
        cluster.start(1)
        runs.wait_for(1)
        cluster.kill(1)
        eventually("the lease is lost", lambda: not job.is_leader)
        cluster.start(1)
        runs.wait_for(len(runs.ticks) + 1)
        filler = cluster.client(timeout_s=WAIT_S)
        with pytest.raises(RequestRefused, match="space exceeded"):
            [filler.put(f"big/{number}", bytes(200_000)) for number in range(10_000)]
        runs.wait_for(len(runs.ticks) + 3)
        with pytest.raises(RequestRefused, match="space exceeded"):
            filler.once("new", lambda: pytest.fail("a new job ran in a full store"))


def test_a_job_without_permission_reports_it_and_runs_in_a_permitted_namespace(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        keys = add_token(operator, "shop", read="shop/", write="shop/")
        with client_of(cluster, keys) as client:
            runs = Runs()
            began_at = time.monotonic()
            client.every(PERIOD_S, runs, name="job")
            eventually("it has tried twice", lambda: len(caplog.messages) >= 2)
            assert time.monotonic() - began_at > 0.9
            assert "may not write '_jobs/every/job/" in caplog.messages[0]
            assert "retrying in 2 s" in caplog.messages[1]
            with pytest.raises(PermissionDenied):
                client.once("migration", runs)
            shop = client.namespace("shop/")
            assert shop.once("migration", lambda: None)
            shop.every(PERIOD_S, runs, name="job")
            shop.close()  # ends no job
            runs.wait_for(1)
            found = [(job.namespace, job.name) for job in operator.activity().jobs]
            assert found == [("shop/", "job"), ("shop/", "migration")]
            assert len(shop.activity().jobs) == 2


def test_asyncio_lets_a_run_finish_at_close_and_cancels_it_at_a_loss(
    node: LocalCluster, second: Client
) -> None:
    async def work(tick: aio.Tick) -> None:
        ticks.put_nowait(tick)
        await (asyncio.sleep(WAIT_S) if tick.attempt == 1 else asyncio.Event.wait(tick.stop))
        await client.put("finished", str(tick.attempt))

    async def main() -> None:
        async with client:
            client.every(PERIOD_S, work, ttl_s=2)
            cut = await ticks.get()
            revoke_leader(second)
            assert (await ticks.get()).time == cut.time

    client, ticks = node.aio_client(timeout_s=WAIT_S), asyncio.Queue()
    with pytest.raises(ClientMisused, match="needs a running event loop"):
        client.every(PERIOD_S, work)
    asyncio.run(main())
    assert (second.get("finished").text, second.get("finished").version) == ("2", 1)
    assert (job_of(second).state, job_of(second).last_run.outcome) == ("stopped", "ok")


def test_the_end_of_the_event_loop_stops_the_job_and_lets_a_plain_function_finish(
    node: LocalCluster, second: Client
) -> None:
    def work(tick: Tick) -> None:
        runs(tick)
        assert wait_for_stop(tick)
        assert job_of(second).state == "running"

    async def main() -> None:
        client.every(PERIOD_S, work)
        await asyncio.to_thread(runs.wait_for, 1)  # the function does not block the loop

    client, runs = node.aio_client(timeout_s=WAIT_S), Runs()
    asyncio.run(main())
    eventually("the job has stopped", lambda: job_of(second).state == "stopped")
    assert job_of(second).last_run.outcome == "ok"
    asyncio.run(client.close())


def test_asyncio_stops_a_job_that_waits_and_one_that_leads(node: LocalCluster) -> None:
    async def leave() -> None:
        has_run.set()
        sys.exit("no end of the loop")

    def start() -> object:
        return leave()

    async def main() -> None:
        async with node.aio_client() as one, node.aio_client() as other:
            async with one.every(PERIOD_S, start, name="job") as leading:
                await has_run.wait()
                assert await other.every(PERIOD_S, start, name="job").stop()
                assert leading.is_leader
            assert repr(leading).endswith("stopped>")

    has_run = asyncio.Event()
    asyncio.run(main())
    assert job_of(node.client()).last_run.error == "SystemExit: no end of the loop"
