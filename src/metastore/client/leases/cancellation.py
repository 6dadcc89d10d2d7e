"""Cancels a run that can no longer finish, so that the rest of its function does not run late.

A coroutine is cancelled through its task (runs/execution.py). A thread cannot be cancelled, so this
module only ends its wait for a lock, a permit, a message or the like. The rules are:

* Only a wait in progress ends, so cleanup code can begin a new one.
* Such a wait ends with CancelledError, even if it has met an error or won in the meantime.
* A wait belongs only to the innermost run. A `once` job inside a consumer's call has its own lease,
  and can finish even if that call cannot. Only a shutdown cancels both together.
* Only the run's own thread is interrupted. Other threads may be shielded, or meant to outlive it.
* A run that was cancelled has not succeeded, even if its function ignores that and returns.
"""

import asyncio
import threading
from contextvars import ContextVar
from enum import IntEnum
from typing import Any

from metastore.client.connections.driver import Driver, Predicate
from metastore.client.leases.lease_state import LeasedKey

# The runs that the current thread or task is inside, the innermost last.
CALLING: ContextVar[tuple[Cancellable, ...]] = ContextVar("calling", default=())


class RunState(IntEnum):
    """How far the cancellation of a run has got. A run can skip states, but never goes back.

    A request to stop is not a state, because a run that is asked to stop can still succeed.
    """

    ACTIVE = 1
    # The task that awaits the run was cancelled. A coroutine is cancelled with it, but a thread can
    # finish, because the run still has its lease.
    CALLER_CANCELLED = 2
    # The run has lost its lease, or its time is up. A coroutine or a thread's wait is cancelled.
    # Any other function continues, and can still return.
    ABANDONED = 3
    # The function has been sent a CancelledError, so the run cannot succeed.
    CANCELLED = 4


class WaitCancelled(asyncio.CancelledError):
    """The run around a thread's wait can no longer finish.

    This is not an Exception, so that error handlers and retry loops let it pass.
    """


class Cancellable:
    """A run of an application's function. It may continue while `leased` is valid."""

    def __init__(self, leased: LeasedKey) -> None:
        self.leased = leased
        self.thread_id: int | None = None
        self.enclosing: tuple[Cancellable, ...] = ()  # the runs in which this one has begun
        self.cancel_scope: CancelScope | None = None  # the wait that `abandon` would end
        self.task: asyncio.Task[Any] | None = None  # the coroutine's task, until it is cancelled
        self.task_scope: TaskCancelScope | None = None  # the wait that this task is in
        # Several threads advance the state. Appending needs no lock, and cannot undo a later state.
        self._reached_states = [RunState.ACTIVE]

    @property
    def state(self) -> RunState:
        return max(self._reached_states)

    @property
    def is_abandoned(self) -> bool:
        return self.state >= RunState.ABANDONED

    @property
    def is_accepted_work(self) -> bool:
        """Whether a full store admits the writes of its function (requests/admission.py)."""
        return False

    @property
    def is_waiting(self) -> bool:
        """Whether the run's own thread or task is in a wait, and therefore not at work."""
        scope = self.cancel_scope
        return (scope is not None and scope.is_own) or self.task_scope is not None

    @property
    def can_finish(self) -> bool:
        """False once the run is abandoned, or is about to be. Its own wait can notice the loss of
        a shared lease before the renewer does."""
        return not (self.is_abandoned or self.leased.is_lost)

    def advance(self, state: RunState) -> None:
        self._reached_states.append(state)

    def enter(self) -> None:
        """Makes this the innermost run of the current thread or task."""
        self.thread_id, self.enclosing = threading.get_ident(), CALLING.get()
        CALLING.set((*self.enclosing, self))

    def abandon(self) -> None:
        """Ends the wait of the run's thread, if there is one. Never blocks."""
        self.advance(RunState.ABANDONED)
        if (scope := self.cancel_scope) is not None:
            scope.driver.wake()

    def cancellation(self) -> WaitCancelled:
        if reason := self.leased.lease.lost_reason or self.leased.lost_reason:
            return WaitCancelled(f"the run lost its lease during a wait: {reason}")
        return WaitCancelled("the run was stopped or exceeded its time limit during a wait")


class CancelScope:
    """Surrounds one wait of a thread, with all its retries. The thread blocks in `driver`.

    Inside the scope, `block` and `check_wait` raise WaitCancelled once the thread's run can no
    longer finish. Outside a scope, they never do. Scopes can be nested.
    """

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        run = _run_of_this_thread()
        self._run = run if run is not None and run.can_finish else None
        self._outer = None if run is None else run.cancel_scope
        # False if another task of the run's coroutine blocks the thread.
        self.is_own = run is not None and (run.task is None or _is_current(run.task))

    async def __aenter__(self) -> None:
        if self._run is not None:
            self._run.cancel_scope = self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self._run is not None:
            self._run.cancel_scope = self._outer
            if error is None or isinstance(error, Exception):
                _cancel_unless_it_can_finish(self._run)


class TaskCancelScope:
    """Surrounds one wait of a task. The cancellation of the run's task ends that wait, and respects
    `asyncio.shield`. This scope only records the wait, and keeps its result or its error from
    arriving before the cancellation."""

    def __init__(self) -> None:
        run = _innermost_run()
        self._run = run if run is not None and run.can_finish else None

    async def __aenter__(self) -> None:
        if self._run is not None and _is_current(self._run.task):
            self._run.task_scope = self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self._run is None:
            return
        if is_own := self._run.task_scope is self:
            self._run.task_scope = None
        would_continue = is_own if error is None else isinstance(error, Exception)
        if would_continue and not self._run.can_finish:
            self._run.abandon()
            await asyncio.sleep(0)  # lets the event loop deliver the cancellation


def block(driver: Driver, is_done: Predicate, deadline: float) -> bool:
    """Works like `Driver.wait`, but inside a CancelScope also ends when the run is abandoned."""
    if (run := _run_in_scope()) is None:
        return driver.wait(is_done, deadline)
    is_in_time = driver.wait(lambda: run.is_abandoned or is_done(), deadline)
    check_wait()
    return is_in_time


def check_wait() -> None:
    """Raises WaitCancelled if this thread is in a CancelScope whose run can no longer finish.

    A cancellation does not interrupt a request. A wait therefore calls this after its last request,
    before it hands a lock, a permit or a message to the application.
    """
    if (run := _run_in_scope()) is not None:
        _cancel_unless_it_can_finish(run)


def check_not_cancelled() -> None:
    """Raises WaitCancelled if the function of the current run has ignored its cancellation."""
    if (run := _innermost_run()) and run.state is RunState.CANCELLED:
        raise run.cancellation()


def cancel_own_run() -> None:
    """Cancels the current run and raises WaitCancelled, if this is the run's own thread or task."""
    run = _run_of_this_thread()
    if run is not None and (run.task is None or _is_current(run.task)):
        run.abandon()
        _cancel_unless_it_can_finish(run)


def _cancel_unless_it_can_finish(run: Cancellable) -> None:
    if not run.can_finish:
        run.abandon()
        run.advance(RunState.CANCELLED)
        if _is_current(run.task):
            run.task = None  # a second cancellation would interrupt its cleanup code
        raise run.cancellation()


def _is_current(task: asyncio.Task[Any] | None) -> bool:
    return task is not None and task is asyncio.current_task(task.get_loop())


def _innermost_run() -> Cancellable | None:
    runs = CALLING.get()
    return runs[-1] if runs else None


def _run_of_this_thread() -> Cancellable | None:
    run = _innermost_run()
    return run if run is not None and run.thread_id == threading.get_ident() else None


def _run_in_scope() -> Cancellable | None:
    run = _run_of_this_thread()
    return run if run is not None and run.cancel_scope is not None else None
