"""A worker keeps its protections in a customized Celery, or logs which of them it lacks."""

import celery
import pytest

from integration.frameworks.test_celery import ALONE, WAIT_S, application
from integration.support.opened_folders import Programs
from metastore.integrations.celery import internals

MISSING = "a protection is missing"
WRAPPED_HANDLER = """
from celery.worker.consumer import Consumer

class Wrapping(Consumer):
    def create_task_handler(self):
        handler = super().create_task_handler()
        return lambda message: handler(message)

app.conf.worker_consumer = "tasks:Wrapping"
"""
OWN_POOL = """
from celery.concurrency.base import BasePool
class Pool(BasePool): pass
app.conf.worker_pool = "tasks:Pool"
"""


def errors_at_start(programs: Programs, code: str, *options: str) -> list[str]:
    with application(programs.root) as (_, workers):
        with (programs.root / "tasks.py").open("a") as tasks:
            tasks.write(code)
        workers.wait_for_log(worker := workers.start("-c", "1", *options, *ALONE))
        return [line for line in workers.log(worker).splitlines() if MISSING in line]


def test_the_installed_celery_has_the_private_names_that_we_use() -> None:
    assert list(internals._missing_protections(None)) == []


def test_the_method_that_chords_need_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("celery.worker.request.Request._success_was_stored", raising=False)
    missing = [name for name, _ in internals._missing_protections(None)]
    assert missing == (["finishing chords"] if celery.VERSION >= (5, 7) else [])


@pytest.mark.parametrize("pool", ["solo", pytest.param("gevent", marks=pytest.mark.long)])
def test_a_worker_that_wraps_its_task_handler_keeps_its_protections(
    programs: Programs, pool: str
) -> None:
    with application(programs.root, task_acks_late=False) as (app, workers):
        # Without the import, only the command's entry point registers the scheme.
        tasks = programs.root / "tasks.py"
        code = tasks.read_text().replace("import metastore.integrations.celery", "")
        tasks.write_text(code + WRAPPED_HANDLER)
        app.send_task("unknown")
        app.tasks["crash"].delay()
        worker, queue = workers.start("-P", pool, *ALONE), programs.open().queue("celery")
        assert worker.wait(WAIT_S) == -9
        assert (queue.count(), len(queue.dead_letters())) == (0, 1)
        assert MISSING not in workers.log(worker)


@pytest.mark.long
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_stock_worker_lacks_no_protection(programs: Programs, pool: str) -> None:
    assert errors_at_start(programs, "", "-P", pool) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "protection"),
    [
        (OWN_POOL, "acknowledging a task before it starts"),
        ("from celery.result import AsyncResult; del AsyncResult._maybe_set_cache", "results"),
        ("from celery.worker.consumer import Consumer; Consumer.__module__ = 'x'", "dead letters"),
        ("from celery.signals import worker_init; worker_init.receivers.clear()", "poison tasks"),
    ],
    ids=["unknown pool", "removed name", "moved handler", "unknown worker"],
)
def test_a_worker_names_the_protection_that_it_lacks(
    programs: Programs, change: str, protection: str
) -> None:
    (error,) = errors_at_start(programs, change)
    assert ("ERROR" in error, protection in error) == (True, True)
