"""Computes when a job's ticks are due. Times are integer milliseconds since the Unix epoch."""

from bisect import bisect_left
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Protocol
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from metastore.client.arguments import to_seconds
from metastore.client.errors import InvalidRequest

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * SUN",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
# The search window for UTC offset changes. A day is longer than any UTC offset, and shorter than
# the time between two DST changes.
DAY_S = 86400
_EPOCH = datetime(1970, 1, 1)
PERIOD_S_MIN = 0.001
PERIOD_S_MAX = 100 * 365 * 86400


class Schedule(Protocol):
    text: str  # shown to users, and compared to detect a changed schedule
    zone: tzinfo

    def after(self, time_ms: int) -> int:
        """Returns the first tick after this time."""
        ...

    def latest(self, time_ms: int) -> int:
        """Returns the last tick up to this time."""
        ...


class Interval:
    """Ticks at the multiples of a period, so all processes compute the same ones."""

    def __init__(self, period_s: float, zone: tzinfo) -> None:
        self._period_ms = round(period_s * 1000)
        self.text = f"every {self._period_ms / 1000:.13g} s"
        self.zone = zone

    def after(self, time_ms: int) -> int:
        return self.latest(time_ms) + self._period_ms

    def latest(self, time_ms: int) -> int:
        return time_ms - time_ms % self._period_ms


class Cron:
    """Ticks at the local times that match. The daylight saving time follows Debian's cron. If hour
    and minute are fixed, a time that occurs twice has one tick, and a time that is left out has its
    tick at the change. If one of them begins with `*`, the ticks follow the local clock."""

    def __init__(self, expression: str, zone: tzinfo) -> None:
        given = " ".join(expression.split())
        self._expression = NICKNAMES.get(given.lower(), given)
        self.text = f"{given} {zone}"
        self.zone = zone
        try:
            next(CronSim(self._expression, _EPOCH))
        except (CronSimError, StopIteration) as error:
            raise InvalidRequest(
                f"{expression!r} is not a cron expression ({str(error) or 'no day matches'}); "
                'expected minute, hour, day, month and weekday as in "30 9 * * MON-FRI", one of '
                f"{', '.join(NICKNAMES)}, or a number of seconds"
            ) from None
        minute, hour = self._expression.split()[-5:-3]
        self._is_fixed = not minute.startswith("*") and not hour.startswith("*")

    def after(self, time_ms: int) -> int:
        return self._nearest(time_ms // 1000, 1) * 1000

    def latest(self, time_ms: int) -> int:
        return self._nearest(time_ms // 1000 + 1, -1) * 1000

    # cronsim gets only local times without a zone. With a zone, it is wrong for six fields and
    # for pytz. All times below are seconds, and `step` is 1 towards the future, and otherwise -1.

    def _nearest(self, time_s: int, step: int) -> int:
        """Returns the nearest tick beyond this time."""
        starts = [time_s + self._offset(time_s)]
        # Beyond a change of the offset, local times can come again that are already behind us.
        if (change_s := self._change_or_none(time_s, time_s + step * DAY_S)) is not None:
            starts.append(change_s + self._offset(change_s) - step)
        found = (
            next(tick for tick in self._ticks(start, step) if (tick - time_s) * step > 0)
            for start in starts
        )
        return min(found, key=lambda tick: abs(tick - time_s))

    def _ticks(self, local_s: int, step: int) -> Iterator[int]:
        start = _EPOCH + timedelta(seconds=local_s)
        for match in CronSim(self._expression, start, reverse=step < 0):
            yield from self._ticks_at((match - _EPOCH) // timedelta(seconds=1))[::step]

    def _ticks_at(self, local_s: int) -> list[int]:
        """Returns the ticks for a local time that matches. It can occur twice, or never."""
        candidates = sorted({local_s - self._offset(local_s + way) for way in (-DAY_S, DAY_S)})
        real = [time_s for time_s in candidates if time_s + self._offset(time_s) == local_s]
        if not self._is_fixed:
            return real
        return real[:1] or [self._change_or_none(candidates[0], candidates[-1]) or candidates[-1]]

    def _change_or_none(self, start_s: int, end_s: int) -> int | None:
        """Returns the first second on the way to `end_s` that has another offset."""
        offset = self._offset(start_s)
        if self._offset(end_s) == offset:
            return None
        way = range(start_s, end_s, 1 if end_s > start_s else -1)
        count = bisect_left(way, True, key=lambda time_s: self._offset(time_s) != offset)
        return start_s + count * way.step

    def _offset(self, time_s: int) -> int:
        offset = to_datetime(time_s * 1000, self.zone).utcoffset() or timedelta(0)
        return offset // timedelta(seconds=1)


def times_between(schedule: Schedule, after_ms: int, until_ms: int) -> Iterator[datetime]:
    """Yields the ticks after the first time, up to and including the second."""
    while (after_ms := schedule.after(after_ms)) <= until_ms:
        yield to_datetime(after_ms, schedule.zone)


def to_schedule(schedule: float | timedelta | str, timezone: str | tzinfo) -> Schedule:
    """Raises InvalidRequest if an argument of `every` is wrong."""
    zone = _to_zone(timezone)
    if isinstance(schedule, str):
        return Cron(schedule, zone)
    seconds = to_seconds(schedule)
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
    except KeyError, OSError, TypeError, ValueError:
        raise InvalidRequest(
            f'timezone must be a name such as "Europe/Berlin", not {timezone!r:.60}; if this '
            "machine has no time zone database, run pip install tzdata"
        ) from None


def to_datetime(time_ms: int, zone: tzinfo = UTC) -> datetime:
    return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)).astimezone(zone)
