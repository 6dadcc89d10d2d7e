"""`once`: one process runs a function, and the others wait until it has succeeded."""

import asyncio
import contextvars
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from metastore.activity.jobs import OK, ONCE, Record, Run
from metastore.client.arguments import to_name, to_timeout
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    TimedOut,
    Unavailable,
)
from metastore.client.hooks.events import Attempt
from metastore.client.jobs.job_call import JobCall
from metastore.client.jobs.record import Election, StoredRecord, result_of
from metastore.client.jobs.schedule import to_datetime
from metastore.client.jobs.tick import make_tick
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.cancellation import RunState, cancel_own_run
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process.process_bound import check_process
from metastore.client.recipes.backend import HasBackend, wall_ms
from metastore.client.recipes.leader import start_task, wait_despite_cancellation
from metastore.client.recipes.wait import Wait
from metastore.client.recipes.waiter import REQUEST_S_MIN
from metastore.client.runs.calls import Call, Outcome
from metastore.client.runs.dispatcher import LOG, RETRY_S
from metastore.client.runs.execution import run_here, start_call
from metastore.client.runs.function import Function
from metastore.client.runs.owner import RunOwner, run_owners
from metastore.client.runs.shutdown import end_runs_before_executors, owners_of
from metastore.client.runs.threads import Threads


class Once(RunOwner):
    """One call of `once` of the threaded client. All of it happens in the calling thread.

    A shutdown sees it only while it leads, because a caller that waits has no run to finish.
    """

    stops_last = True

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        function: Callable[..., object],
        ttl_s: int | timedelta,
        timeout_s: float | timedelta | None,
    ) -> None:
        timeout_s = to_timeout(timeout_s)
        self._backend = client._make_backend()
        self._election = Election(client, ONCE + to_name(name), ttl_s)
        self._stored = StoredRecord(self._backend, ONCE, name)
        super().__init__(self._backend.renewer, os.fsdecode(to_name(name)))
        self._thread = threading.current_thread()
        self.is_daemon = self._thread.daemon
        self._is_stopped = False
        self._function = Function(function)
        self._name = name
        self._timeout_s = timeout_s
        self._deadline = self._backend.deadline(timeout_s)
        self._has_warned = False
        self._run: Run | None = None  # set once this object has run the function successfully

    async def ensure(self) -> bool:
        """Returns when the job is done: True if this call has done it."""
        await self._retry(self._load)
        while not self._stored.record.is_done:
            try:
                with suppress(_Replaced):
                    if (leased := await self._win()) is not None:
                        self._join_runs()
                        await self._work(leased)
            finally:
                try:
                    await self._election.resign()
                finally:
                    self.end()
        return self._run is not None and self._run.is_same(self._stored.record.last)

    # For a shutdown

    def _join_runs(self) -> None:
        self.is_busy, self._election.call = True, None
        if self.renewer.environment.has_threads:
            end_runs_before_executors()
            self.declare()

    @property
    def calls(self) -> list[Call]:
        return [] if (call := self._election.call) is None else [call]

    @property
    def is_calling_here(self) -> bool:
        # A signal handler can also interrupt this thread before or after the function.
        return self._thread is threading.current_thread() or super().is_calling_here

    def stop(self) -> None:
        """Lets a function that has not begun still begin, because the client is still open."""
        self._is_stopped = True
        for call in self.calls:
            if call.has_begun:
                call.interrupt()

    def _make_tick(self, run: Run, token: int, call: Call, stop: object) -> object:
        if self._is_stopped:  # read after `has_begun` is set; `stop` does it in the other order
            self.stop()
        time = to_datetime(run.tick_ms)
        return make_tick(time, lambda: iter([time]), token, run.attempt, call, stop)

    # The steps of `ensure`

    async def _load(self) -> None:
        left_s = max(REQUEST_S_MIN, self._deadline - self._backend.now())
        await self._stored.load(min(left_s, self.renewer.timeout_s))

    async def _win(self) -> LeasedKey | None:
        """Returns None if the job was completed while this caller was held back at the gate."""
        wait = self._election.new_wait(self._deadline)
        campaign = partial(self._campaign, wait)
        try:
            has_won = await wait.run(partial(self._retry, campaign))
        except Unavailable:
            self.renewer.check_open()  # a close raises the same error at the gate as behind it
            raise
        if self._stored.record.is_done:
            return None
        if not has_won:
            text = f"{self._name!r} did not complete within {self._timeout_s:g} s"
            raise TimedOut(f"{text}; another caller is running it")
        return self._election._held

    async def _campaign(self, wait: Wait) -> bool:
        """Returns whether this caller leads. It does not campaign for a job that is done."""
        if wait.was_held_back:
            await self._load()
        if self._stored.record.is_done:
            return False
        return await self._election.win(b"", self._deadline) is not None

    async def _work(self, leased: LeasedKey) -> None:
        """Calls the function, unless the job is done. Raises the exception of the function."""
        await self._retry(self._load)  # the previous leader may have completed the job
        if (run := await self._claim(leased)) is None:
            return
        argument = partial(self._make_tick, run, self._stored.revision)
        attempt = partial(Attempt, kind="once", name=self.name, number=run.attempt)
        call = self._election.call = JobCall(
            self._function, argument, leased, attempt, self.renewer, self._stored.key, run
        )
        # Check again, because a `close` before the assignment above could not interrupt the call.
        self.renewer.check_open()
        process_id = os.getpid()
        cancellation = await self._make(call)
        check_process(process_id)  # raises if the function forked and returned in the child
        failure = call.take_failure()
        outcome = call.outcome(failure)
        result = result_of(run, call, outcome, failure)
        match outcome:
            case Outcome.NOT_BEGUN:  # its lease is lost, so the caller campaigns again
                failure = None
            case Outcome.SUCCEEDED if cancellation is None:
                self._run = run
                await self._retry(partial(self._store, result), at_least_while=leased)
            case Outcome.SUCCEEDED:
                cancellation = await self._store_once(result) or cancellation
            case Outcome.GAVE_UP | Outcome.DISRUPTED:
                if leased.is_lost:  # the caller campaigns again
                    failure = None
                cancellation = await self._store_once(result) or cancellation
            case _:
                cancellation = await self._store_once(result) or cancellation
                if cancellation is not None:  # the caller gets only its cancellation
                    call.log(LOG.error, "job failed: name=%r", self._name, exc_info=failure)
        if cancellation is not None:
            raise cancellation
        if failure is not None:
            if self._is_stopped and call.stop.is_requested:
                self._pass_stop_on(call, failure)
            raise failure

    async def _store_once(self, result: Run) -> BaseException | None:
        """Tries only once, so that the caller's exception is not delayed. Returns the cancellation
        of the caller, if there was one meanwhile."""
        try:
            await self._store(result)
        except MetastoreError:
            pass
        except asyncio.CancelledError as error:
            return error
        return None

    @property
    def _may_have_unknown_caller(self) -> bool:
        """A thread of a pool does not show which run it works for."""
        return self._thread is not threading.main_thread()

    def _pass_stop_on(self, call: Call, failure: BaseException) -> None:
        """Keeps a run that has called this `once` from succeeding, even if it swallows the failure.

        If an unknown run may be waiting for it, all jobs and consumers that are still running count
        as having given up; they have no time left anyway."""
        owners = owners_of([self.renewer])
        callers = [one for owner in run_owners() for one in owner.calls if one in call.enclosing]
        is_nested = bool(callers)
        if not is_nested and self._may_have_unknown_caller:
            callers = [one for owner in owners if not owner.stops_last for one in owner.calls]
        for other in callers:
            other.stop.was_seen = True
        if call.state is RunState.CANCELLED and is_nested:
            cancel_own_run()
        elif call.state is RunState.CANCELLED:  # in a wait; nobody has cancelled the caller
            raise ClientClosed("the client was closed while the function was waiting") from failure

    async def _claim(self, leased: LeasedKey) -> Run | None:
        """Returns the run that may begin, or None if the job is done."""
        before = self._stored.record.current or self._stored.record.last
        run = self._stored.new_run(wall_ms(self._backend), before.attempt + 1 if before else 1)

        def claim(record: Record) -> Record | None:
            if _has_succeeded(record):
                # A late success can leave another process's unfinished run behind, so clear it.
                return replace(record, current=None) if record.current else None
            own = {"writer": leased.revision, "function": self._function.origin}
            return replace(record, current=run, runs_count=run.number, **own)

        # An application can make any number of these records, so the quota applies to them.
        await self._retry(partial(self._stored.update, claim, leader=leased, is_exempt=False))
        return run if run.is_same(self._stored.record.current) else None

    async def _make(self, call: Call) -> BaseException | None:
        """Makes the call. Returns the cancellation of the caller, if there was one."""
        run_here(call)
        return None

    async def _store(self, result: Run) -> None:
        await self._stored.update(partial(_with_result, result), ended=result)

    async def _retry[T](
        self, request: Callable[[], Awaitable[T]], at_least_while: LeasedKey | None = None
    ) -> T:
        """Repeats a request during an outage, and raises TimedOut at the deadline.

        Raises _Replaced after a lost lease, which makes `ensure` start over. A request that stores
        a success is repeated `at_least_while` the key of its run is not lost.
        """
        while True:
            try:
                return await request()
            except (LeaseLost, Unavailable, OutcomeUnknown) as error:
                self.renewer.check_open()
                is_extended = at_least_while is not None and not at_least_while.is_lost
                if self._backend.now() >= self._deadline and not is_extended:
                    text = f"{self._name!r} did not complete within {self._timeout_s:g} s: {error}"
                    if at_least_while is not None:
                        text += "; the function has returned, but may run again"
                    raise TimedOut(text) from error
                if not self._has_warned:
                    self._has_warned = True
                    LOG.warning(
                        "job is waiting for the cluster: name=%r error=%s", self._name, error
                    )
                await self._backend.sleep(RETRY_S)
                if isinstance(error, LeaseLost):
                    raise _Replaced from None


class AsyncOnce(Once):
    """One call of `once` of the asyncio client. A regular function runs in a thread."""

    @property
    def is_calling_here(self) -> bool:
        """Other tasks of the caller's thread can wait for the run."""
        return any(call.is_calling_here for call in self.calls)

    @property
    def _may_have_unknown_caller(self) -> bool:
        """A task does not show who awaits it."""
        return True

    async def _make(self, call: Call) -> BaseException | None:
        loop, finished, cancellation = asyncio.get_running_loop(), AsyncSignal(), None

        def report() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(finished.set)

        call.sentinel = start_task(asyncio.Event().wait())
        try:
            start_call(call, Threads(), loop, contextvars.copy_context(), report)
            while not call.is_done:  # wait even after a cancellation, so that runs never overlap
                try:
                    await finished.wait()
                except asyncio.CancelledError as error:
                    cancellation = error
                    call.cancel_with_caller()
                finished.clear()
        finally:
            call.sentinel.cancel()
        return cancellation

    async def _store(self, result: Run) -> None:
        """Delays a cancellation until this attempt has ended, so that a success is not repeated."""
        storing = start_task(super()._store(result))
        cancellation = await wait_despite_cancellation(storing)
        try:
            storing.result()
        finally:
            if cancellation is not None:
                raise cancellation


class _Replaced(Exception):
    """This process has lost its position, and must take part in the election again."""


def _has_succeeded(record: Record) -> bool:
    return record.last is not None and record.last.outcome == OK


def _with_result(run: Run, record: Record) -> Record | None:
    """The first success counts, even if its process has lost its lease. If another process is
    running the function then, the job is done when this run has ended, too."""
    is_current, is_decided = run.is_same(record.current), _has_succeeded(record)
    if is_decided:
        return replace(record, current=None) if is_current else None
    if run.outcome == OK:
        return replace(record.with_result(run), last=run, consecutive_failures=0)
    return record.with_result(run) if is_current else None
