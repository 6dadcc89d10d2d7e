"""The keys of a client, tested with scripted nodes: the order of attempts, and the error
messages."""

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq
from fake_cluster import FakeCluster
from fake_node import ARRIVES_S

from metastore.client import Client, InvalidRequest, PermissionDenied, Unavailable, aio
from metastore.client.cluster.status_client import NOT_LET_IN, ask_statuses
from metastore.client.connections.client_keys import (
    CANNOT_CHECK,
    NO_HANDSHAKE,
    OTHER_KEY,
    REFUSED_KEY,
    ClientSecurity,
    is_of_server_key,
    read_security,
    why_failed,
)
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.connections.system_environment import SystemEnvironment
from metastore.transport.encryption.curve_keys import CurveClient, Keys, new_keys, write_key_file

FIRST, SECOND, STRANGE = new_keys(), new_keys(), new_keys()
OURS = new_keys()
BOTH = [FIRST.public, SECOND.public]
AUTH = zmq.EVENT_HANDSHAKE_FAILED_AUTH
OTHER_EVENTS = (zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL)


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    write_key_file(tmp_path / "own.key", OURS)
    return tmp_path / "own.key"


@pytest.fixture
def keyed(make_cluster: Callable[..., FakeCluster]) -> FakeCluster:
    """Two nodes with different keys."""
    return make_cluster(2, node_keys=[FIRST, SECOND])


@pytest.fixture
def context() -> Iterator["zmq.Context[Any]"]:
    with zmq.Context() as made:
        yield made


def test_a_key_file_and_server_keys_must_be_given_together(key_file: Path) -> None:
    assert read_security(None, ()) is None
    assert read_security("", " , ") is None
    with pytest.raises(InvalidRequest, match="server_keys without key_file; give the file"):
        Client("tcp://127.0.0.1:1", server_keys=FIRST.public)
    with pytest.raises(InvalidRequest, match="key_file without server_keys; give the public keys"):
        aio.Client("tcp://127.0.0.1:1", key_file=key_file)


def test_an_invalid_key_is_refused_and_not_repeated_in_the_error(
    key_file: Path, tmp_path: Path
) -> None:
    with pytest.raises(InvalidRequest, match="number 2: a public key has 40") as refused:
        read_security(key_file, f"{FIRST.public},{OURS.secret[:39]}")
    assert OURS.secret[:39] not in str(refused.value)
    with pytest.raises(InvalidRequest, match="No such file"):
        read_security(tmp_path / "none.key", FIRST.public)
    key_file.chmod(0o644)
    with pytest.raises(InvalidRequest, match="chmod 600"):
        read_security(key_file, FIRST.public)


def security(*server_keys: str) -> ClientSecurity:
    return ClientSecurity(OURS, server_keys)


def test_server_keys_are_tried_in_turn_and_one_that_worked_is_tried_first() -> None:
    ours = security("k1", "k2", "k3")
    assert ours.curve("a") == CurveClient(OURS, "k1")
    assert ours.on_failed("a", ours.curve("a"))
    assert ours.on_failed("a", ours.curve("a"))
    assert not ours.on_failed("a", ours.curve("a")), "a round is over: time to wait a little"
    assert ours.curve("a").server_key == "k1"
    ours.on_worked("a", CurveClient(OURS, "k3"))
    assert (ours.curve("a").server_key, ours.curve("b").server_key) == ("k3", "k3")
    ours.on_failed("a", ours.curve("a"))
    assert (ours.curve("a").server_key, ours.curve("b").server_key) == ("k1", "k3")


def test_a_client_with_one_server_key_pauses_after_each_failure() -> None:
    ours = security("k1")
    assert not ours.on_failed("a", ours.curve("a"))
    assert ours.curve("a").server_key == "k1"


def test_server_keys_from_the_cluster_follow_the_given_keys_and_replace_older_ones() -> None:
    ours = security("given")
    ours.learn(["k1", "given", "k2"])
    tried = [ours.curve("a").server_key]
    while ours.on_failed("a", ours.curve("a")):
        tried.append(ours.curve("a").server_key)
    assert tried == ["given", "k1", "k2"]
    ours.learn(["k3"])
    assert ours.server_keys_count == 2


def test_a_removed_server_key_is_not_tried_again() -> None:
    ours = security("given")
    ours.learn(["old"])
    ours.on_worked("a", CurveClient(OURS, "old"))
    ours.learn(["new"])
    assert (ours.curve("a").server_key, ours.curve("b").server_key) == ("given", "given")
    assert ours.on_failed("a", ours.curve("a"))
    assert ours.curve("a").server_key == "new"
    assert not ours.on_failed("a", ours.curve("a")), "the round has no end"
    assert ours.on_failed("a", CurveClient(OURS, "old")) is False, "a key of an old connection"


def test_handshake_failures_are_translated_into_reasons() -> None:
    curve = CurveClient(OURS, FIRST.public)
    assert why_failed(AUTH, 400, curve) == REFUSED_KEY
    assert why_failed(AUTH, 500, curve) == CANNOT_CHECK
    assert {why_failed(event, 0, curve) for event in OTHER_EVENTS} == {OTHER_KEY}
    assert {why_failed(event, 0, None) for event in (AUTH, *OTHER_EVENTS)} == {NO_HANDSHAKE}


def test_a_refused_client_key_does_not_mean_a_wrong_server_key() -> None:
    assert not is_of_server_key(AUTH)
    assert all(is_of_server_key(event) for event in OTHER_EVENTS)
    assert not is_of_server_key(zmq.EVENT_DISCONNECTED)


def test_a_client_connects_to_nodes_with_different_server_keys(
    keyed: FakeCluster, key_file: Path
) -> None:
    keyed.leader_id = 2
    endpoints = [node.client_address for node in keyed.nodes]
    server_keys = [STRANGE.public, *BOTH]
    with Client(endpoints, key_file=key_file, server_keys=server_keys) as client:
        assert client.put("a", "1").revision == 2
        assert {n: answer["term"] for n, answer in client.status().items()} == {1: 7, 2: 7}
    assert set(keyed.asked_keys) == {OURS.public}


class Losses(Discovery):
    """Records the reported reason of each lost connection."""

    def __init__(self, endpoint: str) -> None:
        super().__init__([endpoint], False)
        self.reported: list[dict[str, Any]] = []

    def on_lost(self, *arguments: Any, **reported: Any) -> None:
        self.reported.append(reported)
        super().on_lost(*arguments, **reported)


def test_the_next_server_key_is_tried_without_a_pause_and_a_working_key_is_remembered(
    context: Any, keyed: FakeCluster
) -> None:
    ours = security(STRANGE.public, FIRST.public)
    discovery = Losses(keyed.leader.client_address)
    driver = Driver(SystemEnvironment(context), discovery, ours)
    try:
        deadline = time.monotonic() + 10
        assert driver.wait(lambda: bool(discovery.members), deadline, asks=True)
    finally:
        driver.close()
    assert discovery.reported == [{"is_refusal": True, "pauses": False}]
    assert ours.curve("elsewhere").server_key == FIRST.public


def test_the_asyncio_client_uses_keys_too(keyed: FakeCluster, key_file: Path) -> None:
    async def body() -> None:
        address = keyed.leader.client_address
        async with aio.Client(address, key_file=key_file, server_keys=",".join(BOTH)) as client:
            assert (await client.put("a", "1")).revision == 2
            answers = await client.status()
            assert {n: answer["term"] for n, answer in answers.items()} == {1: 7, 2: 7}

    asyncio.run(body())


def test_a_waiting_call_succeeds_when_the_node_accepts_the_client_key_later(
    keyed: FakeCluster, key_file: Path
) -> None:
    keyed.why_not = lambda key: "not yet" if len(keyed.asked_keys) < 3 else ""
    with Client(keyed.leader.client_address, key_file=key_file, server_keys=BOTH) as client:
        assert client.put("a", "1", timeout_s=10).revision == 2
    # If a node refuses the client's key, no other server key is tried. A wrong server key would
    # have failed earlier.
    assert len(keyed.asked_keys) == 3


@pytest.mark.parametrize(
    ("server_key", "reason"), [(FIRST, REFUSED_KEY), (STRANGE, OTHER_KEY), (None, NO_HANDSHAKE)]
)
def test_the_error_gives_the_reason_for_a_failed_handshake(
    keyed: FakeCluster, key_file: Path, server_key: Keys | None, reason: str
) -> None:
    keyed.why_not = lambda key: "nobody"
    options: dict[str, Any] = {}
    if server_key is not None:
        options = {"key_file": key_file, "server_keys": server_key.public}
    client = Client(keyed.leader.client_address, **options)
    with client, pytest.raises(Unavailable, match="not served in time") as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert f"{keyed.leader.client_address}: {reason}" in str(failed.value)
    assert not keyed.leader.requests


def test_a_client_with_keys_sends_nothing_to_a_node_without_encryption(
    cluster: Any, key_file: Path
) -> None:
    address = cluster.leader.client_address
    client = Client(address, key_file=key_file, server_keys=FIRST.public)
    with client, pytest.raises(Unavailable) as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert OTHER_KEY in str(failed.value)
    assert not cluster.leader.hellos_count


def test_the_error_includes_the_reason_for_a_refused_greeting(cluster: Any) -> None:
    cluster.greeting_error = "permission_denied"
    with Client(cluster.leader.client_address) as client, pytest.raises(Unavailable) as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert f"{cluster.leader.client_address}: no entry" in str(failed.value)


def test_a_request_without_permission_is_not_repeated(cluster: Any) -> None:
    cluster.leader.script.append("permission_denied")
    with Client(cluster.leader.client_address) as client, pytest.raises(PermissionDenied):
        client.put("a", "1")
    assert len(cluster.leader.requests) == 1


def ask(context: Any, cluster: FakeCluster, ours: ClientSecurity | None) -> list[Any]:
    addresses = [node.status_address for node in cluster.nodes]
    timeout_s = 5.0 if ours is not None else 0.3
    return list(ask_statuses(context, addresses, timeout_s, ours).values())


def test_status_requests_try_each_server_key(context: Any, keyed: FakeCluster) -> None:
    ours = security(STRANGE.public, *BOTH)
    assert [answer["node_id"] for answer in ask(context, keyed, ours)] == [1, 2]
    found = [ours.curve(node.status_address).server_key for node in keyed.nodes]
    assert found == BOTH, "what worked is known the next time"
    assert ours.curve("elsewhere").server_key in BOTH


@pytest.mark.parametrize(("server_key", "reason"), [(FIRST, REFUSED_KEY), (STRANGE, OTHER_KEY)])
def test_a_refused_status_request_reports_the_reason(
    context: Any, keyed: FakeCluster, server_key: Keys, reason: str
) -> None:
    keyed.why_not = lambda key: "nobody"
    answer = ask(context, keyed, security(server_key.public))[0]
    assert answer == {"error": {"code": NOT_LET_IN, "message": reason}}


def test_a_status_connection_refused_before_the_request_was_sent_reports_the_reason(
    context: Any, keyed: FakeCluster
) -> None:
    # No message is accepted for sending before the node accepts the connection.
    context.immediate = 1
    keyed.why_not = lambda key: "nobody"
    answer = ask(context, keyed, security(FIRST.public))[0]
    assert answer == {"error": {"code": NOT_LET_IN, "message": REFUSED_KEY}}


def test_an_unencrypted_status_request_suggests_that_the_node_may_use_keys(
    context: Any, keyed: FakeCluster
) -> None:
    for answer in ask(context, keyed, None):
        assert answer["error"]["code"] == "no_answer"
        assert NO_HANDSHAKE in answer["error"]["message"]
