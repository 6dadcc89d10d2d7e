"""The ticks of periods and of cron expressions, and the clock of a job."""

import inspect
import math
import re
from bisect import bisect_right
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import pytz

from metastore import Client, InvalidRequest
from metastore.client.jobs.schedule import to_datetime, to_schedule

YEAR_S = 365 * 86400


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


@pytest.mark.parametrize(
    ("given", "now", "latest", "following"),
    [
        (0.2, "12:00:00.399Z", "12:00:00.200Z", "12:00:00.400Z"),
        (timedelta(hours=6), "12:00Z", "12:00Z", "18:00Z"),
        ("*/15 * * * *", "12:15Z", "12:15Z", "12:30Z"),
        ("*/15 * * * *", "12:14:59.999Z", "12:00Z", "12:15Z"),
        ("*/10 * * * * *", "12:00:11Z", "12:00:10Z", "12:00:20Z"),
        ("0 9,17 * * *", "12:00Z", "09:00+01:00", "17:00+01:00"),
    ],
)
def test_the_ticks_before_and_after_a_time(
    given: Any, now: str, latest: str, following: str
) -> None:
    schedule, day = to_schedule(given, "Europe/Berlin"), "2026-01-05T"
    assert schedule.latest(ms(day + now)) == ms(day + latest)
    assert schedule.after(ms(day + now)) == ms(day + following)


# With the local times that match, and whether hour and minute are fixed.
EXPRESSIONS = [
    ("30 2 * * *", "02:30", True),
    ("0 30 2 * * *", "02:30", True),
    ("0 0,15 0-3,23 * * *", "(0[0-3]|23):(00|15)", True),
    ("@daily", "00:00", True),
    ("@hourly", "..:00", False),
    ("0 */30 2 * * *", "02:[03]0", False),
    ("45 * * * *", "..:45", False),
]
QUARTER_MS = 900_000


def ticks_by_watching(zone: tzinfo, times: range, pattern: str, is_fixed: bool) -> list[int]:
    """Looks at the local clock every quarter of an hour."""
    ticks, highest = [], to_datetime(times[0], zone).replace(tzinfo=None)
    for time_ms in times:
        local = to_datetime(time_ms, zone).replace(tzinfo=None)
        reached = [] if is_fixed else [local]
        while is_fixed and highest < local:
            highest += timedelta(milliseconds=QUARTER_MS)
            reached.append(highest)
        if any(re.fullmatch(pattern, f"{one:%H:%M}") for one in reached):
            ticks.append(time_ms)
    return ticks


@pytest.mark.extended
@pytest.mark.parametrize("make_zone", [ZoneInfo, pytz.timezone], ids=["zoneinfo", "pytz"])
@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("Europe/Berlin", "2026-03-29T01:00Z"),
        ("Europe/Berlin", "2026-10-25T01:00Z"),
        ("America/Santiago", "2024-04-07T03:00Z"),  # at midnight
        ("America/Santiago", "2024-09-08T04:00Z"),
        ("Australia/Lord_Howe", "2024-04-06T15:00Z"),  # by half an hour
        ("Australia/Lord_Howe", "2024-10-05T15:30Z"),
    ],
)
def test_the_ticks_around_a_change_of_the_daylight_saving_time(
    make_zone: Any, name: str, change: str
) -> None:
    zone, middle = make_zone(name), ms(change)
    assert to_datetime(middle - 1, zone).utcoffset() != to_datetime(middle, zone).utcoffset()
    days = range(middle - 300 * QUARTER_MS, middle + 300 * QUARTER_MS, QUARTER_MS)
    for expression, pattern, is_fixed in EXPRESSIONS:
        schedule = to_schedule(expression, zone)
        ticks = ticks_by_watching(zone, days, pattern, is_fixed)
        for quarter_ms in [*days[290:310], *days[190:410:20]]:
            for now_ms in (quarter_ms - 1, quarter_ms):
                following = bisect_right(ticks, now_ms)
                found = [schedule.latest(now_ms), schedule.after(now_ms)]
                assert found == ticks[following - 1 : following + 1], (expression, now_ms)


def test_the_default_zone_is_not_that_of_the_machine() -> None:
    default = inspect.signature(Client.every).parameters["timezone"].default
    assert to_schedule("0  9 * * *", default).text == "0 9 * * * UTC"
    assert to_schedule(60, default).zone is UTC


@pytest.mark.parametrize(
    "given", [0, -1, math.nan, math.inf, True, None, timedelta(0), "60", "61 * * * *", "0 0 30 2 *"]
)
def test_a_wrong_schedule_is_refused(given: Any) -> None:
    with pytest.raises(InvalidRequest, match="cron expression"):
        to_schedule(given, "UTC")


@pytest.mark.parametrize("zone", ["Berlin", "", "../etc/passwd", "Europe", None])
def test_a_wrong_time_zone_is_refused(zone: Any) -> None:
    with pytest.raises(InvalidRequest, match="timezone must be"):
        to_schedule(60, zone)
