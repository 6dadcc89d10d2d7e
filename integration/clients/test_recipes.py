"""The recipes in real programs: with threads, asyncio, bursts, forks, signals and exits.

client/tests/recipes has the tests that need only one thread, in simulated time.
"""

import asyncio
import math
import signal
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest

from metastore import Client, ClientClosed, InvalidRequest, Leadership, aio, ops
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

LONG_S = 600  # a time to live that no test waits for
WAIT_S = 30


@pytest.fixture(scope="module")
def running() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture
def node(running: LocalCluster) -> LocalCluster:
    """Returns a cluster without keys and leases."""
    with running.client() as client:
        revocations = [ops.lease_revoke(lease) for lease in client.admin.leases()]
        client.batch([*revocations, ops.delete("", prefix=True)], return_errors=True)
    return running


def in_asyncio(cluster: LocalCluster, main: Callable[[aio.Client], Awaitable[None]]) -> None:
    async def run() -> None:
        async with aio.Client(cluster.endpoints, timeout_s=WAIT_S) as client:
            await asyncio.wait_for(main(client), 4 * WAIT_S)

    asyncio.run(run())


def held(client: Client) -> list[str]:
    """Returns the name of each lock or election, and the first part of other leased keys."""
    keys = [item.key.decode() for item in client.range("", prefix=True) if item.lease]
    return sorted(key.split("/")[1 if key.startswith("_") else 0] for key in keys)


@pytest.mark.smoke
def test_threads_of_one_client_exclude_each_other_and_meet_in_rounds(
    node: LocalCluster,
) -> None:
    def work(_: int) -> None:
        barrier = client.barrier("round", 8)
        for round_number in range(5):
            with client.lock("count"):
                found = client.get("number")
                client.put("number", str(int(found.text) + 1 if found else 1))
            assert barrier.wait(WAIT_S)
            assert client.counter("number").value() >= 8 * (round_number + 1)

    with node.client(timeout_s=WAIT_S) as client, ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
        assert (client.counter("number").value(), len(client.admin.leases())) == (40, 1)


def test_a_burst_of_coroutines_needs_one_request_for_each_call(
    node: LocalCluster,
) -> None:
    async def main(client: Any) -> None:
        client._perform = perform = Mock(wraps=client._perform)
        queue, burst = client.queue("messages"), range(300)
        numbers = await asyncio.gather(*(client.counter("n").add() for _ in burst))
        await asyncio.gather(*(queue.put(str(number)) for number in numbers))
        messages = await asyncio.gather(*(queue.take() for _ in burst))
        await asyncio.gather(*(message.done() for message in messages))
        assert sorted(int(message.text) for message in messages) == [number + 1 for number in burst]
        assert (perform.call_count, len(await client.admin.leases())) == (4 * len(burst), 1)

    in_asyncio(node, main)


@pytest.mark.parametrize("turns", range(0, 12, 2))
def test_cancelled_coroutines_leave_nothing_held(node: LocalCluster, turns: int) -> None:
    async def main(client: aio.Client) -> None:
        await client.queue("mails").put("")
        async with client.lock("first", ttl_s=6) as first:
            lock, lease = await client.lock("lock", ttl_s=6).acquire(), await client.lease(LONG_S)
            message = await client.queue("mails", ttl_s=6).take()
            assert lock is not None
            await client.put("leased", "", lease=lease)
            assert message is not None
            calls = [client.lock("first", ttl_s=6).acquire(), lock.release(), message.done()]
            tasks = [asyncio.ensure_future(call) for call in (*calls, lease.revoke())]
            for _ in range(turns + 1):
                await asyncio.sleep(0)
            for task in tasks:
                task.cancel()
            while [item.key for item in (await client.range("", prefix=True)).items] != [first.key]:
                await asyncio.sleep(0.01)

    in_asyncio(node, main)


def test_the_event_loop_calls_on_lost_and_a_blocked_loop_loses_nothing(
    node: LocalCluster,
) -> None:
    async def main(client: aio.Client) -> None:
        lost = asyncio.Event()

        async def on_lost() -> None:
            lost.set()

        lock = await client.lock("lock", ttl_s=3, on_lost=on_lost).acquire()
        assert lock is not None
        state = lock._held.lease
        first_end = state.ends_at
        eventually("the lease is renewed", lambda: state.ends_at > first_end)
        async with client.registry("workers").register("a") as worker:
            await worker.set_value("here")
            await client.delete(lock.key)
            await lost.wait()
            assert (await client.registry("workers").workers())["a"].text == "here"
        assert await client.barrier("alone", 1).wait()

    in_asyncio(node, main)


@pytest.mark.parametrize("ending", ["stop", "close"])
def test_a_background_leader_hands_over_after_its_work_has_returned(
    node: LocalCluster, ending: str
) -> None:
    events: list[str] = []

    def work(leadership: Leadership) -> None:
        events.append("begin")
        if len(events) == 1:
            raise ValueError("is logged, and the process takes part again")
        leadership.lost.wait()
        events.append(f"end, and still leads: {len(held(other)) == 2}")

    with node.client(timeout_s=WAIT_S) as client, node.client() as other:
        leader = client.lead_in_background("cron", work, ttl_s=LONG_S)
        eventually("it works again", lambda: len(events) == 2)
        with other.lead_in_background("cron", lambda _: events.append("next")):
            with other.lead_in_background("cron", lambda _: events.append("out of turn")):
                eventually("both wait", lambda: len(held(other)) == 3)
            eventually("one has left", lambda: len(held(other)) == 2)
            assert leader.is_leader
            assert leader.stop() if ending == "stop" else client.close(math.inf) is None
            eventually("the next one works", lambda: "next" in events)
    assert events == ["begin", "begin", "end, and still leads: True", "next"]


def test_close_leaves_the_work_that_does_not_stop_and_other_threads_alone(
    node: LocalCluster,
) -> None:
    has_begun, may_end = threading.Event(), threading.Event()

    def work(_: object) -> None:
        has_begun.set()
        may_end.wait(LONG_S)

    with node.client() as other, ThreadPoolExecutor(2) as pool:
        client = node.client()
        lock = client.lock("lock", ttl_s=LONG_S)
        pool.submit(lock.acquire).result()
        leading = pool.submit(client.lead, "cron", work, ttl_s=LONG_S + 1)
        assert has_begun.wait(LONG_S)
        client.close(timeout_s=0.1)
        found = held(other)
        may_end.set()
        assert found == ["cron", "lock"]
        assert isinstance(leading.exception(), ClientClosed)


@pytest.mark.parametrize("ending", ["stop", "close", "revoke"])
def test_an_asyncio_leader_is_cancelled_before_the_next_one_leads(
    node: LocalCluster, ending: str
) -> None:
    async def main(client: aio.Client) -> None:
        events: list[str] = []
        has_begun = asyncio.Event()

        async def work(leadership: aio.Leadership) -> None:
            if has_begun.is_set():
                return
            assert not await leadership.lost.wait(0.01)
            has_begun.set()
            try:
                await asyncio.sleep(LONG_S)
            finally:
                for _ in range(10):  # a slow clean-up
                    leads = await client.election("cron").leader() is not None
                events.append(f"lost: {leadership.lost.is_set()}, leads: {leads}")

        async def succeed(_: object) -> None:
            events.append("next")

        async with aio.Client(node.endpoints) as leaving:
            leader = leaving.lead_in_background(
                "cron", work, ttl_s=3 if ending == "revoke" else LONG_S
            )
            await has_begun.wait()
            if ending == "revoke":
                await client.admin.revoke((await client.admin.leases())[0])
                await leader._task
            else:
                await (leader.stop() if ending == "stop" else leaving.close())
            await client.lead("cron", succeed)
        assert events == [f"lost: True, leads: {ending != 'revoke'}", "next"]
        with pytest.raises(InvalidRequest) as kept:  # the traceback refers to the election
            await client.lead("cron", lambda _: None)  # type: ignore[arg-type, misc]
        assert await client.election("cron").leader() is None, kept

    in_asyncio(node, main)


def test_an_asyncio_close_finishes_after_its_caller_is_cancelled(node: LocalCluster) -> None:
    async def main(client: aio.Client) -> None:
        has_begun, may_end = asyncio.Event(), asyncio.Event()

        async def work(_: object) -> None:
            has_begun.set()
            await may_end.wait()

        await client.registry("workers").register("a", ttl_s=LONG_S)
        await client.queue("mails").put("")
        client.queue("mails").consume(work)
        await has_begun.wait()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.close(math.inf), 0.01)
        may_end.set()
        await asyncio.to_thread(eventually, "nothing is held", lambda: not held(other))
        await asyncio.to_thread(eventually, "the client is closed", lambda: client.is_closed)

    with node.client(timeout_s=WAIT_S) as other:
        in_asyncio(node, main)


PROGRAM = """
import os, signal, sys, threading, metastore
client, ttl = metastore.Client(sys.argv[1]), {"ttl_s": 600}
lock, worker = client.lock("lock", **ttl), client.registry("workers").register("a", **ttl)
held = lock.acquire()
leads = threading.Event()

def work(leadership):
    leads.set()
    print("leads", flush=True)
    leadership.lost.wait()
    for _ in range(20):  # a slow clean-up
        client.put("last words", "")
"""
ENDINGS = {
    "exit": ("client.lead_in_background('cron', work, **ttl); leads.wait()", []),
    "daemon": (
        """
def use():
    with client.lock("busy", **ttl):
        leads.set()
        threading.Event().wait()
threading.Thread(target=use, daemon=True).start()
leads.wait()
client.put("last words", "")
""",
        ["busy"],
    ),
    "signal": (
        """
held.release()
signal.signal(signal.SIGTERM, lambda *_: client.close())
try:
    client.lead("cron", work, **ttl)
except metastore.ClientClosed:
    pass
""",
        [],
    ),
    "fork": (
        """
block = client.lock("block", **ttl)
with client.lease(600) as lease, client.election("chief", **ttl) as chief, block:
    client.put("leased", "", lease=lease)
    if not os.fork():
        assert not (held.is_held or chief.is_leader or lease.is_alive)
        assert not lock.acquire(timeout_s=0)
        kept = client.lock("child", **ttl).acquire()
        assert kept is not None
        sys.exit()  # through the ends of the blocks
    assert os.wait()[1] == 0
    assert len([item for item in client.range("", prefix=True).items if item.lease]) == 5
    client.put("last words", "")
""",
        [],
    ),
}


@pytest.mark.parametrize("name", ENDINGS)
def test_the_end_of_a_program_releases_what_it_no_longer_uses(
    node: LocalCluster, name: str
) -> None:
    ending, left = ENDINGS[name]
    quiet = "-Wignore:This process"  # a fork beside threads prints a warning
    command = [sys.executable, quiet, "-c", PROGRAM + ending, ",".join(node.endpoints)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        if name == "signal":
            process.stdout.readline()  # type: ignore[union-attr]
            process.send_signal(signal.SIGTERM)
        assert (process.communicate(timeout=WAIT_S)[1], process.returncode) == (b"", 0)
    with node.client() as client:
        assert (held(client), client.get("last words") is not None) == (left, True)
