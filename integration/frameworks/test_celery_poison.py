"""The delivery limit for tasks that kill their process."""

from collections.abc import Iterator
from typing import Any

import kombu
import pytest
from celery import Celery
from celery.worker import state

from integration.frameworks.test_celery import ALONE, WAIT_S, application, runs
from integration.support.opened_folders import Programs
from metastore.activity.queue_listing import with_messages
from metastore.client.activity.reading import RequestReader
from metastore.client.coroutine_runner import run
from metastore.client.queues import prefetcher
from metastore.testing.waiting import eventually
from metastore.transport.protocol.operations import Claim


@pytest.fixture
def idle(programs: Programs) -> Iterator[Celery]:
    with application(programs.root) as (app, _):
        yield app


@pytest.mark.long
def test_a_task_that_kills_its_process_is_dead_after_20_deliveries(programs: Programs) -> None:
    with application(programs.root, worker_lost_wait=0.1) as (app, workers):
        result, queue = app.tasks["crash"].delay(), programs.open().queue("celery")
        workers.start("-c", "1", *ALONE)
        (dead,) = eventually("the task is dead", queue.dead_letters, 3 * WAIT_S)
        assert (len(runs(workers, 20)), result.id in dead.text) == (20, True)
        assert app.tasks["add"].delay(1, 2).get(WAIT_S) == 3


def test_only_the_rejections_of_a_running_worker_count_towards_the_delivery_limit(
    idle: Celery, programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    def requeue(*, is_worker: bool) -> None:
        def on_message(message: Any) -> None:
            message.requeue()
            consumer.cancel()

        if is_worker:
            on_message.__module__ = "celery.worker.consumer.consumer"
        with idle.connection() as connection:
            consumer = kombu.Consumer(connection, [kombu.Queue("celery")], on_message=on_message)
            consumer.consume()
            connection.drain_events(timeout=WAIT_S)

    monkeypatch.setattr(prefetcher, "DELIVERY_LIMIT", 2)
    store = programs.open()
    task, queue = idle.send_task("shop.ship"), store.queue("celery")
    with store.lease(600) as lease:  # a worker that loses its lease
        store.batch([Claim(b"_queues/celery/#", 1, lease.id)])
    requeue(is_worker=False)
    with monkeypatch.context() as patch:
        patch.setattr(state, "should_stop", 0)
        requeue(is_worker=True)
    requeue(is_worker=True)
    assert queue.dead_letters() == []
    requeue(is_worker=True)
    reader = RequestReader(store._make_backend())
    (dead,) = run(with_messages(reader, *store.activity().queues, 1)).dead_letters
    assert (dead.task_name, dead.task_id) == ("shop.ship", task.id)
    assert dead.reason.startswith("rejection 2 of 2")
