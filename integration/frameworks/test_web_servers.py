"""The examples for FastAPI, Flask and Django, under their real servers and test runners."""

import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime
from functools import cached_property
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from integration.jobs.job_runs import WAIT_S, job_of
from integration.support.opened_folders import Programs
from metastore import Client
from metastore.testing.waiting import eventually

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
# No test waits for this time to live, so the node must see the end of a killed worker.
FAST_JOB = "every(0.2, report, ttl_s=600)"
# If a worker dies just before a ping, uvicorn replaces it only after this time.
PING_S = 30
UVICORN = f"-m uvicorn shop:app --workers 2 --port 0 --timeout-worker-healthcheck {PING_S}"
FLASK = "-m gunicorn shop:app --workers 2 --bind 127.0.0.1:0"
DJANGO = "-m gunicorn shop.wsgi --workers 2 --bind 127.0.0.1:0"
RUNSERVER = "manage.py runserver 127.0.0.1:0"
IN_READY = """
from django.apps import AppConfig

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        from shop.tickets import start_jobs
        start_jobs()
"""


class Report(NamedTuple):
    tick: float
    pid: int
    verb: str


class Shop:
    """An example, and its server."""

    server: subprocess.Popen[bytes] | None = None

    def __init__(self, programs: Programs) -> None:
        self._programs = programs
        self.root = programs.root
        self._left = 100

    def write(self, framework: str, job: str = FAST_JOB) -> None:
        if framework == "django":
            command = [sys.executable, "-m", "django", "startproject", "shop", "."]
            subprocess.run(command, cwd=self.root, check=True)
        # With watchdog, the reloader of Flask gets an event for each import of any other process,
        # and falls behind when tests run side by side.
        (self.root / "watchdog.py").write_text("raise ImportError")
        for file in (EXAMPLES / framework).rglob("*.py"):
            code = file.read_text("utf-8").replace("every(5, report)", job)
            (self.root / file.relative_to(EXAMPLES / framework)).write_text(code)

    def append(self, name: str, code: str) -> None:
        with (self.root / name).open("a") as file:
            file.write(code)

    def start(self, arguments: str, *, has_job: bool = True) -> int:
        """Returns the process id of the server."""
        with (self.root / "output").open("a") as output:
            self.server = subprocess.Popen(
                [sys.executable, *arguments.split()],
                cwd=self.root,
                # With a buffer, a line is one write. gunicorn puts a socket into its home.
                env=os.environ | {"PYTHONUNBUFFERED": "", "HOME": str(self.root)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        if has_job:
            eventually("the job runs", self.reports, WAIT_S)
        return self.server.pid

    def run_tests(self, arguments: str) -> str:
        """Returns the output of the test runner, which must not have created the real store."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST", "COV_"))}
        done = subprocess.run(
            [sys.executable, *arguments.split()],
            cwd=self.root,
            env=variables | {"HOME": str(self.root)},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert not (self.root / "shop-store").exists()
        return done.stdout + done.stderr

    @cached_property
    def store(self) -> Client:
        """Opened after the start, so that the server has to start the node."""
        return self._programs.open("shop-store")

    def output(self) -> str:
        return (self.root / "output").read_text()

    def reports(self) -> list[Report]:
        found = re.findall(r"(\d{4}-\S+ \S+): process (\d+) (\w+) \d+ tickets", self.output())
        return [
            Report(datetime.fromisoformat(time).timestamp(), int(pid), verb)
            for time, pid, verb in found
        ]

    def candidates(self) -> set[int]:
        job = job_of(self.store, "report")
        return {one.pid for one in (job.leader, *job.waiters) if one}

    def wait_for_workers(self, count: int, gone: set[int]) -> set[int]:
        """Returns the ids of the candidates of the job, when one of them has run it."""

        def candidates() -> set[int] | None:
            ids = self.candidates()
            is_running = self.reports()[-1].pid in ids
            return ids if len(ids) == count and not ids & gone and is_running else None

        workers = eventually(f"{count} workers have the job", candidates, PING_S + WAIT_S)
        assert workers <= {child.pid for child in psutil.Process(self.server.pid).children()}
        return workers

    def check_sales(self) -> None:
        """Concurrent requests must get the next tickets. That needs both `lock` and `once`."""
        port = eventually("the server listens", self._port_or_none, WAIT_S)

        def buy(_: int) -> int:
            with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
                connection.request("POST", "/tickets")
                return json.load(connection.getresponse())["ticket"]

        with ThreadPoolExecutor(6) as pool:
            tickets = sorted(pool.map(buy, range(12)), reverse=True)
        assert tickets == list(range(self._left, self._left - 12, -1))
        self._left -= 12

    def post(self, path: str, method: str = "POST") -> int:
        """Returns the status."""
        port = eventually("the server listens", self._port_or_none, WAIT_S)
        with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
            connection.request(method, path)
            return connection.getresponse().status

    def _port_or_none(self) -> int | None:
        server = psutil.Process(self.server.pid)
        for process in (server, *server.children()):
            with suppress(psutil.NoSuchProcess):
                for connection in process.net_connections("tcp"):
                    if connection.status == psutil.CONN_LISTEN:
                        return connection.laddr.port
        return None

    def close(self) -> None:
        if self.server is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.server.pid, signal.SIGKILL)
            self.server.wait()
            sys.stderr.write(self.output())


@pytest.fixture
def shop(programs: Programs) -> Iterator[Shop]:
    with closing(Shop(programs)) as made:
        yield made


def long(*values: str) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("framework", "server", "options"),
    [
        ("fastapi", UVICORN, ""),
        # jobs/test_programs.py has --preload without gevent.
        ("flask", FLASK, "--preload -k gevent"),
        long("flask", FLASK, "-k gevent"),
        ("django", DJANGO, ""),
    ],
    ids=lambda value: value.split()[1] if value.startswith("-m") else value.replace(" ", ""),
)
def test_the_job_and_the_requests_continue_after_a_kill_and_a_reload(
    shop: Shop, framework: str, server: str, options: str
) -> None:
    shop.write(framework)
    master = shop.start(f"{server} {options}")
    shop.wait_for_workers(2, set())
    shop.check_sales()

    killed = shop.reports()[-1].pid
    os.kill(killed, signal.SIGKILL)
    workers = shop.wait_for_workers(2, {killed})
    shop.check_sales()

    os.kill(master, signal.SIGHUP)
    shop.wait_for_workers(2, workers)
    shop.check_sales()

    shop.server.terminate()
    shop.server.wait(WAIT_S)
    assert job_of(shop.store, "report").state == "stopped"
    assert "Traceback" not in shop.output()
    assert master not in {report.pid for report in shop.reports()}
    for earlier, later in pairwise(shop.reports()):
        is_repeated = earlier.tick == later.tick and earlier.pid == killed != later.pid
        assert earlier.tick < later.tick or is_repeated


@pytest.mark.parametrize(
    ("framework", "server", "place"),
    [
        ("flask", "-m flask --app shop run --debug --port 0", "module"),
        ("flask", "shop.py", "app.run"),
        long("django", RUNSERVER, "wsgi.py"),
        ("django", RUNSERVER, "ready"),
    ],
    ids=["flask run", "app.run", "runserver", "runserver with AppConfig.ready"],
)
def test_a_development_server_runs_the_job_in_its_child_with_the_edited_code(
    shop: Shop, framework: str, server: str, place: str
) -> None:
    shop.write(framework)
    if place == "app.run":
        shop.append("shop.py", "app.run(port=0, debug=True)")
    elif place == "ready":
        shop.append("shop/apps.py", IN_READY)
        shop.append("shop/settings.py", 'INSTALLED_APPS += ["shop"]')
    reloader = shop.start(server)
    # Before `app.run`, nothing shows that the process will become a reloader.
    assert place == "app.run" or reloader not in shop.candidates()
    (first,) = shop.wait_for_workers(1, {reloader})
    shop.check_sales()

    assert place == "app.run" or reloader not in {report.pid for report in shop.reports()}
    if place == "module":  # the reload itself is the same in all servers
        edit_and_check(shop, shop.root / "shop.py", {reloader, first})
    assert "Traceback" not in shop.output()


@pytest.mark.parametrize(
    ("server", "ending"),
    [
        ("app.py", "import uvicorn; uvicorn.run('app:app', port=0, reload=True)"),
        ("-m hypercorn app:app --bind 127.0.0.1:0 --reload", "pass"),
    ],
    ids=["uvicorn.run", "hypercorn"],
)
def test_the_reloader_of_an_asgi_server_leaves_jobs_and_leaderships_to_its_child(
    shop: Shop, server: str, ending: str
) -> None:
    shop.append("app.py", ASGI_APP.format(ending=ending))
    reloader = shop.start(server, has_job=False)

    def is_left_to_child() -> bool:
        workers = {shop.store.get_text(key, str(reloader)) for key in ("feeder", "reporter")}
        return str(reloader) not in workers and reloader not in shop.candidates()

    eventually("only the child works", is_left_to_child, WAIT_S)
    assert ("the reloader stops its jobs" in shop.output()) == (server == "app.py")


def test_the_master_of_fastapi_run_leaves_jobs_and_leaderships_to_its_workers(shop: Shop) -> None:
    shop.append("app.py", ASGI_APP.format(ending="pass"))
    master = shop.start("-m fastapi run --workers 2 --host 127.0.0.1 --port 0", has_job=False)
    eventually("both workers wait", lambda: len(shop.candidates() - {master}) == 2, WAIT_S)

    def is_left_to_workers() -> bool:
        working = {shop.store.get_text(key, str(master)) for key in ("feeder", "reporter")}
        return str(master) not in working and master not in shop.candidates()

    eventually("only the workers work", is_left_to_workers, WAIT_S)


ASGI_APP = """
import os, fastapi, metastore

app, store = fastapi.FastAPI(), metastore.open("shop-store")

@store.every(0.05, ttl_s=600)
def report():
    store.put("reporter", str(os.getpid()))

def feed(leadership):
    while not leadership.lost.wait(0.05):
        store.put("feeder", str(os.getpid()))

store.lead_in_background("feed", feed, ttl_s=600)
if __name__ == "__main__":
    {ending}
"""
LEADER = """
def feed(leadership):
    while not leadership.lost.wait(0.05):
        store.put("feeder", str(os.getpid()))

store.lead_in_background("feed", feed, ttl_s=600)
with store.watch("feeder", start_revision=1) as watch:
    watch.get()  # an import can wait for the leader's work
"""


@pytest.mark.parametrize(
    ("server", "ending"),
    [("-m flask --app shop run --debug --port 0", ""), ("shop.py", "app.run(port=0, debug=True)")],
    ids=["flask run", "app.run"],
)
def test_the_reloader_of_a_development_server_leaves_the_leadership_to_its_child(
    shop: Shop, server: str, ending: str
) -> None:
    shop.write("flask")
    shop.append("shop.py", LEADER + ending)
    (child,) = shop.wait_for_workers(1, {shop.start(server)})
    eventually("the child leads", lambda: shop.store.get_text("feeder") == str(child), WAIT_S)
    assert "Traceback" not in shop.output()


def test_a_background_leader_in_the_reloader_of_runserver_causes_a_warning(shop: Shop) -> None:
    shop.write("django")
    leader = """
        from shop.tickets import store
        store.lead_in_background("feed", lambda leadership: leadership.lost.wait())
    """
    shop.append("shop/apps.py", IN_READY + leader)
    shop.append("shop/settings.py", 'INSTALLED_APPS += ["shop"]')
    shop.start(RUNSERVER)
    assert shop.output().count("will keep running the old code") == 1


def edit_and_check(shop: Shop, source: Path, gone: set[int]) -> None:
    (edited := shop.root / "edited").write_text(source.read_text().replace("reports", "counts"))
    edited.replace(source)

    def has_restarted() -> bool:
        if re.search("changed, reloading|Detected change", shop.output()):
            return True
        source.touch()  # the first look of a reloader at the file can come after the edit
        return False

    eventually("the server restarts", has_restarted, WAIT_S)
    shop.wait_for_workers(1, gone)
    shop.check_sales()
    reports = shop.reports()
    assert reports[-1].verb == "counts"
    assert all(earlier.tick < later.tick for earlier, later in pairwise(reports))


@pytest.mark.parametrize(
    ("framework", "server"),
    [
        ("flask", "-m flask --app shop run --debug --no-reload --port 0"),
        long("flask", "-m flask --app shop run --port 0"),
        long("django", f"{RUNSERVER} --noreload"),
    ],
)
def test_a_development_server_without_a_reloader_runs_the_job_itself(
    shop: Shop, framework: str, server: str
) -> None:
    shop.write(framework)
    assert shop.start(server) == shop.reports()[0].pid


LOSE_THE_LOCK = """

def lose_the_lock():
    with metastore.open("~/shop-store") as other:
        (holder,) = other.scan("_locks/sale/", prefix=True)
        other.batch([metastore.ops.lease_revoke(holder.lease)])
"""


def lose_the_lock_in_a_sale(shop: Shop, name: str, line: str, replacement: str) -> None:
    code = (shop.root / name).read_text()
    assert line in code
    (shop.root / name).write_text(code.replace(line, replacement) + LOSE_THE_LOCK)


@pytest.mark.parametrize(
    ("framework", "server", "name"),
    [
        ("fastapi", UVICORN, "shop.py"),
        ("flask", FLASK, "shop.py"),
        ("django", DJANGO, "shop/tickets.py"),
    ],
    ids=["fastapi", "flask", "django"],
)
def test_a_worker_that_has_lost_its_lease_does_not_overwrite_the_stock(
    shop: Shop, framework: str, server: str, name: str
) -> None:
    shop.write(framework)
    lose_the_lock_in_a_sale(shop, name, "if left == 0:", "if lose_the_lock() or left == 0:")
    shop.store.put("tickets", json=7)  # as if another worker had filled the stock and sold some
    shop.start(server)
    assert shop.store.get_json("tickets") == 7

    assert shop.post("/tickets") == 500
    assert shop.store.get_json("tickets") == 7


def test_a_sold_ticket_gets_its_receipt_although_the_release_of_the_lock_fails(shop: Shop) -> None:
    shop.write("fastapi")
    line = 'raise RuntimeError("the lock was lost")'
    lose_the_lock_in_a_sale(shop, "shop.py", line, f"{line}\n        lose_the_lock()")
    shop.start(UVICORN)

    assert shop.post("/tickets") == 500
    assert shop.store.get_json("tickets") == 99
    eventually("the receipt is sent", lambda: shop.store.get("receipts/100"), WAIT_S)


@pytest.mark.parametrize(("framework", "count"), [("flask", 2), ("fastapi", 3)])
def test_the_tests_of_an_example_pass_with_pytest(shop: Shop, framework: str, count: int) -> None:
    shop.write(framework, job="every(5, report)")
    shop.append("pytest.ini", "[pytest]")  # the folder can be below our own settings
    output = shop.run_tests("-m pytest --disable-plugin-autoload -p metastore --metastore-nodes 1")
    assert f"{count} passed" in output, output


# Django imports the models before its test runner.
MODELS = """
from django.db import models
from shop.tickets import store

class Order(models.Model):
    pass

counts = []

@store.every("@daily")
def count():
    counts.append(Order.objects.count())

async def add(message):
    counts.append(await Order.objects.acount())

orders = store.queue("orders")
orders.consume(add)
"""
ORDER_TESTS = """
import asyncio
from shop.models import Order, counts, orders

class OrderTests(TestCase):
    def setUp(self):
        counts.clear()

    async def test_runs_see_the_transaction_of_an_async_test(self):
        await Order.objects.acreate()
        orders.put("")
        with Clock() as clock:
            await asyncio.to_thread(clock.advance, 86400)
        assert counts == [1, 1] and await Order.objects.acount() == 1

    def test_runs_see_the_transaction_of_the_test(self):
        assert store.get("tickets") is None
        Order.objects.create()
        orders.put("")
        with Clock() as clock:
            clock.advance(86400)
        assert counts == [1, 1] and Order.objects.count() == 1
"""


@pytest.mark.parametrize("options", ["", long("--parallel 2")], ids=["serial", "parallel"])
def test_the_tests_of_the_django_example_pass(shop: Shop, options: str) -> None:
    shop.write("django", job="every(5, report)")
    page = (EXAMPLES.parent / "docs/python/integrations/django.md").read_text("utf-8")
    shop.append("shop/settings.py", re.findall("(?m)^INSTALLED_APPS.*\n.*\n", page)[0])
    shop.append("shop/settings.py", 'INSTALLED_APPS += ["shop"]')
    shop.append("shop/models.py", MODELS)
    shop.append("shop/tests.py", ORDER_TESTS)
    output = shop.run_tests(f"manage.py test {options}")
    assert re.search(r"Ran 4 tests.*\s+OK", output), output
    assert "Traceback" not in output


def test_a_check_of_the_django_example_creates_no_store(shop: Shop) -> None:
    shop.write("django")
    assert "no issues" in shop.run_tests("manage.py check")


# The driver loses its connection in each run, and Django keeps using the broken one.
BROKEN_CONNECTIONS = """
import threading, django, metastore
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
django.setup()
ended = threading.Semaphore(0)

def query(_):
    try:
        connection.cursor().execute("select 1")
        connection.connection.close()
        print("ok")
    except django.db.Error as error:
        print(error)
    ended.release()

async def query_in_loop(_):
    await sync_to_async(query)(_)

with metastore.open("data") as store:
    for function in (query, query_in_loop):
        with store.every(0.05, function):
            ended.acquire(), ended.acquire()
        queue = store.queue(function.__name__)
        queue.put(""), queue.put("")
        with queue.consume(function):
            ended.acquire(), ended.acquire()
"""


def test_each_run_under_django_gets_a_working_database_connection(programs: Programs) -> None:
    lines = programs.start(BROKEN_CONNECTIONS).communicate(timeout=WAIT_S)[0].splitlines()
    assert set(lines) == {"ok"}
    assert len(lines) >= 8


CONNECTION_OF_THE_CALLER = """
import django, metastore
from django.conf import settings
from django.db import connection

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
django.setup()

def query():
    return connection.cursor().execute("select 1")

with metastore.open("data", timeout_s=30) as store:
    rows = query()
    store.once("working", query)
    print(rows.fetchall())
    broken = connection.connection
    broken.close()
    connection.is_usable = lambda: connection.connection is not broken  # SQLite always says True
    print(store.once("broken", query))
"""


def test_once_keeps_the_django_connection_of_its_caller_unless_broken(programs: Programs) -> None:
    output, _ = programs.start(CONNECTION_OF_THE_CALLER).communicate(timeout=WAIT_S)
    assert output.splitlines() == ["[(1,)]", "True"]


PERSISTENT_CONNECTION = """
import django, metastore, queue, threading
from django.conf import settings
from django.db import connections
from metastore.client.runs import threads

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": 600}
settings.configure(DATABASES={"default": database})
django.setup()
threads.LINGER_S, used = 0.01, queue.Queue()

def query(_):
    connections["default"].ensure_connection()
    used.put((threading.current_thread(), connections["default"]))

with metastore.open("data", timeout_s=30) as store, store.queue("q").consume(query):
    store.queue("q").put("")
    thread, connection = used.get()
    thread.join()
    print(connection.connection)
"""


def test_an_idle_thread_closes_its_persistent_django_connection(programs: Programs) -> None:
    output, _ = programs.start(PERSISTENT_CONNECTION).communicate(timeout=WAIT_S)
    assert output.splitlines() == ["None"]


def test_forked_workers_share_a_rate_limit(shop: Shop) -> None:
    code = (EXAMPLES / "limits/limited.py").read_text("utf-8").replace("/minute", "/hour")
    options = f"app=app, storage_options={{'timeout_s': {WAIT_S}}}"
    # The parent uses its connections before the fork, and each request gets a new worker.
    shop.append("shop.py", code.replace("app=app", options) + "assert limiter.storage.check()")
    shop.start(f"{FLASK} --preload --max-requests 1", has_job=False)
    eventually("the workers start", lambda: "Booting worker" in shop.output(), WAIT_S)
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(shop.post, ["/login"] * 8)) == [200] * 5 + [429] * 3


def test_the_example_of_the_outbox_sends_each_change_in_order(shop: Shop) -> None:
    shop.write("sqlalchemy")
    shop.start(UVICORN.replace("shop:", "accounts:"), has_job=False)
    plans = [f"plan-{number}" for number in range(20)]
    for plan in plans:
        assert shop.post(f"/customers/17?plan={plan}", "PUT") == 200
    eventually("the last mail", lambda: f"has the plan {plans[-1]}" in shop.output(), WAIT_S)
    assert re.findall(r"customer 17 now has the plan (\S+)", shop.output()) == plans
    shop.server.terminate()
    shop.server.wait(WAIT_S)
    assert "Traceback" not in shop.output()


PRELOADED_RELAY = """
from sqlalchemy import event

def report(connection, record, proxy):
    print(f"process {os.getpid()} polls through {record.info['opener']}", flush=True)

event.listen(engine, "connect", lambda _, record: record.info.update(opener=os.getpid()))
Base.metadata.create_all(engine)
event.listen(engine, "checkout", report)
outbox.relay(store, engine)
"""


def test_the_relay_of_a_preloaded_application_runs_only_in_the_workers(shop: Shop) -> None:
    shop.write("sqlalchemy")
    shop.append("accounts.py", PRELOADED_RELAY)
    master = shop.start(FLASK.replace("shop:", "accounts:") + " --preload", has_job=False)

    def polling() -> set[int] | None:
        polls = Counter(map(int, re.findall(r"process (\d+) polls", shop.output())))
        return set(polls) if len(polls) >= 2 and min(polls.values()) >= 3 else None

    assert master not in eventually("two processes poll", polling, WAIT_S)
    assert f"through {master}\n" not in shop.output()
