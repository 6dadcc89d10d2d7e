"""The asyncio client, tested with scripted nodes. It has the calls of the threaded client."""

import asyncio
import threading
import time
from typing import Any

import pytest

from metastore import (
    aio,
    ops,
    value,
)
from metastore.client.aio import driver_thread
from metastore.client.tests.aio_running import WAIT_S, run
from metastore.transport.protocol.operations import (
    Compact,
    Hash,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    Txn,
)


@pytest.mark.extended
def test_the_time_limit_of_a_call_starts_when_the_program_no_longer_blocks_the_loop(
    cluster: Any,
) -> None:
    async def body(client: aio.Client) -> None:
        writes = [asyncio.create_task(client.put(str(n), "v", timeout_s=0.2)) for n in range(3)]
        watch = client.watch("a")
        opening = asyncio.create_task(watch.get(timeout_s=0.2))
        await asyncio.sleep(0)
        time.sleep(0.5)
        await asyncio.gather(*writes)
        assert await opening is None

    run(cluster, body, timeout_s=0.2)


def test_put_get_range_and_delete(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        assert (await client.put("a", "1")).revision == 2
        await client.put("b", "2")
        found = await client.get("a")
        assert found is not None
        assert found.value == b"1"
        assert [await client.get_text(key, "-") for key in "ac"] == ["1", "-"]
        assert [await client.get_json(key, 0, kind=int) for key in "ac"] == [1, 0]
        assert [kv.key for kv in (await client.range("a", "z")).items] == [b"a", b"b"]
        assert (await client.delete("a")).deleted == 1
        assert await client.get("a") is None
        results = await client.batch([ops.put("c", "3"), ops.get("c")])
        assert len(results) == 2
        assert (await client.delete_range("a", "z", prev_kv=True)).deleted == 2
        assert [member.node_id for member in await client.admin.known_nodes()] == [1]
        assert (await client.admin.status())[1].state == "leader"

    run(cluster, body)


def test_the_results_of_txn_compact_hash_alarms_and_leases_are_decoded(cluster: Any) -> None:
    cluster.answers.update(
        {
            Txn: [0, 3, True, [[0, 3, None]]],
            Compact: [0, 3],
            Hash: [0, 3, 99, -1, 3],
            ListAlarms: [0, 3, [1], []],
            ListLeases: [0, 3, [5]],
            LeaseTimeToLive: [0, 3, 4, 9, [b"a"]],
        }
    )

    async def body(client: aio.Client) -> None:
        assert (await client.txn(value("a") == b"1", [ops.put("a", "2")])).succeeded
        assert await client.admin.compact(2) == 3
        assert (await client.admin.hash()).hash == 99
        assert (await client.admin.alarms()).alarms == (1,)
        assert await client.admin.leases() == (5,)
        assert (await client.time_to_live(5, keys=True)).keys == (b"a",)

    run(cluster, body)


def test_a_thousand_concurrent_puts_share_one_session_few_messages_and_few_wake_ups(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: aio.Client) -> int:
        wake_ups: list[Any] = []
        loop = asyncio.get_running_loop()
        wake = loop.call_soon_threadsafe

        def counted(callback: Any, *arguments: Any) -> Any:
            wake_ups.append(callback)
            return wake(callback, *arguments)

        monkeypatch.setattr(loop, "call_soon_threadsafe", counted)
        results = await asyncio.gather(*(client.put(b"%d" % n, b"v") for n in range(1000)))
        assert len({result.revision for result in results}) == 1000
        return len(wake_ups)

    assert run(cluster, body) < 1000
    assert len(cluster.data) == 1000
    assert len({header.session for header in cluster.leader.headers}) == 1
    assert len(cluster.leader.frames_of_messages) < 200  # many requests in one message


def test_no_thread_remains_after_a_client_is_closed(cluster: Any) -> None:
    before = set(threading.enumerate())  # earlier tests can leave clients to the garbage collector

    async def body(client: aio.Client) -> set[threading.Thread]:
        await client.get("a")
        return set(threading.enumerate()) - before

    started = run(cluster, body)
    assert driver_thread.THREAD_NAME in {thread.name for thread in started}
    for thread in started:
        thread.join(WAIT_S)
        assert not thread.is_alive()
