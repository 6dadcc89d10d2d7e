"""Celery outside a worker: time limits during an outage, and the command `celery`."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, states
from kombu import Connection
from kombu.exceptions import OperationalError
from kombu.pools import producers
from kombu.utils import json

from integration.support.celery_workers import running_workers
from integration.support.opened_folders import Programs, node_of
from metastore import Client, Unavailable
from metastore.integrations import urls
from metastore.integrations.celery import outages, roles
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 90


@contextmanager
def application(root: Path, **settings: object) -> Iterator[Celery]:
    url = f"metastore://{root}/data"
    with running_workers(root), Celery(broker=url, backend=url) as app:
        app.conf.update(settings)
        yield app


def test_transport_options_accept_a_timedelta_and_stay_serializable(tmp_path: Path) -> None:
    options = {"ttl_s": timedelta(minutes=1), "late_after_s": timedelta(hours=2)}
    with application(tmp_path, broker_transport_options=options) as app, app.connection() as one:
        assert (one.transport.ttl_s, one.transport.late_after_s) == (60, 7200)
        stats = json.loads(json.dumps(one.info()))  # as in the reply to `celery inspect stats`
        assert stats["transport_options"] == {"ttl_s": 60, "late_after_s": 7200}


@pytest.mark.parametrize(("queue", "first_s"), [("celery", 3), ("undeclared", 5)])
def test_a_sender_makes_one_long_attempt_and_then_only_probes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, queue: str, first_s: int
) -> None:
    limits: list[float] = []
    do = Client._do

    def record(client: Client, operations: Any, timeout_s: float | None, *rest: Any) -> Any:
        limits.append(client._limit(timeout_s))
        return do(client, operations, timeout_s, *rest)

    monkeypatch.setattr(outages, "PROBING_S", WAIT_S)
    with LocalCluster(1) as cluster:
        options = {"secret_url": cluster.endpoints[0]}
        settings = {"broker_transport_options": options, "broker_connection_timeout": 1.5}
        with application(tmp_path, **settings) as app:
            app.send_task("add")
            cluster.kill(1)
            with pytest.raises(Unavailable):  # and the client notices that the node is gone
                app.backend.store.get("a", timeout_s=0.2)
            monkeypatch.setattr(Client, "_do", record)
            with pytest.raises(OperationalError):
                app.send_task("add", queue=queue)
            assert limits == [first_s, 0.5, 0.5, 0.5, 0.5]


def test_a_sender_with_more_retries_outlasts_an_outage(tmp_path: Path) -> None:
    with LocalCluster(1) as cluster:
        options = {"secret_url": cluster.endpoints[0]}
        with application(tmp_path, broker_transport_options=options) as app:
            app.send_task("add")
            cluster.kill(1)
            with pytest.raises(Unavailable):  # and the client notices that the node is gone
                app.backend.store.get("a", timeout_s=0.2)
            errors = iter(range(1000))
            policy = {
                "max_retries": None,
                "errback": lambda *_: next(errors) == 5 and cluster.start(1),
            }
            app.send_task("add", timeout=2, retry_policy=policy)
            assert cluster.client().queue("celery").count() == 2


@pytest.mark.long
def test_only_a_worker_waits_to_store_a_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(roles, "is_worker", threading.Event())
    with ThreadPoolExecutor() as threads, LocalCluster(1) as cluster:
        options = {"secret_url": cluster.endpoints[0]}
        with application(tmp_path, broker_transport_options=options) as app:
            cluster.kill(1)
            with pytest.raises(Unavailable):
                threads.submit(app.backend.store_result, "task", None, "SENT").result(WAIT_S)
            roles.is_worker.set()
            stored = threads.submit(app.backend.mark_as_revoked, "task")
            eventually("it fails", lambda: stored.done() or "cannot store" in caplog.text, WAIT_S)
            cluster.start(1)
            stored.result(WAIT_S)
            assert app.AsyncResult("task").state == states.REVOKED


def test_a_sender_does_not_wait_for_a_folder_whose_node_hangs(programs: Programs) -> None:
    programs.open()
    node = node_of(programs.folder)
    with application(programs.root, broker_connection_timeout=0.5) as app:
        node.suspend()
        try:
            with pytest.raises(OperationalError, match="paused"):
                app.send_task("add")
        finally:
            node.resume()
        eventually("the store is open", lambda: urls._shared, WAIT_S)


def python(*arguments: str) -> str:
    return subprocess.check_output([sys.executable, *arguments], text=True, timeout=WAIT_S)


def test_the_command_celery_needs_no_application(programs: Programs) -> None:
    with application(programs.root) as app:
        app.send_task("add")
        purged = python("-m", "celery", "-b", app.conf.broker_url, "purge", "-f")
    assert "Purged 1 message" in purged


def test_the_command_celery_gains_no_command_and_loads_no_client() -> None:
    code = """
import sys
import threading
from celery.bin.celery import celery
print(*sorted(name for name in sys.modules if name.startswith(("metastore", "zmq"))))
print(*(name for name, one in celery.commands.items() if "metastore" in one.callback.__module__))
"""
    loaded = ["metastore", "metastore.integrations", "metastore.integrations.celery_plugin"]
    assert python("-c", code).split() == loaded


def test_open_connections_to_two_clusters_have_separate_pools() -> None:
    with LocalCluster(1) as first, LocalCluster(1) as second:
        for cluster in (first, second):
            options = {"secret_url": cluster.endpoints[0]}
            with Connection("metastore://", transport_options=options) as connection:
                connection.connect()
                assert cluster.endpoints[0] not in repr(connection.transport_options)
                with producers[connection].acquire() as producer:
                    producer.publish({}, routing_key="orders")
            assert cluster.client().queue("orders").count() == 1
