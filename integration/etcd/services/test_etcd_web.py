"""Sends the same JSON requests to a real etcd and to MetaStore, and compares status and body.

The comparison ignores ids, terms and tokens.
"""

import http.client
import json
import math
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from integration.etcd.services.compared_systems import both_systems
from integration.etcd.services.web_requests import QUIRKS, REQUESTS, b64, key

STATUS_TIMEOUT_S = 10


class System:
    def __init__(self, name: str, url: str) -> None:
        self.name = name
        self.host = url.removeprefix("http://")

    def ask(
        self, path: str, body: Any, method: str = "POST", **headers: str
    ) -> tuple[int, str, bytes]:
        text = body if isinstance(body, str) else json.dumps(body)
        with closing(http.client.HTTPConnection(self.host, timeout=STATUS_TIMEOUT_S)) as connection:
            named = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path, text, named)
            answer = connection.getresponse()
            return answer.status, answer.getheader("Content-Type", ""), answer.read()

    def ask_json(self, path: str, body: Any, **headers: str) -> tuple[int, Any]:
        status, _, data = self.ask(path, body, **headers)
        lines = [
            json.loads(line, object_hook=without_ids) for line in data.splitlines() if is_json(line)
        ]
        return status, lines


def is_json(line: bytes) -> bool:
    return line.startswith((b"{", b"["))


_DROPPED = ("cluster_id", "member_id", "raft_term", "memberID", "token")


def without_ids(fields: dict[str, Any]) -> dict[str, Any]:
    """Also rounds the remaining time of a lease up to minutes."""
    if "grpc_code" in fields:
        fields.pop("code", None)  # an expected difference: the stream errors of 3.5.1 lack it
    if "grantedTTL" in fields:
        fields["TTL"] = math.ceil(int(fields["TTL"]) / 60)
    return {name: value for name, value in fields.items() if name not in _DROPPED}


@pytest.fixture(scope="module")
def systems(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[System, System]]:
    with both_systems(tmp_path_factory.mktemp("both")) as (etcd, ours):
        yield System("etcd", etcd.url), System("ours", ours.url)


def test_json_requests_get_the_same_replies_as_from_etcd(systems: tuple[System, System]) -> None:
    differences = []
    for path, body in [*REQUESTS, *QUIRKS]:
        theirs, ours = (system.ask_json(path, body) for system in systems)
        if isinstance(body, str) and body and theirs[0] != 200:
            theirs, ours = without_words(theirs), without_words(ours)
        if theirs != ours:
            differences.append(f"{path} {str(body)[:200]}\n  etcd {theirs}\n  ours {ours}")
    assert not differences, "\n".join(differences)


@pytest.mark.parametrize("body", [{"key": "YQ"}, {"key": "-_8="}, key("a", limit=1.0)])
def test_json_that_only_a_newer_etcd_accepts_is_an_expected_difference(
    systems: tuple[System, System], body: dict[str, Any]
) -> None:
    assert [system.ask_json("/v3/kv/range", body)[0] for system in systems] == [400, 200]


def without_words(answer: tuple[int, Any]) -> tuple[int, Any]:
    status, lines = answer
    return status, [{"code": line.get("code"), "names": sorted(line)} for line in lines]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v3/kv/range"),
        ("PUT", "/v3/kv/range"),
        ("GET", "/v3/watch"),
        ("OPTIONS", "/v3/kv/range"),
        ("POST", "/version"),
        ("POST", "/health"),
        ("GET", "/v3/no/such/path"),
        ("GET", "/"),
        ("GET", "/no/such/path"),
        ("GET", "/health"),
        ("GET", "/health?serializable=true"),
    ],
)
def test_other_paths_and_wrong_http_methods_get_the_same_replies_as_from_etcd(
    systems: tuple[System, System], method: str, path: str
) -> None:
    (status, kind, data), ours = (system.ask(path, "", method) for system in systems)
    assert ours == (status, kind, data)


def names(metrics: bytes) -> set[bytes]:
    lines = [line for line in metrics.splitlines() if not line.startswith(b"#")]
    return {line.split(b"{")[0].split()[0] for line in lines}


def test_the_metrics_include_the_names_that_etcd_dashboards_use(
    systems: tuple[System, System],
) -> None:
    etcd, ours = (names(system.ask("/metrics", "", "GET")[2]) for system in systems)
    assert {
        b"etcd_server_has_leader",
        b"etcd_server_is_leader",
        b"etcd_server_version",
        b"etcd_server_leader_changes_seen_total",
        b"etcd_server_proposals_committed_total",
        b"etcd_mvcc_db_total_size_in_bytes",
        b"etcd_debugging_mvcc_keys_total",
        b"etcd_network_client_grpc_received_bytes_total",
        b"grpc_server_handled_total",
        b"grpc_server_started_total",
    } <= ours & etcd


def types_and_labels(metrics: bytes) -> dict[str, tuple[str, set[str]]]:
    """Returns the type and the labels of each metric that has a sample."""
    return {
        family.name: (family.type, {label for sample in family.samples for label in sample.labels})
        for family in text_string_to_metric_families(metrics.decode())
        if family.samples
    }


def test_metrics_with_a_name_of_etcd_have_its_type_and_labels(
    systems: tuple[System, System],
) -> None:
    etcd, ours = (types_and_labels(system.ask("/metrics", "", "GET")[2]) for system in systems)
    shared = etcd.keys() & ours.keys()
    # Our library can write no counter without the suffix _total.
    shared -= {"etcd_server_health_success", "etcd_server_health_failures"}
    assert len(shared) > 20
    assert {name: ours[name] for name in shared} == {name: etcd[name] for name in shared}


def test_a_json_watch_sends_its_confirmation_and_each_event_immediately(
    systems: tuple[System, System],
) -> None:
    for system in systems:
        connection = http.client.HTTPConnection(system.host, timeout=STATUS_TIMEOUT_S)
        create = {"create_request": {"key": b64("watched"), "start_revision": None}}
        connection.request("POST", "/v3/watch", json.dumps(create))
        answer = connection.getresponse()
        first = json.loads(answer.readline())["result"]
        assert first["created"], system.name
        system.ask("/v3/kv/put", key("watched", value=b64("1")))
        events = json.loads(answer.readline())["result"]["events"]
        assert [(one.get("type"), one["kv"]["value"]) for one in events] == [(None, b64("1"))]
        connection.close()


def test_json_requests_with_tokens_get_the_same_replies_as_from_etcd(
    systems: tuple[System, System],
) -> None:
    """The token is sent in headers with different names."""
    outcomes = [[*scenario_with_users(system)] for system in systems]
    assert outcomes[1] == outcomes[0]


def scenario_with_users(system: System) -> Iterator[Any]:
    root, user = ({"name": name, "password": name} for name in ("root", "reader"))
    permission = {"permType": "READ", "key": b64("a")}
    for path, body in (
        ("/v3/auth/user/add", root),
        ("/v3/auth/user/grant", {"user": "root", "role": "root"}),
        ("/v3/auth/user/add", user),
        ("/v3/auth/role/add", {"name": "readers"}),
        ("/v3/auth/role/grant", {"name": "readers", "perm": permission}),
        ("/v3/auth/user/grant", {"user": "reader", "role": "readers"}),
        ("/v3/auth/enable", {}),
    ):
        assert system.ask_json(path, body)[0] == 200, path
    tokens = []
    for one in (root, user):
        tokens.append(json.loads(system.ask("/v3/auth/authenticate", one)[2])["token"])
        yield system.ask_json("/v3/auth/authenticate", {**one, "password": "wrong"})
    for headers in (
        {},
        {"Authorization": "wrong"},
        {"Authorization": "Bearer wrong"},
        {"Authorization": "Bearer "},
        *({"Authorization": token} for token in tokens),
        {"Grpc_Metadata_Token": tokens[1]},
        {"Authorization": tokens[1], "Grpc_Metadata_Token": "wrong"},
        {"Authorization": "wrong", "Grpc_Metadata_Token": tokens[0]},
        {"Token": tokens[0]},
    ):
        for path, body in (("range", key("a")), ("range", key("b")), ("put", key("a"))):
            yield path, headers.keys(), without_revisions(system, f"/v3/kv/{path}", body, headers)
    # An expected difference: etcd 3.7 accepts the prefix, but 3.5.1 does not.
    status, _ = system.ask_json("/v3/kv/range", key("a"), Authorization=f"Bearer {tokens[0]}")
    assert status == {"etcd": 401, "ours": 200}[system.name]
    yield system.ask("/health", "", "GET")
    yield system.ask_json("/v3/auth/disable", {}, Authorization=tokens[0])[0]


def without_revisions(
    system: System, path: str, body: Any, headers: dict[str, str]
) -> tuple[int, Any]:
    status, lines = system.ask_json(path, body, **headers)
    return status, [line.get("message") for line in lines]


def test_the_json_gateway_obeys_the_grpc_timeout_header(systems: tuple[System, System]) -> None:
    """A second lock of a name waits for the first."""
    for system in systems:
        name = {"name": b64("waited-for")}
        assert system.ask("/v3/lock/lock", name)[0] == 200
        status, (line,) = system.ask_json("/v3/lock/lock", name, Grpc_Timeout="50m")
        # Two parts of etcd check the deadline, and either of them can reply first.
        assert (status, line["code"]) in ((504, 4), (500, 2))[: 1 if system.name == "ours" else 2]
        assert line["message"] == "context deadline exceeded"
        status, (line,) = system.ask_json("/v3/lock/lock", name, Grpc_Timeout="50x")
        assert (status, line["message"]) == (400, "invalid grpc-timeout: 50x")
