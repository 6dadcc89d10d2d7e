"""Tests of the asyncio client with three real nodes. In one test, the leader is killed."""

import asyncio
import subprocess
import sys
from collections.abc import Callable

import pytest

from integration.support.node_processes import NodeProcesses
from integration.support.shared_cluster import SharedCluster
from metastore import aio

PUTS_COUNT = 600
TTL_S = 5
BURST_COUNT = 20_000
ROUND_TRIPS = 5_000  # by another client, without a reply to the burst: a stall


@pytest.mark.smoke
def test_puts_are_carried_out_once_and_watched_once_while_the_leader_is_killed(
    cluster: NodeProcesses,
) -> None:
    leader = cluster.leader()

    async def write(client: aio.Client, number: int) -> None:
        await client.put(b"keys/%04d" % number, b"v", timeout_s=60)
        if number == PUTS_COUNT // 3:
            await asyncio.to_thread(cluster.kill, leader)

    async def main() -> tuple[list[bytes], set[int]]:
        async with aio.Client(cluster.endpoints) as client:
            seen: list[bytes] = []
            async with client.watch("keys/", prefix=True, timeout_s=30) as watch:
                await asyncio.gather(*(write(client, number) for number in range(PUTS_COUNT)))
                while len(seen) < PUTS_COUNT:
                    seen.append((await anext(watch)).item.key)
                assert await watch.get(0.2) is None
            return seen, {kv.version async for kv in client.scan("keys/", "keys0")}

    seen, versions = asyncio.run(main())
    assert len(set(seen)) == PUTS_COUNT
    assert versions == {1}


@pytest.mark.smoke
def test_an_election_observer_receives_each_new_leader(shared_cluster: SharedCluster) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints, timeout_s=30) as client:
            first, second = client.election("chief"), client.election("chief")
            assert await first.campaign("a")
            seen = client.election("chief").observe()
            assert (await anext(seen)).value == b"a"
            waiting = asyncio.create_task(second.campaign("b"))
            await first.resign()
            assert await waiting
            assert (await anext(seen)).value == b"b"
            await seen.aclose()
            await second.resign()

    asyncio.run(main())


FORKED_READER = """
import asyncio, os, sys
from metastore import aio

client = aio.Client(sys.argv[1], timeout_s=30)
watch = client.watch("forked")

async def write():
    await watch.get(0)
    for number in range(50):  # uses up the watch's credit
        await client.put("forked", str(number))
    assert (await watch.get(30)).item.text == "0"

async def read():
    async with client:
        for number in range(1, 50):
            assert (await watch.get(10)).item.text == str(number)

asyncio.run(write())
if os.fork():
    sys.exit(os.wait()[1] != 0)
asyncio.run(read())
"""


def test_a_watch_with_a_full_buffer_resumes_after_a_fork(shared_cluster: SharedCluster) -> None:
    command = [sys.executable, "-c", FORKED_READER, ",".join(shared_cluster.endpoints)]
    subprocess.run(command, check=True)


@pytest.mark.long
def test_a_burst_of_requests_is_answered_completely_without_a_stall(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """The requests of another client measure the time, so that a slow machine does not count as
    a stall.
    """
    cluster = make_cluster(1)
    cluster.start()
    answered = 0

    async def one(client: aio.Client, number: int) -> None:
        nonlocal answered
        if number % 4:
            await client.get("a")
        else:
            await client.put(b"b/%d" % (number % 100), b"v")
        answered += 1

    async def main() -> None:
        async with aio.Client(cluster.endpoints, timeout_s=60) as client:
            with cluster.client(timeout_s=60) as other:

                def progress() -> None:
                    before = answered
                    for _ in range(ROUND_TRIPS):
                        other.get("a")
                        if answered > before or burst.done():
                            return
                    raise AssertionError(f"stalled after {before} answers")

                burst = asyncio.gather(*(one(client, number) for number in range(BURST_COUNT)))
                while not burst.done():
                    await asyncio.to_thread(progress)
                await burst

    asyncio.run(main())
    assert answered == BURST_COUNT
