"""Locks and elections of the asyncio client.

The asyncio client and the threaded client share the algorithms, which test_locks.py tests.
"""

import asyncio
import gc
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from line_play import play
from scripted_watches import watches

from metastore.client import ClientMisused, LeaseLost, TimedOut, aio

WAIT_S = 10.0


def run(cluster: Any, body: Callable[[aio.Client], Coroutine[Any, Any, Any]]) -> Any:
    play(cluster)

    async def main() -> Any:
        async with aio.Client(cluster.leader.client_address) as client, asyncio.timeout(WAIT_S):
            return await body(client)

    return asyncio.run(main())


async def eventually(condition: Callable[[], bool]) -> None:
    while not condition():
        await asyncio.sleep(0.001)


def test_one_coroutine_holds_a_lock_and_the_next_one_waits_for_it(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        first, second = client.lock("jobs"), client.lock("jobs")
        async with first:
            assert first.is_held
            first.check()
            waiting = asyncio.create_task(second.acquire())
            await eventually(lambda: len(watches(cluster.leader)) == 1)
            assert watches(cluster.leader)[0].key == first.key
            token = first.fencing_token
        assert await waiting
        assert second.fencing_token > token
        await second.release()
        with pytest.raises(ClientMisused):
            await second.release()

    run(cluster, body)
    assert cluster.data == {}


def test_a_timed_out_or_cancelled_acquire_removes_its_entry_from_the_lock_queue(
    cluster: Any,
) -> None:
    async def body(client: aio.Client) -> None:
        async with client.lock("jobs") as first:
            assert not await client.lock("jobs").acquire(timeout_s=0.02)
            assert list(cluster.data) == [first.key]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.lock("jobs").acquire(), 0.05)
            assert list(cluster.data) == [first.key]
        assert client._bridge._pending == {}

    run(cluster, body)


@pytest.mark.parametrize("turns", [1, 2, 3])
def test_a_cancelled_release_still_frees_the_lock(cluster: Any, turns: int) -> None:
    async def body(client: aio.Client) -> None:
        lock = client.lock("jobs")
        await lock.acquire()
        releasing = asyncio.create_task(lock.release())
        for _ in range(turns):
            await asyncio.sleep(0)
        releasing.cancel()
        assert await client.lock("jobs").acquire()  # without waiting for the end of the lease
        assert not lock.is_held

    run(cluster, body)


def test_closing_the_client_waits_for_a_cancelled_release(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        lock = client.lock("jobs")
        await lock.acquire()
        releasing = asyncio.create_task(lock.release())
        await asyncio.sleep(0)
        releasing.cancel()

    run(cluster, body)
    assert cluster.data == {}


def test_releasing_an_asyncio_lock_on_a_given_lease_keeps_the_lease(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        async with client.lease(60, keep_alive=False) as lease:
            async with client.lock("jobs", lease=lease) as lock:
                assert cluster.data[lock.key][5] == lease.id
            assert cluster.data == {}
            assert lease.is_alive
            held = client.lock("jobs", lease=lease)
            with pytest.raises(LeaseLost):
                async with held:
                    lease._lose("it was revoked")
            with pytest.raises(KeyError):
                async with client.lock("more") as other:
                    raise KeyError(other.key)

    run(cluster, body)


def test_a_lost_lock_is_reported_and_a_garbage_collected_election_is_released(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        lost = asyncio.Event()
        held = client.lock("jobs", on_lost=lost.set)
        assert await held.acquire()
        held._holder.place.lease._lose("it expired or was revoked")
        await lost.wait()
        assert not held.is_held
        with pytest.raises(LeaseLost):
            await held.release()
        chief = client.election("chief")
        assert await chief.campaign("a")
        with pytest.warns(ResourceWarning):
            del chief
        chief = client.election("chief")
        assert await chief.campaign("b", timeout_s=WAIT_S)
        await chief.resign()

    run(cluster, body)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lock_that_is_garbage_collected_with_its_client_leaves_no_task_waiting(
    cluster: Any,
) -> None:
    play(cluster)

    async def main() -> None:
        tasks_before, threads_before = asyncio.all_tasks(), set(threading.enumerate())
        held = aio.Client(cluster.leader.client_address).lock("jobs")
        assert await held.acquire()
        lease = weakref.ref(held._holder.place.lease)
        cycle: list[Any] = [held]
        cycle.append(cycle)
        del held, cycle
        await eventually(lambda: gc.collect() >= 0 and lease() is None)
        gc.disable()  # a collection would hide a task that waits without end
        try:
            await asyncio.sleep(0)  # the lock starts the task that revokes its lease
            await eventually(lambda: asyncio.all_tasks() <= tasks_before)
        finally:
            gc.enable()
        # The client survives the first collection if its thread was just delivering a reply.
        await eventually(lambda: gc.collect() >= 0 and set(threading.enumerate()) <= threads_before)

    asyncio.run(asyncio.wait_for(main(), WAIT_S))


def test_two_coroutines_cannot_hold_one_lock_with_one_lease(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        async with client.lease(60, keep_alive=False) as lease:
            attempts = [client.lock("jobs", lease=lease).acquire() for _ in range(2)]
            ends = await asyncio.gather(*attempts, return_exceptions=True)
            assert [end if end is True else type(end) for end in ends] == [True, ClientMisused]

    run(cluster, body)


def test_observers_see_the_leader_of_an_election_and_its_value(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        chief, other = client.election("chief"), client.election("chief")
        assert await other.leader() is None
        assert await chief.campaign("a")
        chief.check()
        seen = other.observe()
        assert (await anext(seen)).value == b"a"
        await chief.proclaim("b")
        leader = await other.leader()
        assert leader is not None
        assert (leader.value, leader.create_revision) == (b"b", chief.fencing_token)
        waiting = asyncio.create_task(other.campaign("c"))
        await eventually(lambda: len(watches(cluster.leader)) == 1)
        await chief.resign()
        assert await waiting
        assert (other.is_leader, chief.is_leader) == (True, False)
        await seen.aclose()
        await other.resign()

    run(cluster, body)


def test_an_async_with_block_waits_for_its_lock_or_election_at_most_its_timeout(
    cluster: Any,
) -> None:
    async def body(client: aio.Client) -> None:
        async with client.lock("jobs"), client.election("chief", value="a") as elected:
            leader = await elected.leader()
            assert leader is not None
            assert leader.text == "a"
            for late in (
                client.lock("jobs", timeout_s=0.02),
                client.election("chief", timeout_s=0),
            ):
                with pytest.raises(TimedOut):
                    await late.__aenter__()

    run(cluster, body)
    assert cluster.data == {}


def test_a_coroutine_function_can_be_the_callback_for_a_lost_lock(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        lost = asyncio.Event()

        async def on_lost() -> None:
            await asyncio.sleep(0)
            lost.set()

        held = client.lock("jobs", on_lost=on_lost)
        assert await held.acquire()
        held._holder.place.lease._lose("it expired or was revoked")
        await lost.wait()

    run(cluster, body)
