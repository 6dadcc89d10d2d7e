"""Several APSchedulers share their jobs. Each has its own client, as a process would."""

import gc
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial, update_wrapper
from pathlib import Path
from typing import Any
from uuid import UUID

import pydantic
import pytest
from apscheduler import events
from apscheduler.schedulers.background import BackgroundScheduler

from metastore import Client, InvalidRequest, LeaseLost, OutcomeUnknown
from metastore.integrations.apscheduler import LeaderJobStore, job_store, names
from metastore.integrations.apscheduler.assignment import Permit
from metastore.integrations.apscheduler.history import DONE_MAX, History
from metastore.integrations.apscheduler.job_store import HEAD_START
from metastore.integrations.apscheduler.names import first_run_of, name_of
from metastore.integrations.last_runs import UNKNOWN_MAX, read_times
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 30
OFTEN = {"trigger": "interval", "seconds": 0.05}
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
ELECTION = "apscheduler/_elections/leader/"
TIMES = "apscheduler/#last-runs"
HOURLY = {"trigger": "interval", "hours": 1}
SHARED_NAME = "Process.note interval[1:00:00]"  # a stored name without the arguments


class Process:
    def __init__(self, store: Client, *, paused: bool) -> None:
        self.store, self.jobs = store, LeaderJobStore(store)
        self.scheduler = BackgroundScheduler(
            jobstores={"default": self.jobs}, job_defaults={"misfire_grace_time": None}
        )
        self.add_job = self.scheduler.add_job
        self.ran: list[Any] = []
        self.times: list[datetime] = []
        self.scheduler.add_listener(self._note_time, events.EVENT_JOB_EXECUTED)
        self.scheduler.start(paused=paused)

    def _note_time(self, event: Any) -> None:
        self.times.append(event.scheduled_run_time)

    def note(self, what: object = None) -> None:
        self.ran.append(what)

    def wait_for_runs(self, count: int = 3) -> None:
        wanted = len(self.ran) + count
        eventually("the job runs here", lambda: len(self.ran) >= wanted)

    def finish(self) -> None:
        """Waits until all one-off jobs have run or were skipped."""
        eventually("no job is left", lambda: not self.scheduler.get_jobs())
        self.scheduler.shutdown()


type Start = Callable[..., Process]


@pytest.fixture(scope="module")
def running() -> Iterator[LocalCluster]:
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
def store(running: LocalCluster) -> Client:
    running.reset()
    return running.client()


@pytest.fixture
def start(running: LocalCluster, store: Client) -> Iterator[Start]:
    """Starts processes, which join the election in that order."""
    processes: list[Process] = []

    def candidates() -> list[str]:
        return [one.text for one in store.range(ELECTION, prefix=True)]

    def start_one(*, paused: bool = False) -> Process:
        processes.append(process := Process(running.client(), paused=paused))
        # Counting the candidates would not do, because a stopped one may still be leaving.
        eventually("it has joined", lambda: paused or process.jobs._process in candidates())
        return process

    yield start_one
    for process in processes:
        if process.scheduler.running:
            process.scheduler.shutdown()


def test_a_paused_scheduler_does_not_lead(start: Start) -> None:
    first, second = start(paused=True), start()
    for process in (first, second):
        process.add_job(process.note, id="job", **OFTEN)
    second.wait_for_runs()
    assert (first.jobs.is_leader, second.jobs.is_leader, first.ran) == (False, True, [])
    first.scheduler.resume()
    second.scheduler.pause()
    assert not second.jobs.is_leader
    first.wait_for_runs()
    assert first.jobs.is_leader
    assert max(second.times) < min(first.times)


@pytest.mark.parametrize("drop", ["pause_job", "remove_job"])
def test_a_job_runs_in_the_first_process_that_has_it(start: Start, drop: str) -> None:
    leader, second, third = start(), start(), start()
    second.add_job(second.note, id="job", **OFTEN)
    second.wait_for_runs()
    for process in (third, leader):
        process.add_job(process.note, id="job", **OFTEN)
    leader.wait_for_runs()
    assert max(second.times) < min(leader.times)
    getattr(leader.scheduler, drop)("job")
    second.wait_for_runs()
    assert third.ran == []
    assert not set(second.times) & set(leader.times)


@pytest.mark.parametrize("trigger", [OFTEN, {}], ids=["recurring", "one-off"])
def test_a_job_moves_only_after_its_run_has_ended(start: Start, trigger: dict[str, Any]) -> None:
    first, second, may_end = start(), start(), threading.Event()
    first.add_job(lambda: (first.note(), may_end.wait(WAIT_S)), id="job", **trigger)
    try:
        eventually("the run has begun", lambda: first.ran)
        second.add_job(lambda: second.note(may_end.is_set()), id="job", **trigger)
        second.add_job(second.note, args=["other"], id="other", **OFTEN)
        first.scheduler.pause()
        eventually("the second leads", lambda: second.jobs.is_leader)
        second.wait_for_runs(5)
    finally:
        may_end.set()
    eventually("the job has moved", lambda: True in second.ran)
    assert False not in second.ran


@pytest.mark.parametrize("paused", ["job", "scheduler", "job from the start"])
def test_a_pause_keeps_the_time_that_the_application_sets(start: Start, paused: str) -> None:
    hourly = {"trigger": "interval", "hours": 1, "id": "job"}
    earlier = start()
    earlier.add_job(earlier.note, next_run_time=datetime.now(UTC), **hourly)
    eventually("it has run", lambda: earlier.ran)
    earlier.scheduler.shutdown()
    process = start()
    options = {"next_run_time": None} if paused == "job from the start" else {}
    job = process.add_job(process.note, **hourly, **options)
    process.add_job(process.note, id="other", **OFTEN)
    process.wait_for_runs()
    if paused == "scheduler":
        process.scheduler.pause()
    else:
        job.pause()
        process.wait_for_runs()
    job.modify(args=["now"], next_run_time=datetime.now(UTC))
    process.scheduler.resume()
    eventually("it has run", lambda: "now" in process.ran)


def test_different_one_off_jobs_all_run_and_equal_ones_run_once(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.integrations.apscheduler.one_offs.START_S", 600)
    processes, due = [start(), start(), start()], datetime.now(UTC) + timedelta(seconds=0.3)
    for number, process in enumerate(processes):
        for argument in (number, "common", "common"):
            process.add_job(process.note, "date", [argument], run_date=due)
        process.add_job(process.note, "date", ["late"], run_date=due + timedelta(0, 0, number))
        process.add_job(process.note, "date", ["id"], id="x", run_date=due + number * HEAD_START)
        process.add_job(process.note, args=["bare"])
    for process in processes:
        eventually("no job is left", lambda process=process: not process.scheduler.get_jobs())
    for process in processes:
        process.finish()
    ran = sorted(str(what) for process in processes for what in process.ran)
    assert ran == ["0", "1", "2", *["bare"] * 3, "common", "id", *["late"] * 3]


@pytest.mark.parametrize(("start_s", "runs"), [(600, 0), (0, 1)], ids=["at the start", "later"])
def test_an_id_runs_for_another_time_unless_it_was_added_at_the_start(
    start: Start, monkeypatch: pytest.MonkeyPatch, start_s: int, runs: int
) -> None:
    monkeypatch.setattr("metastore.integrations.apscheduler.one_offs.START_S", start_s)
    first, second = start(paused=True), start(paused=True)
    due = datetime.now(UTC) + timedelta(seconds=2)
    first.add_job(first.note, "date", id="x", run_date=due)
    second.add_job(second.note, "date", id="x", run_date=due + timedelta(seconds=0.1))
    for process in (first, second):
        process.scheduler.resume()
        eventually("no job is left", lambda process=process: not process.scheduler.get_jobs())
        process.finish()
    assert (len(first.ran), len(second.ran)) == (1, runs)


def test_one_off_jobs_differ_in_their_module_and_in_what_a_partial_holds(start: Start) -> None:
    ran: list[tuple[str, int]] = []

    def remind_in(module: str) -> Callable[..., None]:
        def remind(number: int = 0) -> None:
            ran.append((module, number))

        remind.__module__ = module
        return remind

    orders, users = remind_in("orders.tasks"), remind_in("users.tasks")
    named = [update_wrapper(partial(orders, number=number), orders) for number in (3, 4)]
    first, second = start(), start()
    for process, functions in (
        (first, [orders, partial(orders, 1), named[0]]),
        (second, [users, partial(users, 1), partial(orders, 2), named[1]]),
        (second, [remind_in("shop.orders.tasks"), partial(orders, 1)]),  # these are repeats
        (first, [users, partial(orders, 1)]),  # and these
    ):
        for function in functions:
            process.add_job(function, "date", run_date=LONG_AGO)
        eventually("no job is left", lambda process=process: not process.scheduler.get_jobs())
    first.finish()
    second.finish()
    of_orders = [("orders.tasks", number) for number in range(5)]
    assert sorted(ran) == [*of_orders, ("users.tasks", 0), ("users.tasks", 1)]


def test_objects_as_arguments_differ_within_a_process_but_not_between_processes(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    first, second, due = start(), start(), datetime.now(UTC)
    for _ in range(3):
        first.add_job(first.note, "date", [object()], run_date=due)
        eventually("it has run", lambda: not first.scheduler.get_jobs())
    second.add_job(second.note, "date", [object()], run_date=due)
    second.finish()
    first.finish()
    assert (len(first.ran), second.ran) == (3, [])
    assert "give the job an id" in caplog.text


def test_a_backlog_of_more_seconds_than_a_transaction_holds_runs_completely(start: Start) -> None:
    process, now = start(paused=True), datetime.now(UTC)
    for age in range(200):
        process.add_job(process.note, "date", [age], run_date=now - timedelta(seconds=age))
    process.scheduler.resume()
    process.finish()
    assert sorted(process.ran) == list(range(200))


def test_nothing_is_repeated_beside_a_leader_that_does_not_list_its_jobs(
    start: Start, store: Client
) -> None:
    """A leader that has just started has no registration. A stored name needs no fingerprint."""
    leadership = store.namespace("apscheduler/").lead_in_background(
        "leader", lambda one: one.lost.wait()
    )
    eventually("it leads", lambda: leadership.is_leader)
    process, due = start(), datetime.now(UTC) - timedelta(seconds=5)
    job = process.add_job(process.note, "date", ["repeated"], run_date=due)
    process.add_job(process.note, args=["new"])
    time.sleep(3 * HEAD_START.total_seconds())  # nothing shows that it has decided not to run
    assert process.ran == []
    store.put("apscheduler/#last-runs", json={f"{job.name} {job.trigger}": due.isoformat()})
    leadership.stop()
    process.finish()
    assert process.ran == ["new"]


def test_a_name_without_a_fingerprint_covers_its_run_also_after_later_runs(
    start: Start, store: Client
) -> None:
    first, second = start(), start()
    times = [datetime(2020, 1, 1, microsecond=number, tzinfo=UTC) for number in range(4)]

    def offer(process: Process, number: int) -> None:
        process.add_job(process.note, "date", [number], run_date=times[number])
        eventually("it has run or was skipped", lambda: not process.scheduler.get_jobs())

    offer(first, 0)
    (name,) = store.get_json("apscheduler/#last-runs")
    store.put("apscheduler/#last-runs", json={name: times[1].isoformat()})  # no fingerprint
    offer(first, 3)
    for number in range(4):
        offer(second, number)
    first.finish()
    second.finish()
    assert (sorted(first.ran), second.ran) == ([0, 3], [2])


def test_a_shutdown_during_the_write_loses_no_run(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    process, record = start(paused=True), History.record
    stopping = threading.Thread(target=process.scheduler.shutdown)

    def record_during_shutdown(*arguments: Any) -> bool:
        stopping.start()
        eventually("the shutdown has begun", lambda: not process.scheduler.running)
        return record(*arguments)

    monkeypatch.setattr(History, "record", record_during_shutdown)
    for number in range(3):
        process.add_job(process.note, "date", [number], run_date=LONG_AGO)
    process.scheduler.resume()
    eventually("all have run", lambda: len(process.ran) == 3)
    stopping.join(WAIT_S)


def permit_in(store: Client) -> Permit:
    lease = store.lease(60)
    for key in ("leader", "candidate"):
        store.put(key, key, lease=lease)
    candidate, leader = store.range("candidate", "m")
    return Permit(leader, candidate, frozenset(), frozenset())


def record_run(history: History, permit: Permit) -> bool:
    return history.record({"job": datetime.now(UTC)}, [], lambda _: True, permit, WAIT_S)


def test_a_run_is_recorded_only_with_a_current_history_and_permit(store: Client) -> None:
    permit, first, second = permit_in(store), History(store, []), History(store, [])
    assert record_run(first, permit)
    assert not record_run(second, permit)
    store.delete("candidate")
    with pytest.raises(LeaseLost):
        record_run(History(store, []), permit)


def test_a_write_during_the_read_does_not_make_a_job_look_like_a_repeat(
    start: Start, store: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    process, permit, perform = start(paused=True), permit_in(store), Client._perform
    waiting, *others = (
        process.add_job(process.note, "date", run_date=LONG_AGO.replace(microsecond=number))
        for number in range(3)
    )

    def record_another() -> None:
        job = others.pop(0)
        times = {name_of(job): job.next_run_time}
        assert History(store, [job]).record(times, [job], lambda _: True, permit, WAIT_S)

    def record_after_request(*arguments: Any, **options: Any) -> object:
        monkeypatch.undo()
        reply = perform(store, *arguments, **options)
        record_another()
        return reply

    record_another()
    monkeypatch.setattr(store, "_perform", record_after_request)
    history = History(store, [waiting])
    assert not others
    assert not history.has_name(waiting, LONG_AGO)


def test_a_run_whose_reply_was_lost_counts_as_recorded(
    store: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    permit, txn, replies = permit_in(store), Client.txn, queue.SimpleQueue[object]()

    def lose_first_reply(*arguments: Any) -> object:
        replies.put(reply := txn(*arguments))
        if replies.qsize() == 1:
            raise OutcomeUnknown("the reply was lost")
        return reply

    history = History(store, [])
    monkeypatch.setattr(Client, "txn", lose_first_reply)
    assert record_run(history, permit)
    assert replies.qsize() == 2


# Arguments


@pytest.mark.parametrize("trigger", [OFTEN, {"trigger": "date", "run_date": LONG_AGO}])
@pytest.mark.parametrize(
    "arguments",
    [
        ("ann", "bob"),
        ({"order": UUID(int=1)}, {"order": UUID(int=2)}),
        (LONG_AGO.date(), LONG_AGO),
        (Decimal("0.1"), Decimal("0.2")),
    ],
)
def test_jobs_with_different_comparable_arguments_all_run(
    start: Start, trigger: dict[str, Any], arguments: tuple[object, object]
) -> None:
    for argument in arguments:
        process = start()
        process.add_job(process.note, args=[argument], **trigger)
        eventually("it runs here", lambda process=process: process.ran)


def test_only_immutable_objects_are_compared_by_value(start: Start) -> None:
    process = start(paused=True)

    def is_compared(make: Callable[[str], object]) -> bool:
        a, again, b = (name_of(process.add_job(print, args=[make(one)], **HOURLY)) for one in "aab")
        assert a == again
        return a != b

    assert is_compared(Path)
    assert is_compared(Enum("Region", "a b").__getitem__)
    for frozen in (True, False):
        model = pydantic.create_model("Order", __config__={"frozen": frozen}, user=str)
        assert is_compared(lambda text, model=model: model(user=text)) == frozen
        assert is_compared(make_dataclass("Reminder", ["user"], frozen=frozen)) == frozen


def test_equal_records_are_one_job_although_their_local_state_differs(start: Start) -> None:
    @dataclass(frozen=True)
    class Report:
        host: str = field(compare=False)

    class Settings(pydantic.BaseModel, frozen=True):
        _loaded_at: int = pydantic.PrivateAttr(default_factory=time.monotonic_ns)

        @cached_property
        def url(self) -> str:
            return "https://example.com"

    process = start(paused=True)
    used = Settings()
    assert used.url
    for pair in ((Report("a"), Report("b")), (Settings(), used)):
        assert len({name_of(process.add_job(print, args=[one], **HOURLY)) for one in pair}) == 1


def test_a_name_covers_the_comparable_arguments_with_which_the_job_was_added(start: Start) -> None:
    process, seen = start(paused=True), ["ann"]

    def add(*arguments: object, **keywords: object) -> Any:
        return process.add_job(partial(dict, **keywords), args=arguments, name="f", **HOURLY)

    assert name_of(add()) == name_of(add(object())) == "f interval[1:00:00]"
    assert name_of(add(object(), a=1, b=2)) == name_of(add(object(), b=2, a=1))
    assert name_of(add(object(), a=1)) != name_of(add(object(), a=2))
    job = add(seen)
    seen.append("bob")
    job.modify(args=["eve"])
    assert name_of(job) == name_of(add(["ann"])) == "f interval[1:00:00] #arguments AoF+eZT9RYE"
    key = id(job)
    job.remove()
    del job
    gc.collect()
    assert key not in names._SUFFIXES


@pytest.mark.parametrize("has_run", [True, False])
def test_jobs_with_arguments_continue_from_a_stored_time_without_arguments(
    start: Start, store: Client, has_run: bool
) -> None:
    due = datetime.now(UTC) + timedelta(minutes=10)
    if has_run:
        store.put(TIMES, json={SHARED_NAME: due - timedelta(hours=1)})
    else:
        store.put(TIMES, json={f"{SHARED_NAME} #first interval[1:00:00]": due})
    for customer in ("ann", "bob"):
        process = start()
        job = process.add_job(process.note, args=[customer], **HOURLY)
        eventually("it continues", lambda job=job: job.next_run_time == due)
    # The time of one job survives its restart, even if the other job runs meanwhile.
    process.scheduler.shutdown()
    other = start()
    job = other.add_job(other.note, args=["eve"], **HOURLY)
    eventually("it continues", lambda: job.next_run_time == due)
    eventually("it is stored", lambda: any(name_of(job) in one for one in store.get_json(TIMES)))
    job.modify(next_run_time=datetime.now(UTC))
    eventually("it has run", lambda: other.ran)
    restarted = other.add_job(other.note, args=["bob"], **HOURLY)
    eventually("it continues", lambda: restarted.next_run_time == due)


@pytest.mark.parametrize("earlier", [["ann"], []])
def test_a_new_job_does_not_inherit_a_time_that_a_run_has_replaced(
    start: Start, store: Client, earlier: list[str]
) -> None:
    store.put(TIMES, json={SHARED_NAME: LONG_AGO})
    process = start()
    process.add_job(process.note, args=earlier, **HOURLY)
    eventually("it has caught up", lambda: process.ran)
    due = datetime.now(UTC) + timedelta(days=1)
    job = process.add_job(process.note, args=["new"], next_run_time=due, **HOURLY)
    eventually("it is planned", lambda: read_times(store.get(TIMES)).get(first_run_of(job)) == due)
    assert len(process.ran) == 1


def test_a_job_with_next_run_time_is_not_skipped_for_a_later_one_of_its_name(start: Start) -> None:
    """The name of such a job has the time of `add_job`, which `run_date` stands for here."""
    process = start()
    for second in (2, 1):
        when = LONG_AGO.replace(second=second)
        process.add_job(process.note, "date", [second], run_date=LONG_AGO, next_run_time=when)
        eventually("it has run or was skipped", lambda: not process.scheduler.get_jobs())
    process.finish()
    assert sorted(process.ran) == [1, 2]


# Many jobs


def test_one_off_jobs_evict_only_each_other(start: Start, store: Client) -> None:
    absent = {f"daily-{number}": LONG_AGO for number in range(UNKNOWN_MAX - 1)}
    store.put(TIMES, json=absent)
    process = start()
    process.add_job(process.note, id="recurs later")
    process.finish()
    process = start()
    job = process.add_job(process.note, id="recurs later", **OFTEN)
    process.wait_for_runs(1)
    job.remove()
    process.scheduler.pause()
    for number in range(DONE_MAX + 5):
        process.add_job(process.note, id=f"mail-{number}")
    process.scheduler.resume()
    process.finish()
    process = start()
    process.add_job(process.note, id="last")
    process.finish()
    mails = {f"mail-{number}" for number in range(5, DONE_MAX + 5)}
    assert store.get_json(TIMES).keys() == {*absent, "recurs later", *mails, "last"}


def test_the_times_of_absent_recurring_jobs_are_limited(store: Client) -> None:
    times = {str(age): LONG_AGO - timedelta(age) for age in range(UNKNOWN_MAX + 1)}
    assert History(store, []).record(times, [], lambda _: False, permit_in(store), WAIT_S)
    assert times.keys() - History(store, []).times.keys() == {str(UNKNOWN_MAX)}


def test_the_error_for_times_that_do_not_fit_names_the_limit(store: Client) -> None:
    times = {f"{number:050}": LONG_AGO for number in range(22_000)}
    with pytest.raises(InvalidRequest, match=r"22,000 run times.* up to 3,000 jobs"):
        History(store, []).record(times, [], lambda _: True, permit_in(store), WAIT_S)


def test_a_round_spends_no_work_on_later_one_off_jobs(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    process, due_at, examined = start(), job_store._due_at, set()
    monkeypatch.setattr(
        job_store, "_due_at", lambda job, permit: examined.add(job.id) or due_at(job, permit)
    )
    for day in range(1, 20):
        when = datetime.now(UTC) + timedelta(day)
        process.add_job(process.note, "date", run_date=when, id=f"day-{day}")
    process.add_job(process.note, id="often", **OFTEN)
    process.wait_for_runs()
    assert examined <= {"often", "day-1"}


def test_the_leader_forgets_the_times_that_the_store_has_evicted(
    start: Start, store: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_store, "CLOCK_CHECK_S", 0.05)
    store.put(TIMES, json={str(age): LONG_AGO - timedelta(age) for age in range(UNKNOWN_MAX + 1)})
    process = start()
    eventually("it leads", lambda: process.jobs.is_leader)
    process.add_job(process.note, id="job", **OFTEN)
    process.wait_for_runs()
    runs, seen = process.jobs._leading, process.times[1]
    eventually("it has seen the runs", lambda: runs.times.get("job", LONG_AGO) >= seen)
    assert str(UNKNOWN_MAX) not in runs.times


# The exit

OUTLIVES_MAIN_THREAD = """
import asyncio, threading
import metastore
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from metastore.integrations.apscheduler import LeaderJobStore

class CountingStore(LeaderJobStore):
    rounds = 0

    def get_due_jobs(self, now):
        self.rounds += 1
        return super().get_due_jobs(now)

jobs = CountingStore(metastore.open("data"))
scheduler = AsyncIOScheduler(
    jobstores={"default": jobs},
    executors={"pool": ThreadPoolExecutor()},
    job_defaults={"misfire_grace_time": None},
)

async def main():
    runs = asyncio.Queue()
    scheduler.start()
    while threading.main_thread().is_alive():
        await asyncio.sleep(0.01)
    scheduler.add_job(print, id="function")
    scheduler.add_job(print, executor="pool")
    scheduler.add_job(print, "interval", seconds=0.01, id="recurring", executor="pool")
    scheduler.add_job(runs.put, "interval", [1], seconds=0.2, id="coroutine")
    for _ in range(3):
        await runs.get()
    print(*jobs._store.get_json("apscheduler/#last-runs"), jobs.rounds < 50, sep=",")
    print(*sorted(jobs._assignment.permit.jobs), flush=True)
    scheduler.shutdown()
    await asyncio.sleep(0)

threading.Thread(target=lambda: asyncio.run(main())).start()
"""


def test_after_the_main_thread_only_jobs_that_need_a_pool_are_left_to_others(
    tmp_path: Path,
) -> None:
    command = [sys.executable, "-c", OUTLIVES_MAIN_THREAD]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
    assert done.stdout.splitlines() == ["coroutine,True", names.digest("coroutine")], done.stderr
    assert done.stderr.count("jobs that need a pool no longer start") == 1
