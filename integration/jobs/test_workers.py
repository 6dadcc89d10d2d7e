"""Worker processes that are stopped by signals, or that exit during a run."""

import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from integration.jobs.job_runs import WAIT_S, job_of
from integration.support.opened_folders import Programs, next_line
from metastore import Client, ClientMisused, InvalidRequest
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.private_hooks
HEAD = """
import asyncio, multiprocessing, os, signal, sys, threading, time, warnings
import metastore

warnings.filterwarnings("ignore", ".* use of fork", DeprecationWarning)

def work(message):
    print("working")
    sys.stdin.readline()

def own_handler(*_):
    print("own handler")
"""
ENDINGS = {
    "threads": """
store = metastore.open("data")
signal.signal(signal.SIGTERM, own_handler)
{start}
store.run_until_stopped({options})
print("closed" if store.is_closed else "open")
signal.raise_signal(signal.SIGTERM)
""",
    "asyncio": """
async def main():
    store = metastore.aio.open("data")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, own_handler)
    {start}
    await store.run_until_stopped({options})
    print("closed" if store.is_closed else "open")
    signal.raise_signal(signal.SIGTERM)
    await asyncio.sleep(0.01)

asyncio.run(main())
""",
}
# The consumer can begin before `run_until_stopped` does.
WAIT_FOR_HANDLERS = """
def after_the_handlers(message):
    while signal.getsignal(signal.SIGINT).__class__.__name__ != "function":
        time.sleep(0.01)
    work(message)
"""
each_client = pytest.mark.parametrize("client", ENDINGS)


def start_worker(
    programs: Programs, client: str, code: str = "", options: str = ""
) -> tuple[Client, subprocess.Popen[str]]:
    """Returns when the worker's function has printed its first line."""
    store = programs.open()
    store.queue("q").put("")
    start = "store.queue('q').consume(after_the_handlers)"
    ending = ENDINGS[client].format(start=start, options=options)
    worker = programs.start(HEAD + WAIT_FOR_HANDLERS + code + ending)
    assert next_line(worker) == "working"
    return store, worker


def wait_until_stopping(store: Client) -> None:
    eventually("the consumer stops", lambda: not store.activity().queues[0].consumers, WAIT_S)


@each_client
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_lets_the_run_finish_despite_a_further_sigterm_and_restores_the_handler(
    programs: Programs, client: str, number: int
) -> None:
    store, worker = start_worker(programs, client)
    worker.send_signal(number)
    wait_until_stopping(store)
    worker.terminate()
    assert worker.communicate("\n", WAIT_S)[0] == "closed\nown handler\n"
    assert (worker.returncode, store.queue("q").count()) == (0, 0)


@each_client
def test_a_second_ctrl_c_ends_the_wait(programs: Programs, client: str) -> None:
    code = "def work(_): print('working'); time.sleep(600)"
    store, worker = start_worker(programs, client, code, "close_timeout_s=600")
    worker.send_signal(signal.SIGINT)
    wait_until_stopping(store)
    worker.send_signal(signal.SIGINT)
    assert (worker.wait(WAIT_S), store.queue("q").count()) == (-signal.SIGINT, 1)


@each_client
def test_close_timeout_s_replaces_the_limit_and_a_coroutine_can_still_clean_up(
    programs: Programs, client: str
) -> None:
    code = """
from metastore.client.runs import shutdown
shutdown.FINISH_S = shutdown.CLEANUP_S = 600
async def after_the_handlers(_, wait=after_the_handlers):
    await asyncio.to_thread(wait, None)
    try:
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(0.2)
        print("cleaned up")
def work(_): print("working")
"""
    store, worker = start_worker(programs, client, code, "close_timeout_s=0.1")
    worker.terminate()
    assert worker.communicate(timeout=WAIT_S)[0].splitlines()[:2] == ["cleaned up", "closed"]
    assert store.queue("q").count() == 1


@each_client
def test_a_forked_child_can_be_terminated_at_once(programs: Programs, client: str) -> None:
    code = """
def work(_):
    print("working")
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(20,))
        child.start()
        child.terminate()
        child.join()
        print(child.exitcode)
"""
    _, worker = start_worker(programs, client, code)
    for _ in range(10):
        assert next_line(worker) == str(-signal.SIGTERM)
    worker.terminate()
    assert worker.wait(WAIT_S) == 0


def test_a_tick_whose_child_the_signal_has_ended_first_is_interrupted(programs: Programs) -> None:
    code = """
from metastore.client.jobs import periodic
periodic.SIGNAL_LAG_S = 600

def convert():
    while not metastore.client.runs.signals.is_catching():
        time.sleep(0.01)
    threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGTERM)).start()
    raise ChildProcessError("terminated")

store = metastore.open("data")
store.every("@yearly", convert)
store.job("convert").run_now()
store.run_until_stopped()
"""
    store = programs.open()
    assert programs.start(HEAD + code).wait(WAIT_S) == 0
    assert job_of(store).last_run.outcome == "interrupted"


def test_one_signal_stops_each_client_that_waits_for_it(programs: Programs) -> None:
    code = """
async def main():
    stores = [metastore.aio.open("data") for _ in range(2)]
    asyncio.get_running_loop().call_later(0.01, signal.raise_signal, signal.SIGTERM)
    await asyncio.gather(*(store.run_until_stopped() for store in stores))
    print(signal.getsignal(signal.SIGTERM).name)

asyncio.run(main())
"""
    assert programs.start(HEAD + code).communicate(timeout=WAIT_S)[0] == "SIG_DFL\n"


def test_run_until_stopped_returns_when_a_run_closes_the_client(first: Client) -> None:
    handlers = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)
    first.every(0.02, lambda: first.close(), name="job")
    first.run_until_stopped()
    assert first.is_closed
    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == handlers


def test_run_until_stopped_refuses_what_it_cannot_do_before_it_waits(first: Client) -> None:
    with pytest.raises(ClientMisused, match="namespace"):
        first.namespace("shop/").run_until_stopped()
    with ThreadPoolExecutor() as pool, pytest.raises(ClientMisused, match="main thread"):
        pool.submit(first.run_until_stopped).result()
    with pytest.raises(InvalidRequest):
        first.run_until_stopped(close_timeout_s="long")
    assert not first.is_closed


OWN_HANDLERS = {
    "threads": """
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with metastore.open("data") as store:
    store.queue("q").consume(work)
    threading.Event().wait()
""",
    "asyncio": """
async def main():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with metastore.aio.open("data") as store:
        store.queue("q").consume(work)
        await stop.wait()

asyncio.run(main())
""",
}


@each_client
def test_a_handler_of_the_application_also_lets_the_run_finish(
    programs: Programs, client: str
) -> None:
    store, worker = programs.open(), programs.start(HEAD + OWN_HANDLERS[client])
    store.queue("q").put("")
    assert next_line(worker) == "working"
    worker.terminate()
    wait_until_stopping(store)
    worker.communicate("\n", WAIT_S)
    assert (worker.returncode, store.queue("q").count()) == (0, 0)


def test_the_exit_gives_a_cancelled_coroutine_time_for_its_cleanup(programs: Programs) -> None:
    code = """
from metastore.client.runs import shutdown
shutdown.FINISH_S, shutdown.CLEANUP_S, has_begun = 0, 600, threading.Event()

async def convert():
    try:
        has_begun.set()
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(0.2)
        print("cleaned up")

metastore.open("data").every(0.02, convert)
has_begun.wait()
"""
    assert programs.start(HEAD + code).communicate(timeout=WAIT_S)[0] == "cleaned up\n"


@pytest.mark.parametrize(
    ("start", "is_stopped"),
    [
        ("threading.Thread(target=migrate, daemon=True).start()", True),
        ("ThreadPoolExecutor().submit(migrate)", False),
    ],
    ids=["daemon thread", "executor"],
)
def test_the_exit_stops_once_only_if_python_does_not_wait_for_it(
    programs: Programs, start: str, is_stopped: bool
) -> None:
    code = f"""
from concurrent.futures import ThreadPoolExecutor
store, has_begun = metastore.open("data", timeout_s=30), threading.Event()

def work(tick):
    has_begun.set()
    print(threading.Event.wait(tick.stop, {WAIT_S if is_stopped else 0.5}))  # is not a look

def migrate():
    store.once("migration", work)

{start}
has_begun.wait()
"""
    store = programs.open()
    assert programs.start(HEAD + code).communicate(timeout=WAIT_S)[0] == f"{is_stopped}\n"
    assert job_of(store).state == "done"


DEPLOYED = """
from metastore.client.jobs import periodic
periodic.REPEAT_DELAY_S = 0.02

def bill(tick):
    store.put("attempt", str(tick.attempt))
    while not store.get("deployed"):
        if tick.stop.wait(0.02):
            return

store = metastore.open("data", timeout_s=30)
input("prepared\\n")
store.every("@yearly", bill)
"""


@pytest.mark.parametrize(
    "ending", ["store.run_until_stopped()", "time.sleep(600)"], ids=["handler", "no handler"]
)
def test_a_tick_survives_two_rolling_deployments_of_five_workers(
    programs: Programs, ending: str
) -> None:
    def start() -> None:
        workers.append(prepared.pop())
        print(file=workers[-1].stdin, flush=True)
        eventually("the worker is a candidate", lambda: workers[-1].pid in candidates(), WAIT_S)

    def candidates() -> list[int]:
        info = store.job("bill").info()
        return [one.pid for one in (info.leader, *info.waiters) if one] if info else []

    def attempt() -> int:
        return int(store.get_text("attempt", "0"))

    store, workers = programs.open(), []
    # The imports come first, so that their duration does not set the pace of the deployments.
    prepared = [programs.start(HEAD + DEPLOYED + ending) for _ in range(15)]
    assert {next_line(worker) for worker in prepared} == {"prepared"}
    for _ in range(5):
        start()
    store.job("bill").run_now()
    for number in range(1, 11):
        if number <= 4:  # later leaders may be stopped before their delay is over
            eventually("the next attempt runs", lambda n=number: attempt() == n, WAIT_S)
        oldest = workers.pop(0)
        oldest.terminate()
        oldest.wait(WAIT_S)
        start()
    store.put("deployed", "")
    eventually("the tick succeeds", lambda: job_of(store).last_run.outcome == "ok", WAIT_S)
    info = store.job("bill").info()
    assert (info.failures_count, len({run.tick for run in info.runs})) == (0, 1)
    assert info.last_run.attempt >= 5
