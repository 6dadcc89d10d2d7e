"""Jobs in real programs, which exit, are killed, fork, or run under gunicorn."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from integration.jobs.job_runs import WAIT_S, Runs, job_of, wait_for_waiters
from metastore import Client
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.private_hooks
HEAD = """
import multiprocessing, os, sys, threading, time, warnings
from metastore import Client

# fork() warns in a process with threads.
warnings.filterwarnings("ignore", ".* use of fork", DeprecationWarning)
store = Client(timeout_s=30)

def note(tick):
    with open("runs", "a") as file:
        print(os.getpid(), tick.time.timestamp(), time.time(), file=file)

def app(environ, respond): ...
"""


class Note(NamedTuple):
    pid: float
    tick: float
    time: float


type Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(node: LocalCluster, tmp_path: Path) -> Iterator[Start]:
    """Returns a function that starts HEAD and more code. Kills all its processes after the test."""
    started: list[subprocess.Popen[str]] = []

    def start(code: str, *arguments: str) -> subprocess.Popen[str]:
        (tmp_path / "app.py").write_text(HEAD + code)
        process = subprocess.Popen(
            [sys.executable, *(arguments or ["app.py"])],
            cwd=tmp_path,
            env=os.environ | {"METASTORE_ENDPOINTS": node.endpoints[0]},
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        started.append(process)
        return process

    (tmp_path / "runs").touch()
    yield start
    for process in started:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            sys.stderr.write(process.communicate()[1])


def notes_in(folder: Path) -> list[Note]:
    lines = (folder / "runs").read_text().split("\n")[:-1]
    return [Note(*map(float, line.split())) for line in lines]


def test_a_program_that_ends_finishes_its_run_with_an_open_client(
    start: Start, first: Client, tmp_path: Path
) -> None:
    program = start("""
def work(tick):
    note(tick)
    tick.stop.wait()
    from concurrent.futures import ThreadPoolExecutor
    with store.lock("inner"), ThreadPoolExecutor(1) as pool:
        pool.submit(print).result()
        raise ValueError("printed without a setup of logging")

store.every(0.02, work)
sys.stdin.read()
""")
    (begun,) = eventually("the run begins", lambda: notes_in(tmp_path))
    runs = Runs()
    first.every(0.02, runs, name="work")
    wait_for_waiters(first)
    _, errors = program.communicate(timeout=WAIT_S)
    assert "ValueError: printed without" in errors
    assert (runs.wait_for(1).time.timestamp(), runs.ticks[0].attempt) == (begun.tick, 2)


def test_a_program_that_ends_finishes_its_run_before_its_process_pool(
    start: Start, tmp_path: Path
) -> None:
    program = start("""
import concurrent.futures

def work(tick):
    began.set()
    tick.stop.wait()
    pool.submit(int).result()
    note(tick)

if __name__ == "__main__":
    began = threading.Event()
    store.every(0.02, work)
    pool = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    pool.submit(int).result()
    began.wait()
""")
    _, errors = program.communicate(timeout=WAIT_S)
    assert len(notes_in(tmp_path)) == 1, errors


def test_a_message_that_the_end_of_its_program_breaks_uses_no_attempt(start, first, tmp_path):
    first.queue("work").put("")
    program = start("""
from concurrent.futures import ThreadPoolExecutor

def work(message):
    open("begun", "w").close()
    message.stop.wait()
    ThreadPoolExecutor(1).submit(print)

store.queue("work").consume(work)
threading.Thread(target=lambda: (threading.main_thread().join(), sys.stdin.read())).start()
""")
    eventually("the run begins", (tmp_path / "begun").exists)
    program.communicate(timeout=WAIT_S)
    assert [message.attempts for message in first.queue("work").messages("ready")] == [0]


def test_a_run_that_the_end_of_its_program_breaks_is_repeated(
    start: Start, first: Client, tmp_path: Path
) -> None:
    program = start("""
from concurrent.futures import ThreadPoolExecutor

def work(tick):
    note(tick)
    tick.stop.wait()
    ThreadPoolExecutor(1).submit(print)

store.every(0.02, work)
threading.Thread(target=lambda: (threading.main_thread().join(), sys.stdin.read())).start()
""")
    (begun,) = eventually("the run begins", lambda: notes_in(tmp_path))
    program.communicate(timeout=WAIT_S)
    runs = Runs()
    first.every(0.02, runs, name="work")
    assert (runs.wait_for(1).time.timestamp(), runs.ticks[0].attempt) == (begun.tick, 2)


@pytest.mark.parametrize(
    "program",
    [
        "with store, store.every(0.02, hang):\n    began.wait()",
        "store.every(0.02, hang)\nbegan.wait()",
        "async def main():\n"
        "    async with aio.Client() as client:\n"
        "        client.every(0.02, hang)\n"
        "        await asyncio.to_thread(began.wait)\n"
        "asyncio.run(main())",
    ],
    ids=["closed", "open", "asyncio"],
)
def test_a_program_waits_once_for_a_hung_run_and_ends(start: Start, program: str) -> None:
    process = start(f"""
import asyncio
from concurrent.futures import ThreadPoolExecutor
from metastore import aio
from metastore.client.runs import shutdown

shutdown.FINISH_S, shutdown.QUIET_S, began = 0.2, 0, threading.Event()

def hang():
    ThreadPoolExecutor(1).submit(lambda: (began.set(), time.sleep(999))).result()

{program}
""")
    _, errors = process.communicate(timeout=WAIT_S)
    assert (process.returncode, errors.count("waiting up to")) == (0, 1), errors


LATE_EXIT_HOOK = """
import atexit, sys
atexit.register(lambda: print(lease.revoke(), file=sys.stderr))  # runs after the client's own hook

from metastore import Client
lease = Client(timeout_s=30).lease(600)
"""


def test_an_exit_hook_can_revoke_a_lease_that_the_client_has_revoked(start: Start) -> None:
    assert start("", "-c", LATE_EXIT_HOOK).communicate(timeout=WAIT_S)[1] == "None\n"


def test_a_signal_handler_can_stop_a_job_while_the_client_waits(start: Start) -> None:
    program = start("""
import signal

def stop(*_):
    job.stop()
    store.close()

job = store.every(3600, note)
signal.signal(signal.SIGALRM, stop)
with store.watch("never") as watch:
    signal.alarm(1)
    watch.get()
""")
    assert "Unavailable" in program.communicate(timeout=WAIT_S)[1]


def test_another_function_of_another_process_causes_a_warning(
    start: Start, first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    start("store.every(3600, note)\nsys.stdin.read()")
    job_of(first)
    first.every(3600, Runs(), name="note")
    (text,) = eventually("it warns", lambda: caplog.messages)
    assert "job_runs:Runs in this process but app:note" in text


def test_a_waiter_takes_over_when_the_process_of_a_run_is_killed(
    start: Start, first: Client, tmp_path: Path
) -> None:
    program = start("""
def hang(tick):
    note(tick)
    threading.Event().wait()

store.every(0.02, hang, ttl_s=2)
store.once("migration", hang, ttl_s=2)
""")
    begun = eventually("both runs begin", lambda: len(found := notes_in(tmp_path)) == 2 and found)
    runs, migration = Runs(), Runs()
    first.every(0.02, runs, name="hang")
    program.kill()
    assert first.once("migration", migration)
    assert migration.ticks[0].attempt == runs.wait_for(1).attempt == 2
    assert runs.ticks[0].time.timestamp() in [note.tick for note in begun]


def test_a_program_that_forks_keeps_its_jobs_and_its_children_run_none(
    start: Start, first: Client, tmp_path: Path
) -> None:
    program = start("""
def threads(_):
    store.get("key")
    names = {one.name for one in threading.enumerate()}
    return sorted(names & {"metastore-jobs", "metastore-run"})

def work(tick):
    if (child := os.fork()) == 0:
        return  # into the code of the job
    os.waitpid(child, 0)
    note(tick)

store.every(0.02, work)
if (child := os.fork()) == 0:
    sys.exit()  # runs the exit hooks
os.waitpid(child, 0)
with multiprocessing.get_context("fork").Pool(2) as pool:
    assert pool.map(threads, range(2)) == [[], []]
    store.put("forked", "")
    sys.stdin.read()
""")
    eventually("it has forked", lambda: first.get("forked"))
    count = len(notes_in(tmp_path))
    eventually("the job continues", lambda: len(notes_in(tmp_path)) > count + 3)
    assert (job_of(first).leader.pid, job_of(first).waiters) == (program.pid, ())
    _, errors = program.communicate(timeout=WAIT_S)
    assert (program.returncode, "Traceback" in errors, "cannot run" in errors) == (0, False, False)
    assert {note.pid for note in notes_in(tmp_path)} == {program.pid}


def test_the_jobs_of_gunicorn_run_in_its_workers_also_after_a_reload(
    start: Start, first: Client, tmp_path: Path
) -> None:
    def have_all_workers_the_job(old: set[int]) -> set[int] | None:
        job = job_of(first, "note")
        ids = {one.pid for one in (job.leader, *job.waiters) if one}
        workers = {child.pid for child in psutil.Process(master.pid).children()}
        is_running = any(note.pid in ids for note in notes_in(tmp_path))
        return ids if len(ids) == 2 and ids == workers and not ids & old and is_running else None

    code = 'store.once("migration", lambda: None)\nstore.every(0.05, note)'
    arguments = "-m gunicorn app:app --workers 2 --bind 127.0.0.1:0 --preload"
    master = start(code, *arguments.split())
    old = eventually("the workers have the job", lambda: have_all_workers_the_job(set()))
    master.send_signal(signal.SIGHUP)
    eventually("the new workers have the job", lambda: have_all_workers_the_job(old))
    master.terminate()
    _, errors = master.communicate(timeout=WAIT_S)
    notes = notes_in(tmp_path)
    assert "Traceback" not in errors
    assert master.pid not in {note.pid for note in notes}
    assert all(earlier.tick < later.tick for earlier, later in pairwise(notes))
    assert job_of(first, "note").state == "stopped", "a worker has left its lease to expire"


DIRTY_APP = """
import os
import metastore
from gunicorn.dirty import DirtyApp
from metastore.client.runs.dispatcher import dispatchers

class Model(DirtyApp):
    def init(self):
        from app import store
        store.queue("images").consume(lambda _: store.put("consumer", json=os.getpid()))
        running = [one.name for one in dispatchers() if one.is_running]
        metastore.defer_jobs()
        store.queue("deferred").consume(print)
        running += [one.name for one in dispatchers() if one.is_running]
        metastore.start_jobs()
        running += [one.name for one in dispatchers() if one.is_running]
        store.put("dirty worker", json=[os.getpid(), sorted(running)])
"""


@pytest.mark.parametrize("options", ["", "--preload"])
def test_a_dirty_worker_of_gunicorn_runs_the_consumer_that_it_declares(
    start: Start, first: Client, tmp_path: Path, options: str
) -> None:
    (tmp_path / "model.py").write_text(DIRTY_APP)
    first.queue("images").put("cat")
    arguments = f"-m gunicorn app:app --bind 127.0.0.1:0 --no-control-socket {options}"
    dirty = "--dirty-app model:Model --dirty-workers 1"
    # With --preload, the master defers this job, and the dirty worker inherits the deferral.
    start("store.every(0.05, note)" if options else "", *arguments.split(), *dirty.split())
    worker, running = eventually("it starts", lambda: first.get_json("dirty worker"), WAIT_S)
    assert running == ["deferred", *["images"] * 3]
    assert eventually("the consumer runs", lambda: first.get_json("consumer"), WAIT_S) == worker


LEASE_HOLDERS = {
    "threaded": """
from metastore import Client

store = Client(timeout_s=30)
store.put("held", "", lease=(lease := store.lease(600)))
""",
    "asyncio": """
import asyncio
from metastore import aio

async def main():
    await store.put("held", "", lease=(lease := await store.lease(600)))
    return lease

store = aio.Client(timeout_s=30)
lease = asyncio.run(main())
""",
}


@pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports need Python 3.15")
@pytest.mark.parametrize("client", LEASE_HOLDERS)
def test_a_program_with_lazy_imports_releases_its_lease_when_it_exits(
    start: Start, first: Client, client: str
) -> None:
    program = start("", "-X", "lazy_imports=all", "-c", LEASE_HOLDERS[client])
    _, errors = program.communicate(timeout=WAIT_S)
    assert program.returncode == 0, errors
    assert first.get("held") is None


FORKING_MASTER = """
import metastore
metastore.defer_jobs()
store.every(0.05, note)
if not (worker := os.fork()):
    {in_worker}
    os._exit(0)
os.waitpid(worker, 0)
"""


def test_deferred_jobs_run_in_the_worker_that_starts_them(start: Start, tmp_path: Path) -> None:
    master = start(FORKING_MASTER.format(in_worker="metastore.start_jobs(); sys.stdin.read()"))
    notes = eventually("the job runs", lambda: notes_in(tmp_path))
    assert psutil.Process(int(notes[0].pid)).ppid() == master.pid
    assert master.communicate(timeout=WAIT_S)[1] == ""


@pytest.mark.parametrize("limit_s", [0, 1000], ids=["after a while", "at the exit"])
def test_a_job_that_no_process_starts_causes_one_warning(start: Start, limit_s: int) -> None:
    code = f"from metastore.client.runs import servers; servers.UNSTARTED_S = {limit_s}"
    master = start(code + FORKING_MASTER.format(in_worker="") + "sys.stdin.read()" * (not limit_s))
    assert "start_jobs() in each worker: names=['note']" in master.stderr.readline()
    assert master.communicate(timeout=WAIT_S)[1] == ""


STOP_IN_A_CHILD = """
import asyncio, metastore

async def main():
    async with metastore.aio.Client(timeout_s=30) as client:
        leader = client.lead_in_background("feed", lambda own: own.lost.wait())
        while not leader.is_leader:
            await asyncio.sleep(0.01)
        stop = lambda: sys.exit(not asyncio.run(leader.stop()))
        child = multiprocessing.get_context("fork").Process(target=stop)
        child.start()
        child.join()
        assert child.exitcode == 0
        assert await client.election("feed").leader()

asyncio.run(main())
"""


def test_stopping_an_inherited_asyncio_leader_does_nothing(start: Start) -> None:
    assert start(STOP_IN_A_CHILD).wait(WAIT_S) == 0


def test_a_thread_can_load_the_clients_after_the_main_thread_has_ended(node: LocalCluster) -> None:
    program = """
import sys, threading, metastore

def work():
    threading.main_thread().join()
    metastore.open, metastore.aio.Client
    with metastore.Client(sys.argv[1], timeout_s=30) as store:
        store.once("job", lambda: print("done"))

threading.Thread(target=work).start()
"""
    command = [sys.executable, "-c", program, node.endpoints[0]]
    assert subprocess.check_output(command, text=True, timeout=WAIT_S) == "done\n"
