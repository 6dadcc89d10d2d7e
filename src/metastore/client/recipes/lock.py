"""Distributed locks and semaphores. See Lock for the guarantees.

A lock object excludes nobody by itself. Each `acquire` creates an acquisition (acquisition.py) with
its own key in the store, so the threads of one process wait in the same queue as other processes.
"""

import sys
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from types import FrameType
from typing import TYPE_CHECKING, NamedTuple, Unpack

from metastore.activity.locks import PREFIX_OF_KIND
from metastore.client.arguments import check_flag, check_number, to_timeout, to_wait_limit
from metastore.client.errors import ClientMisused
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.acquisition import Acquisition, AsyncAcquisition, BaseAcquisition
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import LockOptions


class _Block(NamedTuple):
    """An open `with` block."""

    acquisition: BaseAcquisition
    frame: FrameType  # the frame that called `__enter__`
    statement: FrameType  # the frame of the `with` statement; may be a caller of `frame`
    caller: object  # the thread or task that has called `__enter__`

    @property
    def wrapper(self) -> object:
        return self.frame.f_locals.get("self")


class BaseLock[Held: BaseAcquisition](ProcessBound):
    """The common base of the threaded and asyncio locks."""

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
        self._timeout_s = to_wait_limit(blocking, to_timeout(options.get("timeout_s")))
        # The only field that changes. It has one item for each `__enter__` that has returned and
        # whose `__exit__` has not begun, oldest first, even if the acquisition is lost or released.
        # Threads use only atomic list operations on it. A forked child keeps the items of its
        # parent, because it can leave these blocks, too; their acquisitions then do nothing.
        self._blocks: list[_Block] = []
        self._new_acquisition(self._timeout_s)  # raises now if an argument is invalid

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    if not TYPE_CHECKING:  # type checkers would accept any attribute if they saw `__getattr__`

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

    async def _acquire(
        self, blocking: bool | None, timeout_s: float | timedelta | None
    ) -> Held | None:
        timeout_s = to_timeout(timeout_s)
        if blocking is not None:
            timeout_s = to_wait_limit(blocking, timeout_s)
        if timeout_s is None and (self._is_blocking or not blocking):
            timeout_s = self._timeout_s
        acquisition = self._new_acquisition(timeout_s)
        return acquisition if await acquisition._obtain(b"", None) else None

    async def _begin_block(self, frame: FrameType) -> Held:
        acquisition = self._new_acquisition(self._timeout_s)
        block = _Block(acquisition, frame, _statement_of(frame), self._caller())
        try:
            await acquisition._begin_block(b"")
            self._blocks.append(block)
        except BaseException:  # KeyboardInterrupt can also arrive after the lock was acquired
            acquisition._release_later()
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
            block.acquisition._release_later()
            raise

    def _block_of(self, frame: FrameType) -> _Block:
        """Returns the block that ends, which Python does not tell `__exit__`.

        A `with` statement calls both methods from one frame, and the blocks of a frame end in
        reverse order. This also holds for a generator that moves between threads, as the
        dependencies of FastAPI do. Wrappers such as ExitStack call the two methods from different
        frames, so their blocks are identified by the wrapper object. Threads can share a wrapper,
        so its block must also belong to this `with` statement, or else to this thread or task. As a
        last resort, the block is the only one of the wrapper, of this caller, or of the lock.
        """
        blocks = self._blocks.copy()
        if direct := [one for one in blocks if one.frame is frame]:
            return direct[-1]
        wrapper, statement = frame.f_locals.get("self"), _statement_of(frame)
        wrapped = [] if wrapper is None else [one for one in blocks if one.wrapper is wrapper]
        if wrapped and isinstance(wrapper, ExitStack | AsyncExitStack):
            return wrapped[-1]  # an ExitStack exits its newest block first, in any thread or task
        caller = self._caller()
        own = [one for one in wrapped if one.statement is statement]
        if own := own or [one for one in wrapped if one.caller == caller]:
            return own[-1]
        candidates = wrapped or [one for one in blocks if one.caller == caller] or blocks
        if len(candidates) != 1:
            raise ClientMisused(
                f"cannot tell which `with` block is exiting, because {self!r} has "
                f"{len(blocks)} open blocks; use acquire() and release(), or a new lock object "
                "for each block"
            )
        return candidates[0]

    def _caller(self) -> object:
        return self._client._make_backend().caller()


def _statement_of(frame: FrameType) -> FrameType:
    """Skips the methods of context managers that delegate to a lock."""
    methods = ("__enter__", "__exit__", "__aenter__", "__aexit__")
    while frame.f_code.co_name in methods and frame.f_back is not None:
        frame = frame.f_back
    return frame


class Lock(BaseLock[Acquisition]):
    """A named distributed lock, used as `with client.lock("name") as held: ...`.

    `with` and `acquire` return an Acquisition, which has the fencing token, `check` and `release`.
    Threads can share a lock object, and each gets its own acquisition. The lock is not reentrant.

    A lock has one holder at a time, with one limitation. A holder can be suspended for longer than
    its lease and then resume its work while another client holds the lock. Checking the lock just
    before the work cannot prevent this. If two clients must never modify a resource concurrently,
    send the acquisition's `fencing_token` with every change. Tokens only increase, so the resource
    can reject any token lower than the highest one it has seen.
    """

    _acquisition_type = Acquisition

    def acquire(
        self, blocking: bool | None = None, timeout_s: float | timedelta | None = None
    ) -> Acquisition | None:
        """Acquires the lock and returns the Acquisition, or None if it was not free in time.

        If both arguments are None, the ones passed to `client.lock` apply.

        Args:
            blocking: If False, returns None instead of waiting for another holder.
            timeout_s: The maximum number of seconds to wait. Cannot be combined with
                `blocking=False`.

        Raises:
            LeaseLost: The lease was lost during the wait. On a folder with one node, the caller
                joins the queue again instead.
        """
        return run(self._acquire(blocking, timeout_s))

    def __enter__(self) -> Acquisition:
        return run(self._begin_block(sys._getframe(1)))

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        run(self._end_block(sys._getframe(1), error))


class AsyncLock(BaseLock[AsyncAcquisition], AsyncOnly):
    """The asyncio version of Lock. A waiter that is cancelled leaves the lock's queue."""

    _acquisition_type = AsyncAcquisition

    async def acquire(
        self, blocking: bool | None = None, timeout_s: float | timedelta | None = None
    ) -> AsyncAcquisition | None:
        """Acquires the lock and returns the Acquisition, or None if it was not free in time.

        See `metastore.Lock.acquire` for details.
        """
        return await self._acquire(blocking, timeout_s)

    async def __aenter__(self) -> AsyncAcquisition:
        return await self._begin_block(sys._getframe(1))

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        await self._end_block(sys._getframe(1), error)


class BaseSemaphore[Held: BaseAcquisition](BaseLock[Held]):
    """The common base of the threaded and asyncio semaphores."""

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
    """A lock that allows up to `limit` acquisitions at a time. It has the same methods as Lock.

    All clients must use the same limit. A semaphore is independent of a lock with the same name.
    Fencing tokens cannot protect a resource here, because an earlier holder with a lower token may
    still be valid.
    """


class AsyncSemaphore(BaseSemaphore[AsyncAcquisition], AsyncLock):
    """The asyncio version of Semaphore."""
