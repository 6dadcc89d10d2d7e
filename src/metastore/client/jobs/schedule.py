"""When the ticks of a job are due. Times are whole milliseconds since 1970, in UTC."""

import math
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Protocol
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from metastore.client.errors import InvalidRequest

PERIOD_S_MIN = 0.001
PERIOD_S_MAX = 100 * 365 * 86400
# A clock that was set in the wrong time zone is off by at most 26 hours. The clock of a job
# approaches a smaller difference gradually, and corrects a larger one in one step.
STEP_MS = 26 * 3600 * 1000
STEP_AFTER_S = 60.0  # a larger difference must last this long, so that a glitch has no effect


class Schedule(Protocol):
    text: str  # for people, and to detect that the schedule of a job has changed
    zone: tzinfo
    slew: float  # the clock of the job may run faster or slower by this fraction

    def after(self, time_ms: int) -> int:
        """Returns the first tick after this time."""
        ...

    def latest(self, time_ms: int) -> int:
        """Returns the last tick up to this time."""
        ...


class Interval:
    """Ticks at the multiples of a period, so all processes compute the same ones."""

    slew = 0.1  # the pace matters more than the time of day

    def __init__(self, period_s: float, zone: tzinfo) -> None:
        self._period_ms = round(period_s * 1000)
        self.text = f"every {self._period_ms / 1000:.13g} s"
        self.zone = zone

    def after(self, time_ms: int) -> int:
        return self.latest(time_ms) + self._period_ms

    def latest(self, time_ms: int) -> int:
        return time_ms - time_ms % self._period_ms


class Cron:
    slew = 0.5  # the time of day matters more than the pace

    def __init__(self, expression: str, zone: tzinfo) -> None:
        self._expression = " ".join(expression.split())
        self.text = f"{self._expression} {zone}"
        self.zone = zone
        try:
            next(self._ticks(0, is_reversed=False))
        except (CronSimError, StopIteration) as error:
            raise InvalidRequest(
                f"{expression!r} is not a cron expression ({str(error) or 'no day matches'}); "
                'give minute, hour, day, month and weekday as in "30 9 * * MON-FRI", or a number '
                "of seconds"
            ) from None

    # At a change of the daylight saving time, the first result can be on the wrong side.

    def after(self, time_ms: int) -> int:
        return next(tick for tick in self._ticks(time_ms, is_reversed=False) if tick > time_ms)

    def latest(self, time_ms: int) -> int:
        ticks = self._ticks(time_ms + 1000, is_reversed=True)
        return next(tick for tick in ticks if tick <= time_ms)

    def _ticks(self, time_ms: int, *, is_reversed: bool) -> Iterator[int]:
        start = datetime.fromtimestamp(time_ms // 1000, self.zone)
        found = CronSim(self._expression, start, reverse=is_reversed)
        return (round(tick.timestamp()) * 1000 for tick in found)


def to_schedule(schedule: float | timedelta | str, timezone: str | tzinfo) -> Schedule:
    """Raises InvalidRequest if an argument of `every` is wrong."""
    zone = _to_zone(timezone)
    if isinstance(schedule, str):
        return Cron(schedule, zone)
    seconds = schedule.total_seconds() if isinstance(schedule, timedelta) else schedule
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if not is_number or not PERIOD_S_MIN <= seconds <= PERIOD_S_MAX:
        raise InvalidRequest(
            "schedule must be a cron expression, or seconds or a timedelta from 1 ms to 100 years, "
            f"not {schedule!r:.60}"
        )
    return Interval(seconds, zone)


def _to_zone(timezone: str | tzinfo) -> tzinfo:
    if isinstance(timezone, tzinfo):
        return timezone
    if timezone == "UTC":  # works without a database of time zones
        return UTC
    try:
        return ZoneInfo(timezone)
    except (KeyError, OSError, TypeError, ValueError):
        raise InvalidRequest(
            f'timezone must be a name such as "Europe/Berlin", not {timezone!r:.60}; if this '
            "machine has no time zones, run pip install tzdata"
        ) from None


def to_datetime(time_ms: int, zone: tzinfo = UTC) -> datetime:
    return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)).astimezone(zone)


class JobClock:
    """The time of one job, which its leaders pass on. It advances with the monotonic clock `now`,
    and approaches the system clock `wall_time` by running a little faster or slower. So a system
    clock that jumps, or that differs from the one of the last leader, neither repeats nor skips a
    tick. Both functions return seconds."""

    def __init__(self, now: Callable[[], float], wall_time: Callable[[], float], slew: float):
        self._now = now
        self._wall_time = wall_time
        self._slew = slew
        self._time_ms = wall_time() * 1000
        self._read_at = now()
        self._differs_since = math.inf

    def take_over(self, stored_ms: int, *, is_current: bool) -> None:
        """Continues at the time that the last leader has stored. Unless this has just happened
        (`is_current`), only the system clock can show how much time has passed since."""
        if is_current or 0 < stored_ms - self._time_ms <= STEP_MS:
            self._time_ms = stored_ms

    def read(self) -> int:
        now = self._now()
        elapsed_ms, self._read_at = (now - self._read_at) * 1000, now
        self._time_ms += elapsed_ms
        lag_ms = self._lag_ms()
        is_far = abs(lag_ms) > STEP_MS
        self._differs_since = min(self._differs_since, now) if is_far else math.inf
        is_step = now - self._differs_since >= STEP_AFTER_S
        limit_ms = math.inf if is_step else elapsed_ms * self._slew
        self._time_ms += max(-limit_ms, min(lag_ms, limit_ms))
        return int(self._time_ms)

    def seconds_until(self, time_ms: int) -> float:
        """Returns the real seconds from the last `read` until this time."""
        remaining_ms = time_ms - self._time_ms
        fastest, slowest = remaining_ms / (1 + self._slew), remaining_ms / (1 - self._slew)
        return max(fastest, min(remaining_ms - self._lag_ms(), slowest)) / 1000

    def _lag_ms(self) -> float:
        return self._wall_time() * 1000 - self._time_ms
