"""A job store for APScheduler 3 whose jobs run in only one of many processes.

The job store hides its jobs from the scheduler while another process is the leader. Unlike pausing
the scheduler, this lets it record each run before the run starts, and leaves `pause` to the
application.

LastRuns stores a job's planned first run under `_first_run_of(job)`. Once the job has run, it
stores the last run under `_name_of(job)` instead.
"""

import re
from collections.abc import Iterable
from datetime import datetime, timedelta

from metastore.client.arguments import to_ttl
from metastore.client.client import Client
from metastore.client.errors import InvalidRequest, LeaseLost
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.leader import Leader
from metastore.integrations.last_runs import CLOCK_CHECK_S, LastRuns, lead

try:
    from apscheduler.job import Job
    from apscheduler.jobstores.memory import MemoryJobStore
    from apscheduler.schedulers.base import BaseScheduler
    from apscheduler.triggers.cron import CronTrigger
except ModuleNotFoundError as error:
    raise ImportError("this module requires APScheduler 3: pip install 'apscheduler<4'") from error

_RANDOM_ID = re.compile("[0-9a-f]{32}")  # matches the IDs that APScheduler generates


class LeaderJobStore(MemoryJobStore):  # type: ignore[misc]
    """Keeps jobs in memory, and runs them only while this process is the leader.

    A new leader continues after each job's last run. Every process must add the same jobs.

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
        self._leader: Leader | None = None
        # The current leadership, and the IDs of the jobs whose schedule it has restored.
        self._leading: tuple[LastRuns, set[str]] | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this process runs the jobs now."""
        return (leading := self._leading) is not None and not leading[0].lost.is_set()

    def start(self, scheduler: BaseScheduler, alias: str) -> None:
        super().start(scheduler, alias)
        self._leader = lead(self._store, self._name, self._lead, self._ttl_s)

    def shutdown(self) -> None:
        if self._leader is not None:
            self._leader.stop()
        super().shutdown()

    def get_due_jobs(self, now: datetime) -> list[Job]:
        if (leading := self._leading) is None:
            return []
        runs, restored = leading
        jobs = {job.id: job for job in self.get_all_jobs()}
        new_jobs = [job for job in jobs.values() if job.id not in restored]
        first_runs = self._restore_schedule(new_jobs, runs, now)
        restored.clear()  # a job that was removed is restored again if it returns
        restored.update(jobs)
        due: list[Job] = super().get_due_jobs(now)
        try:
            _record_runs(runs, due, first_runs, jobs.values(), now)
        except LeaseLost:
            return []
        return due

    def get_next_run_time(self) -> datetime | None:
        return super().get_next_run_time() if self.is_leader else None

    def _lead(self, runs: LastRuns) -> None:
        self._leading = runs, set()
        try:
            self._scheduler.wakeup()
            # Delay the first clock check briefly, because the scheduler adds its jobs only after
            # starting this job store.
            pause_s = 1
            while not runs.lost.wait(pause_s):
                pause_s = CLOCK_CHECK_S
                runs.check_clock(
                    [_name_of(job) for job in self.get_all_jobs() if job.next_run_time]
                )
        finally:
            self._leading = None

    def _restore_schedule(
        self, jobs: list[Job], runs: LastRuns, now: datetime
    ) -> dict[str, datetime]:
        """Reschedules the jobs by their stored times. Returns the first runs to store."""
        first_runs: dict[str, datetime] = {}
        for job in jobs:
            if job.next_run_time is None:  # the job is paused
                continue
            if (name := _name_of(job)) in runs.inherited:
                self._continue_after(job, runs.times[name], now)
            elif name not in runs.times:
                first_runs |= self._plan_first_run(job, runs, now)
        return first_runs

    def _plan_first_run(self, job: Job, runs: LastRuns, now: datetime) -> dict[str, datetime]:
        """Returns the time to store. Without it, the wait would begin again at each restart."""
        if (usual := job.trigger.get_next_fire_time(now, now)) is None:  # a one-off job
            return {}
        usual += timedelta(seconds=getattr(job.trigger, "jitter", None) or 0)
        planned = runs.times.get(_first_run_of(job))
        # If the run is later than usual, the application has given it a start date.
        if planned is None or not planned <= job.next_run_time <= usual:
            return {_first_run_of(job): job.next_run_time}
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
            self._scheduler.remove_job(job.id, self._alias)


def _record_runs(
    runs: LastRuns,
    due: list[Job],
    first_runs: dict[str, datetime],
    jobs: Iterable[Job],
    now: datetime,
) -> None:
    """Stores the due runs and the planned first runs in one write. Raises LeaseLost."""
    times = dict(first_runs)
    for job in due:
        times[_name_of(job)] = job._get_run_times(now)[-1]
        # The run replaces the job's planned first run, whether that is new or already stored.
        times.pop(_first_run_of(job), None)
        runs.times.pop(_first_run_of(job), None)
    if times:
        known = {name for job in jobs for name in (_name_of(job), _first_run_of(job))}
        runs.record(times, known)


def _name_of(job: Job) -> str:
    """Returns a name that is the same in all processes."""
    return f"{job.name} {job.trigger}" if _RANDOM_ID.fullmatch(job.id) else str(job.id)


def _first_run_of(job: Job) -> str:
    """Returns the name of the time that is planned for the first run."""
    # The text of a cron trigger lacks its time zone.
    zone = f" {job.trigger.timezone}" if isinstance(job.trigger, CronTrigger) else ""
    return f"{_name_of(job)} #first {job.trigger}{zone}"
