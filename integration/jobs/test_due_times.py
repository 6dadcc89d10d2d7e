"""`tick.due_times()` yields each scheduled time since the job's last successful run."""

import asyncio
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client, Tick, aio
from metastore.testing import Clock

pytestmark = pytest.mark.metastore(nodes=1)
DAY = timedelta(days=1)
NOON = datetime(2030, 3, 1, 12, tzinfo=UTC)
KEY = "_jobs/every/bill"


class Billing:
    """A nightly job. `runs` has the days of the month that each successful run has covered."""

    def __init__(self, store: Client, clock: Clock) -> None:
        self.store, self.clock, self.job = store, clock, store.job("bill")
        self.runs: list[list[int]] = []
        self.fails = False

    def __call__(self, tick: Tick) -> None:
        days = [time.day for time in tick.due_times()]
        if self.fails:
            raise ValueError("no database")
        self.runs.append(days)

    def lead(self, duration=0, schedule="0 2 * * *", *, fails=False, **options) -> None:
        self.fails = fails
        with self.store.every(schedule, self, name="bill", **options):
            self.clock.advance(duration, raises=False)

    def change_record(self, **changes: object) -> None:
        self.store.put(KEY, json=self.store.get(KEY).json() | changes)


@pytest.fixture
def bill(metastore_store: Client) -> Iterator[Billing]:
    with Clock(NOON) as clock:
        yield Billing(metastore_store, clock)


def test_a_run_usually_covers_only_its_own_tick(bill: Billing) -> None:
    bill.lead(2 * DAY)
    assert bill.runs == [[2], [3]]


def test_missed_ticks_are_covered_even_if_the_job_has_never_run(bill: Billing) -> None:
    bill.lead()
    bill.clock.advance(3 * DAY)
    bill.lead(DAY)
    assert bill.runs == [[2, 3, 4], [5]]


@pytest.mark.parametrize("at_most_once", [False, True])
def test_failed_ticks_are_covered_by_the_next_run(bill: Billing, at_most_once: bool) -> None:
    bill.lead(2 * DAY, fails=True, at_most_once=at_most_once)
    bill.lead(DAY, at_most_once=at_most_once)
    assert bill.runs == [[2, 3, 4]]


def test_run_now_repeats_a_failed_night_and_otherwise_covers_nothing(bill: Billing) -> None:
    bill.lead(DAY, fails=True)
    for _ in range(2):
        bill.job.run_now()
        bill.lead(60)
    bill.lead(DAY)
    assert bill.runs == [[2], [], [3]]


def test_the_ticks_of_a_pause_are_covered_after_it(bill: Billing) -> None:
    bill.lead(DAY)
    bill.job.pause()
    bill.lead(2 * DAY)
    bill.job.resume()
    bill.lead(DAY)
    assert bill.runs == [[2], [3, 4, 5]]


@pytest.mark.parametrize("runs_now", [False, True])
def test_a_schedule_that_moves_to_the_morning_skips_no_day(bill: Billing, runs_now: bool) -> None:
    bill.lead(DAY, "0 18 * * *")
    if runs_now:
        bill.job.run_now()
        bill.lead(0, "0 18 * * *")
    bill.lead(DAY, "0 8 * * *")
    assert [days for days in bill.runs if days] == [[1], [2, 3]]


def test_an_outage_across_the_start_of_summer_time_yields_each_day_once(bill: Billing) -> None:
    bill.clock.advance(27 * DAY)
    bill.lead(0, "30 2 * * *", timezone="Europe/Berlin")
    bill.clock.advance(5 * DAY)
    bill.lead(0, "30 2 * * *", timezone="Europe/Berlin")
    assert bill.runs == [[29, 30, 31, 1, 2]]


def test_removing_the_record_forgets_the_backlog(bill: Billing) -> None:
    bill.lead(DAY)
    bill.clock.advance(30 * DAY)
    bill.job.remove()
    bill.lead(DAY)
    assert bill.runs == [[2], [2]]


def test_a_run_covers_its_own_tick_after_a_clock_that_was_ahead(bill: Billing) -> None:
    bill.lead(DAY)
    bill.change_record(covered_ms=(ahead_ms := int((NOON + 365 * DAY).timestamp() * 1000)))
    bill.lead(DAY)
    assert (bill.runs, bill.store.get(KEY).json()["covered_ms"]) == ([[2], [3]], ahead_ms)


@pytest.mark.parametrize(
    ("fails", "has_field", "days"),
    [(False, False, [4, 5]), (False, True, [4, 5]), (True, False, [3, 4, 5])],
)
def test_a_job_continues_from_a_last_run_that_its_record_does_not_cover(
    bill: Billing, fails: bool, has_field: bool, days: list[int]
) -> None:
    bill.lead(DAY)
    record = bill.store.get(KEY).json()
    bill.lead(DAY, fails=fails)
    bill.change_record(covered_ms=record["covered_ms"] if has_field else 0)
    bill.clock.advance(2 * DAY)
    bill.lead()
    assert bill.runs[-1] == days


def test_a_run_that_returns_after_its_time_limit_covers_nothing(bill: Billing) -> None:
    def hang(tick: Tick) -> None:
        threading.Event.wait(tick.stop, WAIT_S)
        returned.set()

    returned = threading.Event()
    with bill.store.every("0 2 * * *", hang, name="bill", time_limit_s=0.05):
        bill.clock.advance(DAY, raises=False)
        assert returned.wait(WAIT_S)
    bill.lead(DAY)
    assert bill.runs == [[2, 3]]


def test_a_late_success_does_not_cover_the_ticks_of_a_restored_record(bill: Billing) -> None:
    def restore() -> None:
        if restored:
            raise ValueError("no database")
        restored.append(bill.store.put(KEY, backup))

    restored: list[object] = []
    bill.lead(DAY)
    backup = bill.store.get(KEY).value
    bill.lead(2 * DAY)
    with bill.store.every("0 2 * * *", restore, name="bill"):
        bill.clock.advance(DAY, raises=False)
    bill.lead(DAY)
    assert bill.runs[-1] == [3, 4, 5, 6]


def test_a_coroutine_and_once_get_their_own_time(metastore_store: Client) -> None:
    async def main() -> None:
        async with aio.Client() as store:
            await store.once("job", record)

    async def record(tick: aio.Tick) -> None:
        seen.append(list(tick.due_times()) == [tick.time])

    seen: list[bool] = []
    asyncio.run(main())
    assert seen == [True]
