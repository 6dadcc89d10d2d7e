"""`every` and `once` of the asyncio client; the algorithms are in jobs/."""

import asyncio
from typing import Self

from metastore.client.aio.leader import Leadership, start_task
from metastore.client.arguments import check_timeout
from metastore.client.errors import ClientMisused
from metastore.client.jobs.function import Call, Failure
from metastore.client.jobs.in_loop import run_in_this_loop
from metastore.client.jobs.once import Once
from metastore.client.jobs.periodic import BasePeriodicJob, Scheduler
from metastore.client.jobs.runner import Runner
from metastore.client.leases.async_signal import AsyncSignal
from metastore.client.leases.lease_state import Entry


class InLoop(Runner):
    """A runner of the asyncio client."""

    def _make_leadership(self, entry: Entry) -> Leadership:
        return Leadership(entry, AsyncSignal())

    async def _call_function(self, call: Call) -> Failure:
        return await run_in_this_loop(call)


class AsyncOnce(InLoop, Once):
    pass


class AsyncScheduler(InLoop, Scheduler):
    async def _pause(self, leadership: Leadership, seconds: float) -> None:
        await leadership.lost.wait(seconds)


class PeriodicJob(BasePeriodicJob):
    """The result of `every`, which runs in a task of its own; see the threaded PeriodicJob."""

    def _start(self) -> None:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            raise ClientMisused(
                "every() of the asyncio client needs a running event loop; call it in a "
                "coroutine, for example in the lifespan of the application"
            ) from None
        self._task = start_task(self._scheduler.lead_until_stopped())

    def _has_ended(self) -> bool:
        return self._task.done() or self._task.get_loop().is_closed()

    async def stop(self, timeout_s: float | None = None) -> bool:
        check_timeout(timeout_s)
        if self._task.get_loop() is not asyncio.get_running_loop():
            return True  # the task belongs to a closed loop, or to the parent process
        if not self._scheduler.stop() and not self._scheduler.is_busy:
            self._task.cancel()
        if not self._scheduler.is_calling_here():
            await asyncio.wait((self._task,), timeout=timeout_s)
        return self._task.done()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
