"""Nodes that replace etcd: flags of scripts that start etcd, TLS, keys, and separate gateways."""

import http.client
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import grpc
import pytest
from hyperframe.frame import SettingsFrame

from integration.etcd.etcd_starts import METASTORE, EtcdLike, members, post
from integration.etcd.services.compared_systems import stub
from integration.support.certificates import Authority
from integration.support.etcd_tools import done
from integration.support.gateways import GatewayCluster, get_json, is_healthy
from integration.support.node_keys import Keyring
from integration.support.node_processes import LOOPBACK
from metastore.etcd.protocol.messages import rpc
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import (
    create_secret_file,
)

READY = "ready to serve client requests"


@pytest.fixture
def etcds(tmp_path: Path) -> Iterator[EtcdLike]:
    with EtcdLike(tmp_path) as made:
        yield made


def service_manager(folder: Path) -> tuple[socket.socket, Sequence[tuple[str, str]]]:
    """Replaces systemd: returns its socket, and the variables for a process."""
    channel = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    channel.settimeout(60)
    channel.bind(str(folder / "notify"))
    return channel, [("NOTIFY_SOCKET", str(folder / "notify"))]


def wait_ready(notified: socket.socket) -> None:
    """Waits until the process reports that it is ready. A slow start first requests more time."""
    while not notified.recv(1000).startswith(b"READY=1"):
        pass


def test_a_backup_is_restored_into_nodes_that_start_with_etcd_flags(etcds: EtcdLike) -> None:
    """With the flags of `etcdctl snapshot restore`, because etcd chooses the ids of the members."""
    etcds.place("old")
    etcds.start("old")
    etcds.wait_healthy("old")
    body = {"key": "a2V5", "value": "dmFsdWU="}
    post(etcds.clients["old"], "/v3/kv/put", body)
    backup = etcds.folder / "backup"
    done("etcdctl", "--endpoints", etcds.clients["old"], "snapshot", "save", backup)
    etcds.stop("old")
    etcds.peers.clear()
    etcds.place("a", "b")
    cluster = ",".join(f"{name}={url}" for name, url in etcds.peers.items())
    for name in etcds.peers:
        command = [*METASTORE, "restore", str(backup), "--data-dir", str(etcds.folder / name)]
        command += ["--name", name, "--initial-cluster", cluster]
        subprocess.run(command, check=True)
        etcds.start(name)
    etcds.wait_healthy("a", "b")
    (found,) = post(etcds.clients["a"], "/v3/kv/range", {"key": body["key"]})["kvs"]
    assert found["value"] == body["value"]
    # Without more flags, as in the manual of Kubernetes. The member moves at its start.
    etcds.peers.clear()
    etcds.place("c")
    subprocess.run([*METASTORE, "restore", backup, "--data-dir", etcds.folder / "c"], check=True)
    etcds.start("c")
    etcds.wait_healthy("c")
    assert members(etcds.clients["c"])["c"]["peerURLs"] == [etcds.peers["c"]]


def test_flags_of_a_current_etcd_change_what_clients_see(etcds: EtcdLike) -> None:
    etcds.place("a")
    flags = "--watch-progress-notify-interval=100ms --auto-compaction-retention=200ms"
    flags += " --max-learners=2 --auth-token-ttl=1 --bcrypt-cost=4"
    etcds.start("a", *flags.split(), environment=[("METASTORE_ETCD_VERSION", "3.7.1")])
    etcds.wait_healthy("a")
    url = etcds.clients["a"]
    assert get_json(url, "/version") == {"etcdserver": "3.7.1", "etcdcluster": "3.7.0"}
    assert post(url, "/v3/maintenance/status", {})["version"] == "3.7.1"

    for _ in range(2):
        post(url, "/v3/kv/put", {"key": "YQ=="})
    old = {"key": "YQ==", "revision": 2}
    eventually("revision 2 is too old", lambda: "compacted" in str(post(url, "/v3/kv/range", old)))

    watch = json.dumps({"create_request": {"key": "Yg==", "progress_notify": True}}).encode()
    with urlopen(f"{url}/v3/watch", watch, timeout=60) as stream:
        assert json.loads(stream.readline())["result"]["created"]
        assert json.loads(stream.readline())["result"]["header"]["revision"] == "3"

    learners = [{"peerURLs": [f"https://{name}.invalid:2380"], "isLearner": True} for name in "bcd"]
    replies = [post(url, "/v3/cluster/member/add", learner) for learner in learners]
    assert [one["member"]["peerURLs"] for one in replies[:2]] == [
        one["peerURLs"] for one in learners[:2]
    ]
    assert "too many learner" in replies[2]["message"]

    root = {"name": "root", "password": "secret"}
    post(url, "/v3/auth/user/add", root)
    post(url, "/v3/auth/user/grant", {"user": "root", "role": "root"})
    post(url, "/v3/auth/enable", {})
    assert any(b"$2a$04$" in file.read_bytes() for file in (etcds.folder / "a/wal").iterdir())
    token = post(url, "/v3/auth/authenticate", root)["token"]
    time.sleep(1.1)  # each use would extend the token
    assert "invalid auth token" in post(url, "/v3/kv/range", old, token)["message"]


def test_a_node_with_the_flags_of_vitess_is_found_by_its_urls(
    etcds: EtcdLike,
) -> None:
    etcds.place("a")
    flags = "--max-request-bytes=8388608 --max-txn-ops=4096 --max-concurrent-streams=1000"
    etcds.start("a", *flags.split(), "--strict-reconfig-check=false")
    etcds.wait_healthy("a")
    url = etcds.clients["a"]
    puts = [{"request_put": {"key": f"{number:04}", "value": "A" * 2000}} for number in range(4097)]
    assert "too many operations" in post(url, "/v3/kv/txn", {"success": puts})["message"]
    assert post(url, "/v3/kv/txn", {"success": puts[1:]})["succeeded"]

    with socket.create_connection((LOOPBACK, int(url.rpartition(":")[2])), 30) as connection:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        assert struct.pack(">HI", SettingsFrame.MAX_CONCURRENT_STREAMS, 1000) in connection.recv(
            1000
        )

    for endpoint in (url, etcds.peers["a"].removeprefix("http://")):
        command = [*METASTORE, "--endpoints", endpoint, "status", "-o", "json"]
        shown = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
        assert [node["state"] for node in shown["nodes"].values()] == ["leader"]
    doctor = subprocess.run([*METASTORE, "--endpoints", url, "doctor"], capture_output=True)
    assert b"the cluster with 1 member" in doctor.stdout

    # With the strict check, the second voter is refused because the first one has not started.
    for name in "bc":
        body = {"peerURLs": [f"http://{name}.invalid:2380"]}
        assert "member" in post(url, "/v3/cluster/member/add", body)


@pytest.mark.long
def test_three_nodes_start_with_etcd_flags_and_accept_a_fourth_member(etcds: EtcdLike) -> None:
    etcds.place("a", "b", "c")
    notified, environment = service_manager(etcds.folder)
    etcds.start("a", environment=environment)
    etcds.start("b")
    etcds.start("c")
    with notified:
        # The node and its gateway are two processes. Only the node reports, when both are ready.
        wait_ready(notified)
        assert get_json(etcds.clients["a"], "/version")["etcdcluster"].startswith("3.")
    etcds.wait_healthy(*"abc")
    # A gateway logs this after it has begun to answer.
    eventually("all have logged it", lambda: all(READY in etcds.log(name) for name in "abc"))
    for url in etcds.clients.values():  # two of them belong to followers, which apply later
        written = post(url, "/v3/kv/put", {"key": "YQ==", "value": "MQ=="})["header"]["revision"]
        (found,) = post(url, "/v3/kv/range", {"key": "YQ==", "serializable": True})["kvs"]
        assert found["mod_revision"] == written
    eventually(
        "all have told their URLs",
        lambda: all("clientURLs" in one for one in members(etcds.clients["b"]).values()),
    )
    known = members(etcds.clients["b"])
    assert {name: one["clientURLs"] for name, one in known.items()} == {
        name: [url] for name, url in etcds.clients.items()
    }
    assert [known[name]["peerURLs"] for name in "abc"] == [[etcds.peers[name]] for name in "abc"]
    assert all(int(one["ID"]) > 1 << 53 for one in known.values())

    assert etcds.stop("a") == 0
    etcds.start("a")
    etcds.wait_healthy("a")
    assert members(etcds.clients["a"])["a"]["ID"] == known["a"]["ID"]

    etcds.place("d")

    def added() -> dict[str, Any] | None:
        """Adds the member. Like etcd, the leader refuses until it has received a message from the
        restarted member.
        """
        body = {"peerURLs": [etcds.peers["d"]]}
        return post(etcds.clients["b"], "/v3/cluster/member/add", body).get("member")

    member = eventually("the fourth is added", added)
    etcds.start("d", "--initial-cluster-state", "existing")
    etcds.wait_healthy("d")
    got = post(etcds.clients["d"], "/v3/kv/range", {"key": "YQ==", "serializable": True})
    assert got["kvs"][0]["value"] == "MQ=="
    assert got["header"]["member_id"] == member["ID"]


def test_etcdctl_writes_through_a_unix_socket_and_the_metrics_port_counts_it(
    etcds: EtcdLike,
) -> None:
    etcds.place("a")
    url, local = etcds.clients["a"], f"unix://{etcds.folder}/socket"
    urls = f"{url},{local}"
    metrics = f"http://{LOOPBACK}:{etcds.free_port([0])}"
    (far_down := etcds.folder / ("x" * 100)).mkdir()  # too long for the path of a socket
    variables = [(f"ETCD_{kind}_CLIENT_URLS", urls) for kind in ("LISTEN", "ADVERTISE")]
    variables.append(("TMPDIR", str(far_down)))
    etcds.start("a", "--listen-metrics-urls", metrics, environment=variables)
    etcds.wait_healthy("a")
    for command in (("put", "a", "1"), ("put", "b", "2"), ("del", "a")):
        done("etcdctl", "--endpoints", local, *command)

    def has_counts() -> bool:
        with urlopen(f"{metrics}/metrics", timeout=30) as page:
            lines = page.read().decode().splitlines()
        return {"etcd_mvcc_put_total 2.0", "etcd_mvcc_delete_total 1.0"} <= set(lines)

    eventually("the writes are counted", has_counts)
    eventually("the metrics port serves health", lambda: is_healthy(metrics))
    with pytest.raises(OSError, match="404"):
        urlopen(f"{metrics}/v3/kv/range", b"{}", timeout=30)
    eventually("both URLs are listed", lambda: members(url)["a"].get("clientURLs") == [url, local])
    assert etcds.stop("a") == 0
    assert not (etcds.folder / "socket").exists()


def test_a_node_serves_clients_although_its_advertised_peer_address_is_unreachable(
    etcds: EtcdLike,
) -> None:
    """Uses encrypted traffic between nodes, and variables that Kubernetes sets for a service."""
    etcds.place("a")
    create_secret_file(etcds.folder / "secret")
    variables = {
        "METASTORE_PORT": "tcp://10.96.0.7:7002",
        "ETCD_INITIAL_CLUSTER": "",
        "METASTORE_SECRET_FILE": str(etcds.folder / "secret"),
        "METASTORE_ETCD_INSECURE_ANONYMOUS": "true",
    }
    far = "https://192.0.2.1:2380"  # belongs to no machine (RFC 5737)
    etcds.start(
        "a",
        *("--listen-peer-urls", etcds.peers["a"].replace("http", "https"), "--peer-auto-tls"),
        *("--initial-advertise-peer-urls", far, "--initial-cluster", f"a={far}"),
        environment=list(variables.items()),
    )
    etcds.wait_healthy("a")
    listed = members(etcds.clients["a"])["a"]
    assert (listed["clientURLs"], listed["peerURLs"]) == ([etcds.clients["a"]], [far])
    assert "METASTORE_PORT" in etcds.log("a")


def test_invalid_etcd_flags_are_refused_before_the_data_directory_is_created(
    etcds: EtcdLike,
) -> None:
    etcds.place("a")
    etcds.start("a", "--initial-cluster-state", "existing")
    assert etcds.processes.pop("a").wait(20) == 2
    assert "no other member" in etcds.log("a")
    assert not (etcds.folder / "a").exists()


def test_the_etcd_command_prints_a_version_like_etcd() -> None:
    message = subprocess.run([*METASTORE, "etcd", "--version"], capture_output=True, check=True)
    first = message.stdout.decode().splitlines()[0]
    assert first.startswith("etcd Version: 3.")


def test_the_gateway_of_a_node_and_a_separate_gateway_both_work_with_a_node_that_uses_keys(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    cluster = make_gateways(1)
    keyring = Keyring(cluster)
    cluster.give_gateway(1)
    cluster.start_with_gateways()
    assert get_json(cluster.urls[1], "/version")["etcdcluster"].startswith("3.")
    (port,) = free_ports(1)
    url = f"http://{LOOPBACK}:{port}"
    command = [*METASTORE, "gateway", "--node", cluster.endpoint(1), "--listen", url]
    command += ["--secret-file", str(keyring.file)]
    notified, environment = service_manager(tmp_path)
    with (tmp_path / "alone.log").open("wb") as log:
        variables = os.environ | dict(environment)
        alone = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
    try:
        wait_ready(notified)
        assert is_healthy(url)
        keyring.let_in("web", write="a")
        token = keyring.url("web")
        assert "requires a token" in post(url, "/v3/kv/put", {"key": "YQ=="})["message"]
        post(url, "/v3/kv/put", {"key": "YQ==", "value": "MQ=="}, token)
        (found,) = post(cluster.urls[1], "/v3/kv/range", {"key": "YQ=="}, token)["kvs"]
        assert found["value"] == "MQ=="
        alone.send_signal(signal.SIGINT)
        assert notified.recv(1000) == b"STOPPING=1"
        assert alone.wait(20) == 0
    finally:
        notified.close()
        alone.kill()
        alone.wait()


def test_ctrl_c_during_the_imports_of_a_gateway_ends_the_process_without_a_traceback() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "metastore.gateway", "--help"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as loading:
        assert loading.stderr is not None
        # This is one of the first modules to be imported.
        while not loading.stderr.readline().endswith("metastore.etcd.calls\n"):
            assert loading.poll() is None
        loading.send_signal(signal.SIGINT)
        message = loading.stderr.read()
    assert loading.returncode == -signal.SIGINT
    assert "KeyboardInterrupt" not in message


def start_with_tls(
    cluster: GatewayCluster, authority: Authority, server: Sequence[Path], *more: str
) -> str:
    """Starts a node whose gateway uses TLS. Returns host:port."""
    host = cluster.urls[1].removeprefix("http://")
    cluster.node_options[1] = (
        *("--etcd", f"https://{host}", "--etcd-cert-file", str(server[0])),
        *("--etcd-key-file", str(server[1]), "--etcd-trusted-ca-file", str(authority.file)),
        "--etcd-client-cert-auth",
        *more,
    )
    cluster.start()
    return host


def version(host: str, context: ssl.SSLContext) -> bytes:
    connection = http.client.HTTPSConnection(host, timeout=5, context=context)
    try:
        connection.request("GET", "/version")
        return connection.getresponse().read()
    except OSError:
        return b""
    finally:
        connection.close()


def test_a_tls_gateway_serves_http_and_grpc_and_uses_the_common_name_as_the_user(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    server, client = (authority.issue(tmp_path, name) for name in ("server", "ann"))
    suites = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"
    limits = ("--etcd-tls-max-version", "TLS1.2", "--etcd-cipher-suites", suites)
    host = start_with_tls(make_gateways(1), authority, server, *limits)
    context = ssl.create_default_context(cafile=str(authority.file))
    context.load_cert_chain(*client)
    eventually("https is served", lambda: version(host, context))
    context.set_ciphers("ECDHE-ECDSA-AES256-GCM-SHA384")  # TLS 1.3 would still work with this
    assert not version(host, context)
    credentials = grpc.ssl_channel_credentials(
        authority.file.read_bytes(), client[1].read_bytes(), client[0].read_bytes()
    )
    with grpc.secure_channel(host, credentials) as channel:
        for user in ("root", "ann"):
            stub(channel, "UserAdd")(rpc.AuthUserAddRequest(name=user))
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        stub(channel, "UserGrantRole")(grant)
        stub(channel, "AuthEnable")(rpc.AuthEnableRequest())
        # The certificate's name is "ann". This user may read her own record but no key.
        me = stub(channel, "UserGet")(rpc.AuthUserGetRequest(name="ann"))
        assert me.roles == []
        with pytest.raises(grpc.RpcError) as caught:
            stub(channel, "Range")(rpc.RangeRequest(key=b"a"))
        error: Any = caught.value
        assert error.details() == "etcdserver: permission denied"
