"""Locks: only one client at a time holds a lock. There is one limit to this guarantee.

A holder can be paused, for example because its process or its machine is suspended. When the pause
ends, the holder continues its work, although its lease has ended and another client may hold the
lock. A check of the clock directly before the work cannot prevent this.

If two clients must never change a resource at the same time, the resource itself must help. Send
the `fencing_token` of the acquisition with every change. The resource must refuse each token that
is lower than one it has received before. Tokens only grow.

A lock object excludes nobody by itself. Each `acquire` creates an acquisition (acquisition.py) with
its own LeasedKey in the store, so the threads of one process wait in the same queue as other
processes.
"""

import sys
from types import FrameType
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar, Unpack

from metastore.activity.locks import PREFIX_OF_KIND
from metastore.client.arguments import check_flag, check_number
from metastore.client.coroutine_runner import run
from metastore.client.errors import ClientMisused, InvalidRequest
from metastore.client.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.acquisition import Acquisition, AsyncAcquisition, BaseAcquisition
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import LockOptions

Held = TypeVar("Held", bound=BaseAcquisition)


class _Block(NamedTuple):
    """An open `with` block."""

    acquisition: BaseAcquisition
    frame: FrameType  # the function call that has called `__enter__`
    caller: object  # the thread or task that has called `__enter__`


class BaseLock(ProcessBound, Generic[Held]):
    """The part that the locks of the threaded and the asyncio client share."""

    _acquisition_type: type[Held]
    _role = "lock"
    _limit = 1

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        blocking: bool = True,
        etcd_compatible: bool = False,
        **options: Unpack[LockOptions],
    ) -> None:
        check_flag("etcd_compatible", etcd_compatible)
        self._client, self._name, self._options = client, name, options
        self._reserved = b"" if etcd_compatible else PREFIX_OF_KIND[self._role]
        self._is_blocking = blocking
        self._timeout_s = _wait_limit(blocking, options.get("timeout_s"))
        # The only field that changes. It has one item for each `__enter__` that has returned and
        # whose `__exit__` has not begun, oldest first, even if the acquisition is lost or released.
        # Threads use only atomic list operations on it. A forked child keeps the items of its
        # parent, because it can leave these blocks, too; their acquisitions then do nothing.
        self._blocks: list[_Block] = []
        self._new_acquisition(self._timeout_s)  # raises now if an argument is invalid

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    if not TYPE_CHECKING:  # a type checker must still refuse unknown attributes

        def __getattr__(self, name: str) -> object:
            """Helps those who expect the methods of `threading.Lock`."""
            text = f"{type(self).__name__!r} object has no attribute {name!r}"
            if not name.startswith("_") and hasattr(Acquisition, name):
                text += "; use the acquisition that acquire() or `with ... as` returns"
            raise AttributeError(text)

    def _new_acquisition(self, timeout_s: float | None) -> Held:
        options = self._options | {"timeout_s": timeout_s}
        return self._acquisition_type(
            self._client, self._name, self._reserved, self._role, self._limit, **options
        )

    async def _acquire(self, blocking: bool | None, timeout_s: float | None) -> Held | None:
        if blocking is not None:
            timeout_s = _wait_limit(blocking, timeout_s)
        if timeout_s is None and (self._is_blocking or not blocking):
            timeout_s = self._timeout_s
        acquisition = self._new_acquisition(timeout_s)
        return acquisition if await acquisition._obtain(b"", None) else None

    async def _begin_block(self, frame: FrameType) -> Held:
        acquisition = self._new_acquisition(self._timeout_s)
        block = _Block(acquisition, frame, self._caller())
        try:
            await acquisition._begin_block(b"")
            self._blocks.append(block)
        except BaseException:  # KeyboardInterrupt can also arrive after the lock was acquired
            acquisition._abandon()
            if block in self._blocks:
                self._blocks.remove(block)
            raise
        return acquisition

    async def _end_block(self, frame: FrameType, error: object) -> None:
        block = self._block_of(frame)
        try:
            self._blocks.remove(block)
            await block.acquisition._leave_block(error)
        except BaseException:  # KeyboardInterrupt can also arrive before the release has begun
            block.acquisition._abandon()
            raise

    def _block_of(self, frame: FrameType) -> _Block:
        """Returns the block that ends, which Python does not tell `__exit__`.

        A `with` statement calls both methods from one frame, and the blocks of a frame end in
        reverse order. This also holds for a generator that moves between threads, as the
        dependencies of FastAPI do. Wrappers such as ExitStack call the two methods from different
        frames, so their blocks are identified by the thread or task.
        """
        blocks, caller = self._blocks.copy(), self._caller()
        own = [one for one in blocks if one.frame is frame]
        own = own or [one for one in blocks if one.caller == caller]
        if not own and len(blocks) != 1:
            raise ClientMisused(
                f"this thread or task has not entered {self!r}, which has {len(blocks)} open "
                "blocks; use acquire() and release(), or a new object for each block"
            )
        return (own or blocks)[-1]

    def _caller(self) -> object:
        return self._client._make_backend().caller()


def _wait_limit(blocking: bool, timeout_s: float | None) -> float | None:
    check_flag("blocking", blocking)
    if not blocking and timeout_s is not None:
        raise InvalidRequest("blocking=False and timeout_s are mutually exclusive")
    return timeout_s if blocking else 0


class Lock(BaseLock[Acquisition]):
    """A lock with a name, for example `with client.lock("name") as held: ...`.

    `with` and `acquire` return an Acquisition, which has the fencing token, `check` and `release`.
    Threads can share one lock object, and each gets its own acquisition. The lock is not reentrant.
    The module docstring describes what a lock cannot guarantee.
    """

    _acquisition_type = Acquisition

    def acquire(
        self, blocking: bool | None = None, timeout_s: float | None = None
    ) -> Acquisition | None:
        """Waits for the lock, and returns the acquisition, or None if it was not free in time.

        If both arguments are None, those of `client.lock` apply.

        Args:
            blocking: If False, the call does not wait for another holder.
            timeout_s: The seconds to wait at most.

        Raises:
            LeaseLost: The lease has ended during the wait.
        """
        return run(self._acquire(blocking, timeout_s))

    def __enter__(self) -> Acquisition:
        return run(self._begin_block(sys._getframe(1)))

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        run(self._end_block(sys._getframe(1), error))


class AsyncLock(BaseLock[AsyncAcquisition], AsyncOnly):
    """The lock of the asyncio client, which has the methods of Lock as coroutines. If a waiting
    coroutine is cancelled, it leaves the queue of the lock."""

    _acquisition_type = AsyncAcquisition

    async def acquire(
        self, blocking: bool | None = None, timeout_s: float | None = None
    ) -> AsyncAcquisition | None:
        """Waits for the lock, and returns the acquisition, or None if it was not free in time.

        `metastore.Lock.acquire` has the details.
        """
        return await self._acquire(blocking, timeout_s)

    async def __aenter__(self) -> AsyncAcquisition:
        return await self._begin_block(sys._getframe(1))

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        await self._end_block(sys._getframe(1), error)


class BaseSemaphore(BaseLock[Held]):
    """The part that the semaphores of the threaded and the asyncio client share."""

    _role = "semaphore"

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        limit: int,
        *,
        blocking: bool = True,
        **options: Unpack[LockOptions],
    ) -> None:
        check_number("limit", limit, minimum=1)
        self._limit = limit
        super().__init__(client, name, blocking=blocking, **options)


class Semaphore(BaseSemaphore[Acquisition], Lock):
    """A lock with up to `limit` acquisitions at the same time. The methods are those of Lock.

    All clients must use the same limit. A semaphore is independent of a lock with the same name.
    The fencing token does not help here, because an earlier holder with a lower token can still be
    valid.
    """


class AsyncSemaphore(BaseSemaphore[AsyncAcquisition], AsyncLock):
    """The semaphore of the asyncio client; see Semaphore."""
