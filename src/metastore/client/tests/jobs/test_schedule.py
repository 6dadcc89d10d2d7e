"""The ticks of periods and of cron expressions, and the clock of a job."""

import math
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from metastore import InvalidRequest
from metastore.client.jobs.schedule import JobClock, to_datetime, to_schedule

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


@pytest.mark.parametrize("start", ["2026-03-28T12:00Z", "2026-10-24T12:00Z"])
def test_a_daily_job_runs_once_when_the_daylight_saving_time_changes(start: str) -> None:
    schedule = to_schedule("30 2 * * *", ZoneInfo("Europe/Berlin"))
    ticks = set()
    for now_ms in range(ms(start), ms(start) + 86_400_000, 600_000):
        assert schedule.latest(now_ms) <= now_ms < schedule.after(now_ms)
        ticks |= {schedule.latest(now_ms), schedule.after(now_ms)}
    assert len(ticks) == len({to_datetime(tick, schedule.zone).date() for tick in ticks}) == 3


def test_the_default_zone_is_not_that_of_the_machine() -> None:
    assert to_schedule("0  9 * * *", "UTC").text == "0 9 * * * UTC"
    assert to_schedule(60, "UTC").zone is UTC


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


class Machine:
    """A machine whose system clock is wrong by `error_s`."""

    def __init__(self) -> None:
        self.now_s = self.error_s = 0.0
        self.clock = JobClock(lambda: self.now_s, lambda: self.now_s + self.error_s, slew=0.1)

    def offset_after(self, seconds: float) -> float:
        """Returns the seconds by which the clock of the job is wrong."""
        self.now_s += seconds
        return round(self.clock.read() / 1000 - self.now_s, 2)


@pytest.mark.parametrize("sign", [1, -1])
def test_the_clock_of_a_job_approaches_a_system_clock_that_has_jumped(sign: int) -> None:
    machine = Machine()
    machine.error_s = sign * 300
    offsets = [machine.offset_after(1000) for _ in range(4)]
    assert offsets == [sign * 100, sign * 200, sign * 300, sign * 300]


@pytest.mark.parametrize("error_s", [YEAR_S, -YEAR_S])
def test_a_large_jump_counts_only_after_a_minute(error_s: int) -> None:
    machine = Machine()
    for _ in range(2):
        machine.error_s = error_s
        assert abs(machine.offset_after(10)) < 10
        assert abs(machine.offset_after(40)) < 10
        machine.error_s = 0
        assert machine.offset_after(100) == 0
    machine.error_s = error_s
    machine.offset_after(1)
    assert machine.offset_after(60) == error_s


@pytest.mark.parametrize("error_s", [0, 0.5, -0.5, 300, -300])
def test_the_wait_for_a_time_ends_at_this_time(error_s: float) -> None:
    machine = Machine()
    machine.error_s = error_s
    machine.now_s += machine.clock.seconds_until(60_000)
    assert machine.clock.read() == pytest.approx(60_000, abs=1)
