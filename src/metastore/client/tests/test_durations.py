"""Every duration argument accepts a timedelta. The tests run the same calls on both clients.

integration/documentation/test_public_api.py checks the annotations.
"""

import asyncio
import inspect
import time
from collections.abc import AsyncIterable, Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

import metastore
from integration.simulator.simulated import SimulatedCluster
from metastore import Client, InvalidRequest, TimedOut, Unavailable, aio, ops
from metastore.client.process.coroutine_runner import run
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

LONG = timedelta(seconds=30)  # a passing test never waits that long
SHORT = timedelta(milliseconds=50)


class Register:
    def apply(self, command: None) -> None: ...
    def snapshot(self) -> None: ...
    def restore(self, state: None) -> None: ...


async def done(result: Any) -> Any:
    """Completes a call of either client."""
    return await result if inspect.isawaitable(result) else result


async def opened(thing: Any) -> Any:
    return await thing.__aenter__() if hasattr(thing, "__aenter__") else thing.__enter__()


async def listed(items: Any) -> list[Any]:
    return [item async for item in items] if isinstance(items, AsyncIterable) else list(items)


async def make_requests(client: Any) -> None:
    await done(client.put("a", "1", timeout_s=LONG))
    assert await done(client.get_json("a", timeout_s=LONG)) == 1
    assert await done(client.get_text("a", timeout_s=LONG)) == "1"
    assert len(await done(client.range("a", timeout_s=LONG))) == 1
    assert len(await listed(client.scan("a", prefix=True, timeout_s=LONG))) == 1
    await done(client.txn([], [ops.get("a")], timeout_s=LONG))
    await done(client.batch([ops.get("a")], timeout_s=LONG))
    await done(client.delete("a", timeout_s=LONG))

    lease = await done(client.lease(LONG, timeout_s=LONG))
    assert await done(lease.keep_alive_once(LONG)) == 30
    await done(lease.revoke(LONG))
    assert (await done(client.time_to_live(lease.id, timeout_s=LONG))).ttl_s == -1

    machine = await opened(client.state_machine("machine", Register()))
    assert await done(machine.read(lambda _: 7, level="local", stale_s=LONG)) == 7
    await opened(client.registry("registry").mirror(timeout_s=LONG))

    admin = client.admin
    for method in (admin.known_nodes, admin.members, admin.disarm, admin.check_replicas):
        await done(method(timeout_s=LONG))


async def make_waits(client: Any, other: Any, now: Callable[[], float]) -> dict[str, float]:
    """Waits for SHORT in each way for something that never happens. Returns the elapsed seconds."""
    held = [await opened(other.lock("lock")), await opened(other.semaphore("semaphore", 1))]
    held.append(await opened(other.election("election")))
    watch = await opened(client.watch("silent", timeout_s=LONG))
    mirror = await opened(client.mirror("silent", timeout_s=LONG))
    waits: dict[str, Callable[[], Awaitable[object]]] = {
        "lock": lambda: opened(client.lock("lock", timeout_s=SHORT)),
        "acquire": lambda: done(client.lock("lock").acquire(timeout_s=SHORT)),
        "semaphore": lambda: opened(client.semaphore("semaphore", 1, timeout_s=SHORT)),
        "election": lambda: opened(client.election("election", timeout_s=SHORT)),
        "campaign": lambda: done(client.election("election").campaign(timeout_s=SHORT)),
        "observe": lambda: listed(client.election("silent").observe(SHORT)),
        "barrier": lambda: done(client.barrier("barrier", 2).wait(SHORT)),
        "take": lambda: done(client.queue("queue").take(SHORT)),
        "take_many": lambda: done(client.queue("queue").take_many(2, SHORT)),
        "watch": lambda: done(watch.get(SHORT)),
        "changes": lambda: listed(mirror.changes(SHORT)),
    }
    elapsed = {}
    for name, wait in waits.items():
        began = now()
        with suppress(TimedOut):
            assert not await wait(), name
        elapsed[name] = now() - began
    return elapsed


async def run_jobs(client: Any, work: Callable[..., object]) -> None:
    assert await done(client.once("once", work, timeout_s=LONG))
    await done(client.lead("lead", work, timeout_s=LONG))
    assert await done(client.lead_in_background("lead", work).stop(LONG))
    assert await done(client.every(LONG, work, name="stopped", time_limit_s=LONG).stop(LONG))
    assert await done(client.queue("queue").consume(work, time_limit_s=LONG).stop(LONG))
    client.every(LONG, work, name="running")
    await done(client.close(LONG))


@pytest.fixture(scope="module")
def real() -> Iterator[LocalCluster]:
    """Returns a cluster for asyncio and threads, which the simulator does not support."""
    with LocalCluster(1) as cluster:
        yield cluster


def test_the_threaded_client_accepts_a_timedelta(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    run(make_requests(client))
    assert client.pipeline(timeout_s=LONG).get("a").result(LONG) is None


def test_a_wait_of_the_threaded_client_ends_after_the_timedelta(
    simulated: SimulatedCluster,
) -> None:
    elapsed = run(make_waits(simulated.client(), simulated.client(), lambda: simulated.now))
    assert {name: seconds for name, seconds in elapsed.items() if not 0.049 < seconds < 0.2} == {}


def test_a_request_fails_after_the_timedelta(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    simulated.kill(1)
    began = simulated.now
    with pytest.raises(Unavailable):
        client.get("a", timeout_s=timedelta(minutes=2))
    assert simulated.now - began == pytest.approx(120, abs=0.1)


def test_a_message_returns_after_a_retry_delay_given_as_a_timedelta(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("queue", retry_delay_s=timedelta(minutes=2))
    queue.put("")
    with pytest.raises(KeyError), queue.take():
        raise KeyError
    assert queue.take(119) is None
    assert queue.take(14) is not None  # jitter adds up to 12 s


@pytest.mark.extended
def test_the_asyncio_client_accepts_a_timedelta(real: LocalCluster) -> None:
    async def work(*_: object) -> None: ...

    async def main() -> None:
        async with real.aio_client() as other, aio.Client(real.endpoints, timeout_s=LONG) as client:
            await make_requests(client)
            await client.admin.status(timeout_s=LONG)  # the simulator has no status sockets
            elapsed = await make_waits(client, other, time.monotonic)
            assert {name: one for name, one in elapsed.items() if not 0.045 <= one < 10} == {}
            await run_jobs(client, work)

    asyncio.run(main())


@pytest.mark.extended
def test_threaded_jobs_accept_a_timedelta(real: LocalCluster) -> None:
    with Client(real.endpoints, timeout_s=LONG) as client:
        run(run_jobs(client.namespace("threaded/"), lambda *_: None))
        stopped: list[bool] = []
        queue = client.queue("hanging")
        queue.consume(lambda message: stopped.append(message.stop.wait(30)), time_limit_s=SHORT)
        queue.put("")
        eventually("the time limit stops the call", lambda: True in stopped)
        client.close(LONG)


@pytest.mark.parametrize("make", [Client, aio.Client, metastore.open, aio.open])
def test_the_default_timeout_must_be_a_positive_timedelta(make: Any) -> None:
    with pytest.raises(InvalidRequest, match=r"greater than 0, not datetime.timedelta\(0\)"):
        make("127.0.0.1:1", timeout_s=timedelta(0))
