"""Temporary queues, which receive the messages of their exchanges through listeners."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import kombu
import pytest

import metastore.integrations.celery  # noqa: F401
from integration.frameworks.test_celery import application
from integration.support.older_copies import make_older_copy, return_to_copy
from integration.support.opened_folders import Programs
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 30
OWN = kombu.Queue("own", kombu.Exchange("news", "fanout"), exclusive=True)
TASK_QUEUES = """
from kombu import Exchange, Queue
from kombu.common import Broadcast

app.conf.task_queues = [
    Queue("expiring", Exchange("shop"), "expiring", auto_delete=True, expires=600),
    Queue("exclusive", Exchange("shop"), "exclusive", exclusive=True),
    Broadcast("everyone"),
]
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as made:
        yield made


@pytest.fixture
def connection(cluster: LocalCluster) -> Iterator[kombu.Connection]:
    options = {"secret_url": cluster.endpoints[0], "ttl_s": 600}
    with kombu.Connection("metastore://", transport_options=options) as made:
        yield made


def test_a_binding_that_is_added_during_consumption_delivers(connection: kombu.Connection) -> None:
    with connection.SimpleBuffer(OWN) as listener, connection.channel() as other_channel:
        listener.put("first")
        assert listener.get(timeout=WAIT_S).payload == "first"
        for name, channel in {"same": listener.channel, "other": other_channel}.items():
            producer = kombu.Producer(channel, kombu.Exchange(name, "topic"))
            OWN(channel).bind_to(name, "key")
            producer.publish(name, routing_key="key")
            assert listener.get(timeout=WAIT_S).payload == name


def test_a_listener_gets_each_message_once_across_a_restart(
    cluster: LocalCluster, connection: kombu.Connection
) -> None:
    with connection.SimpleBuffer(OWN) as listener:
        listener.put("before")
        assert listener.get(timeout=WAIT_S).payload == "before"
        cluster.restart(1)
        listener.put("after")
        assert listener.get(timeout=WAIT_S).payload == "after"


def test_a_listener_continues_after_an_older_copy_has_replaced_the_store(
    cluster: LocalCluster, connection: kombu.Connection, tmp_path: Path
) -> None:
    with connection.SimpleBuffer(OWN) as listener:
        make_older_copy(cluster, tmp_path / "copy")
        listener.put("before")
        assert listener.get(timeout=WAIT_S).payload == "before"
        return_to_copy(cluster, tmp_path / "copy")

        def echo() -> str | None:
            listener.put("after")  # the listener misses it if it has not reconnected yet
            with suppress(listener.Empty):
                return listener.get(timeout=1).payload
            return None

        assert eventually("the listener receives again", echo, WAIT_S) == "after"


def test_a_worker_runs_the_tasks_of_its_temporary_queues(programs: Programs) -> None:
    with application(programs.root) as (app, workers):
        with (programs.root / "tasks.py").open("a") as module:
            module.write(TASK_QUEUES)
        workers.wait_for_log(workers.start("-P", "solo", "--without-mingle"))
        for route in (
            {"queue": "expiring"},
            {"queue": "exclusive"},
            {"exchange": "shop", "routing_key": "expiring"},
            {"exchange": "everyone", "routing_key": "any"},
        ):
            assert app.send_task("add", (1, 2), **route).get(WAIT_S) == 3
        # The queues for broadcasts, commands and events leave nothing in the store.
        stored = {queue.name for queue in programs.open().activity().queues}
        assert stored == {"expiring", "exclusive"}
