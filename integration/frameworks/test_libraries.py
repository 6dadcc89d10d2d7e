"""The examples for APScheduler, Celery beat and pydantic-settings, in processes that get killed."""

import asyncio
import json
import os
import pkgutil
import queue
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from integration.support.opened_folders import Programs, next_line
from metastore import Client, Leadership, LeaseLost, TimedOut, ops
from metastore.integrations import last_runs
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
WAIT_S = 30


def example(name: str, changes: dict[str, str]) -> str:
    code = (EXAMPLES / name).read_text("utf-8")
    code = code.replace("~/shop-store", "data")
    for old, new in changes.items():
        assert old in code
        code = code.replace(old, new)
    return code


def wait_for_candidates(store: Client, name: str, count: int) -> None:
    def are_there() -> bool:
        return len(store.range(f"{name}/_elections/leader/", prefix=True)) == count

    eventually(f"{count} processes take part in the election", are_there)


# Without coalescing, each run that a new leader repeats or drops is visible.
PRINT_RUN_TIMES = """
from apscheduler.events import EVENT_JOB_EXECUTED
scheduler.add_listener(lambda event: print("ran", event.scheduled_run_time), EVENT_JOB_EXECUTED)
scheduler.modify_job("report", coalesce=False)
scheduler.start()
"""


def run_times(process: subprocess.Popen[str]) -> Iterator[datetime]:
    while line := next_line(process):
        if line.startswith("ran "):
            yield datetime.fromisoformat(line.removeprefix("ran "))


def test_apscheduler_continues_in_the_same_rhythm_after_a_kill(programs: Programs) -> None:
    code = example(
        "apscheduler/scheduler.py", {"seconds=5": "seconds=1", "scheduler.start()": PRINT_RUN_TIMES}
    )
    store = programs.open()
    first = programs.start(code)
    wait_for_candidates(store, "apscheduler", 1)
    second = programs.start(code)
    wait_for_candidates(store, "apscheduler", 2)
    # The kill follows a run at once, so it interrupts none. The second process has missed a run.
    enough = datetime.now(UTC) + timedelta(seconds=1)
    times = []
    for time in run_times(first):
        times.append(time)
        if time > enough:
            first.kill()
    following = run_times(second)
    times += [next(following), next(following)]
    assert {later - earlier for earlier, later in pairwise(times)} == {timedelta(seconds=1)}


@pytest.mark.parametrize("kind", ["background.BackgroundScheduler", "asyncio.AsyncIOScheduler"])
def test_apscheduler_does_not_repeat_a_single_run_without_an_id(
    programs: Programs, kind: str
) -> None:

    from metastore.integrations.apscheduler import LeaderJobStore

    store, date = programs.open(), datetime.now(UTC)
    runs: queue.Queue[str] = queue.Queue()

    async def first_run_of(*jobs: tuple[str, int]) -> str:
        scheduler = pkgutil.resolve_name(f"apscheduler.schedulers.{kind}")(
            jobstores={"default": LeaderJobStore(store.namespace("shop/"))},
            job_defaults={"misfire_grace_time": None},
        )
        for word, seconds in jobs:
            scheduler.add_job(runs.put, "date", [word], run_date=date - timedelta(seconds=seconds))
        scheduler.start()
        try:
            return await asyncio.to_thread(runs.get, timeout=WAIT_S)
        finally:
            scheduler.shutdown()
            await asyncio.sleep(0)  # the asyncio scheduler shuts down in a callback

    assert asyncio.run(first_run_of(("old", 9))) == "old"
    assert asyncio.run(first_run_of(("old", 9), ("new", 0))) == "new"
    assert runs.empty()
    wait_for_candidates(store, "shop/apscheduler", 0)


def test_apscheduler_keeps_the_time_of_the_first_run_at_a_restart(programs: Programs) -> None:
    from apscheduler.schedulers.background import BackgroundScheduler

    from metastore.integrations.apscheduler import LeaderJobStore

    store = programs.open()

    def first_run_after_start(marker: str, trigger: str, **options: object) -> datetime:
        scheduler = BackgroundScheduler(jobstores={"default": LeaderJobStore(store)})
        scheduler.add_job(print, trigger, id="report", **options)
        # With an ID, the marker waits for its assignment, which never precedes that of the report.
        scheduler.add_job(store.put, args=[marker, ""], id=marker, misfire_grace_time=None)
        scheduler.start()
        try:
            eventually("the scheduler has taken its jobs", lambda: store.get(marker))
            return scheduler.get_job("report").next_run_time
        finally:
            scheduler.shutdown()

    weekly = partial(first_run_after_start, trigger="interval", weeks=1)
    assert weekly("first") == weekly("second")
    jittered = [weekly(f"jitter {turn}", days=1, jitter=3600) for turn in range(12)]
    assert jittered == sorted(jittered, reverse=True), "no restart postpones the run"
    later = datetime.now(UTC) + timedelta(days=30)
    assert weekly("postponed", start_date=later) == later
    # Another time zone makes another schedule.
    yearly = partial(first_run_after_start, trigger="cron", month=later.month, day=later.day)
    in_tokyo = yearly("east", timezone="Asia/Tokyo")
    assert yearly("west", timezone="UTC") == in_tokyo + timedelta(hours=9)


def test_a_leader_that_has_not_noticed_its_loss_records_no_run(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = programs.open()

    def work(leadership: Leadership) -> None:
        runs = last_runs.LastRuns(store, "times", leadership)
        with monkeypatch.context() as patch:
            # The loss comes between the first check and the write.
            checks = [lambda: store.delete_range("_elections/", prefix=True), leadership.check]
            patch.setattr(leadership, "check", lambda: checks.pop(0)())
            with pytest.raises(LeaseLost):
                runs.record({"report": datetime.now(UTC)}, ["report"])
        raise InterruptedError  # `lead` would start the work again after a return

    with pytest.raises(InterruptedError):
        store.lead("leader", work)
    assert store.get("times") is None


def test_only_the_newest_times_of_unknown_jobs_are_kept(programs: Programs) -> None:
    store, now, count = programs.open(), datetime.now(UTC), last_runs.UNKNOWN_MAX + 3
    times = {str(number): now + timedelta(seconds=number) for number in range(count)}
    store.lead("leader", lambda one: last_runs.LastRuns(store, "times", one).record(times, ["0"]))
    found = store.get("times")
    assert found is not None
    assert times.keys() - found.json(dict).keys() == {"1", "2"}


CELERY_SETTINGS = """
app.conf.beat_scheduler = "metastore.integrations.celery:LeaderScheduler"
app.conf.metastore_folder = "data"
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker"}
app.conf.beat_schedule["hourly"] = {"task": "hourly", "schedule": 3600}
app.conf.beat_schedule["daily"] = {"task": "daily", "schedule": 86400}
"""


def test_celery_beat_neither_repeats_nor_drops_a_task_at_a_hand_over(programs: Programs) -> None:
    changes = {
        'broker="metastore://./data"': 'broker="filesystem://"',
        '"schedule": 5': '"schedule": 0.3',
    }
    (programs.root / "tasks.py").write_text(example("celery/tasks.py", changes) + CELERY_SETTINGS)
    (broker := programs.root / "broker").mkdir()
    store, name = programs.open(), "_celery/beat/shop"
    overdue = datetime.now(UTC) - timedelta(hours=3)
    store.put(f"{name}/#last-runs", json={"hourly": overdue.isoformat()})

    def sent() -> list[tuple[str, int]]:
        """Returns the task and the process of each message, in order."""
        texts = [path.read_text() for path in sorted(broker.iterdir(), key=os.path.getmtime)]
        headers = [json.loads(text)["headers"] for text in texts if text]
        return [(one["task"], int(re.findall(r"\d+", one["origin"])[0])) for one in headers]

    def wait_for_report(beat: subprocess.Popen[str]) -> dict[str, str]:
        eventually("the leader sends", lambda: ("tasks.report", beat.pid) in sent())
        found = store.get(f"{name}/#last-runs")
        assert found is not None
        return found.json(dict)

    beats = []
    for count in (1, 2, 3):
        command = [sys.executable, "-m", "celery", "--quiet", "-A", "tasks", "beat"]
        beats.append(programs.start_command(command))
        wait_for_candidates(store, name, count)
    first, second, third = beats
    eventually("the overdue task is sent", lambda: ("hourly", first.pid) in sent())
    at_first = wait_for_report(first)
    assert {process for _, process in sent()} == {first.pid}
    first.kill()
    wait_for_report(second)
    second.terminate()
    assert second.wait(WAIT_S) == 0
    assert wait_for_report(third)["daily"] == at_first["daily"]
    assert [one for one in sent() if one[0] != "tasks.report"] == [("hourly", first.pid)]


TOKYO = timezone(timedelta(hours=9))


# A stored time can have the machine's zone although `nowfun` is naive.
@pytest.mark.parametrize(("zone", "stored_zone"), [(TOKYO, TOKYO), (None, None), (None, TOKYO)])
def test_celery_beat_restores_a_last_run_in_the_zone_of_nowfun(
    programs: Programs, zone: timezone | None, stored_zone: timezone | None
) -> None:
    from celery import Celery
    from celery.schedules import crontab

    from metastore.integrations.celery import LeaderScheduler

    store = programs.open()
    last, now = (datetime(2025, 3, 4, hour, 0, 1, tzinfo=zone) for hour in (9, 18))
    store.put("_celery/beat/shop/#last-runs", json={"bill": last.replace(tzinfo=stored_zone)})
    restored: queue.Queue[datetime] = queue.Queue()

    class Scheduler(LeaderScheduler):
        def open_store(self) -> Client:
            return store

        def populate_heap(self) -> None:
            restored.put(self.schedule["bill"].last_run_at)
            super().populate_heap()

    app = Celery("shop", broker="memory://", set_as_current=False)
    schedule = crontab(hour=9, minute=0, nowfun=lambda: now)
    app.conf.beat_schedule = {"bill": {"task": "bill", "schedule": schedule}}
    with closing(Scheduler(app)) as scheduler:
        scheduler.tick()
        assert restored.get(timeout=WAIT_S).isoformat() == last.isoformat()


def test_celery_beat_reports_a_last_run_in_the_future(
    programs: Programs, caplog: pytest.LogCaptureFixture
) -> None:
    from celery import Celery

    from metastore.integrations.celery import LeaderScheduler

    store, ahead = programs.open(), datetime.now(UTC) + timedelta(hours=2)
    times = {"report": ahead.isoformat(), "removed": (ahead + timedelta(days=1)).isoformat()}
    store.put("_celery/beat/shop/#last-runs", json=times)

    class Scheduler(LeaderScheduler):
        def open_store(self) -> Client:
            return store

    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.beat_schedule = {"report": {"task": "report", "schedule": 5}}
    scheduler = Scheduler(app)
    scheduler.tick()
    try:
        (finding,) = eventually("it is found", lambda: store.activity().findings)
    finally:
        scheduler.close()
    assert (finding.rule, "'report'" in finding.text) == ("scheduler_waiting_for_clock", True)
    assert "'_celery/beat/shop/#last-runs'" in finding.advice
    assert "waiting for the clock" in caplog.text


def test_apscheduler_reports_a_last_run_but_no_first_run_in_the_future(programs: Programs) -> None:
    from apscheduler.schedulers.background import BackgroundScheduler

    from metastore.integrations.apscheduler import LeaderJobStore

    store, ahead = programs.open(), datetime.now(UTC) + timedelta(hours=2)
    first_run = {"weekly #first interval[7 days, 0:00:00]": (ahead + timedelta(days=1)).isoformat()}
    store.put("apscheduler/#last-runs", json={"report": ahead.isoformat()} | first_run)
    scheduler = BackgroundScheduler(jobstores={"default": LeaderJobStore(store)})
    scheduler.add_job(print, "interval", id="report", seconds=5)
    scheduler.add_job(print, "interval", id="weekly", weeks=1)
    scheduler.start()
    try:
        (finding,) = eventually("it is found", lambda: store.activity().findings)
    finally:
        scheduler.shutdown()
    assert (finding.rule, "'report'" in finding.text) == ("scheduler_waiting_for_clock", True)


def test_live_settings_keep_the_last_valid_value(programs: Programs) -> None:
    logs = "import logging, sys; logging.basicConfig(stream=sys.stdout)\n"
    code = logs + example("pydantic-settings/live.py", {"time.sleep(1)": "input()"})
    store = programs.open()
    process = programs.start(code, os.environ | {"RATE_LIMIT": "7"})

    def ask() -> str:
        print(file=process.stdin, flush=True)
        return next_line(process)

    assert next_line(process) == "7 25"
    store.txn([], [ops.put("config/rate_limit", "250"), ops.put("config/mail/port", "587")])
    assert eventually("the change arrives", lambda: {ask()} - {"7 25"}) == {"250 587"}
    store.put("config/rate_limit", "a secret")
    (error,) = eventually("the error is logged", lambda: {ask()} - {"250 587"})
    assert re.match("ERROR:metastore.settings:.*rate_limit: .*valid integer", error)
    assert "secret" not in error
    assert [next_line(process), ask()] == ["250 587", "250 587"]
    store.delete("config/rate_limit")
    eventually("the variable applies again", lambda: ask() == "7 587")
    process.kill()
    store.put("config/rate_limit", "9")
    assert next_line(programs.start(example("pydantic-settings/read_once.py", {}))) == "9"


def test_live_settings_refuse_an_invalid_start_and_outlast_invalid_bytes(
    programs: Programs, caplog: pytest.LogCaptureFixture
) -> None:
    from pydantic_settings import BaseSettings, SettingsError

    from metastore.integrations.pydantic_settings import LiveSettings

    class Settings(BaseSettings):
        ports: list[int]

    store = programs.open().namespace("shop/")
    store.put("config/ports", "[1,")
    with pytest.raises(SettingsError, match='"ports": expected JSON'):
        LiveSettings(Settings, store, "config/")
    store.put("config/ports", json=[1, 2])
    store.put(b"config/unrelated\xff", b"\xff")
    with LiveSettings(Settings, store, "config/") as settings:
        store.put("config/ports", b"\xff")
        eventually("the error is logged", lambda: settings.current and "ports" in caplog.text)
        assert "expected JSON" in caplog.text
        assert settings.current.ports == [1, 2]


@pytest.mark.parametrize("order", [["env_settings"], ["env_settings", "init_settings"]])
def test_the_keys_of_live_settings_override_the_sources_that_a_class_chooses(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, order: list[str]
) -> None:
    from pydantic_settings import BaseSettings

    from metastore.integrations.pydantic_settings import LiveSettings

    class UnhashableSource:
        __hash__ = None  # as in a dataclass

        def __call__(self) -> dict[str, object]:
            return {}

    class Settings(BaseSettings, frozen=True):
        host: str
        port: int

        @classmethod
        def settings_customise_sources(cls, _: object, **sources: object) -> tuple[object, ...]:
            return (*(sources[name] for name in order), UnhashableSource())

    monkeypatch.setenv("HOST", "mail")
    monkeypatch.setenv("PORT", "25")
    store = programs.open()
    store.put("config/port", "587")
    with LiveSettings(Settings, store, "config/") as settings:
        assert settings.current == Settings.model_construct(host="mail", port=587)
    assert Settings().port == 25


def test_settings_wait_for_a_quorum_at_startup(caplog: pytest.LogCaptureFixture) -> None:
    from pydantic_settings import BaseSettings

    from metastore.integrations.pydantic_settings import LiveSettings, StoreSource

    class Settings(BaseSettings):
        port: int = 0

    with ThreadPoolExecutor() as threads, LocalCluster(1) as cluster:
        cluster.client().put("config/port", "80")
        cluster.kill(1)
        with Client(cluster.endpoints, timeout_s=0.5) as store:
            live = threads.submit(LiveSettings, Settings, store, "config/")
            source = threads.submit(StoreSource, Settings, store, "config/")
            with pytest.raises(TimedOut, match="config/"):
                LiveSettings(Settings, store, "config/", timeout_s=0)
            eventually("both wait", lambda: caplog.text.count("mirror is waiting") == 2)
            cluster.start(1)
            assert live.result(WAIT_S).current.port == 80
            assert source.result(WAIT_S)() == {"port": "80"}


@pytest.mark.parametrize("library", ["apscheduler", "celery", "pydantic_settings"])
def test_a_missing_library_gives_the_command_that_installs_it(
    library: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in list(sys.modules):
        if name.startswith((f"{library}.", f"metastore.integrations.{library}")):
            monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(ImportError, match=f"pip install .*{library.replace('_', '-')}"):
        __import__(f"metastore.integrations.{library}")
