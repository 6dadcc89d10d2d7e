"""`every`: a job's processes elect a leader, which runs all ticks until it resigns or fails.

The job's record contains the last and the next tick, so a new leader continues where the previous
one stopped. Ticks follow the leader's system clock.
"""

import logging
import math
import operator
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta, tzinfo
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from msgspec.structs import replace

from metastore.activity.jobs import AHEAD_MS_MAX, EVERY, FAILED, INTERRUPTED, OK, Record, Run
from metastore.client.arguments import NOT_GIVEN, check_flag, to_name
from metastore.client.errors import (
    Compacted,
    InvalidRequest,
    LeaseLost,
)
from metastore.client.hooks.events import Attempt
from metastore.client.jobs.job_call import TickCall
from metastore.client.jobs.record import Election, StoredRecord, result_of
from metastore.client.jobs.schedule import Schedule, times_between, to_datetime, to_schedule
from metastore.client.jobs.tick import make_tick
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.recipes.backend import Backend, HasBackend, wall_ms
from metastore.client.runs import signals
from metastore.client.runs.calls import Call, Outcome
from metastore.client.runs.dispatcher import LOG, RETRY_S, Dispatcher
from metastore.client.runs.function import Function
from metastore.client.runs.handles import AsyncHandle, BaseHandle, Handle
from metastore.client.runs.runner import RunnerWatch
from metastore.client.runs.servers import declare_again

ATTEMPTS_MIN = 3  # an interrupted tick gets this many attempts, even if the next one is due
# It gets more until then, because a rolling deployment can stop each leader in turn. Only a leader
# that outlives the delay makes an attempt, so the doubling keeps any deployment below this number.
ATTEMPTS_MAX = 10
REPEAT_DELAY_S = 1.0  # delay before the second attempt; doubles for each further attempt
SIGNAL_LAG_S = 0.25  # a run can notice the effects of a signal before the main thread handles it
PAUSE_S_MAX = 10.0  # longest sleep before the system clock is checked again
AHEAD_MS_LOGGED = 1000
# A run is very late if it delays the next tick or takes an hour, unless that is usual for its job.
LATE_MS_MIN, LATE_MS_MAX, LATE_FACTOR = 10_000, 3_600_000, 3
NO_RESULT = "the process exited or lost its lease without reporting a result"


class Scheduler(Dispatcher):
    """This process as a candidate for one job of `every`. Dispatcher describes the options."""

    kind = "job"
    _election: Election | None = None
    same_name: _JobsOfName  # keeps this job's entry in _JOBS alive
    due_ms: float = math.inf  # when the next run is due; updated only while this process leads

    def __init__(
        self,
        client: HasBackend,
        schedule: Schedule,
        given: Callable[..., object],
        *,
        name: str | None,
        at_most_once: bool,
        **options: Any,
    ) -> None:
        check_flag("at_most_once", at_most_once)
        function = Function(given)
        self._short_name = to_name(function.default_name() if name is None else name)
        super().__init__(client, os.fsdecode(self._short_name), function, **options)
        self.key = self.namespace.whole_key(EVERY + self._short_name, "name")
        self.schedule = schedule
        self.settings = (schedule.text, at_most_once, self.time_limit_s, self.ttl_s, self.loop)
        self._at_most_once = at_most_once
        # Other functions with this job's name that have been logged already.
        self._other_origins: set[str] = set()
        self._logged_tick_ms = 0  # avoids repeating the clock warning for the same tick
        self._repeat: tuple[Run, float] | None = None  # an interrupted run, and when to retry it

    @property
    def is_leader(self) -> bool:
        return self._election is not None and self._election.is_leader

    async def dispatch(self) -> None:
        election = self._election = Election(self.backend, EVERY + self._short_name, self.ttl_s)
        election.on_loss, election.before_waiting = self.wake, self._meet_leader
        election.check_running = self._check_running
        self._stored = StoredRecord(self.backend, EVERY, self._short_name)
        try:
            win = partial(election.win, self.function.origin.encode(errors="replace"))
            if leased := await self.retry(win, self._check_running):
                leased.protects_work = False
                self.idleness.mark_not_idle()
                while self.can_begin:
                    with suppress(Compacted):
                        await self._lead(election, leased)
        except LeaseLost:
            await election.resign()
            await self.rest(RETRY_S)
        except Exception:
            await election.resign()
            raise
        else:
            await election.resign()

    def _check_running(self, leased: LeasedKey | None = None) -> None:
        if leased is not None:
            leased.check()
        if self.is_stopped:
            raise LeaseLost(leased.lease.id if leased else 0, "the job was stopped")

    async def _meet_leader(self, key: bytes) -> None:
        for item in await self.backend.range(key, b""):
            self._compare_origin(item.value.decode(errors="replace"), logging.ERROR)
        self.idleness.mark_standing_by()

    def _compare_origin(self, origin: str, level: int) -> None:
        if origin and not self.function.has_origin(origin) and origin not in self._other_origins:
            self._other_origins.add(origin)
            text = (
                "job %r is %s in this process but %s in another, and only one of them will run; "
                'unless the function was moved, pass a unique name="…" for one of them'
            )
            LOG.log(level, text, self.name, self.function.origin, origin)

    async def _lead(self, election: Election, leased: LeasedKey) -> None:
        """Runs ticks until this process must stop leading."""
        stored, check = self._stored, partial(self._check_running, leased)
        loaded_at = await self.retry(stored.load, check)
        refreshes = -1
        async with self.backend.watch(stored.key, b"", loaded_at + 1) as watch:
            while self.can_begin:
                leased.check()
                if _newest_revision(watch) > max(stored.revision, loaded_at) or (
                    0 <= refreshes < self.idleness.refreshes
                ):
                    refreshes = self.idleness.refreshes
                    loaded_at = await self.retry(stored.load, check)
                    continue
                refreshes = self.idleness.refreshes
                if pause_s := await self._step(election, leased):
                    if self._repeat:
                        self.idleness.mark_not_idle()
                    else:
                        self.idleness.mark_idle(refreshes)
                    await self.wait(self.renewer.now() + min(pause_s, PAUSE_S_MAX))

    async def _step(self, election: Election, leased: LeasedKey) -> float:
        """Takes one step, or returns the seconds until the next one is due."""
        record, now_ms = self._stored.record, wall_ms(self.backend)
        self.due_ms = self._next_tick_ms(now_ms)
        interrupted = record.interrupted
        if record.is_paused and interrupted and interrupted.tick_ms == record.last_tick_ms:
            # A paused job retries manually requested runs, but not scheduled ones.
            interrupted = None
        self._repeat = self._repeat if interrupted else None
        if record.writer != leased.revision:
            await self._update(leased, partial(self._taken_over, leased, now_ms))
            self._compare_origin(record.function, logging.WARNING)  # its process may be gone
        elif record.resumed_ms:
            await self._store_next_tick(leased, record, now_ms)
        elif record.current is not None:
            await self._store_interruption(leased, replace(record.current, error=NO_RESULT))
        elif interrupted is not None:
            if (pause_s := self._pause_before_repeat_s(interrupted, now_ms)) > 0:
                return pause_s
            await self._tick(election, leased, interrupted.tick_ms, interrupted.attempt + 1)
        elif self.due_ms <= now_ms:  # all missed ticks are coalesced into one run
            tick_ms = max(int(self.due_ms), self.schedule.latest(now_ms))
            ticks = {"last_tick_ms": tick_ms, "next_tick_ms": self.schedule.after(now_ms)}
            await self._tick(election, leased, tick_ms, 1, is_requested=False, **ticks)
        elif record.is_requested:
            tick_ms = now_ms + (now_ms == record.settled_tick_ms)
            await self._tick(election, leased, tick_ms, 1, is_requested=False)
        elif not record.is_paused and record.next_tick_ms != self.due_ms:
            await self._store_next_tick(leased, record, now_ms)
        else:
            self._report_clock(record, now_ms)
            return (self.due_ms - now_ms) / 1000
        return 0

    async def _store_next_tick(self, leased: LeasedKey, record: Record, now_ms: int) -> None:
        changed = replace(record, next_tick_ms=self._due_ms(record, now_ms), resumed_ms=0)
        await self._update(leased, lambda found: changed if found == record else None)

    def _next_tick_ms(self, now_ms: int) -> float:
        record = self._stored.record
        return math.inf if record.is_paused else self._due_ms(record, now_ms)

    def _due_ms(self, record: Record, now_ms: int) -> int:
        """Returns the next tick. It is in the past if ticks were missed."""
        due_ms, stored_ms = self.schedule.after(now_ms), record.next_tick_ms
        if record.resumed_ms:
            stored_ms = self.schedule.after(min(record.resumed_ms, now_ms))
        # Ignore a later stored time, which comes from a clock that was ahead.
        if 0 < stored_ms < due_ms:
            due_ms = stored_ms
        if due_ms <= record.last_tick_ms <= now_ms + AHEAD_MS_MAX:
            due_ms = self.schedule.after(record.last_tick_ms)
        return due_ms

    def _report_clock(self, record: Record, now_ms: int) -> None:
        ahead_ms = record.last_tick_ms - now_ms
        if ahead_ms > AHEAD_MS_LOGGED and record.last_tick_ms != self._logged_tick_ms:
            self._logged_tick_ms = record.last_tick_ms
            effect = (
                "waiting for the clock to catch up"
                if ahead_ms <= AHEAD_MS_MAX
                else "ignoring that tick"
            )
            text = "clock is %.0f s behind the job's last tick, %s: name=%r"
            LOG.warning(text, ahead_ms / 1000, effect, self.name)

    def _pause_before_repeat_s(self, run: Run, now_ms: int) -> float:
        """Returns the seconds until the next attempt. Only the first, short delays may keep other
        runs, or the test clock, waiting."""
        if self._repeat is None or not run.is_same(self._repeat[0]):
            delay_s = REPEAT_DELAY_S * 2 ** (min(run.attempt, ATTEMPTS_MAX) - 1)
            self._repeat = (run, self.renewer.now() + delay_s)
        pause_s = self._repeat[1] - self.renewer.now()
        if run.attempt < ATTEMPTS_MIN:
            return pause_s
        if self._stored.record.is_requested or self.idleness.has_test_clock:
            return 0
        return min(pause_s, (self.due_ms - now_ms) / 1000)

    def _taken_over(self, leased: LeasedKey, now_ms: int, record: Record) -> Record:
        # After a change of the schedule, a tick of the old one runs only if it is overdue.
        is_kept = record.schedule == self.schedule.text or record.next_tick_ms <= now_ms
        record = replace(record, next_tick_ms=record.next_tick_ms if is_kept else 0)
        due_ms = self._due_ms(record, now_ms)
        return replace(
            record,
            covered_ms=_covered_ms(record, min(now_ms, due_ms - 1)),
            writer=leased.revision,
            function=self.function.origin,
            schedule=self.schedule.text,
            leading_since_ms=now_ms,
            next_tick_ms=due_ms,
        )

    async def _update(self, leased: LeasedKey, change: Callable[[Record], Record | None]) -> bool:
        update = partial(self._stored.update, change, leader=leased)
        # After a stop, a claim must still get its reply, or its tick counts as interrupted.
        check = leased.check if self.is_busy else partial(self._check_running, leased)
        return await self.retry(update, check)

    async def _tick(
        self, election: Election, leased: LeasedKey, tick_ms: int, attempt: int, **changes: Any
    ) -> None:
        """Claims a run together with the `changes` of the record, makes it, and stores its end."""
        before = self._stored.record
        run = self._stored.new_run(tick_ms, attempt)
        run = replace(run, late_after_ms=self._late_after_ms(before, run.started_ms))

        def claim(record: Record) -> Record | None:
            if record == before:
                return replace(record, current=run, runs_count=run.number, **changes)
            # An earlier attempt may have stored this run, and its reply was lost.
            return record if run.is_same(record.current) else None

        def give_back(record: Record) -> Record | None:
            undone = {name: getattr(before, name) for name in changes}
            return replace(record, current=None, **undone) if run.is_same(record.current) else None

        # Set before the look at `can_begin`, because `close` does the same in the other order.
        self.is_busy = leased.protects_work = True
        try:
            if self.can_begin and await self._update(leased, claim):
                call, failure = await self._call(election, leased, run)
                has_failed = call.outcome(failure) in (Outcome.FAILED, Outcome.FAILED_AFTER_STOP)
                if has_failed and signals.is_catching():
                    await self.rest(SIGNAL_LAG_S)
                outcome = call.outcome(failure)
                result = result_of(run, call, outcome, failure)
                match outcome:
                    case Outcome.NOT_BEGUN:
                        await self._store_end(leased, give_back, None)
                    case Outcome.GAVE_UP | Outcome.DISRUPTED:
                        await self._store_interruption(leased, result, call)
                    case Outcome.FAILED_TRANSIENTLY:
                        await self._store_interruption(leased, result, call, failure)
                    case _:
                        await self._store_result(leased, result, call, failure)
        finally:
            self.is_busy = False
            leased.protects_work = election.call is not None  # a call can outlast `close`
            leased.unprotect()

    def _late_after_ms(self, record: Record, now_ms: int) -> int:
        if self.time_limit_s != math.inf:
            return round(self.time_limit_s * 1000)
        until_next_ms = min(self.schedule.after(now_ms) - now_ms, LATE_MS_MAX)
        return max(LATE_MS_MIN, LATE_FACTOR * record.usual_ms, until_next_ms)

    async def _call(
        self, election: Election, leased: LeasedKey, run: Run
    ) -> tuple[Call, BaseException | None]:
        time = to_datetime(run.tick_ms, self.schedule.zone)
        # A run covers its own tick, even if the clock has gone back or the record was removed.
        covered_ms = min(self._stored.record.covered_ms or run.tick_ms, run.tick_ms - 1)
        times = partial(times_between, self.schedule, covered_ms, run.tick_ms)
        argument = partial(make_tick, time, times, self._stored.revision, run.attempt)
        attempt = partial(Attempt, kind="job", name=self.name, number=run.attempt)
        election.call = TickCall(self, argument, leased, attempt, self.key, run)
        self.begin(election.call, (run.late_after_ms or 0) / 1000)
        while not (ended := self.ended_calls()):
            await self.wait()
        election.call = None
        return ended[0]

    async def _store_result(
        self, leased: LeasedKey, run: Run, call: Call, failure: BaseException | None
    ) -> None:
        def change(record: Record) -> Record | None:
            last = record.last
            is_stored = run.is_same(last) and last is not None and last.duration_ms is not None
            if is_stored or not record.writer:
                return None
            record = record.with_result(run)
            if run.outcome == OK and run.is_same(record.last):
                # Not the time of a requested run, before which a later schedule could have a tick.
                covered_ms = max(record.covered_ms, self.schedule.latest(run.tick_ms))
                record = replace(record, covered_ms=covered_ms)
            return record

        if run.outcome != OK:
            call.log(LOG.error, "job failed: name=%r", self.name, exc_info=failure)
        if leased.is_lost:
            text = "job lost its lease during a run, so runs may have overlapped: name=%r reason=%s"
            LOG.warning(text, self.name, leased.lost_reason or leased.lease.lost_reason)
        await self._store_end(leased, change, run)

    def _attempts_max(self, run: Run) -> int:
        if self._at_most_once:
            return 1
        now_ms = wall_ms(self.backend)
        if self._next_tick_ms(now_ms) <= now_ms:
            return max(ATTEMPTS_MIN, run.attempt)
        return ATTEMPTS_MAX

    async def _store_interruption(
        self,
        leased: LeasedKey,
        run: Run,
        call: Call | None = None,
        error: BaseException | None = None,
    ) -> None:
        """`call` is None if the run was another leader's."""

        def change(record: Record) -> Record | None:
            return record.with_result(run) if run.is_same(record.current) else None

        # The result of an earlier attempt may have arrived meanwhile.
        is_settled = run.tick_ms == self._stored.record.settled_tick_ms
        attempts_max = self._attempts_max(run)
        is_final = run.attempt >= attempts_max and not is_settled
        text = f"attempt {run.attempt} of {attempts_max} was interrupted: {run.error}"
        run = replace(run, outcome=FAILED if is_final else INTERRUPTED, error=text)
        if await self._store_end(leased, change, run):
            where = f"name={self.name!r} process={run.host}:{run.pid}"
            log = operator.call if call is None else call.log
            if is_final:
                log(LOG.error, "job failed: %s reason=%s", where, text, exc_info=error)
            else:
                log(LOG.warning, "job run interrupted: %s reason=%s", where, text, exc_info=error)
        elif call is not None:  # a new leader has stored this interruption, but not its end
            run = replace(run, outcome=INTERRUPTED)
            await self._store_end(leased, partial(_with_late_end, run), run)

    async def _store_end(
        self, leased: LeasedKey, change: Callable[[Record], Record | None], ended: Run | None
    ) -> bool:
        def check() -> None:
            if self.is_stopped:
                leased.check()

        return await self.retry(partial(self._stored.update, change, ended=ended), check)


def _with_late_end(run: Run, record: Record) -> Record | None:
    last = record.last
    is_open = last is not None and last.outcome == INTERRUPTED and last.duration_ms is None
    if not (is_open and run.is_same(last)):
        return None
    return replace(record, last=replace(run, traceback=""))


def _covered_ms(record: Record, first_ms: int) -> int:
    """Returns `covered_ms` for a new leader. A new job begins after `first_ms`.

    A stored record can lack this field, or have runs that are newer, so its last runs count, too.
    """
    covered_ms, runs = record.covered_ms, [run for run in (record.last, record.current) if run]
    if record.last and record.last.outcome == OK:
        covered_ms = max(covered_ms, min(record.last.tick_ms, record.last_tick_ms))
    return covered_ms or min([first_ms, *(run.tick_ms - 1 for run in runs)])


def _newest_revision(watch: RunnerWatch) -> int:
    return max((event.item.mod_revision for event in iter(watch.take, None)), default=0)


class BasePeriodicJob(BaseHandle[Scheduler]):
    """The common base of the threaded and asyncio jobs."""

    @property
    def is_leader(self) -> bool:
        """Whether this process is currently the one that runs the job."""
        return self._dispatcher.is_leader

    def __repr__(self) -> str:
        scheduler = self._dispatcher
        state = "stopped" if scheduler.is_stopped else "leading" if self.is_leader else "waiting"
        return f"<PeriodicJob {self.name!r} {scheduler.schedule.text}, {state}>"


class PeriodicJob(BasePeriodicJob, Handle[Scheduler]):
    """A job declared with `every`.

    The job keeps running even if you do not keep a reference to this object. It stops in this
    process when you call `stop`, leave a `with` block or close the client, or when the process
    exits.
    """


class AsyncPeriodicJob(BasePeriodicJob, AsyncHandle[Scheduler]):
    """The asyncio version of PeriodicJob. It also stops when its event loop does."""


class _JobsOfName(list[BasePeriodicJob]):
    """The jobs with one key, across all clients. Unlike a list, it allows weak references."""


_JOBS: WeakValueDictionary[bytes, _JobsOfName] = WeakValueDictionary()  # job key -> jobs


def every(
    kind: type[BasePeriodicJob],
    client: HasBackend,
    schedule: float | timedelta | str,
    function: Any,
    timezone: str | tzinfo,
    **options: Any,
) -> object:
    """Starts a job and returns it. Without a function, returns a decorator that starts it."""
    ticks, is_async = to_schedule(schedule, timezone), kind is AsyncPeriodicJob

    def start(given: Callable[..., object]) -> BasePeriodicJob:
        return _start(kind, Scheduler(client, ticks, given, is_async=is_async, **options))

    def decorate(given: Callable[..., object]) -> Callable[..., object]:
        start(given)
        return given

    return decorate if function is NOT_GIVEN else start(function)


def _start(kind: type[BasePeriodicJob], new: Scheduler) -> BasePeriodicJob:
    """Starts the job, or returns the same job if its client already has it. Raises InvalidRequest
    if this process has another function with this name."""
    given = new.function.given
    jobs = new.same_name = _JOBS.setdefault(new.key, _JobsOfName())
    known = [job for job in jobs if not (job._dispatcher.is_stopped or job._dispatcher.has_ended)]
    for job in known:
        old = job._dispatcher
        is_same_client = old.renewer is new.renewer
        if not old.has_store_of(new):
            continue
        if new.function.replaces(old.function):
            old.stop()
        elif is_same_client and (old.function.given, old.settings) == (given, new.settings):
            declare_again(old)
            return job
        elif is_same_client or not new.function.has_origin(old.function.origin):
            raise _name_in_use(old)
    started = kind(new)
    jobs[:] = [*known, started]
    return started


def first_record_or_none(backend: Backend, key: bytes) -> Record | None:
    """Returns a record for the job with this whole key, if this process has declared the job."""
    for job in _JOBS.get(key, ()):
        one = job._dispatcher
        if not (one.is_stopped or one.has_ended) and one.has_store_of(backend):
            return Record(writer=0, function=one.function.origin, schedule=one.schedule.text)
    return None


def _name_in_use(old: Scheduler) -> InvalidRequest:
    return InvalidRequest(
        f"this process already has another job named {old.name!r} ({old.function.origin}, "
        f'{old.schedule.text}); pass a unique name="…", or stop the existing job'
    )
