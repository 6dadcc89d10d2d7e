"""The backend for Django's tasks, in a new project with the settings of its page."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration import ROOT
from integration.support.opened_folders import Programs
from metastore.testing.waiting import eventually

PAGE = (ROOT / "docs/python/integrations/django-tasks.md").read_text("utf-8")
SETTINGS, _, IN_WSGI, IN_ASGI, _ = re.findall(r"```python\n(.*?)```", PAGE, re.S)
OTHER_DATABASE = 'DATABASES["other"] = DATABASES["default"] | {"NAME": "other.sqlite3"}\n'
WAIT_S = 60

TASKS = """
import asyncio, contextlib, metastore, os, pathlib, threading, time

@task(takes_context=True)
async def add(context, first, *, second):
    await asyncio.sleep(0)
    return [first + second, context.attempt, context.task_result.id]

@task
def fail(kind):
    if kind == "panic":
        raise BaseException
    if kind == "stopped":
        from metastore.integrations.django.tasks import _running
        pathlib.Path("started").touch()
        threading.Event.wait(_running.get().stop)
    return {"set": {1}, "large": "x" * 2_000_000}[kind]

@task(takes_context=True)
def wait_for(context, name):
    pathlib.Path(f"started-{context.attempt}").write_text(str(os.getpid()))
    while not os.path.exists(name):
        time.sleep(0.01)
    return context.attempt

@task(takes_context=True)
def disrupted(context, kind):
    from metastore.client.leases.lease_state import LeaseInDoubt
    exiting = RuntimeError("cannot schedule new futures after interpreter shutdown")
    if context.attempt == 1:
        raise {"doubt": LeaseInDoubt(), "exit": exiting}[kind]
    return context.attempt

@task
def book():
    with contextlib.suppress(BaseException), metastore.Client().lock("ledger"):
        pass

@task(takes_context=True)
async def fan_out(context):
    wait_for.func(context, "end")
    return [(await add.aenqueue(number, second=1)).id for number in range(3)]
"""

TESTS = """
import asyncio, contextvars, enum, json, os, pathlib, queue
from datetime import timedelta
from unittest import mock
from django.db import transaction
from django.test import TransactionTestCase
import metastore
from metastore.integrations.django import tasks as backend
from metastore.testing.waiting import eventually
from shop.tasks import add, book, disrupted, fail, wait_for

DoesNotExist = backend._exceptions.TaskResultDoesNotExist

def run(*results):
    with Clock() as clock:
        start_workers()
        failures = clock.drain(raises=False)
    for result in results:
        result.refresh()
    return failures

class BackendTests(TestCase):
    async def test_a_coroutine_gets_its_arguments_and_its_context(self):
        result = await add.aenqueue(1, second=2)
        assert (await add.aget_result(result.id)).status == "READY"
        await asyncio.to_thread(run, result)
        assert result.return_value == [3, 1, result.id]
        assert result.enqueued_at <= result.started_at <= result.finished_at

    def test_a_failure_is_a_result_and_is_logged(self):
        results = [fail.enqueue(kind) for kind in ("missing", "set", "large", "panic")]
        with self.assertLogs(backend._PACKAGE, "ERROR") as logs:
            assert run(*results) == []
        found = [(one.status, one.attempts, one.errors[0].exception_class) for one in results]
        kinds = (KeyError, TypeError, metastore.InvalidRequest, BaseException)
        assert found == [("FAILED", 1, kind) for kind in kinds]
        assert "KeyError: 'missing'" in "".join(logs.output)

    def test_a_task_runs_again_after_a_doubt_about_a_lease_or_the_exit_of_python(self):
        results = [disrupted.enqueue(kind) for kind in ("doubt", "exit")]
        with Clock() as clock:
            start_workers()
            clock.advance(60)
        for result in results:
            result.refresh()
            assert (result.status, result.attempts) == ("SUCCESSFUL", 2)

    def test_hooks_see_each_task_once_with_its_name_its_headers_and_its_failure(self):
        seen = []

        def hook(event):
            if isinstance(event, metastore.hooks.Send):
                event.headers["request-id"] = "17"
            try:
                yield
            except KeyError:
                seen.append("raised")
            seen.append(event)

        self.addCleanup(metastore.remove_hook, metastore.add_hook(hook))
        assert run(bad := fail.enqueue("missing")) == []
        send, raised, attempt = seen
        assert (send.is_deferred, send.message_id) == (False, attempt.message_id)
        assert (attempt.kind, attempt.name) == ("task", "shop.tasks.fail")
        assert (attempt.outcome, raised, bad.status) == ("failed", "raised", "FAILED")
        assert attempt.headers == {"request-id": "17"}
        run(add.enqueue(1, second=2))
        assert [(one.name, one.outcome) for one in seen[4:]] == [("shop.tasks.add", "succeeded")]

    def test_a_cancelled_task_gets_no_result(self):
        result, queue = fail.enqueue("stopped"), metastore.Client().queue("tasks/default/default")
        started = pathlib.Path("started")
        started.unlink(missing_ok=True)
        self.addCleanup(started.unlink)
        (worker,) = start_workers()
        eventually("the task starts", started.exists, 60)
        assert queue.cancel(str(int(result.id[:20])), running=True)
        eventually("the task ends", lambda: not queue.count(), 60)
        self.assertRaises(DoesNotExist, result.refresh)

    def test_the_task_with_the_highest_priority_is_taken_first(self):
        results = [fail.using(priority=one).enqueue(one) for one in (0, -100, 100)]
        queue = metastore.Client().queue("tasks/default/default")
        assert [fail.get_result(one.id).task.priority for one in results] == [0, -100, 100]
        taken = queue.take_many(3)
        assert [message.json()["args"] for message in taken] == [[100], [0], [-100]]
        queue.done_many(taken)

    def test_the_store_can_be_a_path(self):
        for path, rest in {"/var/a%20b": "/var/a%2520b", "data": "./data"}.items():
            made = backend.MetastoreBackend("other", {"OPTIONS": {"store": pathlib.Path(path)}})
            assert made._options["store"] == "metastore://" + rest

    def test_a_queue_name_can_be_a_string_enum(self):
        names = enum.Enum("Names", {"USUAL": "default"}, type=str)
        result = add.using(queue_name=names.USUAL).enqueue(1, second=2)
        run(result)
        assert result.status == "SUCCESSFUL"

    def test_an_id_cannot_be_guessed_and_a_purge_leaves_nothing(self):
        result, store = fail.enqueue(""), metastore.Client()
        for guess in ("", result.id[:21] + "0" * 32):
            self.assertRaises(DoesNotExist, fail.get_result, guess)
        store.queue("tasks/default/default").purge()
        self.assertRaises(DoesNotExist, result.refresh)
        assert not store.range("_tasks/", prefix=True)

    def test_a_message_can_name_only_a_task(self):
        store = metastore.Client()
        fail.enqueue("")
        with store.queue("tasks/default/default").take() as message:
            record = message.json() | {"task": "os.makedirs", "args": ["called"]}
        store.queue("tasks/default/default").put(json=record)
        assert [str(one) for one in run()] == ["os.makedirs is not a task"]

    def test_a_malformed_message_is_dead_at_once(self):
        queue = metastore.Client().queue("tasks/default/default")
        fail.enqueue("")
        with queue.take() as message:
            changes = [{"enqueued_at": "never"}, {"args": 1}, {"random": "/"}, {"priority": 101}]
            values = ["{", "[" * 200_000, *(json.dumps(message.json() | one) for one in changes)]
        for value in values:
            queue.put(value)
        result = add.enqueue(1, second=2)
        run(result)
        dead = [(m.text, m.attempts, "not a Django task" in m.reason) for m in queue.dead_letters()]
        assert (result.status, dead) == ("SUCCESSFUL", [(one, 1, True) for one in values])

    def test_a_finished_task_does_not_run_again_and_its_result_expires(self):
        options = fail.get_backend()._options
        result = send_ticket.enqueue("ann@example.com", 17)
        message = metastore.Client().queue("tasks/default/default").take()
        for _ in range(2):
            send_ticket.get_backend()._run(message)
        assert len(mail.outbox) == 1
        given = {"OPTIONS": {"result_ttl_s": timedelta(seconds=1)}}
        ttl_s = backend.MetastoreBackend("other", given)._options["result_ttl_s"]
        with mock.patch.dict(options, result_ttl_s=ttl_s):
            short = add.enqueue(1, second=2)
            run()
        gone = lambda: not store.range(f"_tasks/{short.id}", prefix=True)
        store = metastore.Client()
        eventually("the result expires", gone, 60)
        self.assertRaises(DoesNotExist, short.refresh)
        result.refresh()

    def test_a_task_that_hangs_is_given_up(self):
        wait_for.enqueue("go")
        self.addCleanup(os.mkdir, "go")
        with mock.patch.dict(fail.get_backend()._options, time_limit_s=timedelta(seconds=0.2)):
            assert [type(one) for one in run()] == [metastore.TimedOut]

    def test_a_task_that_ignores_its_cancellation_has_not_succeeded(self):
        result, outcomes = book.enqueue(), queue.SimpleQueue()
        run_task = backend.MetastoreBackend._run

        def run_and_report(*arguments):
            try:
                outcomes.put(run_task(*arguments))
            except asyncio.CancelledError as error:
                outcomes.put(error)

        limit = mock.patch.dict(book.get_backend()._options, time_limit_s=2)
        reporting = mock.patch.object(backend.MetastoreBackend, "_run", run_and_report)
        with metastore.Client().lock("ledger"), limit, reporting:
            run()
            assert isinstance(outcomes.get(timeout=60), asyncio.CancelledError)
        result.refresh()
        assert not result.is_finished

    def test_a_doubt_while_a_task_waits_to_start_costs_no_attempt(self):
        from metastore.client.leases.lease_state import LeasedKey, LeaseInDoubt
        result, leases = add.enqueue(1, second=2), add.get_backend()._store.leases
        write, verify, steps = leases.write, LeasedKey.verify, []

        def fail_once(*arguments):
            steps.append("write")
            if len(steps) == 1:
                raise metastore.Unavailable("the node restarts")
            return write(*arguments)

        def doubt_once(leased):
            if steps == ["write"]:
                steps.append("doubt")
                raise LeaseInDoubt
            verify(leased)

        with mock.patch.object(leases, "write", fail_once):
            with mock.patch.object(LeasedKey, "verify", doubt_once):
                assert run(result) == []
        assert (result.status, waiting(), steps[:2]) == ("SUCCESSFUL", 0, ["write", "doubt"])

    def test_a_task_that_cannot_start_within_its_time_limit_loses_no_attempt(self):
        add.enqueue(1, second=2)
        own, queue = add.get_backend(), metastore.Client().queue("tasks/default/default")
        claims, run_task = [], backend.MetastoreBackend._run

        def note_and_run(self, message):
            claims.append(message.attempts)
            run_task(self, message)

        down = mock.patch.object(own._store.leases, "write", side_effect=metastore.Unavailable(""))
        noting = mock.patch.object(backend.MetastoreBackend, "_run", note_and_run)
        limit = mock.patch.dict(own._options, time_limit_s=60)
        with down, noting, limit, mock.patch.object(backend, "RETRY_S", 0.01):
            (worker,) = start_workers()
            eventually("the task is claimed again", lambda: len(claims) > 1, 60)
            assert worker.stop()
        assert (claims[:2], queue.count()) == ([1, 1], 1)

    def test_an_error_after_a_stop_is_not_the_result(self):
        result, queue = fail.enqueue("stopped"), metastore.Client().queue("tasks/default/default")
        (worker,) = start_workers()
        eventually("the task starts", pathlib.Path("started").exists, 60)
        assert worker.stop()
        result.refresh()
        assert (result.is_finished, queue.count()) == (False, 1)

    def test_an_error_report_shows_no_token(self):
        from django.views.debug import SafeExceptionReporterFilter
        options = dict.fromkeys([name for name in backend.DEFAULTS if "url" in name], "s3cret")
        assert "s3cret" not in str(SafeExceptionReporterFilter().cleanse_setting("TASKS", options))

    def test_a_task_that_ends_its_workers_fails(self):
        result, queue = fail.enqueue(""), metastore.Client().queue("tasks/default/default")
        for _ in range(backend.STARTS_MAX):
            message = queue.take()
            fail.get_backend()._start(message, result.id)
            message.release()
        assert fail.get_result(result.id).status == "RUNNING"
        run(result)
        assert (result.attempts, result.errors[0].exception_class) == (5, backend.WorkerLost)

    def test_a_transaction_within_a_test_case_does_not_hold_a_task(self):
        with transaction.atomic():
            result = add.enqueue(1, second=2)
        run(result)
        assert result.status == "SUCCESSFUL"

def waiting():
    return metastore.Client().queue("tasks/default/default").count()

class CommitTests(TransactionTestCase):
    databases = {"default", "other"}

    def test_the_hooks_of_a_send_at_the_commit_see_the_variables_of_the_caller(self):
        seen, request_id = [], contextvars.ContextVar("request_id", default="-")

        def hook(event):
            seen.append(request_id.get())
            yield

        self.addCleanup(metastore.remove_hook, metastore.add_hook(hook))
        with transaction.atomic():
            with request_id.set("17"):
                add.enqueue(1, second=2)
            assert seen == []
        assert seen == ["17"]

    def test_a_task_is_sent_on_commit_with_the_id_that_enqueue_has_returned(self):
        with transaction.atomic():
            result = add.enqueue(1, second=2)
            assert waiting() == 0
        assert add.get_result(result.id).status == "READY"
        run(result)
        assert result.return_value == [3, 1, result.id]
        keys = [item.key for item in metastore.Client().range(f"_tasks/{result.id}", prefix=True)]
        assert keys == [f"_tasks/{result.id}/end".encode()]

    def test_a_rollback_of_any_database_or_savepoint_drops_the_task(self):
        for outer, inner in ("default", "default"), ("default", "other"), ("other", "default"):
            with transaction.atomic(outer), transaction.atomic(inner):
                result = add.enqueue(1, second=2)
                transaction.set_rollback(True, inner)
            self.assertRaises(DoesNotExist, result.refresh)
        assert waiting() == 0
        with transaction.atomic(), transaction.atomic("other"):
            add.enqueue(1, second=2)
        assert waiting() == 1

    def test_a_database_without_autocommit_does_not_hold_a_task(self):
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, True)
        self.addCleanup(transaction.rollback)
        add.enqueue(1, second=2)
        with transaction.atomic(), transaction.atomic():
            add.enqueue(1, second=2)
            assert waiting() == 2
        with transaction.atomic("other"), transaction.atomic():
            add.enqueue(1, second=2)
            assert waiting() == 2
        assert waiting() == 3

    def test_an_option_sends_a_task_at_once(self):
        with mock.patch.dict(add.get_backend()._options, enqueue_on_commit=False):
            with transaction.atomic():
                add.enqueue(1, second=2)
                assert waiting() == 1
"""


class Project:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.servers: list[subprocess.Popen[bytes]] = []
        variables = {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST", "COV_"))}
        self._options = {"cwd": root, "env": variables | {"HOME": str(root)}}
        self.run("-m", "django", "startproject", "shop", ".")
        shutil.copytree(ROOT / "examples/django-tasks", root, dirs_exist_ok=True)
        added = {
            "settings": SETTINGS + OTHER_DATABASE,
            "wsgi": IN_WSGI,
            "asgi": IN_ASGI,
            "tasks": TASKS,
            "tests": TESTS,
        }
        for name, code in added.items():
            with (root / f"shop/{name}.py").open("a") as file:
                file.write(code)

    def run(self, *arguments: str) -> str:
        command = [sys.executable, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, **self._options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def shell(self, code: str) -> str:
        return self.run("manage.py", "shell", "-v0", "-c", f"from shop.tasks import *; {code}")

    def start(self, arguments: str) -> subprocess.Popen[bytes]:
        with (self.root / "output").open("a") as output:
            command = [sys.executable, *arguments.split()]
            self.servers.append(subprocess.Popen(command, stdout=output, **self._options))
        return self.servers[-1]

    def started_by(self, attempt: int) -> int:
        path = self.root / f"started-{attempt}"
        return int(
            eventually("the task starts", lambda: path.exists() and path.read_text(), WAIT_S)
        )


@pytest.fixture
def project(programs: Programs) -> Iterator[Project]:
    made = Project(programs.root)
    yield made
    (made.root / "end").touch()
    for server in made.servers:
        server.terminate()
        server.wait()


def test_tasks_run_in_the_tests_of_a_project(project: Project) -> None:
    assert "Ran 26 tests" in project.run("manage.py", "test")
    assert not (project.root / "shop-store").exists()


FULL_STORE = """
import logging, pathlib
import metastore, pytest
from metastore.integrations.django.tasks import start_workers
from metastore.testing.waiting import eventually
from shop.tasks import add, fan_out

store, logged = add.get_backend()._store.client, []
logging.getLogger("metastore.jobs").addFilter(lambda record: logged.append(record.getMessage()))

def wait_for_log(text):
    eventually(text, lambda: any(text in line for line in logged), 60)

def finished(result):
    eventually("the task ends", lambda: result.refresh() or result.is_finished, 60)
    assert result.attempts == 1
    return result.return_value

def fill(*keys):
    store.txn([], [metastore.ops.put(key, bytes(110_000)) for key in keys])
    eventually("the store is full", lambda: store.admin.alarms().alarms, 60)

running, waiting = fan_out.enqueue(), add.enqueue(1, second=2)
(first,) = start_workers(concurrency=1)
eventually("the task starts", pathlib.Path("started-1").exists, 60)
fill("above the quota", "above the ceiling")
first.stop(timeout_s=0)  # a warm shutdown
pathlib.Path("end").touch()
wait_for_log("cannot send a task, waiting for space")
add.get_backend()._options["time_limit_s"] = 60
start_workers()
wait_for_log("cannot start a task, waiting for space")
claims = set()

def is_released():
    found = store.range("_queues/", prefix=True)
    claims.update(one.create_revision for one in found if b"taken/" in one.key)
    return len(claims) > 2

eventually("a task with a time limit returns to its queue", is_released, 30)
for _ in range(600):  # more writes than a session allows after one that has no reply
    with store.lock("locks keep working"):
        pass

store.delete("above the ceiling")
assert finished(waiting)[0] == 3
assert [finished(add.get_result(one))[0] for one in finished(running)] == [1, 2, 3]
with pytest.raises(metastore.RequestRefused, match="metastore doctor"):
    add.enqueue(1, second=2)
"""


def test_tasks_wait_at_the_ceiling_and_finish_above_the_quota(project: Project) -> None:
    project._options["env"]["METASTORE_QUOTA_BYTES"] = "100000"  # type: ignore[index]
    (project.root / "full.py").write_text(FULL_STORE)
    project.shell("import full")


JOB_IN_ASGI = """
import metastore, os, pathlib, threading, time

store = metastore.open("~/shop-store")

@store.every(0.05, ttl_s=600)
def report(tick):
    pathlib.Path("reporting").touch()
    threading.Event.wait(tick.stop)  # not a look at it, which would mean giving up
    time.sleep(0.1)
    store.put("report", "finished")
"""
NOTE_STARTUP = """
async def application(scope, receive, send, inner=application):
    async def note(reply):
        await send(reply)
        pathlib.Path(f"up-{os.getpid()}").touch()

    await inner(scope, receive, note)
"""

UVICORN = f"uvicorn shop.asgi:application --port 0 --timeout-worker-healthcheck {WAIT_S}"
HYPERCORN = "hypercorn shop.asgi:application --bind 127.0.0.1:0"


@pytest.mark.parametrize(
    ("command", "workers", "receiver"),
    [(UVICORN, 1, "main"), (UVICORN, 2, "main"), (HYPERCORN, 2, "main"), (HYPERCORN, 1, "worker")],
    ids=["uvicorn", "uvicorn with 2 workers", "hypercorn with 2 workers", "hypercorn_worker"],
)
def test_a_task_and_a_job_finish_after_sigterm_under_an_asgi_server(
    project: Project, programs: Programs, command: str, workers: int, receiver: str
) -> None:
    source = project.root / "shop/asgi.py"
    code = source.read_text().replace("(application)", "(application, close=[store])")
    source.write_text(JOB_IN_ASGI + code + NOTE_STARTUP)
    server = project.start(f"-m {command} --workers {workers}")
    result_id = project.shell("print(wait_for.enqueue('end').id)").split()[0]
    store = programs.open("shop-store")
    project.started_by(1)
    eventually("the job runs", (project.root / "reporting").exists, WAIT_S)
    eventually("all workers serve", lambda: len(list(project.root.glob("up-*"))) == workers, WAIT_S)
    worker = store.job("report").info().leader.pid
    os.kill(server.pid if receiver == "main" else worker, signal.SIGTERM)

    def has_reported():
        assert store.job("report").info().leader or store.get("report"), "the worker has died"
        return store.get("report")

    eventually("the job finishes while the task runs", has_reported, WAIT_S)
    eventually("the consumers stop", lambda: not store.activity().queues[0].consumers, WAIT_S)
    (project.root / "end").touch()
    server.wait(WAIT_S)
    output = project.shell(f"print(wait_for.get_result({result_id!r}).return_value)")
    assert output.split()[0] == "1"
    assert store.queue("tasks/default/default").count() == 0
    assert store.job("report").info().state == "stopped"


LIFESPAN_TESTS = """
import asyncio, contextlib, os, pathlib
from unittest import mock
from django.core.exceptions import ImproperlyConfigured
from django.test import SimpleTestCase
import metastore
from metastore.client.runs import shutdown
from metastore.integrations.django.asgi import WithWorkers
from metastore.testing import Clock
from metastore.testing.waiting import eventually
from shop.asgi import application
from shop.tasks import add, book, wait_for

store, ticks = metastore.open("data"), []
store.every(60, lambda: ticks.append(1), name="tick")

async def until(condition):
    await asyncio.to_thread(eventually, "the condition holds", condition, 60)

@contextlib.asynccontextmanager
async def lifespan(application):
    events, replies = asyncio.Queue(), asyncio.Queue()
    task = asyncio.create_task(application({"type": "lifespan"}, events.get, replies.put))
    async with asyncio.timeout(60):
        events.put_nowait({"type": "lifespan.startup"})
        assert await replies.get() == {"type": "lifespan.startup.complete"}
        yield
        events.put_nowait({"type": "lifespan.shutdown"})
        assert await replies.get() == {"type": "lifespan.shutdown.complete"}
        await task
        assert replies.empty()

async def ignore(*_):
    pass

async def handle_only_startup(scope, receive, send):
    await send({"type": (await receive())["type"] + ".complete"})

class LifespanTests(SimpleTestCase):
    async def test_each_lifespan_runs_tasks_and_closes_no_client(self):
        own, shared = metastore.Client(), add.get_backend()._store.client
        for _ in range(2):
            async with lifespan(application):
                result = await add.aenqueue(1, second=2)
                await until(lambda: result.refresh() or result.is_finished)
            await until(lambda: not any(queue.consumers for queue in own.activity().queues))
        assert not (own.is_closed or shared.is_closed)

    async def test_tasks_run_without_a_lifespan_and_a_startup_adds_no_consumer(self):
        wrapped = WithWorkers(ignore, concurrency=1)
        result, consumers = await add.aenqueue(1, second=2), wrapped._consumers
        await until(lambda: result.refresh() or result.is_finished)
        async with lifespan(wrapped):
            assert wrapped._consumers == consumers and consumers[0].concurrency == 1

    async def test_the_loop_runs_during_the_wait_and_the_inner_shutdown_follows_it(self):
        async def inner(scope, receive, send):
            for _ in range(2):
                event = await receive()
                seen.append((event["type"], own.queue("tasks/default/default").count()))
                await send({"type": event["type"] + ".complete"})

        async def end_task():
            await until(lambda: wrapped._consumers[0].is_stopped)
            os.mkdir("go")

        seen, own = [], metastore.Client()
        wrapped = WithWorkers(inner, close=[own])
        async with asyncio.TaskGroup() as tasks, lifespan(wrapped):
            await wait_for.aenqueue("go")
            await until(pathlib.Path("started-1").exists)
            tasks.create_task(end_task())
        assert seen == [("lifespan.startup", 0), ("lifespan.shutdown", 0)]
        assert own.is_closed

    async def test_a_task_that_still_waits_at_the_limit_loses_no_attempt(self):
        own = metastore.Client()
        with mock.patch.multiple(shutdown, FINISH_S=0, UNWIND_S=60), own.lock("ledger"):
            async with lifespan(WithWorkers(handle_only_startup)):
                await book.aenqueue()
                await until(lambda: len(own.range("_locks/", prefix=True)) == 2)
        assert [one.attempts for one in own.queue("tasks/default/default").messages("ready")] == [0]

    async def test_a_failed_startup_and_all_other_traffic_pass_through(self):
        async def refuse(scope, receive, send):
            await receive()
            await send(failed)

        async def crash(scope, receive, send):
            raise KeyError(await receive())

        failed = {"type": "lifespan.startup.failed", "message": "no database"}
        receive, send = mock.AsyncMock(return_value={"type": "lifespan.startup"}), mock.AsyncMock()
        await WithWorkers(refuse, None)({"type": "lifespan"}, receive, send)
        with self.assertRaises(KeyError):
            await WithWorkers(crash, None)({"type": "lifespan"}, receive, send)
        send.assert_awaited_once_with(failed)
        for kind in ("http", "websocket"):
            await WithWorkers(inner := mock.AsyncMock(), None)({"type": kind}, receive, send)
            inner.assert_awaited_once_with({"type": kind}, receive, send)

    def test_the_jobs_and_consumers_of_a_module_survive_a_lifespan_in_a_test(self):
        async def serve():
            async with lifespan(WithWorkers(application, None, close=[store])):
                pass

        with Clock():
            asyncio.run(serve())
        asyncio.run(serve())
        result = add.enqueue(1, second=2)
        with Clock() as clock:
            clock.advance(60)
        result.refresh()
        assert ticks and result.is_finished

    def test_options_that_would_have_no_effect_are_refused(self):
        for wrong in store, [store.namespace("shop/")], [metastore.aio.open("data")]:
            self.assertRaises(ImproperlyConfigured, WithWorkers, ignore, close=wrong)
        self.assertRaises(ImproperlyConfigured, WithWorkers, ignore, None, concurrency=2)
        self.assertRaises(TypeError, WithWorkers, ignore, concurency=2)
"""


def test_the_lifespan_of_the_asgi_wrapper_starts_and_stops_the_tasks(project: Project) -> None:
    (project.root / "lifespan_tests.py").write_text(LIFESPAN_TESTS)
    assert "Ran 7 tests" in project.run("manage.py", "test", "--failfast", "lifespan_tests")


@pytest.mark.long
def test_the_command_continues_the_task_of_a_killed_web_worker(project: Project) -> None:
    server = project.start("-m gunicorn shop.wsgi --preload --bind 127.0.0.1:0")
    result_id = project.shell("print(wait_for.enqueue('end').id)").split()[0]
    worker = project.started_by(1)
    assert worker != server.pid
    server.kill()
    os.kill(worker, 9)
    command = project.start("manage.py run_tasks")
    assert project.started_by(2) == command.pid
    command.terminate()
    eventually("it waits", lambda: "Waiting" in (project.root / "output").read_text(), WAIT_S)
    (project.root / "end").touch()
    assert command.wait(WAIT_S) == 0
    output = project.shell(f"print(wait_for.get_result({result_id!r}).return_value)")
    assert output.split()[0] == "2"
