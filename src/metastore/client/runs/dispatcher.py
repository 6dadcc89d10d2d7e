"""The base class of periodic jobs and consumers, which both call a function repeatedly.

A subclass of Dispatcher decides when to call the function, and stores the results. The base class
starts the calls, abandons calls that exceed their time limit, logs errors, and stops when its
client is closed or the process exits.
"""

import asyncio
import contextvars
import math
import os
from abc import abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

from metastore.client.arguments import to_seconds, to_ttl
from metastore.client.errors import (
    ClientClosed,
    ClientMisused,
    InvalidRequest,
    MetastoreError,
    OutcomeUnknown,
    PermissionDenied,
    TimedOut,
    Unavailable,
)
from metastore.client.leases.background import pause
from metastore.client.process.callbacks import noop
from metastore.client.process.log import SafeLogger
from metastore.client.recipes.backend import Backend, HasBackend
from metastore.client.runs.calls import Call
from metastore.client.runs.execution import start_call
from metastore.client.runs.function import Function
from metastore.client.runs.idleness import Idleness, report_end
from metastore.client.runs.owner import RunOwner, run_owners
from metastore.client.runs.runner import Runner, RunnerBackend

# This logger has no handler, so Python prints its warnings if the application has not set up
# logging.
LOG = SafeLogger("metastore.jobs")
RETRY_S = 0.2  # retry delay after a transient failure, such as an outage or a lost lease
BACKOFF_S_MIN, BACKOFF_S_MAX = 1.0, 60.0  # bounds of the retry delay after `dispatch` has failed
# Threads cannot be killed, so timed-out calls can keep running. By default, a dispatcher starts no
# new calls while it has this many of them.
TIMED_OUT_MAX = 3


def dispatchers() -> list[Dispatcher]:
    """Returns the periodic jobs and consumers of this process that have not ended."""
    return [one for one in run_owners() if isinstance(one, Dispatcher)]


class Dispatcher(RunOwner):
    """One job or consumer in this process. Only the thread of the runner uses the coroutines and
    the methods for calls. Any thread can use the rest.

    Args:
        client: The client of the application.
        name: For messages.
        function: What to call.
        time_limit_s: The time limit of a call, or None.
        ttl_s: The time to live of its lease, which is also the time in which a call must begin.
        is_async: Whether coroutines run in the event loop that is running now.
    """

    kind: str  # the noun used in logs and errors, such as "job"
    backend: RunnerBackend  # set when the dispatcher starts
    timed_out_max = TIMED_OUT_MAX
    _sentinel: asyncio.Task[None] | None = None  # see Call.sentinel

    def __init__(
        self,
        client: HasBackend,
        name: str,
        function: Function,
        *,
        time_limit_s: float | timedelta | None,
        ttl_s: int | timedelta,
        is_async: bool,
    ) -> None:
        ttl_s, time_limit_s = to_ttl(ttl_s), to_seconds(time_limit_s)
        is_number = isinstance(time_limit_s, int | float) and not isinstance(time_limit_s, bool)
        if time_limit_s is not None and not (is_number and time_limit_s > 0):
            raise InvalidRequest(
                f"time_limit_s must be a positive number of seconds or None, not {time_limit_s!r}"
            )
        # Keeps the client from being garbage collected.
        self._client_backend = client._make_backend()
        super().__init__(self._client_backend.renewer, name)
        self.namespace = self._client_backend.namespace
        self.renewer.check_open()
        if not self.renewer.environment.has_threads:
            raise ClientMisused("a simulated cluster does not support threads; use a LocalCluster")
        self.function = function
        self.time_limit_s = math.inf if time_limit_s is None else time_limit_s
        self.ttl_s = ttl_s
        self.loop = _running_loop(self.kind) if is_async else None
        # A new thread has an empty context, and a new task a copy.
        self._context = contextvars.copy_context() if is_async else contextvars.Context()
        self.is_stopped = False
        self.idleness = Idleness()
        self._on_end: Callable[[], object] = noop
        self._runner: Runner | None = None
        self._is_woken = False
        # True while calls cannot start, because the event loop is blocked or thread creation
        # failed.
        self._is_blocked = False
        self._backoff_s = BACKOFF_S_MIN
        self._calls: dict[Call, float] = {}  # call -> when to warn that it is still running
        # So that a turn need not look at thousands of running calls, these two have the calls that
        # may be over, and the next two are lower bounds of the others' times.
        self._unbegun: dict[Call, None] = {}
        self._returned = deque[Call]()
        self._first_late_at = self._first_start = math.inf
        self._timed_out: list[Call] = []  # past their time limit, but perhaps still running

    @abstractmethod
    async def dispatch(self) -> None:
        """Makes calls while `can_begin`, and returns when all have ended. It is called again after
        its end or its error, unless the dispatcher is stopped."""

    # Start and end

    def call_at_end(self, function: Callable[[], object]) -> None:
        """`function` must not block."""
        self._on_end = function

    def stop_with(self, sentinel: asyncio.Task[None]) -> None:
        """Stops when this idle task ends. The calls learn from it that their loop is ending."""
        self._sentinel = sentinel
        sentinel.add_done_callback(lambda _: self.stop())

    def start(self) -> None:
        """Starts in this process, which can be a child of the one that has declared it."""
        if not self.is_stopped:
            self.process_id = os.getpid()
            runner = Runner.join(self.renewer)
            self.backend, self._runner = RunnerBackend(runner, self.namespace), runner
            runner.start(self._run)

    def stop(self) -> None:
        """Asks the calls to end, and begins no others. Does not wait."""
        if self.process_id != os.getpid() and self._runner is not None:
            return  # after a fork, the dispatcher runs only in the parent process
        self.is_stopped = True
        for call in self.calls:
            call.interrupt()
        if self._runner is None:
            self.end()
        else:
            self._runner.background.wake(self._run)

    @property
    def calls(self) -> list[Call]:
        return list(self._calls)

    @property
    def is_running(self) -> bool:
        """Whether it has been started in this process, and has not been stopped."""
        return self._runner is not None and not (self.is_stopped or self.has_ended)

    def has_store_of(self, other: Dispatcher | Backend) -> bool:
        return not {*self.renewer.driver.endpoints}.isdisjoint(other.renewer.driver.endpoints)

    async def _run(self) -> None:
        while not (self.is_stopped or self.renewer.is_closing):
            try:
                await self._wait_until_fit()
                if self.can_begin:
                    await self.dispatch()
            except ClientClosed:
                break
            except Exception as error:
                await self._back_off(error)
        # A call that outlasts `close` is abandoned only by the loss of its lease, because it can
        # then release nothing.
        if self._runner is not None:
            self._runner.leave()
        self.end()

    def end(self) -> None:
        self.is_stopped = True
        super().end()
        self._on_end()

    async def _back_off(self, error: Exception) -> None:
        if self.is_stopped or self.renewer.is_closing:
            return
        self.is_busy = bool(self._calls)
        self.idleness.mark_standing_by()
        text = "%s cannot run, retrying in %g s: name=%r error=%s"
        if isinstance(error, PermissionDenied):
            text += "; grant access to its keys, or use client.namespace() with a permitted prefix"
        details = not isinstance(error, MetastoreError) and error
        LOG.error(text, self.kind, self._backoff_s, self.name, error, exc_info=details)
        await self.rest(self._backoff_s)
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
        self.idleness.mark_not_idle()

    # Waiting

    def wake(self) -> None:
        """Ends `wait`, even if it has not begun. Never blocks."""
        if not self._is_woken and self._runner is not None:
            self._is_woken = True
            self._runner.background.wake(self._run)

    async def wait(self, deadline: float = math.inf) -> None:
        """Waits at most until the deadline. Returns earlier after `wake`, after an event of an open
        watch, and whenever `ended_calls` may have work. Raises ClientClosed."""
        self.renewer.check_open()
        if self._calls:
            begun_by = next((call.started_at + self.ttl_s for call in self._unbegun), math.inf)
            deadline = min(deadline, begun_by, self._next_check_at)
        if not self._is_woken:
            await pause(deadline)
        self._is_woken = False

    async def rest(self, seconds: float) -> None:
        """Waits for this time, or until the dispatcher is stopped."""
        deadline = self.renewer.now() + seconds
        while self.renewer.now() < deadline and not self.is_stopped:
            await pause(deadline)

    async def retry[T](
        self, request: Callable[[], Awaitable[T]], check: Callable[[], object] = noop
    ) -> T:
        """Repeats a request during an outage, until `check` raises an error."""
        has_warned = False
        while True:
            try:
                return await request()
            except (Unavailable, OutcomeUnknown) as error:
                check()
                self.renewer.check_open()
                if not has_warned:
                    has_warned = True
                    LOG.warning(
                        "%s is waiting for the cluster: name=%r error=%s",
                        self.kind,
                        self.name,
                        error,
                    )
                await self.backend.sleep(RETRY_S)

    # Calls

    @property
    def can_begin(self) -> bool:
        """False if this process must leave the work to others, for now or for good."""
        for call in [one for one in self._timed_out if one.is_done]:
            self._timed_out.remove(call)
            call.take_failure()  # frees the function's variables, such as a message that it took
        is_fit = not self._is_blocked and len(self._timed_out) < self.timed_out_max
        return is_fit and not (self.is_stopped or self.renewer.is_closing)

    @property
    def is_stalled(self) -> bool:
        """Whether hung calls or a blocked event loop keep it from beginning calls. Unlike
        `can_begin`, this changes nothing, so any thread can read it."""
        hung_count = sum(not call.is_done for call in self._timed_out.copy())
        return self._is_blocked or hung_count >= self.timed_out_max

    def begin(self, call: Call, late_after_s: float) -> None:
        """Begins a call, which `ended_calls` returns later. Without a time limit, a call that takes
        longer than `late_after_s` is logged once."""
        self._backoff_s = BACKOFF_S_MIN
        call.time_limit_s = self.time_limit_s
        call.sentinel = self._sentinel
        late_at = call.started_at + late_after_s if self.time_limit_s == math.inf else math.inf
        self._calls[call], self._unbegun[call] = late_at, None
        self._first_late_at = min(self._first_late_at, late_at)
        self._first_start = min(self._first_start, call.started_at)
        # Checked after the call is registered, because `stop` does it in the other order.
        if self.is_stopped:
            call.interrupt()
        self.admit(call)

    def admit(self, call: Call) -> None:
        """Decides when the call starts."""
        self.launch(call)

    def on_done(self, call: Call) -> None:
        """Runs in the thread or the event loop of a call that has just ended. Must not block."""
        if call in self._calls:  # not after its time limit
            self._returned.append(call)
        self.wake()

    def launch(self, call: Call) -> None:
        """Hands the call to a thread or to the event loop. Any thread can call this method."""

        def on_end() -> None:
            if call.is_done:  # otherwise, a task continues it
                self.on_done(call)

        try:
            if self._runner is not None:
                start_call(call, self._runner.threads, self.loop, self._context.copy(), on_end)
        except RuntimeError as error:
            call.interrupt()
            self.wake()
            if self.loop is not None and self.loop.is_closed():
                self.stop()
            else:
                self._give_way(f"cannot start a thread: {error}")

    def ended_calls(self) -> list[tuple[Call, BaseException | None]]:
        """Returns the calls that are over, each with its exception. A call that has exceeded its
        time limit has TimedOut, and is not `is_done`. One without `has_begun` is not an attempt."""
        now = self.renewer.now()
        ended: list[tuple[Call, BaseException | None]] = []
        is_check_due = now >= self._next_check_at
        for call in self._calls_to_check(is_check_due):
            if call.is_done:
                ended.append((call, call.take_failure()))
            elif self._maybe_withdraw(call, now):
                ended.append((call, None))
            elif call.has_begun and now - call.started_at >= self.time_limit_s + call.grace_s:
                ended.append((call, self._time_out(call)))
            elif now >= self._calls[call]:
                self._report_late(call, now)
        for call, failure in ended:
            del self._calls[call]
            self._unbegun.pop(call, None)
            report_end(call, failure)
        if is_check_due:
            starts = (one.started_at + one.grace_s if one.has_begun else now for one in self._calls)
            self._first_start = min(starts, default=math.inf)
            self._first_late_at = min(self._calls.values(), default=math.inf)
        return ended

    @property
    def _next_check_at(self) -> float:
        """No call becomes late or exceeds its time limit before this time."""
        return min(self._first_late_at, self._first_start + self.time_limit_s)

    def _calls_to_check(self, is_check_due: bool) -> list[Call]:
        self._unbegun = {call: None for call in self._unbegun if not call.has_begun}
        found = dict.fromkeys(self._returned.popleft() for _ in range(len(self._returned)))
        if is_check_due:
            return list(self._calls)
        return [call for call in found | self._unbegun if call in self._calls]

    def describe(self, call: Call) -> str:
        """Names a running call in the log."""
        return f"name={self.name!r}"

    def _maybe_withdraw(self, call: Call, now: float) -> bool:
        """Withdraws a call that has not begun and no longer should. Returns whether it did."""
        if call.is_stopped or call.leased.is_lost:
            return call.withdraw()
        age_s = now - call.started_at
        if age_s < self.ttl_s or not call.withdraw():
            return False
        self._give_way(
            f"a run has been waiting to start for {age_s:.3g} s; its event loop may be blocked"
        )
        return True

    def on_overdue(self, call: Call) -> None:
        """Runs once for a call that exceeds its time limit or, without one, becomes late."""

    def _report_late(self, call: Call, now: float) -> None:
        self._calls[call] = math.inf  # report each call only once
        age_s = now - call.started_at
        late = TimedOut(f"still running after {age_s:.0f} s; the traceback shows where")
        late = late.with_traceback(call.location.stack())
        text = "%s run is taking unusually long: %s; if it is hung, set time_limit_s"
        LOG.error(text, self.kind, self.describe(call), exc_info=late)
        self.on_overdue(call)

    def _time_out(self, call: Call) -> TimedOut:
        self._timed_out.append(call)
        self.on_overdue(call)
        return call.time_out(self.time_limit_s)

    def _give_way(self, reason: str) -> None:
        if not self._is_blocked:
            LOG.error(
                "leaving %s to other processes: name=%r reason=%s", self.kind, self.name, reason
            )
        self._is_blocked = True

    async def _wait_until_fit(self) -> None:
        """Waits until the event loop runs again and few enough calls hang, or until a stop."""

        def unblock() -> None:
            self._is_blocked = False
            self.wake()

        if self.can_begin:
            return
        await self.rest(BACKOFF_S_MIN)  # also gives just-cancelled calls time to finish
        if not self.can_begin and len(self._timed_out) >= self.timed_out_max:
            text = (
                "leaving %s to other processes: name=%r reason=%d runs are still running after "
                "their time_limit_s; call `check` regularly in the function, or restart the process"
            )
            LOG.error(text, self.kind, self.name, len(self._timed_out))
        if self.loop is None:
            unblock()
        else:
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(unblock)
        while not (self.can_begin or self.is_stopped or self.renewer.is_closing):
            if self.loop is not None and self.loop.is_closed():
                self.stop()
            await self.wait(self.renewer.now() + BACKOFF_S_MIN)


def _running_loop(kind: str) -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise ClientMisused(
            f"a {kind} of the asyncio client needs a running event loop; start it in a coroutine, "
            "for example in the application's lifespan handler"
        ) from None
