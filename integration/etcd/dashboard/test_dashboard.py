"""The requests of the dashboard, with real gateways: permissions, and the state of the cluster."""

import asyncio
import http.client
import json
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from certificates import Authority

from metastore.api.gateway import Gateway
from metastore.api.settings import GatewaySettings
from metastore.testing import LocalCluster

ANSWER_S = 20
FAST = {"sync": "never"}


def ask(url: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
    """Sends a POST request with JSON, or a GET request without a body."""
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=ANSWER_S)) as connection:
        text = body if isinstance(body, bytes | None) else json.dumps(body)
        connection.request("GET" if body is None else "POST", path, text, headers)
        response = connection.getresponse()
        data = response.read()
        is_json = response.getheader("Content-Type", "").startswith("application/json")
        return response.status, json.loads(data) if is_json else (data, dict(response.headers))


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2, etcd=True, settings=FAST) as two:
        yield two


def test_browsers_are_led_to_the_page_and_etcd_clients_get_404_as_from_etcd(
    cluster: LocalCluster,
) -> None:
    url = cluster.etcd_endpoints[0]
    assert ask(url, "/")[0] == 404
    status, (_, headers) = ask(url, "/", Accept="text/html,*/*")
    assert (status, headers["Location"]) == (302, "/dashboard/")
    status, (page, headers) = ask(url, "/dashboard/")
    assert status == 200
    assert page.startswith(b"<!doctype html>")
    policy = headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert "Access-Control-Allow-Origin" not in headers
    assert ask(url, "/dashboard/", If_None_Match="x")[0] == 200
    assert ask(url, "/dashboard/", **{"If-None-Match": headers["ETag"]})[0] == 304


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/dashboard/main.js", None, 200),
        ("/dashboard/main.js", {}, 405),
        ("/dashboard/nothing.js", None, 404),
        ("/dashboard/../page_server.py", None, 404),
        ("/dashboard/%2e%2e/page_server.py", None, 404),
        ("/dashboard/api/overview", None, 405),
        ("/dashboard/api/transfer", {}, 400),
        ("/dashboard/api/transfer", {"node_id": 2}, 400),
        ("/dashboard/api/transfer", {"node_id": "²"}, 400),
        ("/dashboard/api/transfer", [], 400),
        ("/dashboard/api/transfer", {"node_id": "9" * 20}, 400),
        pytest.param("/dashboard/api/overview", b"[" * 4000, 400, id="nested"),
        pytest.param("/dashboard/api/overview", b"[" * 200_000, 400, id="large"),
    ],
)
def test_other_requests_get_a_clear_error(
    cluster: LocalCluster, path: str, body: Any, status: int
) -> None:
    assert ask(cluster.etcd_endpoints[0], path, body)[0] == status


def test_the_overview_describes_all_nodes(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    status, overview = ask(cluster.etcd_endpoints[0], "/dashboard/api/overview", {})
    assert status == 200
    assert {node["leader_id"] for node in overview["nodes"].values()} == {str(leader)}
    assert [member["node_id"] for member in overview["members"]] == ["1", "2"]
    assert overview["nodes"]["2"]["disk_free_bytes"] > 0
    assert overview["read_ms"] > 0
    assert overview["gateways"] == sorted(cluster.etcd_endpoints)
    assert overview["health"] == "healthy"


def test_a_page_of_another_origin_can_neither_read_nor_write(cluster: LocalCluster) -> None:
    url = cluster.etcd_endpoints[0]
    for path in ("/dashboard/api/overview", "/dashboard/api/transfer", "/v3/kv/put", "/v3/watch"):
        assert ask(url, path, {}, Origin="http://127.0.0.1:1")[0] == 403
    # A page of the other gateway can continue here.
    other = cluster.etcd_endpoints[1]
    assert ask(url, "/dashboard/api/overview", {}, Origin=other)[0] == 200


def test_with_tls_the_page_can_be_opened_by_any_name_of_the_gateway(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """A stranger who points a domain to this machine has no certificate for it."""
    authority = Authority(tmp_path)
    cert_file, key_file = authority.issue(tmp_path, "gateway")
    headers = {"Host": "store.example.com", "Origin": "https://store.example.com"}

    def status_of(url: str) -> int:
        context = ssl.create_default_context(cafile=str(authority.file))
        place = urlsplit(url).netloc
        kinds = {"https": http.client.HTTPSConnection(place, context=context)}
        connection = kinds.get(urlsplit(url).scheme, http.client.HTTPConnection(place))
        with closing(connection):
            connection.request("POST", "/dashboard/api/overview", "{}", headers)
            return connection.getresponse().status

    async def serve() -> list[int]:
        settings = GatewaySettings(
            node=cluster.endpoint(1),
            listen=("https://127.0.0.1:0", "http://127.0.0.1:0"),
            cert_file=cert_file,
            cert_key_file=key_file,
        )
        async with Gateway(settings) as gateway:
            return [await asyncio.to_thread(status_of, url) for url in gateway.urls]

    assert asyncio.run(serve()) == [200, 403]


def test_with_users_each_request_needs_a_token_and_only_root_transfers_the_leadership() -> None:
    with LocalCluster(2, etcd=True, settings=FAST) as cluster:
        # The gateway asks its own node who may see the cluster, and a follower may be behind.
        url = cluster.etcd_endpoints[cluster.leader() - 1]
        for name in ("root", "ann"):
            assert ask(url, "/v3/auth/user/add", {"name": name, "password": "secret"})[0] == 200
        assert ask(url, "/v3/auth/user/grant", {"user": "root", "role": "root"})[0] == 200
        assert ask(url, "/v3/auth/enable", {})[0] == 200

        def token(name: str) -> str:
            reply = ask(url, "/v3/auth/authenticate", {"name": name, "password": "secret"})[1]
            return str(reply["token"])

        other = str(next(n for n in cluster.node_ids if n != cluster.leader()))
        move = {"node_id": other}
        for path in ("overview", "session", "transfer"):
            assert ask(url, f"/dashboard/api/{path}", move)[0] == 400  # the user name is empty
            assert ask(url, f"/dashboard/api/{path}", move, Authorization="forged")[0] == 401
        ann, root = ({"Authorization": token(name)} for name in ("ann", "root"))
        assert ask(url, "/dashboard/api/overview", {}, **ann)[0] == 200
        assert ask(url, "/dashboard/api/session", {}, **ann)[1] == {"is_admin": False}
        assert ask(url, "/dashboard/api/transfer", move, **ann)[0] == 403
        assert str(cluster.leader()) != other
        assert ask(url, "/dashboard/api/session", {}, **root)[1] == {"is_admin": True}
        assert ask(url, "/dashboard/api/transfer", move, **root) == (200, {"leader_id": other})
        assert str(cluster.leader()) == other


def test_the_command_serves_the_page_for_nodes_without_gateways_to_holders_of_the_secret() -> None:
    with LocalCluster(1, settings=FAST) as cluster:
        command = [sys.executable, "-m", "metastore.client.command.main", "--endpoints"]
        process = subprocess.Popen(
            [*command, cluster.endpoints[0], "dashboard"], stdout=subprocess.PIPE, text=True
        )
        try:
            assert process.stdout is not None
            url, _, secret = process.stdout.readline().strip().partition("#")
            assert ask(url, "/dashboard/")[0] == 200
            for path in ("/dashboard/api/overview", "/v3/kv/range"):
                assert ask(url, path, {"key": "YQ=="})[0] == 401
                assert ask(url, path, {"key": "YQ=="}, Authorization=secret)[0] == 200
            # The page shows keys, and the server has no call that changes them.
            assert ask(url, "/v3/kv/put", {"key": "YQ=="}, Authorization=secret)[0] == 404
        finally:
            process.terminate()
            assert process.wait(ANSWER_S) == 0
            process.stdout.close()


def test_the_command_shows_the_other_nodes_if_its_own_has_failed_before_the_first_page() -> None:
    with LocalCluster(3, settings=FAST) as cluster:
        command = [sys.executable, "-m", "metastore.client.command.main", "--endpoints"]
        with subprocess.Popen(
            [*command, ",".join(cluster.endpoints), "dashboard"], stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                assert process.stdout is not None
                url, _, secret = process.stdout.readline().strip().partition("#")
                cluster.kill(1)
                status, overview = ask(url, "/dashboard/api/overview", {}, Authorization=secret)
                assert (status, sorted(overview["nodes"])) == (200, ["1", "2", "3"])
                assert "error" in overview["nodes"]["1"]
            finally:
                process.terminate()
