"""The state of one call of an application's function. execution.py runs the call.

A call is abandoned when its lease is lost, its time limit expires, or it is in a wait at the end of
a shutdown. That cancels a coroutine, and the wait of a regular function (cancellation.py). Stopping
its job only sets `stop`, because a run that finishes does not have to be repeated.

                         sets `stop`   cancels a coroutine   ends a thread's wait
    interrupt            yes           no                    no
    cancel_with_caller   yes           yes                   no
    abandon, cancel      yes           yes                   yes

Before the function has begun, any of these keeps it from beginning, and so does `withdraw`.

A function that returns has succeeded, unless it has *given up*: it has found `stop` set by the
client, `check` has raised LeaseLost, or its last `check` has raised LeaseInDoubt. Giving up counts
like these exceptions. `Call.outcome` decides what a call counts as, with these effects:

    outcome             tick of `every`  `once`       message         Django's task  hooks
    NOT_BEGUN           no attempt       no attempt   no attempt
    SUCCEEDED           ok               ok           done            successful     succeeded
    CANCELLED                                         deleted         no result      cancelled
    TIMED_OUT           failed                        failed attempt  no result yet  timed_out
    GAVE_UP             interrupted      interrupted  returns         no result yet  interrupted
    DISRUPTED           interrupted      interrupted  failed attempt  no result yet  interrupted
    FAILED_TRANSIENTLY  interrupted                                                  failed
    FAILED_AFTER_STOP   failed           failed       failed attempt  no result yet  failed
    FAILED              failed           failed       failed attempt  failed         failed

The exception of a failed attempt can postpone its message (queues/retries.py), and hooks then see
"postponed". They see "failed" whenever a Django task has stored a failure.
"""

import asyncio
import inspect
import math
import os
import threading
from collections.abc import Callable, Coroutine
from contextvars import Context
from enum import Enum, auto
from typing import Any, Protocol

from metastore.base.exception_groups import consists_of
from metastore.client.errors import ClientClosed, ClientMisused, LeaseLost, TimedOut, told_to_stop
from metastore.client.hooks.events import Attempt
from metastore.client.hooks.registry import HookStack
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.cancellation import CALLING, Cancellable, RunState
from metastore.client.leases.lease_state import LeasedKey, LeaseInDoubt, Validity
from metastore.client.runs.function import Function
from metastore.client.runs.tracebacks import Location

_REACTIONS = (LeaseLost, ClientClosed, asyncio.CancelledError, KeyboardInterrupt)


class Outcome(Enum):
    """The result of a call, as its job, consumer or task records it."""

    NOT_BEGUN = auto()
    SUCCEEDED = auto()
    CANCELLED = auto()  # the application has cancelled its message, and it has not succeeded
    TIMED_OUT = auto()  # it has exceeded its time limit, however its function ends afterwards
    GAVE_UP = auto()  # it was told to stop or has lost its lease, and has ended because of that
    DISRUPTED = auto()  # nobody has stopped it, but its lease was in doubt or Python is exiting
    FAILED_TRANSIENTLY = auto()  # a tick, through an outage or a stop; see jobs/job_call.py
    FAILED_AFTER_STOP = auto()  # with an error of its own, which the stop may have caused
    FAILED = auto()


class AwaitableSignal(Protocol):
    def set(self) -> None: ...
    def is_set(self) -> bool: ...
    async def wait(self, timeout: float | None = None) -> bool: ...


class _Stop(threading.Event):
    """The `stop` of a regular function, which may pass it on to a coroutine that it returns.

    In the event loop of that coroutine, `wait` must be awaited. In all other threads, such as the
    threads of `asyncio.to_thread`, it blocks.
    """

    is_requested = False  # whether the client has set it; the application can set it, too
    was_seen = False  # whether the function has learned from it or from `check` that it must end
    _loop_thread_id: int | None = None
    _last_wait: Coroutine[Any, Any, bool] | None = None

    def make_awaitable_here(self, awaitable: AsyncSignal) -> None:
        self._awaitable = awaitable
        self._loop_thread_id = threading.get_ident()

    def request(self) -> None:
        self.is_requested = True
        self.set()

    def clear(self) -> None:
        """Clears only a stop that the application has set."""
        super().clear()
        if self.is_requested:  # read afterwards, because `request` can run in another thread
            self.set()

    def is_set(self) -> bool:
        return self.show(self.peek())

    def peek(self) -> bool:
        """Returns `is_set` for the client itself. gevent can replace `threading.Event` after this
        class was defined, so only `super` finds its base."""
        return super().is_set()

    def show(self, is_set: bool) -> bool:
        """Returns `is_set`, which the application is about to see."""
        if is_set and self.is_requested:
            self.was_seen = True
        return is_set

    def wait(self, timeout: float | None = None) -> Any:
        if threading.get_ident() == self._loop_thread_id:
            self._last_wait = self._awaitable.wait(timeout)
            return self._last_wait
        return self.show(super().wait(timeout))

    async def check_awaited(self) -> None:
        """Raises ClientMisused if the last `wait` was not awaited. A coroutine is always true, so
        `if stop.wait(1): return` would otherwise let unfinished work count as done."""
        wait = self._last_wait
        if wait is None or inspect.getcoroutinestate(wait) != inspect.CORO_CREATED:
            return
        await asyncio.sleep(0)  # it may be in a task that has not started yet
        if inspect.getcoroutinestate(wait) == inspect.CORO_CREATED:
            raise ClientMisused("stop.wait() was never awaited; use `await stop.wait()`")


class AsyncStop(AsyncSignal):
    """The `stop` of a coroutine. Its `wait` also calls `is_set`."""

    def __init__(self, call: Call) -> None:
        super().__init__()
        self._stop = call.stop

    def is_set(self) -> bool:
        return self._stop.show(super().is_set())

    def set(self) -> None:
        self._stop.set()  # `check` looks there
        super().set()

    def clear(self) -> None:
        self._stop.clear()
        if not self._stop.is_requested:
            super().clear()


class Call(Cancellable):
    """One call. Any thread can look at it and interrupt it.

    Args:
        function: What to call.
        make_argument: Returns the argument of the function. Gets this call and the signal `stop`,
            which is a threading.Event for a regular function, and an AsyncSignal for a coroutine.
        leased: The key that this process must hold during the call.
        make_attempt: Returns the event for the hooks, if there are any.
    """

    # The maximum time that a folder's node protects the lease from expiring during this call.
    time_limit_s = math.inf
    grace_s = 0.0  # how long its hooks may exceed the time limit, once the function has ended
    # An idle task in the application's event loop, which is cancelled when that loop ends.
    sentinel: asyncio.Task[Any] | None = None
    is_cancelled = False
    timed_out_s: float | None = None  # the time limit, once the call has exceeded it
    context: Context | None = None  # the context in which the function runs
    log_context: Context | None = None  # a copy of it, once the call has failed or timed out
    hooks: tuple[Context, HookStack[Attempt]] | None = None  # see attempts.py
    handled_failure: BaseException | None = None

    def __init__(
        self,
        function: Function,
        make_argument: Callable[[Call, Any], object],
        leased: LeasedKey,
        make_attempt: Callable[[], Attempt],
    ) -> None:
        super().__init__(leased)
        self.function = function
        self.make_argument = make_argument
        self.make_attempt = make_attempt
        self.location = Location()
        self.stop = _Stop()
        self.started_at = leased.lease.now()  # reset when the function starts running
        self.duration_s: float | None = None  # None until the call has ended
        self.has_begun = False  # whether the function has started running
        self.is_left = False  # whether a shutdown has stopped waiting for it
        self.has_returned_early = False  # whether it has given up by returning
        self._was_in_doubt = False  # whether the last `check` has raised LeaseInDoubt
        # Whether the function raised before the client set `stop`; None without an exception.
        self._has_failed_before_stop: bool | None = None
        self._failure: BaseException | None = None
        # Starting the call and `withdraw` compete for this lock, so only one of them succeeds.
        self._start_lock = threading.Lock()
        self._on_interrupt: Callable[[], object] | None = None  # set while a coroutine is running

    @property
    def is_done(self) -> bool:
        return self.duration_s is not None

    @property
    def is_stopped(self) -> bool:
        """Whether `stop` is set. Unlike `stop.is_set`, this does not count as a look at it."""
        return self.stop.peek()

    @property
    def is_in_coroutine(self) -> bool:
        return self._on_interrupt is not None

    @property
    def is_calling_here(self) -> bool:
        """Whether the current thread or task is inside this call."""
        return self in CALLING.get()

    def take_failure(self) -> BaseException | None:
        """Returns the exception of a call that is done, or None if it has succeeded. The call does
        not keep it, because the two would form a cycle with the variables of the function."""
        failure, self._failure = self._failure, None
        self.location.set_coroutine(None)
        if (failure := self.counted_failure(failure)) is not None:
            self._keep_log_context()
        self.context = None  # it refers to this call
        return failure

    def counted_failure(self, failure: BaseException | None) -> BaseException | None:
        """Returns the function's exception, or one for a function that returned too early."""
        if failure is None and self.state is RunState.CANCELLED:
            return self.cancellation()  # the function has ignored it, but has not done its work
        if self.has_returned_early and not self.stop.was_seen:
            return LeaseInDoubt()
        if self.has_returned_early:
            text = "the function returned after it was told to stop"
            return told_to_stop(self.leased.lease.id, text)
        return failure

    def outcome(self, failure: BaseException | None) -> Outcome:
        """Returns what the call counts as if it ends with this exception, or without one."""
        if not self.has_begun:
            return Outcome.NOT_BEGUN
        if self.timed_out_s is not None:
            return Outcome.CANCELLED if self.is_cancelled else Outcome.TIMED_OUT
        if failure is None:
            return Outcome.SUCCEEDED
        if self.is_cancelled:
            return Outcome.CANCELLED
        must_end = self.stop.is_requested or self.leased.is_lost
        if consists_of(failure, LeaseInDoubt) or _is_caused_by_exit(failure):
            return Outcome.GAVE_UP if must_end else Outcome.DISRUPTED
        if must_end and is_reaction(failure):
            return Outcome.GAVE_UP
        if self.stop.is_requested and not self._has_failed_before_stop:
            return Outcome.FAILED_AFTER_STOP
        return Outcome.FAILED

    def is_postponed_by(self, failure: BaseException) -> bool:
        """Returns whether the exception asks for a later attempt, instead of being a failure."""
        return False

    def log(self, write: Callable[..., object], *args: object, **options: object) -> None:
        """Calls a logger's method with the context variables of a call that has failed."""
        (self.log_context or Context()).run(write, *args, **options)

    def _keep_log_context(self) -> None:
        if (context := self.context) is not None:
            self.log_context = context.copy()
            self.log_context.run(CALLING.set, ())  # it would form a cycle with this call

    def check(self) -> None:
        """Raises LeaseLost if the function must end or has ended, or LeaseInDoubt."""
        try:
            self.leased.verify()
        except LeaseLost:
            self.stop.was_seen = True  # the function may swallow the exception, and return
            raise
        except LeaseInDoubt:
            self._was_in_doubt = True
            raise
        self._was_in_doubt = False
        if self.stop.is_set():  # this also counts as a look
            text = "the run was stopped or canceled, or has exceeded its time limit"
            raise told_to_stop(self.leased.lease.id, text)
        # A thread can outlive its run, and a periodic job keeps the same key for the next run.
        if self.is_done:
            raise told_to_stop(self.leased.lease.id, "this run has ended")

    def interrupt(self) -> None:
        """Asks the function to end."""
        self.stop.request()
        if (on_interrupt := self._on_interrupt) is not None:
            on_interrupt()

    def abandon(self) -> None:
        """Asks the function to end, and cancels its coroutine or its wait."""
        self.stop.request()  # first, so that the function's cleanup code sees it
        super().abandon()
        self.interrupt()

    def cancel(self) -> None:
        """Abandons a call whose work is no longer wanted."""
        self.is_cancelled = True
        self.abandon()

    def time_out(self, limit_s: float) -> TimedOut:
        """Abandons a call that has exceeded its time limit, and returns its failure."""
        error = time_limit_error(limit_s).with_traceback(self.location.stack())
        self.timed_out_s = limit_s
        self._keep_log_context()
        self.abandon()
        return error

    def cancel_with_caller(self) -> None:
        """Asks the function to end, and cancels it only if it is a coroutine."""
        self.advance(RunState.CALLER_CANCELLED)
        self.interrupt()

    def withdraw(self) -> bool:
        """Returns True if the function has not begun. It then never begins."""
        return self._start_lock.acquire(blocking=False)

    # For the thread or task that runs the call

    def begin(self) -> bool:
        """Returns whether the function may run, and records its start if so."""
        may_begin = self.leased.validity is Validity.VALID and not self.is_stopped
        if not (may_begin and self._start_lock.acquire(blocking=False)):
            return False
        self.started_at = self.leased.lease.now()
        self.leased.protect(self.started_at + self.time_limit_s)
        self.has_begun = True
        self.enter()
        return True

    def forward_interrupts(self, on_interrupt: Callable[[], object]) -> None:
        """Calls `on_interrupt` for each interruption, and now if there has been one already."""
        self._on_interrupt = on_interrupt
        if self.is_stopped:
            on_interrupt()

    def note_failure(self) -> None:
        """Records that the function has just raised. A task ends its call a turn later."""
        if self._has_failed_before_stop is None:
            self._has_failed_before_stop = not self.stop.is_requested

    def note_handled_failure(self, failure: BaseException) -> None:
        """Makes the hooks see a failure that the function has stored itself, and does not raise."""
        if self.hooks is not None:
            self.handled_failure = failure

    def note_end(self, failure: BaseException | None) -> None:
        """Records that the function has just returned or raised."""
        if failure is None:
            # Decided now, because a thread that the function has left behind can still look.
            self.has_returned_early = self.stop.was_seen or self._was_in_doubt
        else:
            self.note_failure()

    def end(self, failure: BaseException | None) -> None:
        """Marks the call as done, even if the function has not begun."""
        self.note_end(failure)
        self._failure, self._on_interrupt = failure, None
        self.location.forget_greenlet()
        if os.getpid() != self.leased.process_id and failure is not None:
            raise failure  # the function forked; only the parent process records the result
        self.duration_s = self.leased.lease.now() - self.started_at


def time_limit_error(limit_s: float) -> TimedOut:
    return TimedOut(f"the run did not finish within its time_limit_s of {limit_s:g} s")


def is_reaction(failure: BaseException) -> bool:
    """Returns whether this is how a function ends that is told to, and not an error of its own."""
    return consists_of(failure, *_REACTIONS)


def _is_caused_by_exit(failure: BaseException | None) -> bool:
    """At interpreter exit, Python refuses new threads, and new work for executors."""
    for _ in range(20):  # bounded, because exception chains can contain cycles
        if failure is None:
            break
        texts = ("interpreter shutdown", "atexit after shutdown")
        first = failure.args[0] if type(failure) is RuntimeError and failure.args else None
        if isinstance(first, str) and any(one in first for one in texts):
            return True
        failure = failure.__cause__ or failure.__context__
    return False
