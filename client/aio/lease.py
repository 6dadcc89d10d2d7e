"""Leases for asyncio. Each lease is renewed by its own task.

metastore/client/recipes/lease.py describes the state of a lease in the client. If the event loop is
blocked for longer than a time to live, its leases are lost. The leases then report this loss.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import suppress

from metastore.client import ops
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.lease import LOG, RETRY_S, LeaseState, may_have_ended, was_deleted
from metastore.client.results import Done, decode_call, decode_only
from metastore.transport.protocol.schema import Operation

Perform = Callable[[Sequence[Operation], float | None], Awaitable[PendingRequest]]


class Lease(LeaseState):
    """A lease in the cluster. The end of an `async with` block revokes the lease, which deletes its
    keys. All coroutines of the loop can use the lease."""

    def __init__(
        self,
        perform: Perform,
        perform_fully: Perform,
        lease_id: int,
        ttl_s: int,
        confirmed_at: float,
        kept: "set[Lease]",
    ) -> None:
        """`perform_fully` continues if its caller is cancelled. LeaseState describes
        `confirmed_at`. `kept` contains the leases that are renewed."""
        super().__init__(lease_id, ttl_s, confirmed_at)
        self._perform = perform
        # For the end of the lease. Otherwise, other clients would wait until it expires.
        self._perform_fully = perform_fully
        self._loop = asyncio.get_running_loop()
        self._kept_leases = kept
        self._task: asyncio.Task[None] | None = None
        self._loss_task: asyncio.Task[None] | None = None
        self._revoking: asyncio.Task[None] | None = None  # the task that `abandon` starts
        self._may_be_lost = asyncio.Event()
        self._reporting: set[asyncio.Task[object]] = set()  # coroutines given as callbacks

    async def keep_alive_once(self, timeout_s: float | None = None) -> int:
        """Renews the lease once and returns the granted time to live in seconds. Raises LeaseLost
        if the lease has ended. Raises Unavailable if no node answers within `timeout_s` seconds."""
        self.check()
        ttl_s = self._renewed(await self._perform([ops.lease_keep_alive(self.id)], timeout_s))
        await self.look_after_entries()
        return ttl_s

    def keep_alive(self) -> None:
        """Starts a task that renews the lease until it is revoked or lost."""
        if self._task is None:
            name = f"metastore-lease-{self.id:x}"
            reference = weakref.ref(self)

            def forget(task: "asyncio.Task[None]") -> None:
                found = reference()
                if found is not None and found._task in (None, task):
                    found._kept_leases.discard(found)

            self._kept_leases.add(self)
            keeping = _keep_alive(reference, self.pause_s)
            self._task = asyncio.get_running_loop().create_task(keeping, name=name)
            self._task.add_done_callback(forget)

    def stop_keep_alive(self) -> None:
        """Stops renewing the lease, which then expires."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()

    async def revoke(self, timeout_s: float | None = None) -> None:
        """Ends the lease and deletes its keys. Succeeds if the lease has already ended.

        The client treats the lease as lost from now on, even if this call raises Unavailable or
        OutcomeUnknown. In these cases the lease expires in the cluster later. If this call is
        cancelled, the client still sends the request.
        """
        self._begin_revoking()
        with may_have_ended():
            call = await self._perform_fully([ops.lease_revoke(self.id)], timeout_s)
            decode_only(decode_call(call), Done)

    async def revoke_with(self, deletion: Operation) -> bool:
        """Does the same as the method of the threaded Lease."""
        self._begin_revoking()
        call = await self._perform_fully([deletion, ops.lease_revoke(self.id)], None)
        return was_deleted(decode_call(call))

    def _begin_revoking(self) -> None:
        self.forget_callback(self)
        self.stop_keep_alive()
        self._lose("it was revoked")

    async def __aenter__(self) -> "Lease":
        return self

    async def __aexit__(self, *_: object) -> None:
        with suppress(Unavailable, OutcomeUnknown, ClientClosed):  # then the lease expires
            await self.revoke()

    def abandon(self) -> None:
        with suppress(RuntimeError):  # the loop is closed, so the lease expires
            self._loop.call_soon_threadsafe(self._revoke_soon)

    def _revoke_soon(self) -> None:
        async def revoke() -> None:
            LOG.warning("lock or election released, as its object is gone lease=%x", self.id)
            with suppress(MetastoreError):  # then the lease expires
                await self.revoke()

        self._revoking = self._loop.create_task(revoke())

    def _lose(self, reason: str) -> None:
        super()._lose(reason)
        self._may_be_lost.set()

    def _await_loss(self) -> None:
        if self._loss_task is None or self._loss_task.done():
            waiting = _report_loss(weakref.ref(self), self._may_be_lost)
            self._loss_task = self._loop.create_task(waiting)

    async def renew(self) -> float | None:
        """Renews the lease. Returns the seconds until the next keep-alive, or None if there will be
        none."""
        started_at = self.now()
        try:
            await self.keep_alive_once(self._attempt_s)
        except Unavailable:
            return RETRY_S
        except LeaseLost:
            return None
        except MetastoreError as error:
            self._lose(f"it could not be kept alive: {error}")
            return None
        except Exception as error:
            self._lose(f"its task died of {error!r}")
            raise
        return max(0.0, self.pause_s - (self.now() - started_at))

    async def _attempt(self, *operations: Operation) -> PendingRequest:
        try:
            # The limit of a write begins with its turn, but the lease must be renewed in time.
            async with asyncio.timeout(self._attempt_s):
                return await self._perform(operations, self._attempt_s)
        except TimeoutError:
            raise OutcomeUnknown("the client has too many other writes in flight") from None

    def _call_in_background(self, callback: Callable[[], object]) -> None:
        self._loop.call_soon(self._report_to, callback)

    def _report_to(self, callback: Callable[[], object]) -> None:
        result = callback()
        if asyncio.iscoroutine(result):
            task = self._loop.create_task(result)
            self._reporting.add(task)  # the loop itself keeps only a weak reference
            task.add_done_callback(self._reporting.discard)


async def _keep_alive(lease: "weakref.ref[Lease]", first_pause_s: float) -> None:
    """Runs in the task. The task has only a weak reference to the lease, so a program that drops
    its client also drops the leases."""
    pause_s: float | None = first_pause_s
    while pause_s is not None:
        await asyncio.sleep(pause_s)
        found = lease()
        pause_s = None if found is None else await found.renew()
        del found  # a reference would keep the lease in memory during the pause


async def _report_loss(lease: "weakref.ref[Lease]", may_be_lost: asyncio.Event) -> None:
    """Waits until the lease is lost and reports the loss. Has only a weak reference to the
    lease."""
    while (found := lease()) is not None:
        if not found.is_alive:
            found.report_loss()
            return
        remaining_s = found.remaining()
        del found
        with suppress(TimeoutError):
            await asyncio.wait_for(may_be_lost.wait(), remaining_s)


class Granting(ProcessBound):
    """The result of `client.lease(ttl_s)`, for `await` or `async with`."""

    def __init__(self, grant: Callable[[], Awaitable[Lease]]) -> None:
        self._grant = grant
        self._lease: Lease | None = None

    def __await__(self) -> Generator[object, None, Lease]:
        return self._grant().__await__()

    async def __aenter__(self) -> Lease:
        self._lease = await self._grant()
        return self._lease

    async def __aexit__(self, *_: object) -> None:
        if self._lease is not None:
            await self._lease.__aexit__()
