"""`every`: the processes of a job elect a leader, which runs all ticks until it resigns or fails.

The record contains the next tick and the clock of the job (schedule.py), so the next leader
continues where the last one has stopped.
"""

import asyncio
import atexit
import math
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta, tzinfo
from typing import Any, Self, TypeVar

from metastore.client.arguments import check_flag, check_timeout, to_name
from metastore.client.coroutine_runner import run
from metastore.client.errors import (
    ClientClosed,
    ClientMisused,
    InvalidRequest,
    MetastoreError,
    PermissionDenied,
)
from metastore.client.jobs.function import Function
from metastore.client.jobs.runner import EVERY, LOG, InLoop, InThread, Record, Run, Runner
from metastore.client.jobs.schedule import JobClock, to_schedule
from metastore.client.jobs.servers import start_in_workers, stop_in_future_reloader
from metastore.client.leases.keeper import RELEASE_S, Keeper
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.leader import AsyncLeadership, BaseLeadership, start_task

PAUSE_S_MAX = 10.0  # between two looks at the system clock
BACKOFF_S_MIN, BACKOFF_S_MAX = 1.0, 60.0  # after the cluster has refused a request
FINISH_S = 30.0  # the time for a run to end when its client or its program ends
QUIET_S = 0.5  # a longer wait for such a run is logged
POLL_INTERVAL_S = 0.01  # between two looks of `close` at a run that must end


class Scheduler(Runner):
    """This process as a candidate for one job of `every`."""

    is_busy = False  # from before the claim of a run until its result is stored

    def __init__(
        self,
        client: HasBackend,
        schedule: float | timedelta | str,
        given: Callable[..., object],
        name: str | None,
        timezone: str | tzinfo,
        at_most_once: bool,
        ttl_s: int,
    ) -> None:
        check_flag("at_most_once", at_most_once)
        self.schedule = to_schedule(schedule, timezone)
        function = Function(given)
        self.is_named = name is not None
        name = function.default_name() if name is None else name
        super().__init__(client, EVERY + to_name(name), function, ttl_s)
        self._name = self.name = os.fsdecode(name)
        self._zone = self.schedule.zone
        self._at_most_once = at_most_once
        self._backoff_s = BACKOFF_S_MIN

    @abstractmethod
    async def _pause(self, leadership: Any, seconds: float) -> None:
        """Waits for this time, or until `lost` is set."""

    async def lead_until_stopped(self) -> None:
        with suppress(ClientClosed):
            while True:
                await self._lead_or_back_off()

    async def _lead_or_back_off(self) -> None:
        try:
            await self.lead()
        except Exception as error:
            self._check_running()
            text = "a job cannot run, trying again in %g s name=%r: %s"
            if isinstance(error, PermissionDenied):
                text += "; permit its keys, or use client.namespace() with a permitted prefix"
            is_expected = isinstance(error, MetastoreError)
            LOG.error(text, self._backoff_s, self.name, error, exc_info=not is_expected)
            await self._backend.sleep(self._backoff_s)
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)

    async def _work(self, leadership: BaseLeadership[Any]) -> None:
        """Runs ticks until this process must stop leading, which raises LeaseLost."""
        entry = leadership._entry
        while True:
            clock = await self._take_over(leadership)
            self._backoff_s = BACKOFF_S_MIN
            try:
                while await self._turn(leadership, clock):
                    pass
            except BaseException as error:
                if not entry.is_lost and not isinstance(error, GeneratorExit):
                    last = replace(self._record, clock_ms=clock.read(), is_handed_over=True)
                    with suppress(MetastoreError):
                        await self._store(last, entry, timeout_s=RELEASE_S)
                raise
            finally:
                self.is_busy = False

    async def _take_over(self, leadership: BaseLeadership[Any]) -> JobClock:
        """Writes the record, so that the former leader can no longer change it."""
        while True:
            await self._persist(self._load, lambda _: leadership.check())
            record = self._record
            clock = JobClock(
                self._backend.now, self._keeper.environment.wall_time, self.schedule.slew
            )
            # A process that was already waiting is elected directly after the hand-over.
            has_waited = leadership.fencing_token < self._revision
            clock.take_over(record.clock_ms, is_current=record.is_handed_over and has_waited)
            now_ms, is_new = clock.read(), not record.schedule
            # After a change of the schedule, a tick of the old one runs only if it is overdue.
            if is_new or (record.schedule != self.schedule.text and record.next_tick_ms > now_ms):
                record = replace(record, next_tick_ms=self.schedule.after(now_ms))
            if record.current is not None and self._at_most_once:
                last = replace(record.current, outcome="interrupted")
                record = replace(record, current=None, last=last)
            record = replace(
                record,
                schedule=self.schedule.text,
                leading_since_ms=self._wall_ms(),
                clock_ms=now_ms,
                is_handed_over=False,
            )
            if await self._claim(leadership, record):
                return clock

    async def _claim(self, leadership: BaseLeadership[Any], record: Record) -> bool:
        entry = leadership._entry
        return await self._persist(lambda: self._store(record, entry), lambda _: leadership.check())

    async def _turn(self, leadership: BaseLeadership[Any], clock: JobClock) -> bool:
        """Runs the tick that is due, or waits. Returns False if the record was changed from
        outside."""
        self.is_busy = True  # before the check, because `stop` does the same in the other order
        leadership.check()
        self._check_running()
        record, now_ms = self._record, clock.read()
        following_ms = self.schedule.after(now_ms)
        # The stored tick is later only if the clock was far ahead, and has been corrected.
        due_ms = min(record.next_tick_ms, following_ms)
        if record.current is not None:  # an interrupted run
            run = self._new_run(record.current.tick_ms, record.current.attempt + 1)
        elif due_ms <= now_ms:  # one run stands for all ticks that were missed
            run = self._new_run(max(due_ms, self.schedule.latest(now_ms)), 1)
            due_ms = following_ms
        else:
            self.is_busy = False
            self._record = replace(record, next_tick_ms=due_ms)
            await self._pause(leadership, min(clock.seconds_until(due_ms), PAUSE_S_MAX))
            return True
        claim = replace(record, current=run, next_tick_ms=due_ms, clock_ms=now_ms)
        return await self._claim(leadership, claim) and await self._tick(leadership, run)

    async def _tick(self, leadership: BaseLeadership[Any], run: Run) -> bool:
        outcome, failure = await self._run(leadership, run)
        if outcome == "interrupted":
            LOG.warning("a run of a job was interrupted name=%r: %r", self.name, failure)
            return True  # the next turn ends the leadership
        if failure is not None:
            LOG.error("a job has failed name=%r", self.name, exc_info=failure)
        return await self._store_result(self._record, leadership._entry)

    def _check_may_retry(self, entry: LeaseEntry, error: Exception) -> None:
        if self._is_stopped or self._keeper.is_closing:
            entry.check()


class ThreadedScheduler(InThread, Scheduler):
    async def _pause(self, leadership: Any, seconds: float) -> None:
        leadership.lost.wait(seconds)


class AsyncScheduler(InLoop, Scheduler):
    async def _pause(self, leadership: AsyncLeadership, seconds: float) -> None:
        await leadership.lost.wait(seconds)


class BasePeriodicJob(ProcessBound, ABC):
    """The part that the handles of the threaded and the asyncio client share."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.name = scheduler.name
        """The name of the job."""

    @property
    def is_leader(self) -> bool:
        """Whether this process runs the ticks now."""
        return self._scheduler.is_leader

    @abstractmethod
    def _start(self) -> None: ...

    @abstractmethod
    def _has_ended(self) -> bool: ...

    def __repr__(self) -> str:
        scheduler = self._scheduler
        is_stopped = scheduler._is_stopped or self._has_ended()
        state = "stopped" if is_stopped else "leading" if self.is_leader else "waiting"
        return f"<PeriodicJob {self.name!r} {scheduler.schedule.text}, {state}>"


class PeriodicJob(BasePeriodicJob):
    """The result of `every`. The job runs even if the program drops this object. The end of a
    `with` block stops the job in this process, and so does the end of the client or the program."""

    _thread: threading.Thread | None = None

    def _start(self) -> None:
        if not self._scheduler._keeper.environment.has_threads:
            raise ClientMisused("a simulated cluster has no threads; use a LocalCluster")
        start_in_workers(self._start_thread)
        stop_in_future_reloader(_stop_without_waiting)

    def _start_thread(self) -> None:
        scheduler = self._scheduler
        scheduler.process_id = os.getpid()
        thread = threading.Thread(
            target=lambda: run(scheduler.lead_until_stopped()),
            name=f"metastore-job {self.name}",
            daemon=True,
        )
        thread.start()
        self._thread = thread

    def _has_ended(self) -> bool:
        return self._thread is not None and not self._thread.is_alive()

    def stop(self, timeout_s: float | None = None) -> bool:
        """Stops the job in this process, so that another process continues it.

        If the function is running, sets `stop` of its tick, and waits until it has returned. The
        function itself can call this method, too, which then returns False at once.

        Args:
            timeout_s: The seconds to wait. None means no limit.

        Returns:
            False if the function still runs. This process then keeps the job until the function
            returns.
        """
        check_timeout(timeout_s)
        if not self._scheduler.stop() or self._thread is None:
            return True
        if not self._scheduler.is_calling_here():
            self._thread.join(None if timeout_s == math.inf else timeout_s)
        return not self._thread.is_alive()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


class AsyncPeriodicJob(BasePeriodicJob):
    """The result of `every`, which runs in a task of its own; see the threaded PeriodicJob."""

    def _start(self) -> None:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            raise ClientMisused(
                "every() of the asyncio client needs a running event loop; call it in a "
                "coroutine, for example in the lifespan of the application"
            ) from None
        self._task = start_task(self._scheduler.lead_until_stopped())

    def _has_ended(self) -> bool:
        return self._task.done() or self._task.get_loop().is_closed()

    async def stop(self, timeout_s: float | None = None) -> bool:
        """Stops the job in this process, so that another process continues it.

        `metastore.PeriodicJob.stop` has the details.
        """
        check_timeout(timeout_s)
        if self._task.get_loop() is not asyncio.get_running_loop():
            return True  # the task belongs to a closed loop, or to the parent process
        if not self._scheduler.stop() and not self._scheduler.is_busy:
            self._task.cancel()
        if not self._scheduler.is_calling_here():
            await asyncio.wait((self._task,), timeout=timeout_s)
        return self._task.done()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


Handle = TypeVar("Handle", bound=BasePeriodicJob)

_JOBS: dict[BasePeriodicJob, None] = {}  # of all clients


def _jobs() -> list[BasePeriodicJob]:
    """Returns the jobs of this process that have not ended."""
    own = [job for job in list(_JOBS) if job._scheduler.process_id == os.getpid()]
    for job in own:
        if job._has_ended():
            _JOBS.pop(job, None)
    return [job for job in own if job in _JOBS]


def start(job: Handle) -> Handle:
    """Starts the job, or returns the same job if its client already has it. Raises InvalidRequest
    if the client has another job with this name."""
    new = job._scheduler
    new._keeper.check_open()
    for other in _jobs():
        old = other._scheduler
        if old._key != new._key or old._is_stopped or old._keeper.is_closing:
            continue
        if old._keeper is new._keeper and isinstance(other, type(job)):
            if old.function.is_same(new.function) and old.schedule.text == new.schedule.text:
                return other
            raise InvalidRequest(
                f"this client already has another job named {new.name!r}; give one of them a "
                'name of its own with name="…", or stop the first one'
            )
        # No error, because the other client can belong to another cluster.
        if not new.is_named and old.function.source != new.function.source:
            LOG.warning("two functions have one name, so only one will run name=%r", new.name)
    job._start()
    _JOBS[job] = None
    return job


def stop_jobs(keeper: Keeper | None, timeout_s: float | None) -> Iterator[float]:
    """Stops the jobs of a client, or of all clients. Yields the seconds that the caller must sleep,
    until their runs have ended. The client stays open meanwhile, because the functions use it."""
    own = [job._scheduler for job in _jobs() if keeper in (None, job._scheduler._keeper)]
    for scheduler in own:
        scheduler.stop()
    # A function that closes its client cannot wait for itself.
    awaited = [one for one in own if not one.is_calling_here()]
    started_at, limit_s = time.monotonic(), FINISH_S if timeout_s is None else timeout_s
    has_warned = False
    while busy := [one.name for one in awaited if one.is_busy]:
        if (waited_s := time.monotonic() - started_at) >= limit_s:
            return
        if waited_s >= QUIET_S and not has_warned:
            has_warned = True
            text = "waiting at most %g s for the runs of jobs; Ctrl-C ends the wait names=%r"
            LOG.warning(text, limit_s, busy)
        yield POLL_INTERVAL_S


def _stop_without_waiting() -> None:
    for job in _jobs():
        job._scheduler.stop()


@atexit.register  # runs before the hook of the keeper, which was registered earlier
def _finish_at_exit() -> None:
    for job in _jobs():
        if not isinstance(job, PeriodicJob):  # its event loop no longer runs
            _JOBS.pop(job)
    try:
        for pause_s in stop_jobs(None, None):
            time.sleep(pause_s)
    except KeyboardInterrupt:  # the runs count as interrupted, and the keepers do not wait for them
        for job in _jobs():
            with (keeper := job._scheduler._keeper).lock:
                keeper.stoppable.clear()
