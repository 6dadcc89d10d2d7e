"""The gateway of a cluster with a secret: tokens, passwords, certificates, and revocations."""

import http.client
import json
import os
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from integration.etcd.etcd_starts import METASTORE, EtcdLike, post
from integration.etcd.gateway_calls import Calls, b64
from integration.support.certificates import Authority
from integration.support.etcd_tools import done, run
from integration.support.node_processes import START_S
from integration.support.tenants import add_token, client_of, url_of
from metastore.etcd.access.guard import RIGHTS_CHANGED
from metastore.etcd.protocol.messages import rpc
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.secret import (
    begin_rotation,
    create_secret_file,
    finish_rotation,
)

RANGE, PUT = "etcdserverpb.KV.Range", "etcdserverpb.KV.Put"
WATCH, KEEP_ALIVE = "etcdserverpb.Watch.Watch", "etcdserverpb.Lease.LeaseKeepAlive"
LOG_IN = "etcdserverpb.Auth.Authenticate"
INVALID = {"message": "etcdserver: invalid auth token", "code": 16}
DENIED = {"message": "etcdserver: permission denied", "code": 7}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """JWTs are the only logins that etcd accepts after `auth disable`."""
    key_file = tmp_path_factory.mktemp("jwt") / "key"
    key_file.write_text("k" * 32)
    settings = {"etcd_auth_token": f"jwt,priv-key={key_file},sign-method=HS256"}
    with LocalCluster(1, etcd=True, secret=True, settings=settings) as made:
        yield made


@pytest.fixture
def calls(cluster: LocalCluster) -> Iterator[Calls]:
    with closing(Calls(cluster.etcd_endpoints[0])) as made:
        yield made


def token_for(cluster: LocalCluster, user: str, **prefixes: Any) -> str:
    url = url_of(cluster, add_token(cluster.client(), user, **prefixes))
    return url.removeprefix("metastore://").partition("@")[0]


def as_admin(cluster: LocalCluster) -> tuple[object, ...]:
    return ("metastore", "--endpoints", cluster.endpoint(1), "--secret-file", cluster.secret_file)


def watch(calls: Calls, key: str, token: str) -> Iterator[Any]:
    stream = calls.stream(WATCH, [{"create_request": {"key": b64(key)}}], token)
    assert next(stream).keys() == {"header", "created"}
    return stream


def test_a_token_works_as_a_password_and_as_a_header(cluster: LocalCluster, calls: Calls) -> None:
    token, body = token_for(cluster, "web", write="web/"), {"key": b64("web/k")}
    etcdctl = ("etcdctl", "--endpoints", cluster.etcd_endpoints[0])
    done(*etcdctl, "--user", f"web:{token}", "put", "web/k", "v")
    assert "permission denied" in run(*etcdctl, "--user", f"web:{token}", "get", "k").stderr
    assert "metastore token create" in run(*etcdctl, "get", "web/k").stderr
    for header in (token, f"Bearer {token}"):
        assert b64("v") in calls.fetch("/v3/kv/range", body, header)[1]
    wrong = calls.call(LOG_IN, {"name": "root", "password": token})
    assert "authentication failed" in wrong["message"]
    cluster.client().admin.token_revoke("web")
    assert calls.call(PUT, body, token) == calls.call(RANGE, body, token) == INVALID
    revoked = calls.call(LOG_IN, {"name": "web", "password": token})
    assert "authentication failed" in revoked["message"]


def test_a_revoked_token_is_refused_on_the_connection_that_has_used_it(
    cluster: LocalCluster, calls: Calls
) -> None:
    token = token_for(cluster, "cached", write="cached/")
    body = {"key": b64("cached/k")}
    for method in (PUT, RANGE) * 3:
        assert "header" in calls.call(method, body, token)
    cluster.client().admin.token_revoke("cached")
    assert calls.call(PUT, body, token) == calls.call(RANGE, body, token) == INVALID


def test_an_expired_token_is_refused_on_the_connection_that_has_used_it(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("k" * 32)
    settings = {"etcd_auth_token": f"jwt,priv-key={tmp_path / 'key'},sign-method=HS256,ttl=5s"}
    with (
        LocalCluster(1, etcd=True, settings=settings) as cluster,
        closing(Calls(cluster.etcd_endpoints[0])) as calls,
    ):
        for command in ("user add root:r", "user grant-role root root", "auth enable"):
            done("etcdctl", "--endpoints", cluster.etcd_endpoints[0], *command.split())
        token = calls.call(LOG_IN, {"name": "root", "password": "r"})["token"]
        body = {"key": b64("k")}
        for method in (PUT, RANGE):
            assert "header" in calls.call(method, body, token)
        eventually("the token expires", lambda: calls.call(RANGE, body, token) == INVALID)
        assert calls.call(PUT, body, token) == INVALID


def test_a_stream_needs_a_credential_even_if_it_reads_no_key(calls: Calls) -> None:
    assert "metastore token create" in calls.call(WATCH, {"progress_request": {}})["message"]


def test_the_writes_of_an_unknown_token_never_reach_the_log(
    cluster: LocalCluster, calls: Calls
) -> None:
    token = url_of(cluster, new_keys())
    before = cluster.statuses(1)[1]["commit"]
    assert all(calls.call(PUT, {"key": "YQ=="}, token) == INVALID for _ in range(50))
    assert cluster.statuses(1)[1]["commit"] < before + 25


def test_the_administrator_makes_the_first_user_and_its_login_ends_with_auth(
    cluster: LocalCluster, calls: Calls
) -> None:
    url = done(*as_admin(cluster), "token", "create", "admin", "--admin").strip()
    endpoint = ("--endpoints", cluster.etcd_endpoints[0])
    etcdctl = ("etcdctl", *endpoint, "--user", "admin", "--password", url)
    for command in (
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "user add bob:b",
        "role add writer",
        "role grant-permission writer write bob",
        "user grant-role bob writer",
        "auth enable",
    ):
        done(*etcdctl, *command.split())
    try:
        login = calls.call(LOG_IN, {"name": "ann", "password": "a"})["token"]
        assert calls.call(RANGE, {"key": "YQ=="}, login) == DENIED
        assert calls.call("etcdserverpb.KV.Compact", {"revision": "1"}, login) == DENIED
        assert calls.call(KEEP_ALIVE, {"ID": "7"}, login) == DENIED
        assert calls.call(RANGE, {"key": "YQ=="})["message"] == "etcdserver: user name is empty"
        assert "members" in calls.call("etcdserverpb.Cluster.MemberList", {}, login)
        assert "members" not in calls.call("etcdserverpb.Cluster.MemberList", {}, "no login")
        with client_of(cluster, add_token(cluster.client(), "job", write="job/")) as owner:
            lease = {"ID": str(owner.lease(60).id)}
            assert calls.call(KEEP_ALIVE, lease, login) == DENIED
            # Unlike ann, this user may use leases, but only those without an owner.
            writer = calls.call(LOG_IN, {"name": "bob", "password": "b"})["token"]
            assert calls.call(KEEP_ALIVE, lease, writer) == DENIED
            root = calls.call(LOG_IN, {"name": "root", "password": "r"})["token"]
            assert calls.call(KEEP_ALIVE, lease, root)["TTL"] == "60"
    finally:
        done(*etcdctl, "auth", "disable")
    assert calls.call(RANGE, {"key": "YQ=="}, login) == INVALID


def test_the_log_names_the_callers_of_administration_and_of_refused_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LocalCluster(1, etcd=True, secret=True, settings={"log_format": "json"}) as cluster:
        url = done(*as_admin(cluster), "token", "create", "boss", "--admin").strip()
        web, body = token_for(cluster, "web", write="web/"), {"key": b64("k")}
        with closing(Calls(cluster.etcd_endpoints[0])) as calls:
            calls.call(PUT, body, web)
            calls.fetch("/v3/kv/range", body, web)
            calls.call(LOG_IN, {"name": "hidden name", "password": web})
            calls.call("etcdserverpb.Auth.UserAdd", {"name": "ann", "password": "hidden"}, url)
            learner = {"peerURLs": ["http://127.0.0.1:9"], "isLearner": True}
            calls.call("etcdserverpb.Cluster.MemberAdd", learner, url)
            assert list(calls.stream("etcdserverpb.Maintenance.Snapshot", [{}], url))
        monkeypatch.setenv("METASTORE_URL", url)
        done("metastore", "backup", tmp_path / "backup")
        log = cluster.logs(1)
    lines = [json.loads(line) for line in log.splitlines()]
    assert {(one.get("action") or one["method"], one["who"]) for one in lines if "who" in one} >= {
        ("token create", "(administrator)"),
        ("/etcdserverpb.KV/Put", "web"),
        ("/etcdserverpb.KV/Range", "web"),
        ("/etcdserverpb.Auth/Authenticate", "(no user)"),
        ("user add", "boss"),
        ("member add", "boss"),
        ("member add", "(administrator)"),
        ("backup", "boss"),
    }
    assert [one["who"] for one in lines if one.get("action") == "backup"] == ["boss"] * 3
    assert not any(secret in log for secret in ("hidden", web, url[20:40]))


def test_a_token_renews_its_own_lease(cluster: LocalCluster, calls: Calls) -> None:
    token = token_for(cluster, "holder", write="held/")
    lease = {"ID": calls.call("etcdserverpb.Lease.LeaseGrant", {"TTL": "60"}, token)["ID"]}
    assert [reply["TTL"] for reply in calls.stream(KEEP_ALIVE, [lease] * 3, token)] == ["60"] * 3


def test_a_watch_gets_no_event_from_after_the_revocation(
    cluster: LocalCluster, calls: Calls
) -> None:
    operator = cluster.client()
    stream = watch(calls, "w", token_for(cluster, "watcher", read="w"))
    token_for(cluster, "somebody", read="x")  # other changes do not end the stream
    operator.put("w", "before")
    assert next(stream)["events"][0]["kv"]["value"] == b64("before")
    operator.admin.token_revoke("watcher")
    operator.put("w", "after")
    assert list(stream) == [INVALID]


def test_a_revocation_ends_streams_that_send_nothing(cluster: LocalCluster, calls: Calls) -> None:
    stream = watch(calls, "idle", token_for(cluster, "idler", read="idle"))
    cluster.client().admin.token_revoke("idler")
    assert list(stream) == [INVALID]


def test_a_stream_ends_when_its_user_loses_a_permission(
    cluster: LocalCluster, calls: Calls
) -> None:
    stream = watch(calls, "old", token_for(cluster, "moved", read="old"))
    token_for(cluster, "moved", read="new")
    cluster.client().put("old", "after")
    assert list(stream) == [{"message": RIGHTS_CHANGED, "code": 14}]


def test_the_dashboard_command_has_only_the_rights_of_its_token(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """The browser is a script that records its arguments."""
    browser, record = tmp_path / "xdg-open", tmp_path / "opened"
    browser.write_text(f'#!/bin/sh\necho "$@" > {record}\n')
    browser.chmod(0o700)
    (tmp_path / "open").symlink_to(browser)  # its name on macOS
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    variables["METASTORE_URL"] = url_of(cluster, add_token(cluster.client(), "viewer", read="a"))
    command = [*METASTORE, "dashboard", "--open"]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            url, _, secret = process.stdout.readline().strip().partition("/dashboard/#")
            read = "/dashboard/api/key"
            assert post(url, read, {"key": b64("a")})["code"] == 16
            assert post(url, read, {"key": b64("a")}, secret)["may_write"] is False
            assert post(url, read, {"key": b64("b")}, secret)["code"] == 7
            change = {"key": b64("a"), "revision": "0", "value": ""}
            assert post(url, "/dashboard/api/change", change, secret)["code"] == 7
            assert post(url, "/dashboard/api/transfer", {"node_id": "1"}, secret)["code"] == 7
            opened = eventually("the browser runs", lambda: record.exists() and record.read_text())
            assert secret not in opened
            assert secret in Path(opened.strip().removeprefix("file://")).read_text()
        finally:
            process.terminate()


def test_status_doctor_and_dashboard_show_a_gateway_that_serves_everybody() -> None:
    settings = {"etcd_insecure_anonymous": True}
    with LocalCluster(1, etcd=True, secret=True, settings=settings) as opened:
        url, text = opened.etcd_endpoints[0], "serves unauthenticated clients"
        assert "header" in post(url, "/v3/kv/put", {"key": "YQ=="})
        reader = token_for(opened, "reader", read="a")
        assert post(url, "/v3/kv/put", {"key": "YQ=="}, reader)["code"] == 7
        assert text in done(*as_admin(opened), "status")
        doctor = run(*as_admin(opened), "doctor", "-o", "json")
        assert text in doctor.stdout
        assert text in str(post(url, "/dashboard/api/overview", {})["findings"])


def test_a_trusted_certificate_has_all_rights_until_auth_is_enabled(tmp_path: Path) -> None:
    """As kubeadm starts etcd. The second URL has no TLS, so its callers are strangers."""
    authority = Authority(tmp_path)
    server, client = (authority.issue(tmp_path, name) for name in ("server", "apiserver"))
    create_secret_file(tmp_path / "secret")
    context = ssl.create_default_context(cafile=str(authority.file))
    context.load_cert_chain(*client)
    with EtcdLike(tmp_path) as etcds:
        etcds.place("a")
        etcds.peers["a"] = etcds.peers["a"].replace("http", "https")
        host = f"127.0.0.1:{etcds.free_port([0])}"
        flags = [f"--listen-client-urls=https://{host},{etcds.clients['a']}", "--client-cert-auth"]
        flags += [f"--cert-file={server[0]}", f"--key-file={server[1]}"]
        flags += [f"--trusted-ca-file={authority.file}", f"--peer-cert-file={server[0]}"]
        etcds.start("a", *flags, environment=[("METASTORE_SECRET_FILE", str(tmp_path / "secret"))])
        etcds.wait_healthy("a")

        def ask(path: str, body: Any) -> Any:
            with closing(http.client.HTTPSConnection(host, timeout=20, context=context)) as https:
                https.request("POST", f"/v3/{path}", json.dumps(body))
                return json.load(https.getresponse())

        assert (
            "requires a token" in post(etcds.clients["a"], "/v3/kv/put", {"key": "YQ=="})["message"]
        )
        pems = (path.read_bytes() for path in (authority.file, client[1], client[0]))
        with grpc.secure_channel(host, grpc.ssl_channel_credentials(*pems)) as channel:
            call = channel.stream_stream(
                "/etcdserverpb.Watch/Watch",
                rpc.WatchRequest.SerializeToString,
                rpc.WatchResponse.FromString,
            )
            stream = call(iter([rpc.WatchRequest(create_request={"key": b"a"})]), START_S)
            assert not next(stream).canceled
            assert "header" in ask("kv/put", {"key": "YQ=="})
            assert next(stream).events
        for user in ("root", "apiserver"):
            ask("auth/user/add", {"name": user, "options": {"no_password": True}})
        ask("auth/user/grant", {"user": "root", "role": "root"})
        ask("auth/enable", {})
        assert ask("kv/range", {"key": "YQ=="})["message"] == DENIED["message"]


def test_a_url_from_before_a_rotation_ends_at_the_gateway_too(tmp_path: Path) -> None:
    with LocalCluster(1, etcd=True, secret=True) as cluster:
        calls, body = Calls(cluster.etcd_endpoints[0]), {"key": b64("web/k")}
        old = token_for(cluster, "web", write="web/")
        older_file = shutil.copy2(cluster.secret_file, tmp_path)
        begin_rotation(cluster.secret_file)
        create = ("token", "create", "web")

        def is_older_file_refused() -> bool:
            return "are rotating" in run(*as_admin(cluster)[:-1], older_file, *create).stderr

        eventually("no URL comes from the older file", is_older_file_refused)
        new = run(*as_admin(cluster), *create).stdout.strip()
        assert "header" in calls.call(PUT, body, old)
        finish_rotation(cluster.secret_file)
        eventually("the old URL ends", lambda: calls.call(RANGE, body, old) == INVALID)
        assert calls.call(PUT, body, old) == INVALID
        eventually("the new one works", lambda: "kvs" in calls.call(RANGE, body, new))
        calls.close()


def test_no_error_repeats_a_url_that_was_given_in_the_wrong_place(cluster: LocalCluster) -> None:
    url = url_of(cluster, new_keys())
    for arguments in (
        ("metastore", url, "get", "k"),
        ("metastore", "--endpoints", cluster.endpoint(1), "--secret-file", url, "get", "k"),
        (*as_admin(cluster), "token", "revoke", url),
    ):
        shown = run(*arguments).stderr
        assert "<token>" in shown
        assert url[12:50] not in shown
