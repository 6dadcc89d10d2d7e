"""Whether a one-off job repeats one that has run. Equal jobs run once.

Jobs with the same ID are equal if they have the same time. A job from the start of its scheduler
also equals one that ran while it was waiting: processes that compute "in a minute" at their start
get different times. A job that is added later may be the new time for that ID, so it must run.

Jobs without an ID are equal if they have the same fingerprint. It cannot cover the object of a
method, a closure, or an argument that is not comparable. Between processes, these count as equal,
because all may have added the same job at their start. Within a process, we can tell them apart.
"""

import math
import time
from datetime import UTC, datetime

from apscheduler.job import Job

from metastore.client.process.log import LOG
from metastore.integrations.apscheduler.history import History
from metastore.integrations.apscheduler.names import (
    Fingerprint,
    call_of,
    comparable,
    fingerprint_of,
    has_id,
    is_one_off,
)

REMEMBERED_MAX = 1000  # how many fingerprints of its own runs a process keeps
START_S = 10.0  # how long after the scheduler's start a new job counts as part of that start

# The functions that have run under one fingerprint, by their identity. The values keep the
# identities from being reused.
type _Functions = dict[int, object]


class OneOffs:
    """The local state of this process's one-off jobs, beyond the stored history."""

    def __init__(self) -> None:
        self._planned: dict[str, tuple[datetime, datetime]] = {}  # by ID: for when, and since when
        self._ran: dict[Fingerprint, _Functions] = {}
        self._start_ends_at = math.inf

    def note_start(self) -> None:
        self._start_ends_at = time.monotonic() + START_S

    def note(self, job: Job) -> None:
        """Notes that a job was added or changed."""
        if not (is_one_off(job) and has_id(job) and job.next_run_time):
            self.forget(job.id)
        elif job.id not in self._planned or self._planned[job.id][0] != job.next_run_time:
            is_at_start = time.monotonic() < self._start_ends_at
            since = datetime.now(UTC) if is_at_start else job.next_run_time
            self._planned[job.id] = job.next_run_time, since

    def forget(self, job_id: str) -> None:
        self._planned.pop(job_id, None)

    def split(self, jobs: list[Job], history: History) -> tuple[list[Job], list[Job]]:
        """Returns the jobs to run, and the jobs that repeat another."""
        new: list[Job] = []
        repeats: list[Job] = []
        seen: set[tuple[Fingerprint, int]] = set()
        for job in jobs:
            call = fingerprint_of(job), id(_callee_of(job))
            is_twin = call in seen and all(comparable(job))
            (repeats if is_twin or self._has_run(job, history) else new).append(job)
            seen.add(call)
        return new, repeats

    def note_runs(self, jobs: list[Job]) -> None:
        for job in jobs:
            callee = _callee_of(job)
            self._ran.setdefault(fingerprint_of(job), {})[id(callee)] = callee
        for fingerprint in list(self._ran)[:-REMEMBERED_MAX]:
            del self._ran[fingerprint]

    def _has_run(self, job: Job, history: History) -> bool:
        if has_id(job):
            since = min(self._planned[job.id])
            return history.has_fingerprint(job) or history.has_name(job, since)
        if (functions := self._ran.get(fingerprint_of(job))) is not None:
            return all(comparable(job)) and id(_callee_of(job)) in functions
        # With `next_run_time=`, the name has the second in which the job was added.
        is_named_by_time = job.next_run_time == job.trigger.run_date
        has_run = history.has_fingerprint(job) or (
            is_named_by_time and history.has_name(job, job.next_run_time)
        )
        if has_run and not all(comparable(job)):
            LOG.warning(
                "job skipped, because another process ran its function for the same time and the "
                "arguments cannot be compared; give the job an id: name=%r time=%s",
                job.name,
                job.next_run_time,
            )
        return has_run


def _callee_of(job: Job) -> object:
    """Each access creates a new bound method, so its object stands for it."""
    function = call_of(job).func
    return getattr(function, "__self__", function)
