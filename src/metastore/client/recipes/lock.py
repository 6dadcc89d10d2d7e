"""Locks: only one client at a time holds a lock. There is one limit to this guarantee.

A holder can be paused, for example because its process or its machine is suspended. When the pause
ends, the holder continues its work, although its lease has ended and another client may hold the
lock. A check of the clock directly before the work cannot prevent this.

If two clients must never change a resource at the same time, the resource itself must help. Send
the `fencing_token` of the lock with every change. The resource must refuse each token that is lower
than one it has received before. Tokens only grow.
"""

import math
from typing import Self, Unpack

from metastore.client import ops
from metastore.client.arguments import check_flag, check_number
from metastore.client.coroutine_runner import run
from metastore.client.errors import InvalidRequest
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.recipes.contender import Contender, LockOptions
from metastore.client.recipes.lock_queue import QueueView
from metastore.client.recipes.steps import LockingClient

LONG_WAIT_S = 1.0


class BaseLock(Contender):
    """The part that the locks of the threaded and the asyncio client share."""

    _kind = _role = "lock"

    def __init__(
        self,
        client: LockingClient,
        name: str | bytes,
        *,
        blocking: bool = True,
        **options: Unpack[LockOptions],
    ) -> None:
        options["timeout_s"] = _wait_limit(blocking, options.get("timeout_s"))
        super().__init__(client, name, **options)
        self._is_blocking = blocking

    @property
    def is_held(self) -> bool:
        """True from `acquire` to `release`, while the lease is valid by the clock of this machine.
        If the process was paused for too long, the value is False as soon as the process
        continues."""
        return self._is_valid

    async def _wait(self, entry: LeaseEntry, view: QueueView, deadline: float) -> bool:
        began_at = self._steps.now()
        has_won = await super()._wait(entry, view, deadline)
        if has_won and self._steps.now() - began_at >= LONG_WAIT_S:
            # The label has the time of the request. `metastore locks` shows this one in its place.
            since = ops.put(entry.key, b"%d" % self._wall_ms(), lease=entry.lease)
            self._keeper.send_later(ops.txn(entry.ownership, [since]))
        return has_won

    async def _acquire(self, timeout_s: float | None, blocking: bool | None) -> bool:
        if blocking is not None:
            timeout_s = _wait_limit(blocking, timeout_s)
            if timeout_s is None and not self._is_blocking:
                timeout_s = math.inf
        return await self._obtain(b"", timeout_s)


def _wait_limit(blocking: bool, timeout_s: float | None) -> float | None:
    check_flag("blocking", blocking)
    if not blocking and timeout_s is not None:
        raise InvalidRequest("blocking=False and timeout_s exclude each other; give one of them")
    return timeout_s if blocking else 0


class Lock(BaseLock):
    """A lock with a name, for example `with client.lock("name") as lock: ...`.

    The module docstring describes what a lock cannot guarantee. Each object is one holder, and the
    lock is not reentrant. Other objects of the same client and clients of etcd are excluded, too.
    """

    def acquire(self, timeout_s: float | None = None, *, blocking: bool | None = None) -> bool:
        """Waits for the lock for at most `timeout_s` seconds, or not at all with blocking=False.
        Returns False if the lock was not free in time.

        If both arguments are None, those of `client.lock` apply. Raises LeaseLost if the lease
        ended during the wait. Raises ClientMisused if this object is already in use.
        """
        return run(self._acquire(timeout_s, blocking))

    def release(self) -> None:
        """Releases the lock.

        Raises LeaseLost if the lock was lost before. Another client may then have worked on the
        protected data at the same time. If this call raises Unavailable or OutcomeUnknown, the
        client repeats the release in the background.
        """
        run(self._release(self._detach()))

    def __enter__(self) -> Self:
        run(self._begin_block(b""))
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        entry, self._entry = self._entry, None
        run(self._end_block(entry, error))


class AsyncLock(BaseLock):
    """The lock of the asyncio client, which has the methods of Lock as coroutines. If a waiting
    coroutine is cancelled, it leaves the queue of the lock."""

    async def acquire(
        self, timeout_s: float | None = None, *, blocking: bool | None = None
    ) -> bool:
        return await self._acquire(timeout_s, blocking)

    async def release(self) -> None:
        await self._release(self._detach())

    async def __aenter__(self) -> Self:
        await self._begin_block(b"")
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        entry, self._entry = self._entry, None
        await self._end_block(entry, error)


class BaseSemaphore(BaseLock):
    """The part that the semaphores of the threaded and the asyncio client share."""

    _role = "semaphore"

    def __init__(
        self,
        client: LockingClient,
        name: str | bytes,
        limit: int,
        *,
        blocking: bool = True,
        **options: Unpack[LockOptions],
    ) -> None:
        super().__init__(client, name, blocking=blocking, **options)
        check_number("limit", limit, minimum=1)
        self._holders_max = limit


class Semaphore(BaseSemaphore, Lock):
    """A lock that up to `limit` clients hold at the same time. The methods are those of Lock.

    All clients must use the same limit. A semaphore and a lock of the same name share one queue.
    The fencing token does not help here, because an earlier holder with a lower token can still be
    valid.
    """


class AsyncSemaphore(BaseSemaphore, AsyncLock):
    """The semaphore of the asyncio client; see Semaphore."""
