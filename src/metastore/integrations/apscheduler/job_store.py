"""The job store, which shows its scheduler only the runs that this process may start.

Unlike pausing the scheduler, hiding jobs lets it record each run before the run starts, and leaves
`pause` to the application. A job's planned first run is stored under `first_run_of(job)`. Once the
job has run, its last run is stored under `name_of(job)` instead.
"""

import secrets
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from apscheduler import events
from apscheduler.job import Job
from apscheduler.jobstores.base import JobLookupError
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.base import STATE_RUNNING, BaseScheduler
from apscheduler.util import iscoroutinefunction_partial as is_coroutine

from metastore.client.arguments import to_ttl
from metastore.client.client import Client
from metastore.client.errors import InvalidRequest, LeaseLost, OutcomeUnknown, Unavailable
from metastore.client.process.log import LOG
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.leader import Leader
from metastore.integrations.apscheduler.assignment import Assignment, Permit
from metastore.integrations.apscheduler.history import SECONDS_MAX, History, second_of
from metastore.integrations.apscheduler.names import (
    ARGUMENTS,
    FIRST,
    digest,
    first_run_of,
    has_id,
    is_one_off,
    name_of,
    suffix_of,
)
from metastore.integrations.apscheduler.one_offs import OneOffs
from metastore.integrations.last_runs import CLOCK_CHECK_S, LastRuns, lead

# The other processes leave a one-off job to the leader for this long. It is well below the smallest
# `misfire_grace_time`, and no job runs twice if the leader takes longer.
HEAD_START = timedelta(seconds=0.2)
_STATE_CHANGES = (
    events.EVENT_SCHEDULER_STARTED | events.EVENT_SCHEDULER_PAUSED | events.EVENT_SCHEDULER_RESUMED
)


class LeaderJobStore(MemoryJobStore):  # type: ignore[misc]
    """Keeps jobs in memory, and runs each of them in only one process.

    The schedulers that are not paused elect a leader, which runs the jobs that it has. Any other
    job runs in one of the processes that have it. A process that takes over a job continues after
    the job's last run.

    Args:
        store: A threaded client, even with an AsyncIOScheduler.
        name: The key prefix. Job stores with the same name elect one leader.
        ttl_s: How many seconds it takes to replace a leader that is hung or unreachable. Defaults
            to 10.

    Raises:
        InvalidRequest: `store` is not a threaded client.
    """

    def __init__(
        self, store: Client, name: str = "apscheduler", *, ttl_s: int | timedelta = TTL_S
    ) -> None:
        if not isinstance(store, Client):
            raise InvalidRequest(
                f"store must be the result of metastore.open(), not {store!r}; "
                "an asyncio application can call that too, in addition to metastore.aio.open()"
            )
        super().__init__()
        self._store, self._name, self._ttl_s = store, name, to_ttl(ttl_s)
        self._election_lock = threading.RLock()
        self._leader: Leader | None = None
        self._leading: LastRuns | None = None
        self._one_offs = OneOffs()
        # By job ID: the time up to which the job's schedule takes the stored runs into account.
        # Only a later run moves the job, so a time that the application has set is kept.
        self._restored: dict[str, datetime | None] = {}
        self._up_to_date: set[str] = set()  # the IDs that nobody else can have run since the read
        self._recorded: dict[str, datetime] = {}  # by name: the last run that this process recorded
        self._times: dict[str, datetime] = {}  # the stored times at the last read or write
        # The jobs between `get_due_jobs` and the executor, and those that may still be running.
        self._starting: list[Job] = []
        self._started: dict[str, Job] = {}

    @property
    def is_leader(self) -> bool:
        """Whether this process is the leader, which runs all jobs that it has."""
        return (runs := self._leading) is not None and not runs.lost.is_set()

    def start(self, scheduler: BaseScheduler, alias: str) -> None:
        super().start(scheduler, alias)
        self._one_offs.note_start()
        self._keys = self._store.namespace(self._name + "/")
        self._is_woken = self._has_warned = False
        self._process = secrets.token_hex(8)
        self._assignment = Assignment(
            self._keys, self._process, self._ttl_s, self._running, self._wake_scheduler
        )
        scheduler.add_listener(self._follow_scheduler, _STATE_CHANGES)
        self._follow_scheduler()

    def shutdown(self) -> None:
        if self._scheduler is not None:
            self._scheduler.remove_listener(self._follow_scheduler)
            self._leave_election()
            self._assignment.stop()
        super().shutdown()

    def add_job(self, job: Job) -> None:
        suffix_of(job)  # fixes the name
        super().add_job(job)
        self._one_offs.note(job)

    def update_job(self, job: Job) -> None:
        super().update_job(job)
        self._one_offs.note(job)

    def remove_job(self, job_id: str) -> None:
        super().remove_job(job_id)
        self._one_offs.forget(job_id)
        self._restored.pop(job_id, None)
        self._up_to_date.discard(job_id)
        self._wake_scheduler()  # so that another process can take the job

    def remove_all_jobs(self) -> None:
        for job in reversed(self.get_all_jobs()):
            self.remove_job(job.id)

    def get_due_jobs(self, now: datetime) -> list[Job]:
        self._is_woken = False
        # A job without a time is paused. A process can have thousands of later one-off jobs.
        timed, now_s = (one for one in self._jobs if one[1] is not None), now.timestamp()
        jobs = [job for job, at in timed if at <= now_s or not is_one_off(job)]
        jobs = [job for job in jobs if not self._is_refused(job)]
        with self._assignment.lock:
            permit = self._assignment.permit
            names = {
                job.id: digest(name_of(job)) for job in jobs if _needs_assignment(job, now, permit)
            }
            self._assignment.want(frozenset(names.values()))
            self._starting = [
                job
                for job in jobs
                if permit and (job.id not in names or names[job.id] in permit.jobs)
            ]
        allowed = self._starting
        self._up_to_date &= {job.id for job in allowed}
        if permit and permit.is_leader:  # a resumed job must not catch up
            self._restored |= {job.id: now for job in self.get_all_jobs() if not job.next_run_time}
        due: list[Job] = []
        try:
            if permit is not None:
                while (claimed := self._claim(allowed, now, permit)) is None:
                    allowed = [job for job in allowed if self.lookup_job(job.id)]
                due = claimed
        except LeaseLost, Unavailable, OutcomeUnknown:
            self._assignment.doubt()
        finally:
            self._starting = due
        # The scheduler removes a finished job after submitting it. Once a shutdown has begun, it
        # looks only among its pending jobs, and would raise and skip the other recorded runs.
        self._scheduler._pending_jobs.extend((job, self._alias, False) for job in due)
        self._checked_at = now
        return due

    def get_next_run_time(self) -> datetime | None:
        """The scheduler calls this after it has submitted the due jobs."""
        submitted = {job.id: job for job in self._starting}
        pending = self._scheduler._pending_jobs
        pending[:] = [one for one in pending if submitted.get(one[0].id) is not one[0]]
        with self._assignment.lock:
            self._started |= submitted
            self._starting = []
            self._running()
        if (permit := self._assignment.permit) is None:
            return None  # the assignment wakes the scheduler
        times: list[datetime] = []
        for job, at in self._jobs:  # in the order of their times
            if at is None or (times and at >= times[0].timestamp()):
                break
            is_free = not _needs_assignment(job, self._checked_at, permit)
            if (is_free or digest(name_of(job)) in permit.jobs) and not self._is_refused(job):
                times.append(_due_at(job, permit))
        return min(times, default=None)

    def _is_refused(self, job: Job) -> bool:
        """Returns whether the job needs a pool, which takes no work once Python is exiting."""
        if not getattr(threading, "_SHUTTING_DOWN", False):
            return False
        kinds = {one.__name__ for one in type(self._scheduler._executors.get(job.executor)).__mro__}
        has_loop = kinds & {"AsyncIOExecutor", "TornadoExecutor"}  # Tornado may not be importable
        needs_pool = not is_coroutine(job.func) if has_loop else "BasePoolExecutor" in kinds
        if needs_pool and not self._has_warned:
            self._has_warned = True
            LOG.warning("main thread has ended, so jobs that need a pool no longer start here")
        return needs_pool

    # The election

    def _follow_scheduler(self, _: object = None) -> None:
        """Takes part in the election while the scheduler is neither paused nor stopped."""
        with self._election_lock:
            if self._scheduler.state != STATE_RUNNING:
                self._leave_election()
            elif self._leader is None:
                self._leader = lead(self._store, self._name, self._lead, self._ttl_s, self._process)

    def _leave_election(self) -> None:
        with self._election_lock:
            leader, self._leader = self._leader, None
        if leader is not None:
            leader.stop()

    def _lead(self, runs: LastRuns) -> None:
        self._leading = runs
        try:
            # Delay the first clock check briefly, because the scheduler must first add its jobs.
            pause_s = 1
            while not runs.lost.wait(pause_s):
                pause_s = CLOCK_CHECK_S
                runs.times = self._times or runs.times
                runs.check_clock([name_of(job) for job in self.get_all_jobs() if job.next_run_time])
        finally:
            self._leading = None

    def _wake_scheduler(self) -> None:
        # The asyncio scheduler would go through all jobs once for each call.
        if self._scheduler.state == STATE_RUNNING and not self._is_woken:
            self._is_woken = True
            self._scheduler.wakeup()

    def _running(self) -> set[str]:
        """Returns the digests of the jobs that are running or about to, and forgets the others."""
        executors = self._scheduler._executors
        self._started = {
            job_id: job
            for job_id, job in self._started.items()
            if (executor := executors.get(job.executor)) and executor._instances.get(job_id)
        }
        return {digest(name_of(job)) for job in (*self._starting, *self._started.values())}

    # The history

    def _claim(self, jobs: list[Job], now: datetime, permit: Permit) -> list[Job] | None:
        """Records the runs that are due, and returns their jobs. Returns None after a conflict."""
        recurring = [job for job in jobs if not is_one_off(job)]
        one_offs = [job for job in jobs if is_one_off(job) and _is_due(job, now, permit)]
        seconds = sorted({second_of(job) for job in one_offs})[:SECONDS_MAX]
        one_offs = [job for job in one_offs if second_of(job) <= seconds[-1]]
        if not one_offs and all(
            job.id in self._up_to_date and not _is_due(job, now, permit) for job in recurring
        ):
            return []
        history = History(self._keys, one_offs)
        times = history.times | self._restore_schedule(recurring, history.times, now)
        recurring = [job for job in recurring if self.lookup_job(job.id)]
        one_offs, repeats = self._one_offs.split(one_offs, history)
        for job in repeats:
            self._remove_finished(job)
        due = [job for job in recurring if _is_due(job, now, permit)]
        for job in due:
            times[name_of(job)] = job._get_run_times(now)[-1]
            times.pop(first_run_of(job), None)  # the run replaces the planned first run
        for job in one_offs:
            times[name_of(job)] = max(job.next_run_time, times.get(name_of(job), job.next_run_time))
        if due or one_offs or times != history.times:
            known = permit.wanted_by_any | {digest(name_of(job)) for job in self.get_all_jobs()}

            def is_known(name: str) -> bool:
                return digest(name) in known or digest(name.rpartition(FIRST)[0]) in known

            if not history.record(times, one_offs, is_known, permit, self._ttl_s):
                return None
        self._one_offs.note_runs(one_offs)
        self._recorded = {name: time for name, time in self._recorded.items() if name in times}
        self._recorded |= {name_of(job): times[name_of(job)] for job in due}
        self._restored |= {job.id: times.get(name_of(job)) for job in recurring}
        self._up_to_date = {job.id for job in recurring}
        self._times = times
        return sorted(due + one_offs, key=lambda job: job.next_run_time.timestamp())

    def _restore_schedule(
        self, jobs: list[Job], times: dict[str, datetime], now: datetime
    ) -> dict[str, datetime]:
        """Reschedules the jobs by their stored times. Returns the new times to store."""
        new = self._inherited(jobs, times)
        times = times | new
        for job in jobs:
            last = times.get(name := name_of(job))
            if job.id in self._restored and not _is_later(last, self._restored[job.id]):
                continue
            if last is None:
                new |= self._plan_first_run(job, times, now)
            elif last != self._recorded.get(name):
                self._continue_after(job, last, now)
        return new

    def _inherited(self, jobs: list[Job], times: dict[str, datetime]) -> dict[str, datetime]:
        """A stored time can lack the arguments in its name, and then stands for all arguments. It
        is copied to each job without a time of its own, until any run has outdated it."""
        origins = {name: name.rpartition(ARGUMENTS)[0] for name in times if FIRST not in name}
        outdated = {shared for name, shared in origins.items() if times[name] != times.get(shared)}
        outdated.update(self._recorded)  # these times belong to jobs without arguments
        return {
            name: times[shared]
            for job in jobs
            if job.id not in self._restored and suffix_of(job) and first_run_of(job) not in times
            for name in (name_of(job), first_run_of(job))
            if (shared := name.replace(suffix_of(job), "")) in times
            and shared.partition(FIRST)[0] not in outdated
        }

    def _plan_first_run(
        self, job: Job, times: dict[str, datetime], now: datetime
    ) -> dict[str, datetime]:
        """Returns the time to store. Without it, the wait would begin again at each restart."""
        if (usual := job.trigger.get_next_fire_time(now, now)) is None:  # this is its only run
            return {}
        usual += timedelta(seconds=getattr(job.trigger, "jitter", None) or 0)
        planned = times.get(first_run_of(job))
        # If the run is later than usual, the application has given it a start date.
        if planned is None or not planned <= job.next_run_time <= usual:
            return {first_run_of(job): job.next_run_time}
        job.next_run_time = planned
        self.update_job(job)
        return {}

    def _continue_after(self, job: Job, last: datetime, now: datetime) -> None:
        # If this clock is behind that of the last leader, a cron trigger would repeat `last`.
        following = job.trigger.get_next_fire_time(last, max(now, last + timedelta(seconds=1)))
        if following is not None:
            job.next_run_time = following
            self.update_job(job)
        elif job.next_run_time <= last:
            # Remove the finished job, unless it was rescheduled for later.
            self._remove_finished(job)

    def _remove_finished(self, job: Job) -> None:
        try:
            self._scheduler.remove_job(job.id, self._alias)
        except JobLookupError:  # a shutdown has begun
            with suppress(JobLookupError):
                self.remove_job(job.id)


def _needs_assignment(job: Job, now: datetime, permit: Permit | None) -> bool:
    """A one-off job needs it only for `max_instances`, which counts the runs of one ID. It asks
    when it is due, because a process can have thousands that are not."""
    return not is_one_off(job) or (has_id(job) and _is_due(job, now, permit))


def _is_later(run: datetime | None, than: datetime | None) -> bool:
    return run is not None and (than is None or run.timestamp() > than.timestamp())


def _due_at(job: Job, permit: Permit | None) -> datetime:
    time: datetime = job.next_run_time.astimezone(UTC)
    return time + HEAD_START if is_one_off(job) and not (permit and permit.is_leader) else time


def _is_due(job: Job, now: datetime, permit: Permit | None) -> bool:
    return _due_at(job, permit) <= now
