"""Lets a test advance time for jobs and queues, and wait until their work is done."""

import math
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Self

from metastore import Client, ClientMisused, InvalidRequest, aio
from metastore.base import clock, redirection
from metastore.base.exception_groups import consists_of
from metastore.client.jobs.periodic import Scheduler
from metastore.client.jobs.schedule import Schedule, to_datetime
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.advancing import advance_messages, advance_values, delayed_messages
from metastore.client.queues.retries import Failure
from metastore.client.runs.calls import Call, Outcome
from metastore.client.runs.dispatcher import Dispatcher
from metastore.client.runs.execution import RUN_CONTEXTS
from metastore.client.runs.idleness import CALL_OBSERVERS
from metastore.testing.application import POLL_INTERVAL_S, running_loop_or_none
from metastore.testing.outboxes import Outbox, Outboxes
from metastore.testing.redirection import Redirection

# If one advance() call spans many scheduled times (ticks) of a job, the clock stops only at the
# last TICKS_MAX of them.
TICKS_MAX = 100
SILENCE_S_MAX = 60.0  # advance() times out if no run finishes for this long
# After so many exceptions, the first one is raised even if work is left, as with RetryAfter(0).
FAILURES_MAX = 100
RETRY_AFTER_HINT = "To let the message wait and run again, pass expected=metastore.RetryAfter."

type ExceptionTypes = type[BaseException] | tuple[type[BaseException], ...]


class Clock:
    """A fake clock for jobs. Inside the `with` block, time stands still until you call `advance`.

    Jobs and consumers declared at import time run only during `advance` and `drain`. The clock does
    not affect `time.time`, leases or time limits. In a coroutine, use `await
    asyncio.to_thread(clock.advance, 60)`, so that the event loop stays free for the runs.

    Args:
        start: The initial time, as a timezone-aware datetime. Defaults to now.

    Raises:
        ClientMisused: The test could reach a real store, or another clock is active.
    """

    def __init__(self, start: datetime | None = None) -> None:
        if start is not None and (not isinstance(start, datetime) or start.tzinfo is None):
            raise InvalidRequest(f"start must be a timezone-aware datetime, not {start!r}")
        self._now_ms = round(1000 * (time.time() if start is None else start.timestamp()))
        self._failures: deque[BaseException] = deque()  # that no `advance` has seen yet
        self._outboxes = Outboxes()
        self._runs_count = 0
        self._progress_at = 0.0
        self._stack: ExitStack | None = None

    def __repr__(self) -> str:
        return f"<Clock at {self.now.isoformat()}>"

    def __enter__(self) -> Self:
        if not isinstance(active := redirection.active, Redirection):
            raise ClientMisused(
                "a Clock would affect the jobs of a real store; use the pytest plugin, the "
                "Django test runner, or a Redirection (docs/python/testing.md)"
            )
        self._application = active.application
        if self._application.frozen_s is not None:
            raise ClientMisused("another Clock is in use; exit its `with` block first")
        with ExitStack() as stack:
            self._backend = stack.enter_context(Client(timeout_s=SILENCE_S_MAX))._make_backend()
            stack.callback(setattr, self._application, "frozen_s", None)
            self._set(self._now_ms)
            CALL_OBSERVERS.append(self._on_call_end)
            stack.callback(CALL_OBSERVERS.remove, self._on_call_end)
            RUN_CONTEXTS.append(self._outboxes)
            stack.callback(RUN_CONTEXTS.remove, self._outboxes)
            if "django.test" in sys.modules and sys.modules["django.conf"].settings.configured:
                from metastore.testing.django import SharedConnections

                RUN_CONTEXTS.append(shared := SharedConnections())
                stack.callback(RUN_CONTEXTS.remove, shared)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        stack, self._stack = self._stack, None
        if stack is not None:
            stack.close()

    @property
    def now(self) -> datetime:
        """The time that the jobs see, in UTC."""
        return to_datetime(self._now_ms)

    def add_outbox(self, outbox: Outbox, store: Client | aio.Client, engine: object) -> None:
        """Lets `advance` and `drain` send an outbox's messages, including those that runs add.

        `store` and `engine` are the arguments of `Outbox.flush`, whose errors both calls raise.
        """
        self._outboxes.add(outbox, store, engine)

    def advance(
        self, seconds: float | timedelta, *, raises: bool = True, expected: ExceptionTypes = ()
    ) -> list[BaseException]:
        """Advances the clock, and returns when jobs and consumers have done all work that became
        due.

        Ticks, delayed messages and retries are processed in chronological order. Messages expire,
        and the windows of unique names age. A job runs once for each of its last 100 ticks in the
        interval. Earlier ticks are missed, as in an outage: they cause one run each time the clock
        stops for another job or a message.

        Args:
            seconds: How far to advance, in seconds or as a timedelta.
            raises: If True, the first unexpected exception from a run is re-raised, and the clock
                stops at the time of that run. If False, every exception is expected.
            expected: An exception class such as RetryAfter, or a tuple of them. The clock continues
                after these exceptions, so that the retries run.

        Returns:
            The expected exceptions from the runs.

        Raises:
            TimeoutError: Work is pending, but no run has finished for 60 real seconds. A run that
                raises RetryAfter has not finished its message.
        """
        seconds = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
        if not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
            raise InvalidRequest(
                f"seconds must be a non-negative number or timedelta, not {seconds!r}"
            )
        failures = _Failures(self._failures, expected if raises else BaseException)
        start_ms, end_ms = self._now_ms, self._now_ms + round(seconds * 1000)
        first_visit_ms = cache(partial(_first_visit_ms, start_ms=start_ms, end_ms=end_ms))
        with self._running():
            self._settle(failures)
            while self._now_ms < end_ms and not failures.unexpected():
                self._step(int(min([end_ms, *self._due_ticks(first_visit_ms)])))
                self._settle(failures)
        if unexpected := failures.unexpected():
            if Failure.of(unexpected[0]).is_postponement:
                unexpected[0].add_note(RETRY_AFTER_HINT)
            raise unexpected[0]
        return failures.expected

    def drain(self, *, raises: bool = True, expected: ExceptionTypes = ()) -> list[BaseException]:
        """Waits until the consumers have processed all due messages, including any that they add.

        Equivalent to `advance(0)`, which documents the arguments and the result.
        """
        return self.advance(0, raises=raises, expected=expected)

    def _set(self, now_ms: int) -> None:
        self._now_ms = now_ms
        # Add half a millisecond, so that rounding down gives `now_ms` again.
        self._application.frozen_s = (now_ms + 0.5) / 1000

    def _on_call_end(self, call: Call, failure: BaseException | None) -> None:
        failed = (
            Outcome.FAILED,
            Outcome.FAILED_TRANSIENTLY,
            Outcome.FAILED_AFTER_STOP,
            Outcome.TIMED_OUT,
        )
        if call.outcome(failure) in failed and failure is not None:
            self._failures.append(failure)
        self._runs_count += 1
        # A postponement is not progress, because it can repeat forever.
        if failure is None or not Failure.of(failure).is_postponement:
            self._progress_at = clock.now()

    @contextmanager
    def _running(self) -> Iterator[None]:
        if self._stack is None:
            raise ClientMisused("a Clock works only inside its `with` block")
        loop = running_loop_or_none()
        if loop is not None and any(one.loop is loop for one in self._application.dispatchers()):
            raise ClientMisused(
                "advance() would block the event loop that the runs need; use `await "
                "asyncio.to_thread(clock.advance, …)`"
            )
        with self._application.held_running():
            yield

    def _due_ticks(self, first_visit_ms: Callable[..., int]) -> Iterator[float]:
        for one in self._application.dispatchers():
            if isinstance(one, Scheduler) and (due_ms := one.due_ms) > self._now_ms:
                yield max(due_ms, first_visit_ms(one.schedule))

    def _step(self, next_ms: int) -> None:
        """Goes to this time, or only to the next delayed message."""
        # The nodes keep the real time, so the messages move instead. They are read before the next
        # run can begin, whose messages must keep their whole delay.
        messages = run(delayed_messages(self._backend))
        real_ms = int(clock.real_time() * 1000)
        delays_ms = [one.due_ms - real_ms for one in messages if one.due_ms > real_ms]
        step_ms = min([next_ms - self._now_ms, *delays_ms])
        run(advance_values(self._backend, step_ms / 1000))
        self._set(self._now_ms + step_ms)
        run(advance_messages(self._backend, step_ms / 1000, messages))

    def _settle(self, failures: _Failures) -> None:
        """Waits for a round without runs, because any run can make work for the others."""
        count, self._progress_at = -1, clock.now()
        while count != self._runs_count and not failures.are_too_many:
            count = self._runs_count
            self._run_due_work(failures)
            if self._outboxes and not failures.are_too_many:
                self._outboxes.flush()
                self._run_due_work(failures)

    def _run_due_work(self, failures: _Failures) -> None:
        found = self._application.dispatchers()
        for one in found:
            refresh(one)
        while busy := [f"the {one.kind} {one.name!r}" for one in found if not is_idle(one)]:
            if failures.are_too_many:
                return
            if clock.now() > self._progress_at + SILENCE_S_MAX:
                raise TimeoutError(f"{', '.join(busy)} did not finish within {SILENCE_S_MAX:g} s")
            time.sleep(POLL_INTERVAL_S)


class _Failures:
    """Sorts the exceptions of runs, which other threads add to `arriving`, for one `advance`."""

    def __init__(self, arriving: deque[BaseException], expected: ExceptionTypes) -> None:
        self._kinds = expected if isinstance(expected, tuple) else (expected,)
        if not all(isinstance(one, type) and issubclass(one, BaseException) for one in self._kinds):
            raise InvalidRequest(
                f"expected must be an exception class or a tuple of them, not {expected!r}"
            )
        self._arriving = arriving
        self.expected: list[BaseException] = []
        self._unexpected: list[BaseException] = []

    def unexpected(self) -> list[BaseException]:
        while self._arriving:
            failure = self._arriving.popleft()
            is_expected = consists_of(failure, *self._kinds)
            (self.expected if is_expected else self._unexpected).append(failure)
        return self._unexpected

    @property
    def are_too_many(self) -> bool:
        return len(self.unexpected()) >= FAILURES_MAX


def refresh(dispatcher: Dispatcher) -> None:
    """Makes the dispatcher look at the store and the clock again."""
    dispatcher.idleness.refreshes += 1
    dispatcher.wake()


def is_idle(dispatcher: Dispatcher) -> bool:
    """Returns whether all work that was due at the last `refresh` has been done."""
    return dispatcher.has_ended or (
        dispatcher.idleness.has_found_no_work and not dispatcher.is_busy
    )


def _first_visit_ms(schedule: Schedule, start_ms: int, end_ms: int) -> int:
    """Returns the time from which on `advance` stops at each tick of this schedule."""
    tick_ms = end_ms + 1
    for _ in range(TICKS_MAX):
        if (tick_ms := schedule.latest(tick_ms - 1)) <= start_ms:
            break
    return tick_ms
