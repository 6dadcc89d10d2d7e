"""The keys of a client, tested with scripted nodes: the order of attempts, and the error
messages."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore import Client, InvalidRequest, PermissionDenied, Unavailable
from metastore.client.cluster.status_client import NOT_LET_IN, ask_statuses
from metastore.client.connections import client_keys
from metastore.client.connections.client_keys import (
    CANNOT_CHECK,
    NO_HANDSHAKE,
    OTHER_KEY,
    ClientSecurity,
)
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.core.system_environment import SocketEnvironment
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.client.tests.fake_node import ARRIVES_S
from metastore.transport.encryption.curve_keys import Keys, new_keys
from metastore.transport.encryption.secret import create_secret_file, file_content, new_secret
from metastore.transport.encryption.tokens import Token, format_url

OLD, NEW, STRANGE, OURS = (new_keys() for _ in range(4))


@pytest.fixture
def keyed(make_cluster: Callable[..., FakeCluster]) -> FakeCluster:
    """Two nodes, of which the second has finished a rotation."""
    return make_cluster(2, node_keys=[OLD, NEW])


@pytest.fixture
def context() -> Iterator[zmq.Context[Any]]:
    with zmq.Context() as made:
        yield made


def token(*servers: Keys) -> Token:
    return Token(OURS, tuple(keys.public for keys in servers))


def url(cluster: FakeCluster, *servers: Keys) -> str:
    return format_url(token(*servers), [cluster[1].address])


def test_a_url_of_a_rotation_works_with_nodes_of_either_secret(
    keyed: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    keyed.leader_id = 2
    monkeypatch.setenv("METASTORE_URL", url(keyed, OLD, NEW))
    with Client() as client:
        assert client.put("a", "1").revision == 2
        assert {n: answer.term for n, answer in client.admin.status().items()} == {1: 7, 2: 7}
    assert set(keyed.asked_keys) == {OURS.public}


def test_a_url_in_a_list_or_in_bytes_is_refused_and_not_quoted(keyed: FakeCluster) -> None:
    text = url(keyed, OLD)
    mistakes: list[Any] = [[text, "tcp://b:1"], text.encode(), text.replace("metastore", "tcp")]
    for mistake in mistakes:
        with pytest.raises(InvalidRequest, match="URL") as refused:
            Client(mistake)
        assert text[20:40] not in repr(refused.value)


def test_a_client_reads_its_secret_file_again_for_a_new_connection(
    make_cluster: Callable[..., FakeCluster], tmp_path: Path
) -> None:
    secret = new_secret()
    cluster = make_cluster(1, node_keys=[secret.server])
    create_secret_file(tmp_path / "secret")
    with Client(cluster.leader.address, secret_file=tmp_path / "secret") as client:
        (tmp_path / "secret").write_bytes(file_content([secret]))
        assert client.put("a", "1").revision == 2


class Losses(Discovery):
    """Records the reported reason of each lost connection."""

    def __init__(self, endpoint: str) -> None:
        super().__init__([endpoint], False)
        self.reported: list[dict[str, Any]] = []

    def on_lost(self, *arguments: Any, **reported: Any) -> None:
        self.reported.append(reported)
        super().on_lost(*arguments, **reported)


def test_the_old_key_is_tried_after_the_new_one_without_a_pause(
    context: Any, keyed: FakeCluster
) -> None:
    discovery = Losses(keyed.leader.client_address)
    driver = Driver(SocketEnvironment(context), discovery, ClientSecurity(token(OLD, NEW)))
    try:
        deadline = time.monotonic() + 10
        assert driver.wait(lambda: bool(discovery.members), deadline, probe_nodes=True)
    finally:
        driver.close()
    assert discovery.reported == [{"is_refusal": True, "backs_off": False}]


def test_a_waiting_call_succeeds_when_the_node_accepts_the_client_key_later(
    keyed: FakeCluster,
) -> None:
    keyed.why_not = lambda key: "not yet" if len(keyed.asked_keys) < 3 else ""
    with Client(url(keyed, OLD)) as client:
        assert client.put("a", "1", timeout_s=10).revision == 2


@pytest.mark.parametrize(
    ("server", "reason"), [(OLD, CANNOT_CHECK), (STRANGE, OTHER_KEY), (None, NO_HANDSHAKE)]
)
def test_the_error_gives_the_reason_for_a_failed_handshake(
    keyed: FakeCluster, server: Keys | None, reason: str
) -> None:
    keyed.why_not = lambda key: "nobody"
    client = Client(keyed.leader.address if server is None else url(keyed, server))
    with client, pytest.raises(Unavailable, match="not served in time") as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert reason in str(failed.value)
    assert not keyed.leader.requests


def test_a_client_with_a_token_sends_nothing_to_a_node_without_encryption(cluster: Any) -> None:
    with Client(url(cluster, OLD)) as client, pytest.raises(Unavailable) as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert OTHER_KEY in str(failed.value)
    assert not cluster.leader.hellos_count


@pytest.mark.parametrize(
    ("code", "error"), [("unavailable", Unavailable), ("permission_denied", PermissionDenied)]
)
def test_the_error_includes_the_reason_for_a_refused_greeting(
    cluster: Any, code: str, error: type[Exception]
) -> None:
    cluster.greeting_error = code
    with Client(cluster.leader.address) as client, pytest.raises(error) as failed:
        client.put("a", "1", timeout_s=ARRIVES_S)
    assert f"{cluster.leader.address}: no entry" in str(failed.value)


def ask(context: Any, cluster: FakeCluster, ours: ClientSecurity | None) -> list[Any]:
    addresses = [node.status_address for node in cluster.nodes]
    timeout_s = 5.0 if ours is not None else 0.3
    return list(ask_statuses(context, addresses, timeout_s, ours).values())


@pytest.mark.parametrize(("server_key", "reason"), [(OLD, CANNOT_CHECK), (STRANGE, OTHER_KEY)])
def test_a_refused_status_request_reports_the_reason(
    context: Any, keyed: FakeCluster, server_key: Keys, reason: str
) -> None:
    keyed.why_not = lambda key: "nobody"
    answer = ask(context, keyed, ClientSecurity(token(server_key)))[0]
    assert answer == {"error": {"code": NOT_LET_IN, "message": reason}}


def test_a_status_connection_refused_before_the_request_was_sent_reports_the_reason(
    context: Any, keyed: FakeCluster
) -> None:
    # No message is accepted for sending before the node accepts the connection.
    context.immediate = 1
    keyed.why_not = lambda key: "nobody"
    answer = ask(context, keyed, ClientSecurity(token(OLD)))[0]
    assert answer == {"error": {"code": NOT_LET_IN, "message": CANNOT_CHECK}}


def test_an_unencrypted_status_request_suggests_that_the_node_may_use_keys(
    context: Any, keyed: FakeCluster
) -> None:
    for answer in ask(context, keyed, None):
        assert answer["error"]["code"] == "no_reply"
        assert NO_HANDSHAKE in answer["error"]["message"]


def test_a_handshake_that_takes_too_long_is_not_blamed_on_the_secret(
    context: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server ends the connection during the handshake, as a node does after its time limit."""
    monkeypatch.setattr(client_keys, "HANDSHAKE_SLOW_S", 0.0)
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        thread = threading.Thread(target=lambda: server.accept()[0].close())
        thread.start()
        (answer,) = ask_statuses(context, [address], 0.5, ClientSecurity(token(OLD))).values()
        thread.join()
    assert answer["error"]["code"] == "no_reply"
    assert "secret" not in answer["error"]["message"]


@pytest.mark.parametrize("sockets_max", [1, 2])
def test_a_status_request_without_free_sockets_reports_that(sockets_max: int) -> None:
    with zmq.Context() as context:
        context.max_sockets = sockets_max
        answers = ask_statuses(context, ["tcp://127.0.0.1:1", "tcp://127.0.0.1:2"], 0.1)
    assert [answer["error"]["code"] for answer in answers.values()] == ["no_sockets"] * 2
