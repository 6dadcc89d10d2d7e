"""Celery with malformed messages, forged keys, failing threads and hostile tokens."""

import base64
import json
import pickle
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import kombu
import pytest
from celery import Celery, states

from integration.frameworks.test_celery import WAIT_S, application
from integration.support.opened_folders import Programs
from integration.support.tenants import add_token, client_of
from metastore import Client, InvalidRequest, ops
from metastore.client.queues.taking import Receiver
from metastore.integrations import expiry
from metastore.integrations.celery import sending
from metastore.integrations.celery.routing import Exchange, Listener
from metastore.integrations.expiry import SharedLeases
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def message(body: object = ([1, 2], {}, {}), **headers: object) -> str:
    return json.dumps(
        {
            "body": base64.b64encode(json.dumps(body).encode()).decode(),
            "content-type": "application/json",
            "content-encoding": "utf-8",
            "headers": {"task": "add", "id": "forged"} | headers,
            "properties": {"body_encoding": "base64", "delivery_info": {}, "delivery_tag": "1"},
        }
    )


def too_deep_for_pickle() -> str:
    """Returns nested JSON lists. The limit depends on the size of the stack."""
    nested: list[Any] = []
    levels = 1
    with suppress(RecursionError):
        while True:
            for _ in range(600):
                nested = [nested]
            levels += 600
            pickle.dumps(nested)
    return "[" * levels + "]" * levels


# Each with a part of its reason.
MALFORMED = {
    '{"__type__":"decimal","__value__":"x"}': "InvalidOperation",
    "[" * 200_000: "RecursionError",
    "[]": "TypeError",
    message(body=7): "TypeError",
    message(body=[]): "ValueError",
    message(id=[1]): "unhashable",
    message(task={}): "unhashable",
    message(task="unknown"): "KeyError: 'unknown'",
    message(eta="never"): "invalid ETA",
    message(eta="0001-01-01T00:00:00+23:00"): "OverflowError",
    message(expires=5): "invalid expires",
    message(timelimit=["soon", None]): "timelimit",
    message(timelimit=[float("nan"), 10**400]): "timelimit",
    message(compression="none of them"): "KeyError",
    message(body=[[1, 2], {}, 5]): "the body must contain",
    message(id=None): "no id",
    message(stamped_headers=5): "stamped_headers",
    message(body={"args": [], "timelimit": 5}): "timelimit",
    message(deep="?").replace('"?"', too_deep_for_pickle()): "RecursionError",
    message().replace("application/json", "application/x-python-serialize"): "ContentDisallowed",
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, secret=True) as made:
        yield made


@pytest.fixture
def store(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as client:
        client.delete("_", prefix=True)
        yield client


@pytest.fixture
def idle(programs: Programs) -> Iterator[Celery]:
    with application(programs.root) as (app, _):
        yield app


def test_a_worker_survives_malformed_messages_and_broadcasts(programs: Programs) -> None:
    with application(programs.root) as (app, workers):
        store = programs.open()
        queue = store.queue("celery")
        for value in MALFORMED:  # Celery reads the first one differently, during its start
            queue.put(value)
        workers.wait_for_log(worker := workers.start("-c", "1", "--without-mingle"))
        for name in ("celery.pidbox", "celeryev"):
            store.put(f"_celery/exchanges/{name}/bindings/forged", "[")
            for value in MALFORMED:
                Exchange(store, name).broadcast("worker.heartbeat", value.encode())
        assert app.tasks["add"].delay(1, 2).get(WAIT_S) == 3
        eventually("the queue is empty", lambda: not queue.count(), WAIT_S)
        reasons = {one.text: one.reason for one in queue.dead_letters()}
        assert [part for value, part in MALFORMED.items() if part not in reasons[value]] == []
        eventually("it obeys", lambda: app.control.ping(["celery@w0"], 1), WAIT_S)
        assert worker.poll() is None


def test_the_error_of_a_programs_own_consumer_reaches_the_program(idle: Celery) -> None:
    idle.send_task("add")
    with idle.connection() as connection:
        kombu.Consumer(connection, [kombu.Queue("celery")], on_message=lambda _: 1 / 0).consume()
        with pytest.raises(ZeroDivisionError):
            connection.drain_events(timeout=WAIT_S)


def test_the_failure_of_the_prefetcher_is_logged_and_cannot_be_ignored(
    idle: Celery, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: Any, **__: Any) -> None:
        raise InvalidRequest("the claim is refused")

    monkeypatch.setattr(Receiver, "take_from", refuse)
    with idle.connection() as connection:
        kombu.Consumer(connection, [kombu.Queue("celery")], on_message=print).consume()
        for timeout_s in (WAIT_S, 0):
            with pytest.raises(InvalidRequest, match="claim"):
                connection.drain_events(timeout=timeout_s)
    assert "in refuse" in caplog.text


def test_a_result_replaces_a_malformed_one(idle: Celery) -> None:
    for value in ("{", "[]", "{}"):
        idle.backend.store.put("_celery/results/task", value)
        idle.backend.store_result("task", 1, states.SUCCESS)
        assert idle.AsyncResult("task").result == 1


def test_a_listener_survives_forged_keys_and_its_own_failure(store: Client) -> None:
    def receive(value: bytes) -> None:
        received.append(value)
        if value == b"fails":
            raise RuntimeError

    exchange, received = Exchange(store, "news"), list[bytes]()
    with closing(Listener(exchange, 10)) as listener:
        listener.bind("~#")
        listener.start(receive)
        store.put(exchange.broadcasts.encode() + b".\xff/id/many", "")
        for value in (b"fails", b"last"):
            exchange.broadcast("", value)
        eventually("the last one arrives", lambda: received == [b"fails", b"last"])


def test_forged_bindings_neither_break_nor_stall_a_sender(store: Client) -> None:
    exchange = Exchange(store, "shop")
    exchange.bind("paid", "~#.paid")
    patterns = ("(.*)*x", "(", "~" + "#." * 1000 + "x")
    forged = ["[", "[1, 2]", '["", "~#"]', *(json.dumps(["other", one]) for one in patterns)]
    for number, value in enumerate(forged):
        store.put(f"{exchange.name}/bindings/{number}", value)
    assert exchange.route("order." * 20 + "paid") == (["paid"], False)


def test_a_forged_index_does_not_let_a_revoke_change_other_keys(store: Client) -> None:
    values = {"_other": message(id="task"), "_queues/q/#bodies/1": message(), "_queues/x": "{"}
    for key, value in values.items():
        store.put(key, value)
        store.put(f"_celery/countdowns/task/{key.removeprefix('_queues/')}", "")
    sending.revoke(store, ["task"])
    assert {key: store.get(key).text for key in values} == values


def test_processes_share_only_the_leases_that_they_find_under_their_prefix(
    cluster: LocalCluster, store: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lease_of(client: Client, prefix: str) -> int:
        return SharedLeases(client).write(prefix, 86400, lambda lease: lease)

    monkeypatch.setattr(expiry, "PERIODS", 86400 / 1e8)  # one period for the whole test
    with (
        client_of(cluster, add_token(store, "guest", write=["_guest/"])) as guest,
        client_of(cluster, add_token(store, "shop", write=["_celery/"])) as shop,
    ):
        users = [(guest, "_guest/"), (store, "_celery/"), (shop, "_celery/")]
        leases = [lease_of(*user) for user in users]
        assert len(set(leases)) == 3
        assert [lease_of(*user) for user in users] == leases
        store.batch([ops.lease_revoke(leases[1])])
        guest.batch([ops.lease_grant(600, leases[1])])
        assert lease_of(store, "_celery/") not in leases
