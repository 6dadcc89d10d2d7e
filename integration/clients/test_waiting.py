"""Each call that waits for another process is woken, times out, is cancelled, or loses its client.

A call is written once for both clients, as a coroutine that never suspends with the threaded one.
It runs in the main thread. Another thread acts as soon as the node has the call's watches.
"""

import asyncio
import inspect
import signal
import threading
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Any

import pytest

from metastore import (
    Client,
    ClientClosed,
    MetastoreError,
    RequestRefused,
    TimedOut,
    Unavailable,
    aio,
)
from metastore.client.process.coroutine_runner import run
from metastore.client.recipes import waiter as waiter_module
from metastore.testing import LocalCluster
from metastore.testing.waiting import WAIT_S, eventually

pytestmark = pytest.mark.timeout(2 * WAIT_S)  # also ends a call that blocks its event loop

NAME = "name"
NEWS = "news"  # the value that the peer writes to wake a call
TIMEOUT_S = 0.1
TTL_S = 600  # so that no expiry hides a key that was left behind

type Action = Callable[[], Any]


async def result_of(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def first_of(items: Any) -> Any:
    return await anext(items, None) if hasattr(items, "__anext__") else next(items, None)


@asynccontextmanager
async def using(manager: Any) -> AsyncIterator[Any]:
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            yield entered
    else:
        with manager as entered:
            yield entered


def work_for(client: Any, action: Action) -> Callable[[object], Any]:
    """Returns a function or a coroutine function, whichever suits the client."""

    async def work(_: object) -> Any:
        return action()

    return work if isinstance(client, aio.Client) else lambda _: action()


# The calls


async def watch_get(client: Any, timeout_s: float | None) -> Any:
    async with using(client.watch(NAME)) as watch:
        event = await result_of(watch.get(timeout_s))
        return event and event.item.text


async def watch_next(client: Any, _: float | None) -> Any:
    async with using(client.watch(NAME)) as watch:
        return (await first_of(watch)).item.text


async def watch_revisions(client: Any, _: float | None) -> Any:
    async with using(client.watch(NAME)) as watch:
        return (await first_of(watch.revisions())).events[0].item.text


async def first_change(mirror: Any, timeout_s: float | None) -> Any:
    # Created first, because opening an asyncio mirror counts as reading the changes so far.
    changes = mirror.changes(timeout_s)
    async with using(mirror):
        event = await first_of(changes)
        return event and event.item.text


async def mirror_changes(client: Any, timeout_s: float | None) -> Any:
    return await first_change(client.mirror(NAME), timeout_s)


async def registry_changes(client: Any, timeout_s: float | None) -> Any:
    return await first_change(client.registry(NAME).mirror(), timeout_s)


async def acquire(lock: Any, timeout_s: float | None) -> Any:
    held = await result_of(lock.acquire(timeout_s=timeout_s))
    if held is None:
        return None
    await result_of(held.release())  # raises unless the lock was held
    return True


async def lock_acquire(client: Any, timeout_s: float | None) -> Any:
    return await acquire(client.lock(NAME, ttl_s=TTL_S), timeout_s)


async def lock_block(client: Any, timeout_s: float | None) -> Any:
    async with using(client.lock(NAME, ttl_s=TTL_S, timeout_s=timeout_s)) as held:
        return held.is_held


async def semaphore_acquire(client: Any, timeout_s: float | None) -> Any:
    return await acquire(client.semaphore(NAME, 2, ttl_s=TTL_S), timeout_s)


async def semaphore_block(client: Any, timeout_s: float | None) -> Any:
    async with using(client.semaphore(NAME, 2, ttl_s=TTL_S, timeout_s=timeout_s)) as held:
        return held.is_held


async def campaign(client: Any, timeout_s: float | None) -> Any:
    election = client.election(NAME, ttl_s=TTL_S)
    is_elected = await result_of(election.campaign(timeout_s=timeout_s))
    if is_elected:
        await result_of(election.resign())
    return is_elected


async def election_block(client: Any, timeout_s: float | None) -> Any:
    async with using(client.election(NAME, ttl_s=TTL_S, timeout_s=timeout_s)) as election:
        return election.is_leader


async def observe(client: Any, timeout_s: float | None) -> Any:
    leader = await first_of(client.election(NAME).observe(timeout_s))
    return leader and leader.text


async def lead(client: Any, timeout_s: float | None) -> Any:
    work = work_for(client, lambda: True)
    return await result_of(client.lead(NAME, work, ttl_s=TTL_S, timeout_s=timeout_s))


async def once(client: Any, timeout_s: float | None) -> Any:
    return await result_of(client.once(NAME, lambda: None, ttl_s=TTL_S, timeout_s=timeout_s))


async def barrier_wait(client: Any, timeout_s: float | None) -> Any:
    return await result_of(client.barrier(NAME, 2, ttl_s=TTL_S).wait(timeout_s))


async def rate_limit_acquire(client: Any, timeout_s: float | None) -> Any:
    limit = client.rate_limit(NAME, 1, per_s=TTL_S)
    limit._ttl_s = TTL_S
    return await result_of(limit.acquire(timeout_s=timeout_s))


async def rate_limit_block(client: Any, _: float | None) -> Any:
    async with using(client.rate_limit(NAME, 1, per_s=TTL_S)):
        return True


async def take(client: Any, timeout_s: float | None, **options: Any) -> Any:
    message = await result_of(client.queue(NAME, ttl_s=TTL_S, **options).take(timeout_s))
    if message is None:
        return None
    async with using(message):
        return message.text


async def take_many(client: Any, timeout_s: float | None) -> Any:
    empty, queue = (client.queue(name, ttl_s=TTL_S) for name in ("empty", NAME))
    messages = await result_of(empty.take_many(5, timeout_s, others=[queue]))
    await result_of(queue.done_many(messages))
    return [message.text for message in messages]


# The obstacles. Each function makes a call wait, and returns the action that wakes it.


def no_key(peer: Any) -> Action:
    return lambda: peer.put(NAME, NEWS)


def no_worker(peer: Any) -> Action:
    return lambda: peer.registry(NAME).register("worker", NEWS)


def held_lock(peer: Any) -> Action:
    return partial(peer.lock(NAME).acquire().release)


def full_semaphore(peer: Any) -> Action:
    holders = [peer.semaphore(NAME, 2).acquire() for _ in range(2)]
    return lambda: holders[0].release()


def other_leader(peer: Any) -> Action:
    election = peer.election(NAME)
    assert election.campaign()
    return partial(election.resign)


def no_leader(peer: Any) -> Action:
    return partial(peer.election(NAME).campaign, NEWS)


def other_run(peer: Any) -> Action:
    has_begun, may_end = threading.Event(), threading.Event()

    def work() -> None:
        has_begun.set()
        may_end.wait()

    def finish() -> None:
        may_end.set()
        thread.join()

    thread = threading.Thread(target=peer.once, args=(NAME, work), daemon=True)
    thread.start()
    assert has_begun.wait(WAIT_S)
    return finish


def missing_party(peer: Any) -> Action:
    return lambda: peer.barrier(NAME, 2).wait(0)


def recent_permit(peer: Any) -> Action:
    assert peer.rate_limit(NAME, 1, per_s=TTL_S).acquire()
    return lambda: peer.delete(f"_rate_limits/permits/{NAME}")


def empty_queue(peer: Any, **options: Any) -> Action:
    return lambda: peer.queue(NAME).put(NEWS, **options)


def paused_queue(peer: Any) -> Action:
    queue = peer.queue(NAME)
    queue.pause()
    queue.put(NEWS)
    return partial(queue.resume)


def queue_at_its_limit(peer: Any) -> Action:
    queue = peer.queue(NAME, limit=1)
    queue.put("earlier")
    queue.put(NEWS)
    return partial(queue.take().done)


def taken_message(peer: Any) -> Action:
    queue = peer.queue(NAME, retry_delay_s=0.05)
    queue.put(NEWS)
    return partial(queue.take().fail)


def no_tick(peer: Any) -> Action:
    def request_run() -> bool:
        with suppress(RequestRefused):  # the job's leader has not written its record yet
            peer.job(NAME).run_now()
            return True
        return False

    return lambda: eventually("the job accepts a request", request_run)


@dataclass(frozen=True)
class Row:
    """A call and its outcomes. An outcome is a result, or the type of an exception."""

    call: Callable[[Any, float | None], Awaitable[Any]]
    obstacle: Callable[[Any], Action]
    woken: object
    timed_out: object
    closed: tuple[type[MetastoreError], ...] = (Unavailable,)


NO_TIMEOUT = object()
# The node shows a watch just before it is read, and a read that begins after `close` is refused.
READ_ERRORS = (Unavailable, ClientClosed)

ROWS = {
    "watch_get": Row(watch_get, no_key, NEWS, None, READ_ERRORS),
    "watch_next": Row(watch_next, no_key, NEWS, NO_TIMEOUT, READ_ERRORS),
    "watch_revisions": Row(watch_revisions, no_key, NEWS, NO_TIMEOUT, READ_ERRORS),
    "mirror_changes": Row(mirror_changes, no_key, NEWS, None, READ_ERRORS),
    "registry_changes": Row(registry_changes, no_worker, NEWS, None, READ_ERRORS),
    "observe": Row(observe, no_leader, NEWS, None, READ_ERRORS),
    "lock_acquire": Row(lock_acquire, held_lock, True, None),
    "lock_block": Row(lock_block, held_lock, True, TimedOut),
    "semaphore_acquire": Row(semaphore_acquire, full_semaphore, True, None),
    "semaphore_block": Row(semaphore_block, full_semaphore, True, TimedOut),
    "campaign": Row(campaign, other_leader, True, False),
    "election_block": Row(election_block, other_leader, True, TimedOut),
    "lead": Row(lead, other_leader, True, TimedOut, (ClientClosed,)),
    "once": Row(once, other_run, False, TimedOut, (ClientClosed,)),
    "barrier_wait": Row(barrier_wait, missing_party, True, False),
    "rate_limit_acquire": Row(rate_limit_acquire, recent_permit, True, False),
    "rate_limit_block": Row(rate_limit_block, recent_permit, True, NO_TIMEOUT),
    "take": Row(take, empty_queue, NEWS, None),
    "take_many": Row(take_many, empty_queue, [NEWS], []),
}
# These wait as "take" does, but other events wake them.
OTHER_WAKE_UPS = {
    "take_delayed": Row(take, partial(empty_queue, delay_s=0.05), NEWS, None),
    "take_paused": Row(take, paused_queue, NEWS, None),
    "take_limited": Row(partial(take, limit=1), queue_at_its_limit, NEWS, None),
    "take_retried": Row(take, taken_message, NEWS, None),
}
# The calls that wait in the background: how each one starts, and its obstacle.
BACKGROUND_ROWS: dict[str, tuple[Callable[[Any, Any], Any], Callable[[Any], Action]]] = {
    "lead_in_background": (
        lambda client, work: client.lead_in_background(NAME, work, ttl_s=TTL_S),
        other_leader,
    ),
    "consume": (lambda client, work: client.queue(NAME, ttl_s=TTL_S).consume(work), empty_queue),
    "every": (
        lambda client, work: client.every("0 0 29 2 *", work, name=NAME, ttl_s=TTL_S),
        no_tick,
    ),
}


class Scene:
    """A threaded client that waits, and the peer that it waits for."""

    cancellation: type[BaseException] = KeyboardInterrupt

    def __init__(self, node: LocalCluster, client: Any) -> None:
        self.client = client
        self.peer: Client = node.client(timeout_s=WAIT_S)
        self._node = node
        self._keys_before: set[bytes] = set()
        self._is_interrupted = False

    def obstruct(self, obstacle: Callable[[Any], Action]) -> Action:
        wake = obstacle(self.peer)
        self._keys_before = self._leased_keys()
        return wake

    def play(self, row: Row, action: Action) -> object:
        """Makes the call without a timeout, acts when it waits, and returns its outcome."""

        def act() -> object:
            self.wait_for_watches(1)
            return action()

        with ThreadPoolExecutor(1) as pool:
            acting = pool.submit(act)
            return self.outcome(row.call(self.client, None), acting.result)

    def outcome(self, call: Awaitable[Any], join: Action = lambda: None) -> object:
        """Returns the outcome of the call, after checking that it has left nothing behind."""

        async def main() -> object:
            try:
                result = await self._await(call)
            except (MetastoreError, self.cancellation) as error:
                result = error  # keeps the call's objects alive, so that no finalizer cleans up
            await self.blocking(join)
            await self.blocking(self._check_nothing_is_left)
            return type(result) if isinstance(result, BaseException) else result

        return self._run(main())

    def wait_for_watches(self, count: int) -> None:
        eventually(f"{count} watches", lambda: self._node.status(1)["store"]["watches"] == count)

    async def blocking(self, action: Action) -> Any:
        return action()

    def cancel(self) -> None:
        """Has the effect of Ctrl-C while the call is blocked."""

        def interrupt() -> bool:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            return self._is_interrupted

        eventually("the call is interrupted", interrupt)

    def close(self) -> None:
        self.client.close()

    def _on_signal(self, _: int, frame: FrameType | None) -> None:
        stack = {caller.f_code.co_qualname for caller, _ in traceback.walk_stack(frame)}
        is_reading = {"Watch._wait", "Driver.wait"} <= stack
        is_blocked = bool({"Driver._poll_connections", "Driver._wait_for_driver"} & stack)
        if is_reading and is_blocked and not self._is_interrupted:
            self._is_interrupted = True
            raise KeyboardInterrupt

    def _run(self, main: Any) -> object:
        handler = signal.signal(signal.SIGUSR1, self._on_signal)
        try:
            return run(main)
        finally:
            signal.signal(signal.SIGUSR1, handler)

    async def _await(self, call: Awaitable[Any]) -> Any:
        return await call

    def _leased_keys(self) -> set[bytes]:
        items = self.peer.range("", prefix=True)
        return {item.key for item in items if item.lease and item.value != NEWS.encode()}

    def _check_nothing_is_left(self) -> None:
        self.wait_for_watches(0)
        eventually("no key is left", lambda: self._leased_keys() <= self._keys_before)


class AsyncScene(Scene):
    """The same with an asyncio client."""

    cancellation = asyncio.CancelledError

    async def blocking(self, action: Action) -> Any:
        return await asyncio.to_thread(action)

    def cancel(self) -> None:
        self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self.client.close(), self._task.get_loop()).result(WAIT_S)

    def _run(self, main: Any) -> object:
        async def run_and_close() -> object:
            async with self.client:
                return await main

        return asyncio.run(run_and_close())

    async def _await(self, call: Awaitable[Any]) -> Any:
        self._task = asyncio.ensure_future(call)
        return await self._task

    def _check_nothing_is_left(self) -> None:
        super()._check_nothing_is_left()
        loop = self._task.get_loop()
        eventually("only the main task is left", lambda: len(asyncio.all_tasks(loop)) == 1)


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lock's waiter wakes regularly to check its lease, which would hide a missed wake-up."""
    monkeypatch.setattr(waiter_module, "POLL_INTERVAL_S", TTL_S)


@pytest.fixture(params=["threads", "asyncio"])
def scene(request: pytest.FixtureRequest, node: LocalCluster) -> Iterator[Scene]:
    if request.param == "threads":
        made = Scene(node, node.client(timeout_s=WAIT_S))
    else:
        made = AsyncScene(node, aio.Client(node.endpoints, timeout_s=WAIT_S))
    made.peer.delete("", prefix=True)
    made.wait_for_watches(0)
    yield made
    node.close_clients()


@pytest.mark.parametrize("name", ROWS | OTHER_WAKE_UPS)
def test_a_waiting_call_is_woken(scene: Scene, name: str) -> None:
    row = (ROWS | OTHER_WAKE_UPS)[name]
    wake = scene.obstruct(row.obstacle)
    assert scene.play(row, wake) == row.woken


@pytest.mark.parametrize("name", [name for name in ROWS if ROWS[name].timed_out is not NO_TIMEOUT])
def test_a_waiting_call_times_out(scene: Scene, name: str) -> None:
    row = ROWS[name]

    async def timed_call() -> Any:
        began_s = time.monotonic()
        try:
            return await row.call(scene.client, TIMEOUT_S)
        finally:
            assert time.monotonic() - began_s >= TIMEOUT_S

    clear = scene.obstruct(row.obstacle)
    assert scene.outcome(timed_call()) == row.timed_out
    clear()


@pytest.mark.parametrize("name", ROWS)
def test_a_waiting_call_is_cancelled(scene: Scene, name: str) -> None:
    row = ROWS[name]
    clear = scene.obstruct(row.obstacle)
    assert scene.play(row, scene.cancel) is scene.cancellation
    clear()


@pytest.mark.parametrize("name", ROWS)
def test_a_waiting_call_fails_when_its_client_is_closed(scene: Scene, name: str) -> None:
    row = ROWS[name]
    clear = scene.obstruct(row.obstacle)
    assert scene.play(row, scene.close) in row.closed
    clear()


@pytest.mark.parametrize("ending", ["woken", "stopped", "closed"])
@pytest.mark.parametrize("name", BACKGROUND_ROWS)
def test_background_work_runs_only_if_it_is_woken(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, name: str, ending: str
) -> None:
    if ending == "stopped":  # a stopped leader's thread keeps its watch until its next check
        monkeypatch.setattr(waiter_module, "POLL_INTERVAL_S", TIMEOUT_S)
    start, obstacle = BACKGROUND_ROWS[name]
    wake = scene.obstruct(obstacle)
    has_run = threading.Event()

    async def call() -> Any:
        handle = start(scene.client, work_for(scene.client, has_run.set))
        await scene.blocking(lambda: scene.wait_for_watches(1))
        if ending == "woken":
            await scene.blocking(wake)
            await scene.blocking(lambda: has_run.wait(WAIT_S))
        if ending == "closed":
            await result_of(scene.client.close())
        else:
            assert await result_of(handle.stop())

    assert scene.outcome(call()) is None
    assert has_run.is_set() == (ending == "woken")
