"""Locks: only one client at a time holds a lock. There is one limit to this guarantee.

A holder can be paused, for example because its process or its machine is suspended. When the pause
ends, the holder continues its work, although its lease has ended and another client may hold the
lock. A check of the clock directly before the work cannot prevent this.

If two clients must never change a resource at the same time, the resource itself must help. Send
the `fencing_token` of the lock with every change. The resource must refuse each token that is lower
than one it has received before. Tokens only grow.
"""

import math
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from functools import partial
from typing import Self, Unpack
from weakref import WeakSet

from metastore.client import ops
from metastore.client.arguments import check_flag, check_number, check_timeout
from metastore.client.coroutine_runner import run
from metastore.client.errors import ClientMisused, InvalidRequest, Unavailable
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.log import LOG
from metastore.client.process_bound import AsyncOnly, ForkAware, ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import Contender, LockOptions
from metastore.client.recipes.lock_queue import QueueView

LONG_WAIT_S = 1.0
TURN_POLL_S = 1.0  # until a waiting caller notices `close`, or a release that was interrupted


class _Caller:
    """A thread or a task that has asked for a lock."""

    def __init__(self, thread_or_task: object) -> None:
        self.thread_or_task = thread_or_task


# A variable of the context, so that the tasks of a holder act as the holder, and so that requests
# which a framework runs in one thread are different callers.
_CALLER: ContextVar[_Caller | None] = ContextVar("caller", default=None)


class _Turn(Contender):
    """One acquisition of a lock object, from the call of `acquire` to the release."""

    caller: _Caller | None = None
    is_acquired = False  # stays True after a loss
    wake: Callable[[], None] | None = None

    async def _wait(self, entry: LeaseEntry, view: QueueView, deadline: float) -> bool:
        began_at = self._backend.now()
        has_won = await super()._wait(entry, view, deadline)
        if has_won and self._backend.now() - began_at >= LONG_WAIT_S:
            # The label has the time of the request. `metastore locks` shows this one in its place.
            since = ops.put(entry.key, b"%d" % self._wall_ms(), lease=entry.lease)
            self._keeper.send_later(ops.txn(entry.ownership, [since]))
        return has_won


class BaseLock(ProcessBound, ForkAware):
    """The part that the locks of the threaded and the asyncio client share.

    The callers of one object wait in `_turns`. Only the first ones enter the queue in the store.
    A turn lasts until its release, so a holder that has lost its lease never sees a newer token.
    """

    _role = "lock"
    _holders_max = 1

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        blocking: bool = True,
        **options: Unpack[LockOptions],
    ) -> None:
        super().__init__()
        self._timeout_s = options["timeout_s"] = _wait_limit(blocking, options.get("timeout_s"))
        self._make_turn = partial(_Turn, client, name, **options)
        self._idle = self._make_turn()  # checks the arguments, and represents "not held"
        self._backend = self._idle._backend
        self._name = name
        self._is_blocking = blocking
        self._callers: WeakSet[_Caller] = WeakSet()  # all that have ever asked for a turn
        self._turns: list[_Turn] = []
        self._blocks: list[_Turn] = []  # of the open `with` blocks, also after an early release

    def _restart(self) -> None:
        self._turns, self._blocks = [], []

    def __repr__(self) -> str:
        first = next(iter(self._turns), self._idle)
        return f"<{type(self).__name__} {self._name!r} {first._state_text}>"

    @property
    def is_held(self) -> bool:
        """True from `acquire` to `release`, while the lease is valid by the clock of this machine.
        If the process was paused for too long, the value is False as soon as the process
        continues. A thread or task that has never asked for this object sees its present holder."""
        with self._backend.keeper.lock:
            return all(turn._is_valid for turn in self._holders())

    @property
    def fencing_token(self) -> int:
        """A number greater than the token of every earlier holder: the create revision of `key`.

        Raises:
            ClientMisused: This object is not held.
        """
        return self._holder().fencing_token

    @property
    def key(self) -> bytes:
        """The key of this acquisition.

        A transaction that compares its create revision with the fencing token succeeds only while
        the acquisition lasts.

        Raises:
            ClientMisused: This object is not held.
        """
        return self._holder().key

    def check(self) -> None:
        """Checks that the lock is still held.

        Raises:
            LeaseLost: Another client may be the holder by now.
            ClientMisused: This object is not held.
        """
        with self._backend.keeper.lock:
            for turn in self._holders():
                turn.check()

    def remaining(self) -> float:
        """Returns the seconds for which the holder can rely on its lease, or 0.0 after a loss.

        Raises:
            ClientMisused: This object is not held.
        """
        with self._backend.keeper.lock:
            return min(turn.remaining() for turn in self._holders())

    def _acquired(self) -> list[_Turn]:
        """Returns the turns that the caller may see. One that has asked for a turn itself sees no
        others, so it cannot release them after a failed attempt, or after its own release."""
        self._follow_fork()
        turns = [turn for turn in self._turns[: self._holders_max] if turn.is_acquired]
        return self._of_caller(turns) if _CALLER.get() in self._callers else turns

    def _of_caller(self, turns: list[_Turn]) -> list[_Turn]:
        return [turn for turn in turns if turn.caller is _CALLER.get()]

    def _note_caller(self) -> _Caller:
        caller, thread_or_task = _CALLER.get(), self._backend.caller()
        if caller is None or caller.thread_or_task != thread_or_task:
            caller = _Caller(thread_or_task)
            _CALLER.set(caller)
        self._callers.add(caller)
        return caller

    def _holders(self) -> list[_Turn]:
        """Returns the acquisitions that the caller can mean. One that has never asked for a turn
        works for a holder, as in a thread pool."""
        return self._acquired() or [self._idle]

    def _holder(self) -> _Turn:
        *others, newest = self._holders()
        if others and newest.caller is not _CALLER.get():
            raise ClientMisused(
                "several other threads or tasks hold this semaphore; read its key and its token "
                "in the one that has acquired it"
            )
        return newest

    async def _acquire(
        self,
        caller: _Caller,
        timeout_s: float | None,
        blocking: bool | None,
        *,
        is_in_block: bool = False,
    ) -> bool:
        check_timeout(timeout_s)
        if blocking is not None:
            timeout_s = _wait_limit(blocking, timeout_s)
        if timeout_s is None and (self._is_blocking or not blocking):
            timeout_s = self._timeout_s
        deadline = math.inf if timeout_s is None else self._backend.now() + timeout_s
        self._follow_fork()
        self._backend.keeper.check_open()
        turn = self._make_turn()
        turn._role, turn._holders_max = self._role, self._holders_max
        turn.caller = caller
        try:
            self._turns.append(turn)
            if await self._wait_for_turn(turn, deadline):
                left_s = max(0.0, deadline - self._backend.now())
                if await turn._obtain(b"", left_s, is_in_block=is_in_block):
                    if is_in_block:
                        self._blocks.append(turn)
                    turn.is_acquired = True
        finally:
            if not turn.is_acquired:
                turn._entry = None
                if turn in self._blocks:
                    self._blocks.remove(turn)
                if turn in self._turns:
                    self._turns.remove(turn)
                self._wake_next()
        return turn.is_acquired

    async def _wait_for_turn(self, turn: _Turn, deadline: float) -> bool:
        """Returns False at the deadline."""
        if turn in self._turns[: self._holders_max]:
            return True
        turn.wake, wait = self._make_signal()
        may_hang = deadline == math.inf and self._holders_max == 1
        while turn not in self._turns[: self._holders_max]:
            if (left_s := deadline - self._backend.now()) <= 0:
                return False
            await wait(min(left_s, TURN_POLL_S))
            if self._backend.keeper.is_closing:
                raise Unavailable("the client was closed")
            # No error, because a thread of a pool can have acquired the lock for another request.
            if may_hang and self._of_caller(self._acquired()):
                may_hang = False
                LOG.warning(
                    "a caller waits for a lock that it has not released name=%r", self._name
                )
        return True

    @abstractmethod
    def _make_signal(self) -> tuple[Callable[[], None], Callable[[float], Awaitable[bool]]]:
        """Returns a function that sets a new signal, and one that waits some seconds for it."""

    def _wake_next(self) -> None:
        for turn in self._turns[: self._holders_max]:
            if turn.wake is not None and not turn.is_acquired:
                turn.wake()

    async def _release(self) -> None:
        with self._backend.keeper.lock:
            acquired = self._acquired()
            loose = [turn for turn in acquired if turn not in self._blocks]
            turns = loose or self._of_caller(acquired)
            if not turns and any(turn.is_acquired for turn in self._turns.copy()):
                raise ClientMisused(
                    f"another thread or task holds {self._name!r}; call release() once, after "
                    "acquire() has returned True. To acquire and release in different threads of "
                    "a pool, make a new lock object each time"
                )
            turn = _next_to_end(turns or [self._idle])
            entry, turn._entry = turn._held, None
            self._turns.remove(turn)
        try:
            await turn._release(entry)
        finally:
            self._wake_next()

    async def _begin_block(self) -> None:
        if not await self._acquire(self._note_caller(), None, None, is_in_block=True):
            raise self._idle._timed_out()

    async def _end_block(self, error: object) -> None:
        self._follow_fork()
        with self._backend.keeper.lock:
            blocks = [turn for turn in self._blocks.copy() if turn.is_acquired]
            if not blocks:  # the block has begun in the parent process
                return
            turn = _next_to_end(self._of_caller(blocks) or blocks)
            entry, turn._entry = turn._entry, None
            try:
                self._blocks.remove(turn)
            finally:  # also after an interrupt between the two
                if entry is not None:
                    self._turns.remove(turn)
        try:
            await turn._end_block(entry, error)
            own = self._of_caller(self._acquired()) if entry is None else ()
            if any(one not in self._blocks for one in own):  # released and acquired in the block
                await self._release()
        finally:
            self._wake_next()


def _next_to_end(turns: list[_Turn]) -> _Turn:
    """Returns the newest turn, but a lost one first: a valid one may still protect other work."""
    return min(reversed(turns), key=lambda turn: turn._is_valid)


def _wait_limit(blocking: bool, timeout_s: float | None) -> float | None:
    check_flag("blocking", blocking)
    if not blocking and timeout_s is not None:
        raise InvalidRequest("blocking=False and timeout_s exclude each other; give one of them")
    return timeout_s if blocking else 0


class Lock(BaseLock):
    """A lock with a name, for example `with client.lock("name") as lock: ...`.

    The module docstring describes what a lock cannot guarantee. Threads can share one object, and
    take turns as with `threading.Lock`. The lock is not reentrant. Other objects of the same client
    and clients of etcd are excluded, too. A lock stays held if the program drops the object.
    """

    def acquire(self, blocking: bool | None = None, timeout_s: float | None = None) -> bool:
        """Waits for the lock, and returns False if it was not free in time.

        If both arguments are None, those of `client.lock` apply.

        Args:
            blocking: If False, the call does not wait for another holder.
            timeout_s: The seconds to wait at most.

        Raises:
            LeaseLost: The lease has ended during the wait.
        """
        return run(self._acquire(self._note_caller(), timeout_s, blocking))

    def release(self) -> None:
        """Releases the lock.

        A thread that has never asked for this object can release it for the holder, except in its
        `with` block. After Unavailable or OutcomeUnknown, the client repeats the release in the
        background.

        Raises:
            LeaseLost: The lock was lost before. Another client may have worked on the protected
                data at the same time.
            ClientMisused: The lock is not held, or the caller may not release it.
        """
        run(self._release())

    def __enter__(self) -> Self:
        run(self._begin_block())
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        run(self._end_block(error))

    def _make_signal(self) -> tuple[Callable[[], None], Callable[[float], Awaitable[bool]]]:
        signal = self._backend.keeper.environment.make_signal()

        async def wait(seconds: float) -> bool:
            return signal.wait(seconds)

        return signal.set, wait


class AsyncLock(BaseLock, AsyncOnly):
    """The lock of the asyncio client, which has the methods of Lock as coroutines. If a waiting
    coroutine is cancelled, it leaves the queue of the lock."""

    def acquire(
        self, blocking: bool | None = None, timeout_s: float | None = None
    ) -> Coroutine[None, None, bool]:
        """Waits for the lock, and returns False if it was not free in time.

        `metastore.Lock.acquire` has the details.
        """
        # The caller is noted now, because `asyncio.wait_for` can run the coroutine in another task.
        return self._acquire(self._note_caller(), timeout_s, blocking)

    async def release(self) -> None:
        """Releases the lock.

        `metastore.Lock.release` has the details.
        """
        await self._release()

    async def __aenter__(self) -> Self:
        await self._begin_block()
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        await self._end_block(error)

    def _make_signal(self) -> tuple[Callable[[], None], Callable[[float], Awaitable[bool]]]:
        signal = AsyncSignal()
        return self._backend.callback(signal.set), signal.wait


class BaseSemaphore(BaseLock):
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
        super().__init__(client, name, blocking=blocking, **options)
        check_number("limit", limit, minimum=1)
        self._holders_max = limit


class Semaphore(BaseSemaphore, Lock):
    """A lock that up to `limit` clients hold at the same time. The methods are those of Lock.

    All clients must use the same limit. A semaphore and a lock of the same name share one queue.
    The fencing token does not help here, because an earlier holder with a lower token can still be
    valid. Up to `limit` threads can hold one object, and each of them sees its own acquisition.
    """


class AsyncSemaphore(BaseSemaphore, AsyncLock):
    """The semaphore of the asyncio client; see Semaphore."""
