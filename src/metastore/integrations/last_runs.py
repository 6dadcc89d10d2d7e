"""The last run times of a scheduler's jobs, and the election of its leader.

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
from metastore.client.process.log import LOG
from metastore.client.recipes.leader import RETRY_S, Leader, Leadership
from metastore.client.results import KeyValue
from metastore.transport.protocol.operations import Operation

# Times of jobs that no running process has. A process that is restarting, or another version of the
# application, may still have them.
UNKNOWN_MAX = 3000
CLOCK_CHECK_S = 10  # maximum interval between checks for a last run time that lies in the future


class LastRuns:
    """The times during one leadership of this process."""

    def __init__(self, store: Client, key: str, leadership: Leadership) -> None:
        self._store, self._key, self._leadership = store, key, leadership
        self.lost = leadership.lost
        self.times = read_times(store.get(key))
        self._checked_at = -math.inf
        self._logged_run: datetime | None = None

    def record(self, runs: Mapping[str, datetime], known: Collection[str]) -> None:
        """Stores the times of `runs`. `known` has the names of all jobs of this process. Waits for
        the cluster while this process leads, and raises LeaseLost afterwards."""
        times = without_oldest_unknown({**self.times, **runs}, known.__contains__)
        put = put_times(self._key, times)
        leased = self._leadership._leased
        is_leader = (
            create_revision(self._store._namespace.relative_key(leased.key)) == leased.revision
        )
        while True:
            try:
                self._leadership.check()
                if self._store.txn(is_leader, [put]):
                    self.times = times
                    return
                leased.lose()
            except Unavailable, OutcomeUnknown:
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


def read_times(found: KeyValue | None) -> dict[str, datetime]:
    if found is None:
        return {}
    try:
        return {name: datetime.fromisoformat(text) for name, text in found.json(dict).items()}
    except (TypeError, ValueError) as error:
        raise ValueError(
            f"the key {found.key!r} does not contain run times; check whether another application "
            "or a later release has written it"
        ) from error


def put_times(key: str, times: Mapping[str, datetime]) -> Operation:
    return ops.put(key, json={name: time.isoformat() for name, time in times.items()})


def without_oldest_unknown(
    times: Mapping[str, datetime], is_known: Callable[[str], bool], limit: int = UNKNOWN_MAX
) -> dict[str, datetime]:
    """Keeps the times of the known jobs, and `limit` of the others."""
    kept = dict(times)
    unknown = [name for name in times if not is_known(name)]
    for name in heapq.nsmallest(len(unknown) - limit, unknown, key=times.__getitem__):
        del kept[name]
    return kept


def lead(
    store: Client, name: str, work: Callable[[LastRuns], object], ttl_s: int, value: str = ""
) -> Leader:
    """Calls `work` in a thread whenever this process is elected. `work` must run until `lost`."""
    prefix = name + "/"  # an f-string would insert the name of a `(str, Enum)` member

    def load_and_work(leadership: Leadership) -> None:
        work(LastRuns(store, prefix + LAST_RUNS, leadership))

    # The namespace keeps all keys of a scheduler below its name, so a token needs only one prefix.
    return store.namespace(prefix).lead_in_background(
        "leader", load_and_work, value=value, ttl_s=ttl_s
    )
