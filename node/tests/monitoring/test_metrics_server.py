"""The HTTP server of a node for metrics and health."""

import http.client
import json
import re
import shutil
import socket
import ssl
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from msgspec import structs

from integration.support.certificates import Authority
from metastore.base.tls import Tls, TlsFiles
from metastore.engines.contract import RaftStatus
from metastore.engines.tests.engines_under_test import StubNode
from metastore.node import logs
from metastore.node.monitoring import metrics_server
from metastore.node.monitoring.metrics_server import MetricsServer
from metastore.node.settings.schema import Settings
from metastore.node.tests.monitoring.test_status import DETAILS, Board
from metastore.transport.errors import ListenFailed

URL = "http://127.0.0.1:0"
HEALTHY = {"health": "true", "reason": ""}


@pytest.fixture
def board(settings: Settings) -> Board:
    board = Board(settings)
    board.publish(DETAILS)
    return board


@pytest.fixture
def server(board: Board) -> Iterator[MetricsServer]:
    with MetricsServer([URL], None, board, logs.get_logger()) as running:
        yield running


def ask(
    server: MetricsServer, path: str, method: str = "GET"
) -> tuple[int, http.client.HTTPMessage, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", server.addresses[0].port, timeout=10)
    connection.request(method, path)
    response = connection.getresponse()
    body = response.read()
    connection.close()
    return response.status, response.headers, body


def connect(server: MetricsServer) -> socket.socket:
    return socket.create_connection(("127.0.0.1", server.addresses[0].port), timeout=10)


def test_the_metrics_page_has_the_format_of_prometheus(server: MetricsServer) -> None:
    status, headers, body = ask(server, "/metrics")
    assert (status, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    lines = body.decode().splitlines()
    assert "etcd_server_has_leader 1.0" in lines
    assert 'metastore_refused_total{reason="peers.dropped"} 2.0' in lines
    assert 'metastore_peer_lag_entries{peer="2"} 2.0' in lines


def test_a_node_without_a_leader_is_healthy_only_for_serializable_reads(
    server: MetricsServer, board: Board
) -> None:
    assert json.loads(ask(server, "/health")[2]) == HEALTHY
    board.store.set_raft_node(StubNode(RaftStatus(1, 4, 0, "follower", 17, 18)))
    status, _, body = ask(server, "/health")
    assert (status, json.loads(body)["reason"]) == (503, "RAFT NO LEADER")
    status, _, body = ask(server, "/health?serializable=true")
    assert (status, json.loads(body)) == (200, HEALTHY)


def test_a_follower_that_has_lost_its_leader_is_not_healthy(
    server: MetricsServer, board: Board
) -> None:
    board.store.set_raft_node(StubNode(RaftStatus(3, 4, 0, "follower", 17, 18)))
    board.publish(structs.replace(DETAILS, leaderless_s=2.0))
    assert ask(server, "/health")[0] == 503
    assert "etcd_server_has_leader 0.0" in ask(server, "/metrics")[2].decode().splitlines()


def test_a_node_whose_loop_hangs_is_not_healthy(server: MetricsServer, board: Board) -> None:
    board.clock.now_s += 11
    for path in ("/health", "/health?serializable=true", "/livez"):
        status, _, body = ask(server, path)
        assert status == 503
        assert json.loads(body)["reason"] == "node 1: its main loop has not run for 11 s"


def test_the_end_of_a_certificate_is_a_metric_and_a_finding(
    settings: Settings, tmp_path: Path
) -> None:
    end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=9)
    file, _ = Authority(tmp_path).issue(tmp_path, "node", end=end)
    board = Board(replace(settings, etcd_cert_file=file))
    board.publish(DETAILS)
    with MetricsServer([URL], None, board, logs.get_logger()) as server:
        text = ask(server, "/metrics")[2].decode()
        (shown,) = re.findall(r'expiry_timestamp_seconds\{setting="etcd_cert_file"} (\S+)', text)
        assert float(shown) == end.timestamp()
        assert 'rule="certificate_expires"' in text
        Authority(tmp_path).issue(tmp_path, "node")  # ends in the next century
        assert b'rule="certificate_expires"' not in ask(server, "/metrics")[2]


def test_other_paths_and_methods_are_refused(server: MetricsServer) -> None:
    assert ask(server, "/")[::2] == (404, b"there are /metrics, /health and /livez\n")
    status, headers, _ = ask(server, "/metrics", "POST")
    assert (status, headers["Allow"]) == (405, "GET, HEAD")
    status, headers, body = ask(server, "/health", "HEAD")
    assert (status, headers["Content-Length"], body) == (200, "29", b"")


@pytest.mark.parametrize(
    "request_bytes",
    [b"\r\n\r\n", b"\x16\x03\x01\x00\xff\r\n\r\n", b"GET http://[ HTTP/1.1\r\n\r\n", b"a" * 99_999],
)
def test_the_server_survives_requests_that_are_not_http(
    server: MetricsServer, request_bytes: bytes
) -> None:
    with connect(server) as client:
        client.sendall(request_bytes)
        with suppress(ConnectionResetError):  # if the server did not read all of the request
            assert not client.recv(1 << 16).startswith(b"HTTP/1.1 200")
    assert ask(server, "/health")[0] == 200


@pytest.mark.extended
def test_slow_clients_are_disconnected_and_cannot_take_all_connections(
    server: MetricsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metrics_server, "CONNECTION_S", 0.5)
    slow = [connect(server) for _ in range(metrics_server.CONNECTIONS_MAX)]
    for client in slow:
        client.sendall(b"GET /metrics HTTP/1.1\r\n")  # the rest of the request never comes
    assert ask(server, "/health")[0] == 200
    began_s = time.monotonic()
    for client in slow:
        with suppress(ConnectionResetError):
            assert client.recv(1) == b""
        client.close()
    assert time.monotonic() - began_s < 5
    assert ask(server, "/health")[0] == 200


def test_a_further_connection_closes_the_oldest_one(server: MetricsServer) -> None:
    with ExitStack() as stack:
        count = metrics_server.CONNECTIONS_MAX + 1
        oldest, *_ = [stack.enter_context(connect(server)) for _ in range(count)]
        oldest.settimeout(metrics_server.CONNECTION_S / 2)
        assert oldest.recv(1) == b""


@pytest.mark.extended
def test_a_client_that_does_not_read_is_disconnected(
    server: MetricsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = 32 << 20  # more than the system buffers
    monkeypatch.setattr(metrics_server, "CONNECTION_S", 0.5)
    monkeypatch.setattr(metrics_server, "to_text", lambda _: b"x" * size)
    with connect(server) as client:
        client.sendall(b"GET /metrics HTTP/1.1\r\n\r\n")
        time.sleep(1)
        received = 0
        with suppress(ConnectionResetError):
            while piece := client.recv(1 << 20):
                received += len(piece)
        assert 0 < received < size


def test_https_uses_a_renewed_certificate_without_a_restart(
    board: Board, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    authority = Authority(tmp_path)
    cert_file, key_file = authority.issue(tmp_path, "one")
    files = TlsFiles(cert_file=cert_file, key_file=key_file)
    context = ssl.create_default_context(cafile=str(authority.file))

    def served_name(port: int) -> str:
        url = f"https://127.0.0.1:{port}"
        with urllib.request.urlopen(f"{url}/metrics", context=context, timeout=10) as response:
            assert b"etcd_server_has_leader 1.0" in response.read()
        with (
            socket.create_connection(("127.0.0.1", port), timeout=10) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as client,
        ):
            (((_, name),),) = client.getpeercert()["subject"]  # type: ignore[index,misc]
            return str(name)

    url = "https://127.0.0.1:0"
    with MetricsServer([url, URL], Tls(files), board, logs.get_logger()) as server:
        assert served_name(server.addresses[0].port) == "one"
        for new, old in zip(authority.issue(tmp_path, "two"), files.paths, strict=True):
            shutil.copy(new, old)
        assert served_name(server.addresses[0].port) == "two"
        port = server.addresses[1].port
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health", timeout=10) as response:
            assert response.status == 200


def test_a_port_in_use_is_an_error_and_frees_the_other_ports(
    board: Board, server: MetricsServer
) -> None:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    taken = f"http://127.0.0.1:{server.addresses[0].port}"
    with pytest.raises(ListenFailed, match=str(server.addresses[0].port)):
        MetricsServer([f"http://127.0.0.1:{port}", taken], None, board, logs.get_logger())
    socket.create_server(("127.0.0.1", port)).close()


@pytest.mark.extended
def test_closing_does_not_wait_for_open_connections(board: Board) -> None:
    with MetricsServer([URL], None, board, logs.get_logger()) as server:
        client = connect(server)
        assert ask(server, "/health")[0] == 200
        began_s = time.monotonic()
    assert time.monotonic() - began_s < metrics_server.CONNECTION_S / 2
    client.close()
