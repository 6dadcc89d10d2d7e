"""Ends the wait of a run that can no longer finish, so that the code behind it does not run late.

asyncio does this for a coroutine. This module does the same for a thread that waits for a lock, a
permit, a message or the like. The rules are:

* Only a wait in progress ends, so cleanup code can begin a new one.
* A wait belongs only to the innermost run. A `once` job inside a consumer's call has its own lease,
  and can finish even if that call cannot.
* Only the run's own thread is interrupted. Other threads may be shielded, or meant to outlive it.
* A run whose wait was ended has not succeeded, even if its function ignores that and returns.
"""

import asyncio
import threading
from contextvars import ContextVar

from metastore.client.connections.driver import Driver, Predicate
from metastore.client.leases.lease_state import LeasedKey

# The runs that the current thread or task is inside.
CALLING: ContextVar[tuple["Cancellable", ...]] = ContextVar("calling", default=())


class WaitCancelled(asyncio.CancelledError):
    """The run around a thread's wait can no longer finish.

    This is not an Exception, so that error handlers and retry loops let it pass.
    """


class Cancellable:
    """A run of an application's function. `leased` is the right of this process to make it."""

    def __init__(self, leased: LeasedKey) -> None:
        self.leased = leased
        self.thread_id: int | None = None
        self.is_abandoned = False  # whether it can no longer finish
        self.is_cut_short = False  # whether one of its waits was ended
        self.waits: set[Wait] = set()  # those in progress that began before it was abandoned
        self.blocked_in: Driver | None = None  # set if one of `waits` blocks its thread

    def enter(self) -> None:
        """Makes this the innermost run of the current thread or task."""
        self.thread_id = threading.get_ident()
        CALLING.set((*CALLING.get(), self))

    def abandon(self) -> None:
        """Ends the wait of the run's thread, if there is one. Never blocks."""
        self.is_abandoned = True
        if (driver := self.blocked_in) is not None:
            driver.wake()

    def cancellation(self) -> WaitCancelled:
        if reason := self.leased.lease.lost_reason or self.leased.lost_reason:
            return WaitCancelled(f"the run lost its lease during a wait: {reason}")
        return WaitCancelled("the run was stopped or exceeded its time limit during a wait")


class Wait:
    """Surrounds one wait of the application, with all its retries.

    A thread passes the driver in which it blocks. The wait of a task has no driver and is only
    recorded, because the cancellation of its task ends it, and must respect `asyncio.shield`.
    """

    def __init__(self, driver: Driver | None = None) -> None:
        self._driver = driver
        run = _innermost_run() if driver is None else _run_of_this_thread()
        # The function can notice a lost lease, and begin its cleanup, before it is abandoned.
        self._run = None if run is None or run.is_abandoned or run.leased.is_lost else run

    def __enter__(self) -> None:
        if self._run is not None:
            self._run.waits.add(self)
            if self._driver is not None:
                self._run.blocked_in = self._driver

    def __exit__(self, *_: object) -> None:
        if self._run is not None:
            if self._driver is not None:
                self._run.blocked_in = None
            self._run.waits.discard(self)


def check_wait() -> None:
    """Raises WaitCancelled if the current thread is in a Wait whose run has been abandoned."""
    if (run := _run_of_this_thread()) and run.blocked_in is not None and run.is_abandoned:
        run.is_cut_short = True
        raise run.cancellation()


def check_not_cut_short() -> None:
    """Raises WaitCancelled if the function of the current run has ignored that exception."""
    if (run := _innermost_run()) and run.is_cut_short:
        raise run.cancellation()


def block(driver: Driver, is_done: Predicate, deadline: float) -> bool:
    """Works like `Driver.wait`, but also ends the current thread's Wait if its run is abandoned."""
    if (run := _run_of_this_thread()) is None or run.blocked_in is None:
        return driver.wait(is_done, deadline)
    is_in_time = driver.wait(lambda: run.is_abandoned or is_done(), deadline)
    check_wait()
    return is_in_time


def _innermost_run() -> Cancellable | None:
    runs = CALLING.get()
    return runs[-1] if runs else None


def _run_of_this_thread() -> Cancellable | None:
    run = _innermost_run()
    return run if run is not None and run.thread_id == threading.get_ident() else None
