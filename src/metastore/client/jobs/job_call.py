"""The call of a job's function, which stays visible in the store for as long as it runs.

The job's record shows only the leader's current run. After a time limit or a lost lease, the record
moves on, so the call gets a key of its own (activity/jobs.py), which runs/hang_report.py writes.
"""

from collections.abc import Callable
from typing import Any

from metastore.activity.jobs import ABANDONED, Run
from metastore.base.exception_groups import stems_from
from metastore.client.errors import OutcomeUnknown, TimedOut, Unavailable
from metastore.client.hooks.events import Attempt
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.runs import signals
from metastore.client.runs.calls import Call, Outcome
from metastore.client.runs.dispatcher import Dispatcher
from metastore.client.runs.function import Function
from metastore.client.runs.hang_report import HangReport


class JobCall(Call):
    """The call for one run. `job_key` is the whole key of the job's record."""

    def __init__(
        self,
        function: Function,
        make_argument: Callable[[Call, Any], object],
        leased: LeasedKey,
        make_attempt: Callable[[], Attempt],
        renewer: LeaseRenewer,
        job_key: bytes,
        run: Run,
    ) -> None:
        super().__init__(function, make_argument, leased, make_attempt)
        key = b"%s%s%d" % (job_key, ABANDONED, run.number)
        self._report = HangReport(renewer, key, lambda _: run.encode())

    def time_out(self, limit_s: float) -> TimedOut:
        error = super().time_out(limit_s)
        self.report_until_done()
        return error

    def report_until_done(self) -> None:
        self._report.add(self)


class TickCall(JobCall):
    """The call for a tick of `every`. A failed tick is never repeated, so this call tells apart the
    errors that may be transient."""

    def __init__(
        self,
        job: Dispatcher,
        make_argument: Callable[[Call, Any], object],
        leased: LeasedKey,
        make_attempt: Callable[[], Attempt],
        job_key: bytes,
        run: Run,
    ) -> None:
        super().__init__(
            job.function, make_argument, leased, make_attempt, job.renewer, job_key, run
        )
        self._job = job

    def outcome(self, failure: BaseException | None) -> Outcome:
        outcome = super().outcome(failure)
        if failure is None or outcome not in (Outcome.FAILED, Outcome.FAILED_AFTER_STOP):
            return outcome
        is_outage = stems_from(failure, Unavailable, OutcomeUnknown)  # Celery, for one, wraps them
        # A stop can close the function's connections, and a signal can end its child process.
        is_stop = self._job.is_stopped and outcome is Outcome.FAILED_AFTER_STOP
        if is_outage or is_stop or signals.has_caught():
            return Outcome.FAILED_TRANSIENTLY
        return outcome
