"""Jobs and consumers under uWSGI, which embeds Python and forks without its hooks."""

import shutil
import signal
import site
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

import metastore
from integration.jobs.job_runs import WAIT_S, job_of
from integration.support.opened_folders import Programs
from metastore.testing.waiting import eventually

UWSGI = shutil.which("uwsgi", path=Path(sys.executable).parent)
pytestmark = pytest.mark.skipif(not UWSGI, reason="uWSGI is missing; pip install uwsgi")

APPLICATION = """
import os
import metastore

store = metastore.open("data")

def note(what):
    with open("notes", "a") as notes:
        print(what, os.getpid(), file=notes)

store.once("migration", lambda: note("once"))
store.every(0.05, lambda: note("tick"), name="tick", ttl_s=600)
store.queue("mails").consume(lambda message: note(message.text))

def application(environ, start_response):
    start_response("200 OK", [])
    return []
"""

type Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(programs: Programs) -> Iterator[Start]:
    (programs.root / "app.py").write_text(APPLICATION)
    (programs.root / "notes").touch()
    masters: list[psutil.Process] = []

    def start_master(*options: str, has_master: bool = True) -> subprocess.Popen[str]:
        # uWSGI embeds its own interpreter, which must find the packages of this environment.
        paths = [str(Path(metastore.__file__).parents[1]), *site.getsitepackages()]
        command = [str(UWSGI), "--workers=2", "--module=app", "--need-app"]
        command += ["--master"] if has_master else []
        command += ["--http-socket=127.0.0.1:0", "--enable-threads", "--die-on-term", *options]
        master = programs.start_command([*command, *(f"--pythonpath={one}" for one in paths)])
        masters.append(psutil.Process(master.pid))
        return master

    yield start_master
    for master in masters:
        with suppress(psutil.NoSuchProcess):
            for process in (master, *master.children()):
                process.kill()


@pytest.mark.parametrize("options", [(), ("--lazy-apps",)], ids=["preloaded", "lazy"])
def test_jobs_and_consumers_run_only_in_the_workers_also_after_a_reload(
    programs: Programs, start: Start, options: tuple[str, ...]
) -> None:
    store = programs.open()
    master = start(*options)

    def pids_of(what: str) -> list[int]:
        notes = (line.split() for line in (programs.root / "notes").read_text().splitlines())
        return [int(pid) for word, pid in notes if word == what]

    def new_workers_with_the_job(old: set[int]) -> set[int] | None:
        if not (running := set(pids_of("tick")) - old):
            return None
        job = job_of(store, "tick")
        pids = {one.pid for one in (job.leader, *job.waiters) if one}
        workers = {child.pid for child in psutil.Process(master.pid).children()}
        return pids if len(pids - old) == 2 and pids == workers and running & pids else None

    def check_workers(message: str, old: set[int]) -> set[int]:
        workers = eventually(
            "both workers have the job", lambda: new_workers_with_the_job(old), WAIT_S
        )
        store.queue("mails").put(message)
        assert eventually("a worker consumes", lambda: pids_of(message), WAIT_S)[0] in workers
        return workers

    old = check_workers("first", set())
    master.send_signal(signal.SIGHUP)
    check_workers("second", old)
    master.terminate()
    assert master.wait(WAIT_S) == 0
    assert master.pid not in pids_of("tick")
    assert [len(pids_of(what)) for what in ("once", "first", "second")] == [1, 1, 1]
    eventually("the job is released", lambda: job_of(store, "tick").state == "stopped", WAIT_S)


def test_an_application_under_uwsgi_starts_the_node_of_its_folder(
    programs: Programs, start: Start
) -> None:
    master = start()
    eventually("the job runs", lambda: "tick" in (programs.root / "notes").read_text(), WAIT_S)
    master.terminate()
    assert master.wait(WAIT_S) == 0


def test_without_a_master_a_second_application_runs_its_jobs(programs, start):
    (programs.root / "app.py").rename(programs.root / "second.py")
    (programs.root / "app.py").write_text("def application(*_): ...")
    start("--mount=/second=second.py", has_master=False)
    eventually("the job runs", lambda: "tick" in (programs.root / "notes").read_text(), WAIT_S)


RELAY = """
import threading
import sqlalchemy as sa
import uwsgi
from metastore.integrations.sqlalchemy import Outbox

outbox, engine = Outbox(metadata := sa.MetaData()), sa.create_engine("sqlite:///app.db")
sa.event.listen(engine, "connect", lambda _, record: record.info.update(opener=os.getpid()))
metadata.create_all(engine)
sa.event.listen(engine, "checkout", lambda _, record, proxy: note(record.info["opener"]))
outbox.relay(store, engine)
for thread in threading.enumerate():
    note(thread.name.replace(" ", ""))
"""
IDLE_THREADS = {"metastore-folder", "metastore-leases", "metastore-deferred-jobs"}
OWN_HOOK = 'uwsgi.post_fork_hook = lambda: note("hook")'
DECORATED_HOOK = 'import uwsgidecorators; uwsgidecorators.postfork(lambda: note("hook"))'


@pytest.mark.parametrize(
    ("has_master", "hook"),
    [(False, OWN_HOOK), (True, DECORATED_HOOK)],
    ids=["without a master", "with a master"],
)
def test_each_worker_has_the_job_and_a_relay_with_its_own_connection(
    programs, start, has_master, hook
):
    def notes():
        return [line.split() for line in (programs.root / "notes").read_text().splitlines()]

    def polls():
        return {(what, pid) for what, pid in notes() if what.isdigit()}

    store = programs.open()
    (programs.root / "app.py").write_text(APPLICATION + RELAY + hook)
    start(has_master=has_master)
    eventually("both workers poll", lambda: len(polls()) >= 2, WAIT_S)
    assert polls() == {(pid, pid) for what, pid in notes() if what == "hook"}
    eventually("both workers have the job", lambda: job_of(store, "tick").waiters, WAIT_S)
    # A thread that is busy during the fork can leave the worker with a locked GIL.
    assert {what for what, _ in notes() if what.startswith("metastore")} <= IDLE_THREADS
