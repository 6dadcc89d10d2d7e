"""The requests of the dashboard, with real gateways: permissions, and the state of the cluster."""

import asyncio
import http.client
import itertools
import json
import ssl
import subprocess
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest

from integration.support.certificates import Authority
from integration.support.dashboards import SERVERS, running_dashboard
from integration.support.tenants import add_token, url_of
from metastore.activity.jobs import Record
from metastore.activity.queues import queue_prefix
from metastore.client import ops
from metastore.client.activity.reading import RequestReader
from metastore.dashboard import activity, contents
from metastore.etcd.calls import Caller
from metastore.etcd.node_client import NodeClient
from metastore.gateway.server import start_gateway
from metastore.gateway.settings import GatewaySettings
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.queue_keys import BODIES, DEAD

STATUS_TIMEOUT_S = 20
FAST = {"sync": "never", "heartbeat_ms": 100, "election_timeout_ms": 1000}
WITHOUT_EXTRAS = """
import sys
extras = "bcrypt cryptography google grpc hpack hyperframe jwt rocksdict yaml".split()
sys.modules.update(dict.fromkeys(extras))  # an import of them then fails
from metastore.cli.main import main
main()
"""
type Sender = Callable[[LocalCluster, str], Callable[..., tuple[int, Any]]]


def ask(url: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
    """Sends a POST request with JSON, or a GET request without a body."""
    with closing(
        http.client.HTTPConnection(urlsplit(url).netloc, timeout=STATUS_TIMEOUT_S)
    ) as connection:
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
    assert ask(url, "/dashboard/", **{"If-None-Match": '"other"'})[0] == 200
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
        ("/dashboard/api/folder", {"prefix": "no base64"}, 400),
        ("/dashboard/api/locks", {"prefix": 7}, 400),
        ("/dashboard/api/jobs", {"page": "-1"}, 400),
        ("/dashboard/api/job", {"name": "YQ==", "kind": "every", "action": ["pause"]}, 400),
        ("/dashboard/api/job", {"name": "YQ==", "kind": "every", "action": "pause"}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "delete"}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "discard", "id": None}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "discard", "id": "1"}, 404),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "discard", "id": "9" * 20}, 404),
        ("/dashboard/api/queue", {"action": "pause"}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "cancel"}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "cancel", "id": "1"}, 404),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "retry_now", "id": None}, 400),
        ("/dashboard/api/queue", {"name": "YQ==", "action": "retry_now", "id": "1"}, 404),
        ("/dashboard/api/message", [], 400),
        ("/dashboard/api/message", {"name": "YQ==", "id": 1}, 400),
        ("/dashboard/api/messages", {"name": "YQ==", "state": "done"}, 400),
        ("/dashboard/api/key", {}, 400),
        ("/dashboard/api/key", {"key": "YQ==", "revision": "9" * 19}, 400),
        ("/dashboard/api/key", {"key": "YQ==", "revision": "9" * 12}, 400),
        pytest.param("/dashboard/api/overview", b"[" * 4000, 400, id="nested"),
        pytest.param("/dashboard/api/overview", b" " * 5_000_000 + b"{}", 400, id="large"),
        ("/dashboard/api/change", {"key": "YQ==", "value": ""}, 400),
        ("/dashboard/api/change", {"revision": "0", "value": ""}, 400),
    ],
)
def test_other_requests_get_a_clear_error(
    cluster: LocalCluster, path: str, body: Any, status: int
) -> None:
    assert ask(cluster.etcd_endpoints[0], path, body)[0] == status


def test_the_overview_describes_all_nodes(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    request = (cluster.etcd_endpoints[0], "/dashboard/api/overview", {})
    cluster.wait_for("the free space", lambda: ask(*request)[1]["nodes"]["2"]["disk_free_bytes"])
    _, overview = ask(*request)
    assert {node["leader_id"] for node in overview["nodes"].values()} == {str(leader)}
    assert [member["node_id"] for member in overview["members"]] == ["1", "2"]
    assert overview["read_ms"] > 0
    assert overview["gateways"] == sorted(cluster.etcd_endpoints)
    reserves = [
        found["nodes"] for found in overview["findings"] if found["rule"] == "no_fault_tolerance"
    ]
    assert (overview["health"], reserves) == ("degraded", [["1", "2"]])


def read(cluster: LocalCluster, name: str, **keys: bytes) -> Any:
    body = {field: b64encode(key).decode() for field, key in keys.items()}
    status, reply = ask(cluster.etcd_endpoints[0], f"/dashboard/api/{name}", body)
    assert status == 200, reply
    return reply


def test_the_pages_of_a_folder_contain_each_key_and_each_subfolder_once(
    cluster: LocalCluster,
) -> None:
    sizes = {b"f/%03d/" % number: 1 + number % 7 for number in range(120)} | {b"f//": 600}
    plain = [b"f/", b"f/005", b"f/0050", b"f/\xff", *(b"f/k%03d" % number for number in range(175))]
    inner = [b"%s%d/x" % (folder, n) for folder, size in sizes.items() for n in range(size)]
    with cluster.client() as client:
        client.batch([ops.put(key, "secret") for key in (*plain, *inner, b"f", b"f0")])
    pages = [
        eventually(
            "it is current",
            lambda: (p := read(cluster, "folder", prefix=b"f/"))["is_current"] and p,
        )
    ]
    while start := pages[-1]["next"]:
        pages.append(read(cluster, "folder", prefix=b"f/", start=b64decode(start)))
    assert [len(page["rows"]) for page in pages] == [contents.FOLDER_ROWS] * 3
    assert pages[0]["count"] == len(plain) + len(inner)
    rows = [(b64decode(row["key"]), row.get("count")) for page in pages for row in page["rows"]]
    assert rows == sorted((sizes | dict.fromkeys(plain)).items())


def current_jobs(cluster: LocalCluster, **keys: bytes) -> Any:
    return eventually(
        "it is current", lambda: (found := read(cluster, "jobs", **keys))["is_current"] and found
    )


def test_records_that_other_programs_have_written_do_not_break_the_jobs(
    cluster: LocalCluster,
) -> None:
    run = {"number": 1, "tick_ms": 1, "attempt": 1, "host": "\ud800", "pid": 1, "started_ms": 1}
    good = {"writer": 1, "last": run, "schedule": "x"}
    records = [good, good | {"next_tick_ms": 10**30}, good | {"schedule": ["x"]}]
    records += [good | {"last": run | {"duration_ms": float("nan")}}, good | {"last": 0}]
    texts = [*map(json.dumps, records), "[" * 100_000]
    queue = queue_prefix(b"odd/", b"mails")
    with cluster.client() as client:
        for number, text in enumerate(texts):
            client.put(f"odd/_jobs/every/{number}", text)
            client.put(queue + BODIES + b"%020d" % number, b"\xff" * 10_000)
            client.put(queue + DEAD + b"%020d" % number, text)
    found = current_jobs(cluster, prefix=b"odd/", opened=queue)
    assert [job["last_run"]["host"] for job in found["jobs"]["rows"]] == ["?"]
    assert [queue["dead_letters"]["count"] for queue in found["queues"]["rows"]] == [len(texts)]


def test_the_finding_of_a_job_on_a_later_page_leads_to_its_row(cluster: LocalCluster) -> None:
    """Only the last job is not paused, and so lacks a process."""
    last = activity.ROWS_MAX
    records = [Record(writer=1, schedule="x", is_paused=at < last) for at in range(last + 1)]
    with cluster.client() as client:
        client.batch(
            [ops.put(f"many/_jobs/every/{at:03}", one.encode()) for at, one in enumerate(records)]
        )
    first = current_jobs(cluster, prefix=b"many/")
    assert (len(first["jobs"]["rows"]), first["has_next_page"]) == (last, True)
    (finding,) = first["findings"]["rows"]
    row = current_jobs(cluster, prefix=b"many/", opened=b64decode(finding["key"]))["jobs"]["rows"][
        -1
    ]
    assert (b64decode(row["name"]), row["rules"]) == (b"%03d" % last, ["job_without_process"])
    body = {"prefix": b64encode(b"many/").decode(), "page": "1"}
    second = ask(cluster.etcd_endpoints[0], "/dashboard/api/jobs", body)[1]
    assert ([one["key"] for one in second["jobs"]["rows"]], second["has_next_page"]) == (
        [row["key"]],
        False,
    )


def test_a_slow_search_for_namespaces_is_kept_for_a_minute_and_only_for_its_user(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    times = itertools.count(step=5)  # a search takes a multiple of five seconds
    monkeypatch.setattr(activity, "clock", SimpleNamespace(now=lambda: next(times)))

    async def search() -> list[bool]:
        (node, _) = client.admin.known_nodes()
        async with AsyncExitStack() as stack:
            node_client = NodeClient(node.client, node.status)
            stack.push_async_callback(node_client.close)
            await node_client.start(STATUS_TIMEOUT_S)
            searches = activity.NamespaceSearches()

            async def finds(token: str) -> bool:
                calls = contents.UserCalls(node_client, Caller(token))
                found = await searches.find(calls, RequestReader(calls), b"new/")
                return b"new/a/" in found.prefixes

            assert not await finds("ann")
            client.put("new/a/_jobs/every/job", "")
            found = [await finds("ann"), await finds("bob")]
            list(itertools.islice(times, 12))
            return [*found, await finds("ann")]

    with cluster.client() as client:
        assert asyncio.run(search()) == [False, True, True]


@pytest.fixture(params=SERVERS)
def sender(request: pytest.FixtureRequest) -> Iterator[Sender]:
    """Returns a function that gives a token to a gateway or to the command, and returns `ask` for
    the dashboard that this server shows."""

    def send_as(cluster: LocalCluster, token: str) -> Callable[..., tuple[int, Any]]:
        if request.param == "gateway":
            return partial(ask, cluster.etcd_endpoints[0], Authorization=token)
        command = stack.enter_context(running_dashboard(token))
        return partial(ask, command.url, Authorization=command.secret)

    with ExitStack() as stack:
        yield send_as


def test_a_token_gets_what_it_may_read_and_nothing_after_its_revocation(sender: Sender) -> None:
    user = 'o\'neil "b" \\'  # the command reads this name from a denial, which quotes it
    with LocalCluster(1, etcd=True, secret=True, settings=FAST) as cluster:
        admin = cluster.client()
        for name in ("mails", "texts"):
            admin.queue(name).put("message")
        send = sender(cluster, url_of(cluster, add_token(admin, user, read="_queues/mails/")))
        session = send("/dashboard/api/session", {})[1]
        assert session == {"is_admin": False, "prefixes": [b64encode(b"_queues/mails/").decode()]}
        (row,) = send("/dashboard/api/jobs", {})[1]["queues"]["rows"]
        assert (b64decode(row["name"]), row["may_write"]) == (b"mails", False)
        body = {"key": "YQ==", "prefix": "YQ==", "revision": "0", "value": "", "node_id": "1"}
        for path in ("folder", "key", "change", "transfer"):
            assert send(f"/dashboard/api/{path}", body)[0] == 403
        admin.admin.token_revoke(user)
        eventually("the cache expires", lambda: send("/dashboard/api/overview", {})[0] == 401)
        for path in ("time_series", "session", "jobs", "folder", "key", "locks", "change"):
            assert send(f"/dashboard/api/{path}", body)[0] == 401, path


def test_the_command_causes_no_warning_by_asking_what_its_token_may_do() -> None:
    with LocalCluster(1, secret=True, settings=FAST) as cluster, cluster.client() as admin:
        with running_dashboard(url_of(cluster, add_token(admin, "ann", read="a/"))) as command:
            send = partial(ask, command.url, Authorization=command.secret)
            for path in ("overview", "time_series", "session", "jobs", "folder", "locks"):
                assert send(f"/dashboard/api/{path}", {})[0] == 200
            assert send("/dashboard/api/key", {"key": "YQ=="})[0] == 403
        # A node warns only once for each user.
        eventually("the node warns of the read", lambda: "may not read 'a'" in cluster.logs(1))


def test_the_command_notices_without_a_leader_that_its_token_was_revoked() -> None:
    with LocalCluster(2, secret=True, settings=FAST) as cluster, cluster.client() as admin:
        token = url_of(cluster, add_token(admin, "ann", read="a/"))
        cluster.settle()
        with running_dashboard(token) as command:
            send = partial(ask, command.url, Authorization=command.secret)
            assert send("/dashboard/api/overview", {})[0] == 200
            admin.admin.token_revoke("ann")
            cluster.settle()
            cluster.kill(cluster.leader())
            eventually("the cache expires", lambda: send("/dashboard/api/overview", {})[0] == 401)
            assert "token was revoked" in send("/dashboard/api/overview", {})[1]["message"]


def test_an_action_needs_the_permission_to_write_the_keys_of_its_job_or_queue(
    sender: Sender,
) -> None:
    with LocalCluster(1, etcd=True, secret=True, settings=FAST) as cluster:
        admin = cluster.client()
        for namespace in ("mine/", "theirs/"):
            admin.put(f"{namespace}_jobs/every/a", Record(writer=1, schedule="x").encode())
            queue = admin.namespace(namespace).queue("a", max_attempts=1)
            queue.put("message")
            queue.take().fail("reason")
        token = url_of(cluster, add_token(admin, "ann", read=[""], write="mine/"))
        send = sender(cluster, token)
        found = send("/dashboard/api/jobs", {})[1]
        for rows in (found["jobs"]["rows"], found["queues"]["rows"]):
            assert [row["may_write"] for row in rows] == [True, False]
        for namespace, status in ((b"mine/", 200), (b"theirs/", 403)):
            body = {"namespace": b64encode(namespace).decode(), "name": "YQ==", "kind": "every"}
            for action in ("run_now", "pause", "remove"):
                assert send("/dashboard/api/job", body | {"action": action})[0] == status
            assert send("/dashboard/api/queue", body | {"action": "discard"})[0] == status
        found = send("/dashboard/api/jobs", {})[1]
        left = [b64decode(row["namespace"]) for row in found["findings"]["rows"]]
        assert left == [b"theirs/"] * 2


def test_messages_are_read_and_changed_with_the_permissions_of_the_user(sender: Sender) -> None:
    with LocalCluster(1, etcd=True, secret=True, settings=FAST) as cluster:
        admin = cluster.client()
        token = url_of(cluster, add_token(admin, "ann", read="shown/", write="mine/"))
        send = sender(cluster, token)
        statuses = {b"mine/": (200, 200), b"shown/": (200, 403), b"hidden/": (403, 403)}
        for namespace, (of_read, of_action) in statuses.items():
            queue = admin.namespace(namespace).queue("a", retry_delay_s=900)
            body = {"namespace": b64encode(namespace).decode(), "name": "YQ==", "id": queue.put("")}
            queue.take().fail()
            assert send("/dashboard/api/message", body)[0] == of_read
            assert send("/dashboard/api/message", body | {"group": "YQ=="})[0] == of_read
            assert send("/dashboard/api/messages", body | {"state": "delayed"})[0] == of_read
            for action in ("pause", "resume", "retry_now", "cancel"):
                assert send("/dashboard/api/queue", body | {"action": action})[0] == of_action
            assert queue.count() == (of_action != 200)


def test_no_reply_has_the_value_of_a_header_unless_it_was_requested(cluster: LocalCluster) -> None:
    with cluster.client() as client:
        queue, prefix = client.namespace("secret/").queue("a"), queue_prefix(b"secret/", b"a")
        message_id = queue.put("", headers={"auth": "s3cret"})
        body = {"namespace": b64encode(b"secret/").decode(), "name": "YQ==", "id": message_id}
        with queue.take():
            replies = [
                current_jobs(cluster, prefix=b"secret/", opened=prefix),
                ask(cluster.etcd_endpoints[0], "/dashboard/api/message", body),
                ask(
                    cluster.etcd_endpoints[0], "/dashboard/api/messages", body | {"state": "taken"}
                ),
            ]
            (row,) = read(cluster, "folder", prefix=prefix + b"attached/")["rows"]
            url = cluster.etcd_endpoints[0]
            _, requested = ask(url, "/dashboard/api/message", body | {"headers": True})
    assert requested["message"]["headers"] == [["auth", "s3cret"]]
    for text in map(json.dumps, replies):
        assert ('["auth"]' in text, "s3cret" in text) == (True, False)
    assert row["value"] == ""


def test_a_page_of_another_origin_can_neither_read_nor_write(cluster: LocalCluster) -> None:
    url = cluster.etcd_endpoints[0]
    for path in ("/dashboard/api/overview", "/dashboard/api/transfer", "/v3/kv/txn", "/v3/watch"):
        assert ask(url, path, {}, Origin="http://127.0.0.1:1")[0] == 403
    # A page of the other gateway can continue here.
    other = cluster.etcd_endpoints[1]
    assert ask(url, "/dashboard/api/overview", {}, Origin=other)[0] == 200


def test_a_gateway_knows_the_other_gateways_before_its_first_poll(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.gateway.server._report_leader", lambda *_: asyncio.sleep(0))
    overview = partial(ask, path="/dashboard/api/overview", body={})
    other = cluster.etcd_endpoints[1]
    eventually("both URLs", lambda: other in overview(cluster.etcd_endpoints[0])[1]["gateways"])

    async def serve() -> int:
        settings = GatewaySettings(node=cluster.endpoint(1), etcd=("http://127.0.0.1:0",))
        async with AsyncExitStack() as stack:
            (url,) = await start_gateway(settings, stack)
            return (await asyncio.to_thread(overview, url, Origin=other))[0]

    assert asyncio.run(serve()) == 200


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
            etcd=("https://127.0.0.1:0", "http://127.0.0.1:0"),
            etcd_cert_file=cert_file,
            etcd_key_file=key_file,
        )
        async with AsyncExitStack() as stack:
            urls = await start_gateway(settings, stack)
            return [await asyncio.to_thread(status_of, url) for url in urls]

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
        for path in ("overview", "time_series", "folder", "jobs", "locks", "session", "transfer"):
            assert ask(url, f"/dashboard/api/{path}", move)[0] == 400  # the user name is empty
            assert ask(url, f"/dashboard/api/{path}", move, Authorization="forged")[0] == 401
        ann, root = ({"Authorization": token(name)} for name in ("ann", "root"))
        assert ask(url, "/dashboard/api/overview", {}, **ann)[0] == 200
        place = {"key": "YQ==", "prefix": "YQ=="}
        for path in ("folder", "key", "jobs", "locks"):
            assert ask(url, f"/dashboard/api/{path}", place, **ann)[0] == 403
            assert ask(url, f"/dashboard/api/{path}", place, **root)[0] == 200
        assert ask(url, "/dashboard/api/session", {}, **ann)[1]["is_admin"] is False
        assert ask(url, "/dashboard/api/transfer", move, **ann)[0] == 403
        assert str(cluster.leader()) != other
        assert ask(url, "/dashboard/api/session", {}, **root)[1]["is_admin"] is True
        assert ask(url, "/dashboard/api/transfer", move, **root) == (200, {"leader_id": other})
        assert str(cluster.leader()) == other


def test_the_command_needs_no_gateway_and_no_extra_and_serves_only_holders_of_the_secret() -> None:
    with LocalCluster(2, settings=FAST) as cluster:
        command = [sys.executable, "-c", WITHOUT_EXTRAS, "--endpoints"]
        process = subprocess.Popen(
            [*command, cluster.endpoints[0], "dashboard"], stdout=subprocess.PIPE, text=True
        )
        try:
            assert process.stdout is not None
            url, _, secret = process.stdout.readline().strip().partition("#")
            assert ask(url, "/dashboard/")[0] == 200
            body = {"key": "YQ==", "revision": "0", "value": "A" * 1_000_000}
            foreign = {"Authorization": secret, "Origin": "http://127.0.0.1:1"}
            for name in ("key", "change", "jobs"):
                path = f"/dashboard/api/{name}"
                for token in ("", secret[:-1], secret + "2", "\u00e9"):
                    assert ask(url, path, body, Authorization=token)[0] == 401
                assert ask(url, path)[0] == 405
                assert ask(url, path, body, **foreign)[0] == 403
                assert ask(url, path, body, Authorization=secret)[0] == 200
            assert cluster.client().get("a").value == bytes(750_000)
            cluster.kill(1)  # the node of the command fails before the first overview
            status, overview = ask(url, "/dashboard/api/overview", {}, Authorization=secret)
            assert (status, sorted(overview["nodes"])) == (200, ["1", "2"])
            assert "error" in overview["nodes"]["1"]
        finally:
            process.terminate()
            assert process.wait(STATUS_TIMEOUT_S) == 0
            process.stdout.close()
