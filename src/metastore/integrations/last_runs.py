"""The last run times of a scheduler's jobs, which only the scheduler's leader can change.

A scheduler records each run before starting it, so a former leader cannot start a run and a new
leader does not repeat one. All times are stored in one key, so runs that are due together cost one
write.
"""

import heapq
import math
from collections.abc import Callable, Collection, Mapping
from datetime import datetime

from metastore.activity.reports import AHEAD_S, CLOCK, LAST_RUNS, ClockReport, first_line
from metastore.client import ops
from metastore.client.client import Client
from metastore.client.comparisons import create_revision
from metastore.client.errors import OutcomeUnknown, Unavailable
from metastore.client.log import LOG
from metastore.client.recipes.leader import RETRY_S, Leader, Leadership

# Times of jobs that the leader does not have. Another version of the application may still have
# them.
UNKNOWN_MAX = 1000
CLOCK_CHECK_S = 10  # maximum interval between checks for a last run time that lies in the future


class LastRuns:
    """The times during one leadership of this process."""

    def __init__(self, store: Client, key: str, leadership: Leadership) -> None:
        self._store, self._key, self._leadership = store, key, leadership
        self.lost = leadership.lost
        found = store.get(key)
        try:
            stored = found.json(dict) if found else {}
            self.times = {name: datetime.fromisoformat(text) for name, text in stored.items()}
        except (TypeError, ValueError) as error:
            raise ValueError(
                f"the key {key!r} does not contain run times; check whether another application "
                "or a later release has written it"
            ) from error
        self.inherited = set(self.times)  # names of the jobs whose runs an earlier leader recorded
        self._checked_at = -math.inf
        self._logged_run: datetime | None = None

    def record(self, runs: Mapping[str, datetime], known: Collection[str]) -> None:
        """Stores the times of `runs`. `known` has the names of all jobs of this process. Waits for
        the cluster while this process leads, and raises LeaseLost afterwards."""
        times = {**self.times, **runs}
        unknown = times.keys() - known
        for name in heapq.nsmallest(len(unknown) - UNKNOWN_MAX, unknown, key=times.__getitem__):
            del times[name]
        put = ops.put(self._key, json={name: time.isoformat() for name, time in times.items()})
        leased = self._leadership._leased
        is_leader = (
            create_revision(self._store._namespace.relative_key(leased.key)) == leased.revision
        )
        while True:
            try:
                self._leadership.check()
                if self._store.txn(is_leader, [put]):
                    self.times = times
                    self.inherited.intersection_update(times)
                    return
                leased.lose()
            except (Unavailable, OutcomeUnknown):
                self.lost.wait(RETRY_S)

    def check_clock(self, known: Collection[str]) -> None:
        """Reports a job whose last run lies in the future, which pauses it until then. The leader
        must call this at least every CLOCK_CHECK_S seconds, or the report expires."""
        renewer = self._store._make_backend().renewer
        if renewer.now() < self._checked_at + CLOCK_CHECK_S / 2:
            return
        self._checked_at, now_s = renewer.now(), renewer.environment.wall_time()
        # A time without a time zone cannot be compared with the system clock.
        runs = [(time, name) for name in known if (time := self.times.get(name)) and time.tzinfo]
        if not runs:
            return
        last_run, name = max(runs)
        if (ahead_s := last_run.timestamp() - now_s) <= AHEAD_S:
            return
        if last_run != self._logged_run:
            self._logged_run = last_run
            text = "clock is %.0f s behind the last run, waiting for the clock to catch up: name=%r"
            LOG.warning(text, ahead_s, name)
        (host, pid), last_run_ms = renewer.environment.process(), round(last_run.timestamp() * 1000)
        report = ClockReport(host=host, pid=pid, task=first_line(name), last_run_ms=last_run_ms)
        election = self._leadership._leased.key.rpartition(b"/")[0]
        put = ops.put(b"%s/%s" % (election, CLOCK), report.encode(), ttl_s=3 * CLOCK_CHECK_S)
        renewer.send_later(put)


def lead(store: Client, name: str, work: Callable[[LastRuns], object], ttl_s: int) -> Leader:
    """Calls `work` in a thread whenever this process is elected. `work` must run until `lost`."""
    prefix = name + "/"  # an f-string would insert the name of a `(str, Enum)` member

    def load_and_work(leadership: Leadership) -> None:
        work(LastRuns(store, prefix + LAST_RUNS, leadership))

    # The namespace keeps all keys of a scheduler below its name, so a token needs only one prefix.
    return store.namespace(prefix).lead_in_background("leader", load_and_work, ttl_s=ttl_s)
