"""The call of a job's function, which stays visible in the store for as long as it runs.

The job's record shows only the leader's current run. After a time limit or a lost lease, the record
moves on, but a thread cannot be killed, and a coroutine can block its event loop. Only the call's
own process knows whether it still runs, so that process keeps a key for it (activity/jobs.py). The
key has a TTL, so it also disappears if the process does.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from metastore.activity.jobs import ABANDONED, Run
from metastore.client import ops
from metastore.client.admission import exempt
from metastore.client.errors import MetastoreError, TimedOut
from metastore.client.hooks.events import Attempt
from metastore.client.leases.background import pause
from metastore.client.leases.lease_state import KEEP_ALIVES_PER_TTL, LeasedKey
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.runs.calls import Call
from metastore.client.runs.function import Function

# A call that ends within this time after it was abandoned is never reported, and costs no write.
POLL_S = 1.0
REPORT_TTL_S = 10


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
        self._renewer = renewer
        self._report_key = b"%s%s%d" % (job_key, ABANDONED, run.number)
        self._run = run

    def time_out(self, limit_s: float) -> TimedOut:
        error = super().time_out(limit_s)
        self.report_until_done()
        return error

    def report_until_done(self) -> None:
        """Starts the report, unless it has been started. The renewer's thread writes it, because
        the report outlasts a stopped job, and `once` has no other thread."""
        if not self._renewer.is_closing:
            self._renewer.start(self._report)

    async def _report(self) -> None:
        renewer, key = self._renewer, self._report_key
        # A full store is a likely reason for the hang, so it must accept the report.
        put = exempt(ops.put(key, self._run.encode(), ttl_s=REPORT_TTL_S))
        due_at, was_sent = renewer.now(), False
        while True:
            await pause(renewer.now() + POLL_S)
            if renewer.is_closing or self.is_done or not self.has_begun:
                break
            if (now := renewer.now()) >= due_at:
                was_sent = True  # even a request that fails may have been applied
                with suppress(MetastoreError):
                    await renewer.perform([put])
                    due_at = now + REPORT_TTL_S / KEEP_ALIVES_PER_TTL
        if was_sent and not renewer.is_closing:
            renewer.send_later(ops.delete(key))
