"""Lock objects that threads and tasks share, or that the program drops."""

import asyncio
import gc
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from metastore import Client, ClientMisused, aio
from metastore.testing import LocalCluster

WAIT_S = 30


@pytest.fixture(scope="module")
def store() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.mark.smoke
@pytest.mark.parametrize("limit", [1, 3])
def test_threads_take_turns_and_see_their_own_tokens(store: LocalCluster, limit: int) -> None:
    shared, together = store.client().semaphore("threads", limit), threading.Barrier(limit)
    places = threading.Semaphore(limit)

    def work(_: int) -> int:
        with shared:
            assert places.acquire(blocking=False)
            together.wait(WAIT_S)
            places.release()
            return shared.fencing_token

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(work, range(24)))) == 24


def test_another_thread_can_end_an_acquisition_but_not_release_a_block(store: LocalCluster) -> None:
    lock = store.client().lock("pool", timeout_s=WAIT_S)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.__enter__).result()  # as FastAPI runs a dependency
        lock.check()
        with pytest.raises(ClientMisused, match="another thread or task holds"):
            lock.release()
        lock.__exit__(None)
        with lock:
            lock.release()
            assert pool.submit(lock.acquire).result()
        assert not lock.is_held
        pool.submit(lock.release).result()  # the end of the block has not released it
    with lock:
        lock.release()
        lock.acquire()
    assert not lock.is_held


def test_a_thread_that_has_not_got_the_lock_cannot_release_it(store: LocalCluster) -> None:
    lock = store.client().lock("busy")
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lock.acquire).result()
        assert not lock.acquire(blocking=False)
        assert not lock.is_held
        with pytest.raises(ClientMisused):
            lock.release()
        pool.submit(lock.release).result()


def test_tasks_take_turns_and_a_cancelled_one_leaves(store: LocalCluster) -> None:
    async def main() -> None:
        async with aio.Client(store.endpoints) as client:
            lock = client.lock("tasks")

            async def work() -> int:
                async with lock:
                    await asyncio.to_thread(lock.check)
                    return lock.fencing_token

            async def give_up() -> bool:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(lock.acquire(), 0.01)
                return lock.is_held

            assert await asyncio.create_task(lock.acquire())
            tasks = [asyncio.create_task(work()) for _ in range(6)]
            assert not await asyncio.create_task(give_up())
            tasks[1].cancel()
            await lock.release()
            tasks[0].cancel()  # its turn has just come
            tokens = await asyncio.gather(*tasks[2:])
            assert tokens == sorted(set(tokens))

    asyncio.run(asyncio.wait_for(main(), WAIT_S))


def test_a_dropped_client_stays_while_it_holds_a_lock(store: LocalCluster) -> None:
    client = Client(store.endpoints)
    assert client.namespace("a/").lock("dropped").acquire()
    reference = weakref.ref(client)
    del client
    gc.collect()
    assert not store.client().lock("a/dropped").acquire(blocking=False)
    kept = reference()
    assert kept is not None
    kept.close()
