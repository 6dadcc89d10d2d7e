"""The keys in which a process reports a problem that no other key shows.

    _elections/<name>/#failing   a FailureReport of a leader function; the key's version counts them
    _elections/<name>/#clock     a ClockReport of a scheduler (integrations/last_runs.py)
    _queues/<name>/#failing      a FailureReport of a worker (client/queues/streaks.py)
    _queues/<name>/#retrying     the ID of a message that has failed unusually often

Each key has a TTL, and is written again while its problem lasts. It therefore disappears when the
problem or the process does. Reports are sent in the background and errors are ignored, so that they
never hold up an application. A full store refuses all but the last one.
"""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from metastore.activity.jobs import Stored
from metastore.activity.participants import utc_time
from metastore.activity.reader import Item

FAILING, CLOCK = b"#failing", b"#clock"
# The key, in its election's namespace, under which a scheduler stores its last run times.
LAST_RUNS = "#last-runs"
AHEAD_S = 60  # clock skew tolerance: a job's last run may be dated this far in the future
TEXT_CHARACTERS_MAX = 200


class FailureReport(Stored, frozen=True, kw_only=True):
    """The last of several consecutive failures."""

    host: str
    pid: int
    error: str
    count: int = 0  # the number of failures; if 0, the key's version is used as the count


class ClockReport(Stored, frozen=True, kw_only=True):
    """The task of a scheduler whose last run lies furthest in the future."""

    host: str
    pid: int
    task: str
    last_run_ms: int


@dataclass(frozen=True, slots=True)
class FailureStreak:
    """Consecutive failures. `host`, `pid` and `error` describe the last one."""

    count: int
    host: str
    pid: int
    error: str


@dataclass(frozen=True, slots=True)
class ClockWait:
    """A scheduler that does not run `task` until its clock has reached `last_run`."""

    host: str
    pid: int
    task: str
    last_run: datetime


def first_line(text: str) -> str:
    """Returns as much of a text as a report or a finding contains."""
    line = next(iter(text[:TEXT_CHARACTERS_MAX].splitlines()), "")
    return line.encode(errors="replace").decode()


def streak_or_none(item: Item | None) -> FailureStreak | None:
    """Returns None if there is no key, or if another application has written it."""
    with suppress(ValueError):
        if item is not None:
            report = FailureReport.decode(item.value)
            count = report.count or item.version
            return FailureStreak(
                count, first_line(report.host), report.pid, first_line(report.error)
            )
    return None


def clock_wait_or_none(item: Item | None) -> ClockWait | None:
    """Returns None if there is no key, or if another application has written it."""
    with suppress(ValueError, OverflowError):
        if item is not None:
            report = ClockReport.decode(item.value)
            last_run = utc_time(report.last_run_ms)
            return ClockWait(first_line(report.host), report.pid, first_line(report.task), last_run)
    return None
