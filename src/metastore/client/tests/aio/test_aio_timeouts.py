"""Timeouts in a task that was cancelled earlier, with the `asyncio.timeout` of Python 3.11.2."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from metastore import Unavailable, aio
from metastore.client.leases.background import AsyncSignal
from metastore.client.tests.aio_running import run


@pytest.fixture(autouse=True)
def _old_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    always_zero = property(lambda _: 0, lambda *_: None)
    monkeypatch.setattr(asyncio.Timeout, "_cancelling", always_zero, raising=False)


async def survive_cancellation() -> None:
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)


def test_a_timeout_does_not_cancel_the_task(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        await survive_cancellation()
        async with client.watch("a") as watch:
            assert await watch.get(0.01) is None
        assert not await AsyncSignal().wait(0.01)
        assert (await client.get_raft_status()).node_id == 1
        (address,) = client._bridge.status_slots
        client._bridge.status_slots[address] = asyncio.Semaphore(0)
        with pytest.raises(Unavailable, match="earlier requests"):
            await client.get_raft_status(timeout_s=0.05)

    run(cluster, body)


def test_a_cancellation_at_the_moment_of_the_timeout_is_not_lost() -> None:
    async def main() -> None:
        await survive_cancellation()
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        with pytest.raises(asyncio.CancelledError):
            await AsyncSignal().wait(0)

    asyncio.run(main())
