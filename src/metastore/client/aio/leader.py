"""Runs a coroutine in exactly one of many processes; see recipes/leader.py."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Self, TypeVar

from metastore.client.errors import InvalidRequest
from metastore.client.leases.async_signal import AsyncSignal
from metastore.client.leases.lease_state import Entry
from metastore.client.recipes.leader import BaseLeader, BaseLeadership, Campaign
from metastore.client.recipes.steps import LockingClient

T = TypeVar("T")

_RUNNING: "set[asyncio.Task[None]]" = set()  # the event loop has only weak references to its tasks


def start_task(coroutine: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
    """Starts a task that runs to its end even if the program keeps no reference to it."""
    task = asyncio.get_running_loop().create_task(coroutine)
    _RUNNING.add(task)
    task.add_done_callback(_RUNNING.discard)
    return task


class Leadership(BaseLeadership[AsyncSignal]):
    """The argument of the coroutine that Client.lead runs. It is cancelled when `lost` is set."""


Work = Callable[[Leadership], Awaitable[T]]


class AsyncCampaign(Campaign):
    def __init__(
        self, client: LockingClient, name: str | bytes, work: Work[Any], **options: Any
    ) -> None:
        if not callable(work):
            raise InvalidRequest(f"work must be a coroutine function, not {work!r:.60}")
        super().__init__(client, name, **options)
        self._function = work

    def _make_leadership(self, entry: Entry) -> Leadership:
        return Leadership(entry, AsyncSignal())

    async def _work(self, leadership: Leadership) -> Any:
        working = asyncio.ensure_future(self._function(leadership))
        losing = asyncio.ensure_future(leadership.lost.wait())
        cancellation = None
        try:
            await asyncio.wait((working, losing), return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError as error:
            cancellation = error
        losing.cancel()
        if working.cancel():
            leadership.lost.set()
        while not working.done():  # the next leader must not start before this work has ended
            try:
                await asyncio.wait((working,))
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation is not None:
            raise cancellation
        if working.cancelled():
            leadership.check()
        return working.result()


class Leader(BaseLeader):
    """A call of `lead` that runs in a task of its own; see the threaded Leader."""

    def __init__(self, campaign: Campaign) -> None:
        super().__init__(campaign)
        campaign._keeper.check_open()
        self._task = start_task(campaign.lead_until_stopped())

    async def stop(self, timeout_s: float | None = None) -> bool:
        limit_s = self._limit(timeout_s)
        if self._task.get_loop() is not asyncio.get_running_loop():
            return True  # the task belongs to a closed loop, or to the parent process
        if not self._campaign.stop():
            self._task.cancel()
        await asyncio.wait((self._task,), timeout=limit_s)
        return self._task.done()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
