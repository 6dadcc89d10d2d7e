"""The signal of background.py for coroutines. A module of its own, because it imports asyncio."""

import asyncio
from contextlib import suppress


class AsyncSignal(asyncio.Event):
    """An event whose `wait` has a time limit, like that of threading.Event."""

    async def wait(self, timeout: float | None = None) -> bool:  # type: ignore[override]
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await super().wait()
        return self.is_set()
