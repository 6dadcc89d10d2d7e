"""The call of a job's function, which stays visible in the store for as long as it runs.

The job's record shows only the leader's current run. After a time limit or a lost lease, the record
moves on, so the call gets a key of its own (activity/jobs.py), which runs/hang_report.py writes.
"""

from collections.abc import Callable
from typing import Any

from metastore.activity.jobs import ABANDONED, Run
from metastore.client.errors import TimedOut
from metastore.client.hooks.events import Attempt
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.runs.calls import Call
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
