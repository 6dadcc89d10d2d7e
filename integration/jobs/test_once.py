"""`once` with a real node. Each client stands for one process."""

import asyncio
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from integration.jobs.job_runs import (
    WAIT_S,
    Runs,
    job_of,
    revoke_leader,
    wait_for_stop,
    wait_for_waiters,
)
from integration.simulator.simulated import SimulatedCluster
from metastore import Client, ClientClosed, RequestRefused, Tick, TimedOut, aio
from metastore.client.jobs.once import Once
from metastore.client.process.coroutine_runner import run
from metastore.client.runs import shutdown
from metastore.client.runs.owner import run_owners
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


@pytest.mark.smoke
def test_one_process_runs_the_function_and_the_others_wait(node: LocalCluster) -> None:
    runs, client = Runs(is_open=False), node.client()
    with ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(node.client().once, "migration", runs) for _ in range(4)]
        runs.wait_for(1)
        wait_for_waiters(client, 3)
        assert not any(call.done() for call in calls)
        with pytest.raises(TimedOut, match="another caller"):
            client.once("migration", runs, timeout_s=0)
        runs.gate.set()
    assert sorted(call.result() for call in calls) == [False, False, False, True]
    assert (len(runs.ticks), job_of(client).state) == (1, "done")


def test_a_job_that_is_done_costs_no_write(first: Client, second: Client) -> None:
    runs = Runs()
    assert first.once("migration", runs)
    revision = first.put("mark", "").revision
    assert not second.once("migration", runs)
    assert first.put("mark", "").revision == revision + 1


@pytest.mark.parametrize("error", [ValueError("no table"), KeyboardInterrupt("no table")])
def test_the_caller_gets_the_exception_and_the_next_process_tries(
    first: Client, second: Client, error: BaseException
) -> None:
    def fail() -> None:
        raise error

    with pytest.raises(type(error), match="no table"):
        first.once("migration", fail)
    assert job_of(first).last_run.error == f"{type(error).__name__}: no table"
    runs = Runs()
    assert second.once("migration", runs)
    assert runs.ticks[0].attempt == 2


def test_a_function_that_outlives_its_lease_is_not_repeated_without_need(
    first: Client, second: Client
) -> None:
    def work(tick: Tick) -> None:
        revoke_leader(second)
        assert wait_for_stop(tick)

    assert first.once("migration", work, ttl_s=2)
    assert job_of(second).state == "done"


@pytest.mark.parametrize("is_second_failing", [False, True])
def test_a_process_that_was_replaced_waits_for_its_successor(
    first: Client, second: Client, is_second_failing: bool
) -> None:
    def work(tick: Tick) -> None:
        others(tick)
        assert not is_second_failing

    mine, others = Runs(is_open=False), Runs(is_open=False)
    with ThreadPoolExecutor(2) as pool:
        replaced = pool.submit(first.once, "migration", mine)
        mine.wait_for(1)
        pool.submit(second.once, "migration", work)
        revoke_leader(second)
        assert others.wait_for(1).fencing_token > mine.ticks[0].fencing_token
        mine.gate.set()
        eventually("it waits, or has returned", lambda: job_of(second).waiters or replaced.done())
        is_early = replaced.done()
        others.gate.set()
    assert (is_early, replaced.result()) == (False, True)
    assert (len(mine.ticks), job_of(second).state) == (1, "done")


def test_once_waits_for_a_cluster_until_its_limit() -> None:
    runs = Runs()
    with SimulatedCluster(1) as cluster:
        client = cluster.client(timeout_s=5)
        cluster.kill(1)
        began_s = cluster.now
        with pytest.raises(TimedOut, match="within 7 s"):
            client.once("migration", runs, timeout_s=7)
        assert cluster.now - began_s < 8
        cluster.at(20, lambda: cluster.start(1))
        assert client.once("migration", runs)


def test_a_result_is_stored_after_an_outage() -> None:
    def work(tick: Tick) -> None:
        runs(tick)
        cluster.kill(1)
        cluster.at(30, lambda: cluster.start(1))

    runs = Runs()
    with SimulatedCluster(1) as cluster:
        assert cluster.client().once("migration", work)
        assert not cluster.client().once("migration", work)
    assert len(runs.ticks) == 1


@pytest.mark.parametrize("value", ["[]", f'{{"writer":1,"usual_ms":{10**30}}}'])
def test_a_foreign_value_is_not_taken_for_a_record(first: Client, value: str) -> None:
    first.put("_jobs/once/migration", value)
    with pytest.raises(RequestRefused, match="different job name"):
        first.once("migration", Runs())


def test_both_clients_run_both_kinds_of_functions(node: LocalCluster, first: Client) -> None:
    async def coroutine(tick: aio.Tick) -> None:
        assert not await tick.stop.wait(0)
        loops.append(asyncio.get_running_loop())

    def plain() -> None:
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()

    async def main() -> None:
        async with node.aio_client() as client:
            calls = [client.once("a", coroutine) for _ in range(3)]
            assert sum(await asyncio.gather(*calls)) == 1
            assert loops == [asyncio.get_running_loop()]
            assert await client.once("b", plain)
            assert first.once("c", coroutine)  # blocks the loop, but works

    loops: list[asyncio.AbstractEventLoop] = []
    asyncio.run(main())
    assert first.once("d", coroutine)
    assert len(loops) == 3


def test_a_cancelled_call_leaves_the_job_to_the_next_one(node: LocalCluster) -> None:
    async def main() -> None:
        async def hang() -> None:
            has_begun.set()
            await asyncio.sleep(WAIT_S)

        has_begun = asyncio.Event()
        async with node.aio_client() as client:
            cancelled = asyncio.create_task(client.once("migration", hang))
            await has_begun.wait()
            cancelled.cancel()
            assert await client.once("migration", Runs(), timeout_s=5)
            await asyncio.wait([cancelled])
            assert cancelled.cancelled()

    asyncio.run(main())


def test_a_success_is_stored_although_every_await_is_cancelled(
    node: LocalCluster, second: Client
) -> None:
    """A cancel scope of anyio, and therefore of Starlette, cancels in this way."""

    def migrate(tick: Tick) -> None:
        runs(tick)
        assert wait_for_stop(tick)

    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:
            calling = asyncio.create_task(client.once("migration", migrate, ttl_s=600))
            await asyncio.to_thread(runs.wait_for, 1)
            while calling.cancel():
                await asyncio.sleep(0)
            assert calling.cancelled()
            assert job_of(second).state == "done"
            eventually("it resigns", lambda: not second.range("_jobs/once/migration/", prefix=True))

    runs = Runs()
    asyncio.run(main())


@pytest.mark.parametrize("style", ["threads", "asyncio"])
def test_close_gives_once_the_time_of_other_runs_and_not_the_clients_timeout(
    node: LocalCluster, second: Client, caplog: pytest.LogCaptureFixture, style: str
) -> None:
    def migrate(tick: Tick) -> None:
        has_begun.set()
        wait_for_stop(tick)
        eventually("close names it", lambda: "to finish: names=['job']" in caplog.text)
        assert not client.is_closed

    async def main() -> bool:
        call = asyncio.to_thread if style == "threads" else lambda method, *rest: method(*rest)
        calling = asyncio.ensure_future(call(client.once, "job", migrate))
        await asyncio.to_thread(has_begun.wait, WAIT_S)
        await call(client.close)
        return await calling

    has_begun = threading.Event()
    client = (node.client if style == "threads" else node.aio_client)(timeout_s=WAIT_S)
    assert asyncio.run(main())
    assert "waiting up to 20 s" in caplog.text
    assert job_of(second).state == "done"


def test_a_once_that_begins_during_close_is_stopped_and_awaited_too(
    first: Client, second: Client
) -> None:
    def consume(message: object) -> None:
        has_begun.set()
        wait_for_stop(message)
        calls.append(pool.submit(first.once, "job", migrate))
        assert is_migrating.wait(WAIT_S)

    def migrate(tick: Tick) -> None:
        is_migrating.set()
        eventually("the consumer has finished", lambda: not second.queue("q").count())
        assert wait_for_stop(tick)
        assert not first.is_closed

    has_begun, is_migrating, calls = threading.Event(), threading.Event(), []
    with ThreadPoolExecutor() as pool:
        first.queue("q").put("")
        first.queue("q").consume(consume)
        assert has_begun.wait(WAIT_S)
        first.close()
        assert calls[0].result()


def test_a_once_that_close_has_stopped_before_its_function_still_begins(first: Client) -> None:
    once = Once(first, "job", wait_for_stop, 10, None)
    once.stop()
    assert run(once.ensure())


def test_a_once_inside_a_run_gets_no_stop_so_that_the_run_can_finish(
    first: Client, second: Client, caplog: pytest.LogCaptureFixture
) -> None:
    def migrate(tick: Tick) -> None:
        has_begun.set()
        eventually("close waits", lambda: "for runs to finish" in caplog.text)
        tick.check()

    has_begun = threading.Event()
    first.queue("q").put("")
    with ThreadPoolExecutor() as pool:
        first.queue("q").consume(lambda _: pool.submit(first.once, "job", migrate).result())
        assert has_begun.wait(WAIT_S)
        first.close()
    assert (second.queue("q").count(), job_of(second).state) == (0, "done")


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_a_shutdown_that_cancels_the_wait_of_a_once_cancels_the_run_around_it(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, max_attempts: int
) -> None:
    def consume(_: object) -> None:
        with suppress(asyncio.CancelledError, Exception):
            first.once("job", first.lock("ledger").acquire)
        time.sleep(0.05)  # ends after its `once`

    monkeypatch.setattr(shutdown, "UNWIND_S", WAIT_S)
    second.lock("ledger").acquire()
    queue = second.queue("q")
    queue.put("")
    first.queue("q", ttl_s=600, max_attempts=max_attempts).consume(consume)
    eventually("the function waits", lambda: len(second.range("_locks/", prefix=True)) == 2)
    first.close(0)
    if max_attempts == 1:
        assert len(queue.dead_letters()) == 1
    else:
        assert [one.attempts for one in queue.messages("ready")] == [0]


@pytest.mark.parametrize("style", ["threads", "asyncio"])
def test_the_caller_of_a_once_whose_wait_a_shutdown_has_cancelled_gets_client_closed(
    node: LocalCluster, second: Client, style: str
) -> None:
    def is_waiting() -> bool:
        return len(second.range("_locks/", prefix=True)) == 2

    async def acquire() -> None:
        await client.lock("ledger").acquire()

    async def main() -> None:
        call = asyncio.to_thread if style == "threads" else lambda method, *rest: method(*rest)
        function = client.lock("ledger").acquire if style == "threads" else acquire
        calling = asyncio.ensure_future(call(client.once, "job", function))
        await asyncio.to_thread(eventually, "the function waits", is_waiting)
        await call(client.close, 0)
        with pytest.raises(ClientClosed):
            await calling

    second.lock("ledger").acquire()
    client = (node.client if style == "threads" else node.aio_client)(timeout_s=WAIT_S)
    asyncio.run(main())


@pytest.mark.parametrize("thread", ["to_thread", "pool"])
@pytest.mark.parametrize("work", ["waits", "checks"])
def test_a_run_cannot_succeed_after_a_shutdown_has_ended_its_once_in_another_thread(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, work: str, thread: str
) -> None:
    def migrate(tick: Tick) -> None:
        has_begun.set()
        if work == "waits":
            first.lock("ledger").acquire()
        wait_for_stop(tick)
        tick.check()

    async def consume(_: object) -> None:
        in_pool = partial(asyncio.get_running_loop().run_in_executor, None)  # without the context
        call = asyncio.to_thread if thread == "to_thread" else in_pool
        await asyncio.gather(call(first.once, "job", migrate), return_exceptions=True)

    monkeypatch.setattr(shutdown, "UNWIND_S", WAIT_S)
    has_begun, queue = threading.Event(), second.queue("q")
    second.lock("ledger").acquire()
    queue.put("")
    first.queue("q", ttl_s=600).consume(consume)
    assert has_begun.wait(WAIT_S)
    if work == "waits":
        eventually("the function waits", lambda: len(second.range("_locks/", prefix=True)) == 2)
    run(shutdown.end_runs(run_owners, 0, shutdown.sleep_in_thread))  # the client stays open
    eventually("the message is settled", lambda: not list(queue.messages("taken")))
    assert [one.attempts for one in queue.messages("ready")] == [0]


def test_a_run_cannot_succeed_after_a_shutdown_has_ended_the_once_that_it_awaits(
    node, second, monkeypatch
):
    async def main():
        client, have_begun = node.aio_client(), asyncio.Barrier(3)

        async def migrate(tick):
            await have_begun.wait()
            await tick.stop.wait()

        async def consume(_):
            await have_begun.wait()
            await asyncio.gather(migration, return_exceptions=True)
            await asyncio.sleep(0.2)  # the shutdown must also wait for this cleanup

        migration = asyncio.create_task(client.once("job", migrate))
        client.queue("q", ttl_s=600).consume(consume)
        await have_begun.wait()
        await client.close(0)

    monkeypatch.setattr(shutdown, "UNWIND_S", WAIT_S)
    second.queue("q").put("")
    asyncio.run(main())
    assert [one.attempts for one in second.queue("q").messages("ready")] == [0]


def test_a_once_that_gives_up_inside_a_run_lets_an_unrelated_run_succeed(
    first: Client, second: Client
) -> None:
    def migrate(tick: Tick) -> None:
        have_begun.wait(WAIT_S)
        wait_for_stop(tick)
        tick.check()

    def unrelated(_: object) -> None:
        have_begun.wait(WAIT_S)
        assert may_end.wait(WAIT_S)

    have_begun, may_end = threading.Barrier(3), threading.Event()
    for name, function in (("a", lambda _: first.once("job", migrate)), ("b", unrelated)):
        first.queue(name).put("")
        first.queue(name).consume(function)
    have_begun.wait(WAIT_S)
    run(shutdown.end_runs(run_owners, 0, shutdown.sleep_in_thread))
    eventually("the first run gives up", lambda: list(second.queue("a").messages("ready")))
    may_end.set()
    eventually("the second run succeeds", lambda: second.queue("b").count() == 0)


def test_a_once_that_outlives_the_run_around_it_gets_its_stop(first: Client) -> None:
    def consume(message: object) -> None:
        calls.append(pool.submit(contextvars.copy_context().run, first.once, "job", migrate))
        wait_for_stop(message)
        time.sleep(0.05)  # the shutdown sees both runs

    def migrate(tick: Tick) -> None:
        has_begun.set()
        assert wait_for_stop(tick)

    has_begun, calls = threading.Event(), []
    with ThreadPoolExecutor() as pool:
        first.queue("q").put("")
        first.queue("q").consume(consume)
        assert has_begun.wait(WAIT_S)
        first.close(2 * WAIT_S)
        assert calls[0].result()


def test_a_close_inside_once_still_waits_for_the_other_runs(first: Client, second: Client) -> None:
    def close() -> None:
        first.close()  # as by a signal handler, which could now end the process
        assert second.queue("q").count() == 0

    def consume(message: object) -> None:
        has_begun.set()
        wait_for_stop(message)
        time.sleep(0.05)

    has_begun = threading.Event()
    first.queue("q").put("")
    first.queue("q").consume(consume)
    assert has_begun.wait(WAIT_S)
    assert first.once("job", close)


def test_a_run_cannot_succeed_after_the_once_of_another_client_has_given_up(
    first: Client, second: Client
) -> None:
    def migrate(tick: Tick) -> None:
        has_begun.set()
        wait_for_stop(tick)
        tick.check()

    def consume(_: object) -> None:
        with suppress(Exception):
            second.once("job", migrate)

    has_begun, queue = threading.Event(), first.queue("q", max_attempts=1)
    queue.put("")
    with queue.consume(consume):
        assert has_begun.wait(WAIT_S)
        second.close()
    assert len(queue.dead_letters()) == 1
