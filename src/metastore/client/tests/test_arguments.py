"""Each call checks its arguments at once. The error contains the name of the wrong argument."""

import asyncio
import inspect
import socket
import threading
from datetime import timedelta
from enum import IntEnum
from functools import partial
from typing import Any

import msgpack
import pytest
import zmq

from metastore import (
    Client,
    InvalidRequest,
    OperationalError,
    Pipeline,
    ProgrammingError,
    Queue,
    RequestRefused,
    Unavailable,
    aio,
    members,
    ops,
    version,
)
from metastore.client.connections import health
from metastore.client.recipes.contender import Contender
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Put

CALLS = [
    (lambda client: client.lease(0.5), "ttl_s must be an integer number of seconds, at least 1"),
    (lambda client: client.lease(-1), r"ttl_s .* not -1 \(int\)"),
    (lambda client: client.lease("10"), r"ttl_s .* not '10' \(str\)"),
    (lambda client: client.lease(10, -7), "lease_id must be an integer"),
    (lambda client: client.watch("a", start_revision=-1), "start_revision must be"),
    (lambda client: client.watch("a", "b", prefix=True), "prefix and range_end are mutually"),
    (lambda client: client.lock("a", lease=5), r"lease must be the result of client.lease\(\)"),
    (lambda client: client.election("a", lease=5), "lease must be the result of"),
    (lambda client: client.scan("a", "b", revision=1.5), "revision must be"),
    (lambda client: client.scan("parcels/"), "pass prefix=True or a range_end"),
    (lambda client: client.scan("a", "b", prefix=True), "prefix and range_end are mutually"),
]
UNCHECKED: Any = "no"  # not a bool, but true in an `if`
BLOCKING_CALLS = [
    *CALLS,
    (lambda client: client.get("a\ud800"), r"key must be encodable as UTF-8"),
    (lambda client: client.range("a", prefix=UNCHECKED), r"prefix must be True or False, not 'no'"),
    (lambda client: client.delete("a", prefix=UNCHECKED), r"prefix must be True or False"),
    (lambda client: client.admin.move_leader("2"), r"node_id must be .* not '2' \(str\)"),
    (lambda client: client.put(1, "1"), "key must be bytes or str"),
    (lambda client: client.put("a"), "value is missing"),
    (lambda client: client.pipeline().put("a", None), "value is missing"),
    (lambda client: client.put("a", 1), r"value must be bytes or str, not 1 \(int\)"),
    (lambda client: client.put("a", "1", lease="x"), "lease must be a Lease .* not a str"),
    (lambda client: client.get("a", revision=None), r"revision must be .* not None"),
    (lambda client: client.get("a", timeout_s="5"), r"timeout_s must be .* not '5' \(str\)"),
    (lambda client: client.get("a", level=3), "level must be one of linearizable"),
    (lambda client: client.range("a", limit=True), r"limit must be .* not True \(bool\)"),
    (lambda client: client.range("a", max_mod_revision=1 << 63), "max_mod_revision must be"),
    (lambda client: client.range("a", sort_order="up"), "sort_order must be one of none"),
    (
        lambda client: client.delete_range("a", "b", prefix=True),
        "prefix and range_end are mutually",
    ),
    (lambda client: client.admin.compact("3"), "revision must be"),
    (
        lambda client: client.txn(version("a") == 0, ops.put("a", "1")),
        "success must be a list of operations, not a single",
    ),
    (lambda client: client.txn(version("a") == 0, [], ["x"]), r"failure\[0\] must be an operation"),
    (lambda client: client.txn("a"), "compares must be a comparison"),
    (lambda client: client.batch(ops.put("a", "1")), "operations must be a list of operations"),
    (lambda client: client.pipeline().batch("a"), r"operations must be a list .* not 'a' \(str\)"),
]


@pytest.mark.parametrize(("call", "words"), BLOCKING_CALLS)
def test_the_error_for_a_wrong_argument_names_it_and_its_valid_values(
    call: Any, words: str
) -> None:
    with Client() as client, pytest.raises(InvalidRequest, match=words):
        call(client)


@pytest.mark.parametrize(("call", "words"), CALLS)
def test_an_asyncio_client_checks_arguments_in_the_call_and_not_in_the_await(
    call: Any, words: str
) -> None:
    with pytest.raises(InvalidRequest, match=words):
        call(aio.Client())


def test_an_empty_batch_returns_an_empty_list_without_a_cluster(unused_address: str) -> None:
    with Client(unused_address) as client:
        assert client.batch([]) == []
        assert client.namespace("shop/").batch([]) == []
        with client.pipeline() as pipeline:
            assert pipeline.batch([]).result(0) == []
        with pytest.raises(InvalidRequest, match="timeout_s"):
            client.batch([], timeout_s="soon")


def test_an_empty_batch_returns_an_empty_list_with_asyncio(unused_address: str) -> None:
    async def main() -> None:
        async with aio.Client(unused_address) as client:
            assert await client.batch([]) == []

    asyncio.run(main())


def test_a_priority_can_be_an_integer_enum() -> None:
    class Priority(IntEnum):
        HIGH = 9

    assert ops.enqueue("mails", "", priority=Priority.HIGH) == ops.enqueue("mails", "", priority=9)
    assert members.update(1, priority=Priority.HIGH) == members.update(1, priority=9)


def test_an_asyncio_put_without_a_value_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="value is missing"):
        asyncio.run(aio.Client().put("a"))


@pytest.mark.parametrize("client_class", [Client, aio.Client])
@pytest.mark.parametrize("timeout_s", [None, 0, -1, "5", float("nan"), True])
def test_a_client_refuses_a_timeout_that_is_not_a_positive_number(
    client_class: Any, timeout_s: Any
) -> None:
    with pytest.raises(InvalidRequest, match="timeout_s must be a number of seconds greater than"):
        client_class("tcp://127.0.0.1:1", timeout_s=timeout_s)


def test_a_call_with_an_expired_time_limit_raises_an_operational_error(cluster: Any) -> None:
    with Client(cluster.leader.address) as client, pytest.raises(OperationalError) as e:
        client.get("a", timeout_s=-0.1)
    assert "before the request could be sent" in str(e.value)


def test_programming_errors_are_not_operational_errors(cluster: Any) -> None:
    client = Client(cluster.leader.address)
    client.close()
    for mistake in (lambda: client.get("a"), lambda: ops.put("a", 1)):  # type: ignore[arg-type]
        with pytest.raises(ProgrammingError) as caught:
            mistake()
        assert not isinstance(caught.value, OperationalError)


@pytest.mark.parametrize(
    ("reason", "error"),
    [
        (Reason.NO_SPACE, RequestRefused),
        (Reason.LEASE_NOT_FOUND, RequestRefused),
        (Reason.KEY_NOT_FOUND, RequestRefused),
        (Reason.DUPLICATE_KEY, InvalidRequest),
    ],
)
def test_refusals_due_to_the_state_of_the_store_differ_from_invalid_requests(
    cluster: Any, reason: Reason, error: type[Exception]
) -> None:
    cluster.answers[Put] = reason.detailed("etcdserver: reworded")
    with Client(cluster.leader.address) as client, pytest.raises(error) as caught:
        client.put("a", "1")
    assert not str(caught.value).startswith(("etcdserver", "mvcc"))


def test_a_watch_checks_the_timeout_of_each_call(cluster: Any) -> None:
    wrong: Any = "5"
    with (
        Client(cluster.leader.address) as client,
        client.watch("a") as watch,
        pytest.raises(InvalidRequest, match="timeout_s must be a number of seconds"),
    ):
        watch.get(wrong)


def test_the_error_suggests_a_wrong_port_if_an_endpoint_sends_an_invalid_reply() -> None:
    with zmq.Context() as context, context.socket(zmq.ROUTER) as status:
        status.linger = 0
        port = status.bind_to_random_port("tcp://127.0.0.1")

        def answer_once() -> None:
            identity, *_ = status.recv_multipart()
            status.send_multipart([identity, msgpack.packb({"state": "leader"})])

        node = threading.Thread(target=answer_once)
        node.start()
        client = Client(f"127.0.0.1:{port - 1}", timeout_s=0.5)
        with (
            client,
            pytest.raises(Unavailable, match=r"invalid reply .*; check .* port"),
        ):
            client.get("a")
        node.join()


def test_the_error_suggests_a_wrong_port_if_another_program_closes_the_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def hang_up_once() -> None:
            accepted, _ = listener.accept()
            accepted.recv(1)
            accepted.close()

        program = threading.Thread(target=hang_up_once)
        program.start()
        client = Client(f"127.0.0.1:{listener.getsockname()[1] - 1}", timeout_s=0.5)
        with client, pytest.raises(Unavailable, match="check the port"):
            client.get("a")
        program.join()


def test_the_error_suggests_a_wrong_port_if_the_endpoint_never_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(health, "SILENCE_S_MAX", 0.02)
    monkeypatch.setattr(health, "PING_TIMEOUT_S", 0.02)
    with zmq.Context() as context, context.socket(zmq.ROUTER) as peer:
        port = peer.bind_to_random_port("tcp://127.0.0.1")
        client = Client(f"127.0.0.1:{port - 1}", timeout_s=0.5)
        with client, pytest.raises(Unavailable, match=r"check .* port"):
            client.get("a")


def test_a_threaded_client_refuses_a_coroutine_function_as_a_callback(cluster: Any) -> None:
    async def on_lost() -> None: ...

    with Client(cluster.leader.address) as client:
        uses = [partial(client.lock, "a"), partial(client.election, "a"), partial(client.lease, 9)]
        for use in uses:
            with pytest.raises(InvalidRequest, match="on_lost must be a plain function"):
                use(on_lost=on_lost)  # type: ignore[operator]


def test_an_asyncio_client_refuses_a_callback_that_it_cannot_call(cluster: Any) -> None:
    async def main() -> None:
        async with aio.Client(cluster.leader.address) as client:
            uses: Any = [(client.lock, "a"), (client.election, "a"), (client.lease, 9)]
            for method, *arguments in [*uses, (client.semaphore, "a", 2)]:
                with pytest.raises(InvalidRequest, match="on_lost must be a function"):
                    method(*arguments, on_lost=True)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("method", "receiver"),
    [
        (Client.put, ops.put),
        (Pipeline.put, ops.put),
        (Client.range, ops.range),
        (Client.lock, Contender),
        (Client.semaphore, Contender),
        (Client.election, Contender),
        (Client.queue, Queue),
    ],
)
def test_a_method_has_the_options_and_defaults_of_what_it_calls(method: Any, receiver: Any) -> None:
    def options(function: Any) -> dict[str, object]:
        parameters = inspect.signature(function).parameters.values()
        return {one.name: one.default for one in parameters if one.kind is one.KEYWORD_ONLY}

    assert options(receiver).items() <= options(method).items()


@pytest.mark.extended
@pytest.mark.metastore(nodes=1)
def test_a_time_to_live_can_be_a_timedelta(metastore_store: Client) -> None:
    minute = timedelta(seconds=59.5)
    metastore_store.put("key", "", ttl_s=minute)
    metastore_store.queue("queue", ttl_s=minute).put("")
    with (
        metastore_store.lease(minute),
        metastore_store.lock("lock", ttl_s=minute),
        metastore_store.registry("registry").register("worker", ttl_s=minute),
        metastore_store.queue("queue", ttl_s=minute).take(),
        metastore_store.every(60, lambda: None, name="job", ttl_s=minute),
    ):
        metastore_store.barrier("barrier", 1, ttl_s=minute).wait()
        assert metastore_store.once("once", lambda: None, ttl_s=minute)
        items = [item for item in metastore_store.range("", prefix=True) if item.lease]
        assert {metastore_store.time_to_live(item.lease).granted_ttl_s for item in items} == {60}


@pytest.mark.parametrize("lease", [2**63, 2**64, -(2**63) - 1])
def test_a_lease_id_must_have_64_bits(lease: int) -> None:
    with pytest.raises(InvalidRequest, match="lease must be an integer"):
        ops.put("a", "1", lease=lease)


def test_transactions_can_be_nested_only_as_deep_as_a_node_accepts() -> None:
    nested = ops.txn([])
    for _ in range(15):
        nested = ops.txn([], [], [ops.get("a"), nested])
    with pytest.raises(InvalidRequest, match="more than 16 deep"):
        ops.txn([], [nested])
