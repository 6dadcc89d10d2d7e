"""Lock objects that threads and tasks share, or that the program drops."""

import asyncio
import gc
import threading
import weakref
from collections.abc import AsyncGenerator, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

from metastore import Acquisition, Client, ClientMisused, LeaseLost, Lock, aio
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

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
        with shared as held:
            assert places.acquire(blocking=False)
            together.wait(WAIT_S)
            places.release()
            return held.fencing_token

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(work, range(24)))) == 24


def test_the_blocks_of_threads_end_their_own_acquisitions_through_an_exit_stack(
    store: LocalCluster,
) -> None:
    shared = store.client().semaphore("stacks", 2)
    with ThreadPoolExecutor(1) as pool, ExitStack() as mine, ExitStack() as theirs:
        older = mine.enter_context(shared)
        newer = pool.submit(theirs.enter_context, shared).result()
        mine.close()
        assert (older.is_held, newer.is_held) == (False, True)
    assert not newer.is_held  # the only open block can end in another thread


def test_two_exit_stacks_of_one_thread_release_their_own_acquisitions(store: LocalCluster) -> None:
    shared = store.client().semaphore("two stacks", 3)
    with ExitStack() as first, ExitStack() as second:
        held = [stack.enter_context(shared) for stack in (first, second, first)]
        first.close()
        assert [one.is_held for one in held] == [False, True, False]


def test_another_thread_can_close_an_exit_stack_with_several_blocks(store: LocalCluster) -> None:
    shared, stack = store.client().semaphore("handed over", 2), ExitStack()
    held = [stack.enter_context(shared) for _ in range(2)]
    with ThreadPoolExecutor(1) as pool:
        pool.submit(stack.close).result()
    assert not any(one.is_held for one in held)


class Wrapper:
    """An application's own context manager around a lock."""

    def __init__(self, lock: Lock | Wrapper) -> None:
        self._lock = lock

    def __enter__(self) -> Acquisition:
        return self._lock.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._lock.__exit__(*error)


@pytest.mark.smoke
def test_a_thread_that_has_lost_its_lock_leaves_the_next_holder_of_a_wrapper_alone(
    store: LocalCluster,
) -> None:
    client = store.client()
    wrapper = Wrapper(client.lock("wrapped", ttl_s=3))
    with ThreadPoolExecutor(1) as pool, ExitStack() as mine, ExitStack() as theirs:
        lost = mine.enter_context(wrapper)
        client.admin.revoke(client.get(lost.key).lease)
        eventually("the loss is noticed", lambda: not lost.is_held, WAIT_S)
        held = pool.submit(theirs.enter_context, wrapper).result()
        with pytest.raises(LeaseLost):
            mine.close()
        assert held.is_held


def test_generators_that_share_a_wrapper_end_their_own_blocks_in_any_thread(
    store: LocalCluster,
) -> None:
    wrapper = Wrapper(Wrapper(store.client().semaphore("dependencies", 2)))

    def dependency() -> Generator[Acquisition]:
        with wrapper as held:
            yield held

    first, second = dependency(), dependency()
    with ThreadPoolExecutor(1) as pool:
        older, newer = pool.submit(next, first).result(), next(second)
    first.close()
    assert (older.is_held, newer.is_held) == (False, True)
    second.close()


def test_a_wrapper_with_the_blocks_of_other_threads_releases_nothing(store: LocalCluster) -> None:
    shared = store.client().semaphore("others", 3)
    wrapper = Wrapper(shared)
    with ThreadPoolExecutor(1) as pool, shared as direct:
        held = [pool.submit(wrapper.__enter__).result() for _ in range(2)]
        with pytest.raises(ClientMisused, match="cannot tell"):
            wrapper.__exit__(None)
        assert all(one.is_held for one in (*held, direct))


def test_a_block_that_cannot_be_identified_releases_nothing(store: LocalCluster) -> None:
    shared = store.client().semaphore("unknown", 2)
    with ThreadPoolExecutor(1) as pool:
        held = [pool.submit(shared.__enter__).result() for _ in range(2)]
    with pytest.raises(ClientMisused, match="has 2 open blocks"):
        shared.__exit__(None)
    assert all(one.is_held for one in held)


def test_tasks_take_turns_and_a_cancelled_one_leaves(store: LocalCluster) -> None:
    async def main() -> None:
        async with aio.Client(store.endpoints) as client:
            lock = client.lock("tasks")

            async def work() -> int:
                async with lock as held:
                    await asyncio.to_thread(held.check)
                return held.fencing_token

            first = await asyncio.create_task(lock.acquire())
            assert first is not None
            tasks = [asyncio.create_task(work()) for _ in range(6)]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(lock.acquire(), 0.01)
            tasks[1].cancel()
            tasks[0].cancel()
            await first.release()
            assert len(set(await asyncio.gather(*tasks[2:]))) == 4

    asyncio.run(asyncio.wait_for(main(), WAIT_S))


def test_the_blocks_of_tasks_end_their_own_acquisitions(store: LocalCluster) -> None:
    async def main() -> None:
        async with aio.Client(store.endpoints) as client:
            shared = client.semaphore("generators", 2)

            async def dependency() -> AsyncGenerator[aio.Acquisition]:
                async with shared as held:
                    yield held

            first, second = dependency(), dependency()
            older, newer = await anext(first), await anext(second)
            await first.aclose()
            assert (older.is_held, newer.is_held) == (False, True)
            await second.aclose()

    asyncio.run(asyncio.wait_for(main(), WAIT_S))


def test_a_dropped_client_stays_while_it_holds_a_lock(store: LocalCluster) -> None:
    client = Client(store.endpoints)
    assert client.namespace("a/").lock("dropped").acquire()
    reference = weakref.ref(client)
    del client
    gc.collect()
    assert not store.client().namespace("a/").lock("dropped").acquire(blocking=False)
    kept = reference()
    assert kept is not None
    kept.close()
