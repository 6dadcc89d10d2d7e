"""Runs the coroutine of a test with a new asyncio client."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from metastore import aio
from metastore.testing import waiting

WAIT_S = 10.0  # for an event that must happen; a passing test never waits that long


def run(
    cluster: Any, body: Callable[[aio.Client], Coroutine[Any, Any, Any]], **options: Any
) -> Any:
    """Runs the body with a new client in a new event loop. Returns the result of the body."""

    async def main() -> Any:
        async with aio.Client(cluster.leader.address, **options) as client:
            return await body(client)

    return asyncio.run(main())


async def eventually(condition: Callable[[], bool]) -> None:
    """Waits for the condition while the event loop runs. `testing.waiting` would block the loop."""
    async with asyncio.timeout(waiting.WAIT_S):
        while not condition():
            await asyncio.sleep(0.001)
