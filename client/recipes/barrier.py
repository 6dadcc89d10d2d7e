"""Barriers: clients wait until all of them have arrived.

Each client has an entry in a queue (lock_queue.py). The client that finds all entries creates the
key `<name>/parties/open`, which lets the others continue, also those that look later.
"""

import math
from contextlib import suppress

from metastore.client import ops
from metastore.client.arguments import check_number, check_timeout, check_ttl, to_name
from metastore.client.comparisons import create_revision
from metastore.client.errors import ClientClosed, Compacted, LeaseLost, OutcomeUnknown, Unavailable
from metastore.client.keys import prefix_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.lock_queue import LockQueue, Place
from metastore.client.recipes.queue_holder import LOOK_S
from metastore.client.recipes.steps import LockingClient

BARRIER_TTL_S = 10


class AsyncBarrier(ProcessBound):
    """The barrier of the asyncio client, which has the methods of Barrier as coroutines."""

    def __init__(
        self, client: LockingClient, name: str | bytes, parties: int, ttl_s: int = BARRIER_TTL_S
    ) -> None:
        check_number("parties", parties, minimum=1)
        check_ttl(ttl_s)
        self._steps = client.lock_steps()
        self._queue = LockQueue(self._steps, to_name(name) + b"/parties")
        self._open_key = self._queue.prefix + b"open"
        self._parties = parties
        self._ttl_s = ttl_s
        self._revision = 0  # of the store, at the last look

    async def wait(self, timeout_s: float | None = None) -> bool:
        check_timeout(timeout_s)
        deadline = math.inf if timeout_s is None else self._steps.now() + timeout_s
        lease = await self._steps.lease(self._ttl_s, timeout_s)
        place = Place(self._queue, lease.id)
        try:
            await place.enter(b"")
            while not await self._is_open():
                lease.check()
                if self._steps.now() >= deadline:
                    return False
                await self._wait_for_change(min(deadline, self._steps.now() + LOOK_S))
            return True
        finally:
            # Before the barrier is open, the others would count an entry that does not wait.
            deletion = ops.txn(create_revision(place.key) != 0, [ops.delete(place.key)])
            with suppress(LeaseLost, Unavailable, OutcomeUnknown, ClientClosed):
                await self._steps.revoke(lease, deletion)

    async def reset(self) -> None:
        is_open = create_revision(self._open_key) != 0
        await self._steps.txn(is_open, [ops.delete(self._open_key)])

    async def _is_open(self) -> bool:
        """Opens the barrier if all clients have arrived."""
        found = await self._steps.range(self._open_key, b"", keys_only=True)
        self._revision = found.revision
        if found.items:
            return True
        if len((await self._queue.read()).entries) < self._parties:
            return False
        await self._steps.txn(create_revision(self._open_key) == 0, [ops.put(self._open_key, b"")])
        return True

    async def _wait_for_change(self, deadline: float) -> None:
        with suppress(Compacted):
            keys = prefix_range(self._queue.prefix)
            async with self._steps.watch(*keys, self._revision + 1) as watch:
                await watch.get(max(0.0, deadline - self._steps.now()))


class Barrier(ProcessBound):
    """Lets clients continue when `parties` of them have arrived.

    For example, each worker calls `client.barrier("start/2024-05-01", 5).wait()` before it starts.
    An open barrier stays open. Use another name for the next start, or call `reset`.
    """

    def __init__(
        self, client: LockingClient, name: str | bytes, parties: int, ttl_s: int = BARRIER_TTL_S
    ) -> None:
        """`ttl_s` is the time in seconds after which a failed client is not counted any more."""
        self._barrier = AsyncBarrier(client, name, parties, ttl_s)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until all clients have arrived. Returns False after `timeout_s` seconds. The others
        may have counted a client that gives up at the last moment. Raises LeaseLost if this client
        could not reach the cluster for too long."""
        return run(self._barrier.wait(timeout_s))

    def reset(self) -> None:
        """Closes an open barrier, so that it can be used again. No client may wait at it."""
        run(self._barrier.reset())
