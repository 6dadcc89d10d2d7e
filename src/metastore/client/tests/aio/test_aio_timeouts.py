"""Timeouts in a task that has survived an earlier cancellation."""

import asyncio
from contextlib import suppress

import pytest

from metastore import Unavailable, aio
from metastore.client.leases.background import AsyncSignal
from metastore.client.tests.aio_running import run


def test_a_timeout_does_not_cancel_the_task(cluster) -> None:
    async def body(client: aio.Client) -> None:
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        async with client.watch("a") as watch:
            assert await watch.get(0.01) is None
        assert not await AsyncSignal().wait(0.01)
        assert (await client.get_raft_status()).node_id == 1
        (address,) = client._bridge.status_slots
        client._bridge.status_slots[address] = asyncio.Semaphore(0)
        with pytest.raises(Unavailable, match="earlier requests"):
            await client.get_raft_status(timeout_s=0.05)

    run(cluster, body)
