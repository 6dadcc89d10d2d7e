"""The objects that `every` and `consume` return, which start a dispatcher and stop it on request.

`stop()` waits until the dispatcher has ended, or for the caller's timeout. The end of a `with`
block waits as long as a shutdown does (shutdown.py), but its runs continue afterwards.
"""

import asyncio
import math
from contextlib import suppress
from datetime import timedelta
from typing import Self

from metastore.base import clock
from metastore.client.arguments import to_timeout
from metastore.client.connections.environment import Sleep
from metastore.client.leases.background import AsyncSignal
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.leader import start_task
from metastore.client.runs.dispatcher import Dispatcher
from metastore.client.runs.servers import start_or_defer
from metastore.client.runs.shutdown import (
    POLL_INTERVAL_S,
    end_runs_before_executors,
    finish_runs,
    sleep_in_thread,
)


class BaseHandle[Started: Dispatcher](ProcessBound):
    """The common base of the threaded and asyncio handles."""

    def __init__(self, dispatcher: Started) -> None:
        self._dispatcher = dispatcher
        self.name = dispatcher.name
        """The name of the job or the queue."""
        end_runs_before_executors()
        dispatcher.declare()

    async def _stop(self, timeout_s: float | timedelta | None, sleep: Sleep) -> bool:
        timeout_s = to_timeout(timeout_s)
        dispatcher = self._dispatcher
        dispatcher.stop()
        deadline = math.inf if timeout_s is None else clock.now() + timeout_s
        while not dispatcher.has_ended and clock.now() < deadline:
            if dispatcher.is_calling_here or dispatcher.renewer.is_interrupted():
                break
            await sleep(POLL_INTERVAL_S)
        return not dispatcher.is_busy

    async def _end_block(self, sleep: Sleep) -> None:
        await finish_runs(lambda: [self._dispatcher], None, sleep)
        if not self._dispatcher.is_busy:
            await self._stop(None, sleep)


class Handle[Started: Dispatcher](BaseHandle[Started]):
    """A job or a consumer of the threaded client."""

    def __init__(self, dispatcher: Started) -> None:
        super().__init__(dispatcher)
        start_or_defer(dispatcher)

    def stop(self, timeout_s: float | timedelta | None = None) -> bool:
        """Stops the job or consumer in this process. Other processes keep running it.

        If the function is running, this sets the `stop` event of its argument and waits for it to
        return. It does not wait if it is called from the function itself, or from a signal handler
        that interrupted the client.

        Args:
            timeout_s: How many seconds to wait, or None to wait indefinitely.

        Returns:
            False if the function is still running, or its result is not stored yet. This process
            keeps its tick or its messages until then. A run past its time limit does not count.
        """
        return run(self._stop(timeout_s, sleep_in_thread))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        run(self._end_block(sleep_in_thread))


class AsyncHandle[Started: Dispatcher](BaseHandle[Started], AsyncOnly):
    """A job or a consumer of the asyncio client."""

    def __init__(self, dispatcher: Started) -> None:
        super().__init__(dispatcher)
        loop, ended = asyncio.get_running_loop(), AsyncSignal()

        def report_end() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(ended.set)

        async def wait() -> None:
            try:
                await ended.wait()
            finally:
                # Stop before the runs see their cancellation, so it does not count as a failure.
                dispatcher.stop()

        dispatcher.call_at_end(report_end)
        # `asyncio.run` cancels this task at its end, perhaps before it has begun.
        dispatcher.stop_with(start_task(wait()))
        dispatcher.start()

    async def stop(self, timeout_s: float | timedelta | None = None) -> bool:
        """Stops the job or consumer in this process. Other processes keep running it.

        See `metastore.Handle.stop` for details.
        """
        return await self._stop(timeout_s, asyncio.sleep)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._end_block(asyncio.sleep)
