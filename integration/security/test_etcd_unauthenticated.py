"""`metastore etcd` without a secret: the nodes register with each other, and a stranger cannot."""

import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from integration.etcd.etcd_starts import METASTORE, EtcdLike, members, post
from integration.etcd.gateway_calls import Calls
from integration.support.etcd_tools import run
from metastore import Client
from metastore.client.errors import PermissionDenied
from metastore.node.access.unauthenticated import NOT_ADDED
from metastore.testing.waiting import eventually

KEY = {"key": "YQ=="}


@pytest.fixture
def etcds(tmp_path: Path) -> Iterator[EtcdLike]:
    with EtcdLike(tmp_path) as made:
        yield made


def test_the_native_commands_show_the_status_but_no_keys(etcds: EtcdLike) -> None:
    """The second gateway reaches the leader only through its own node."""
    etcds.place("a", "b")
    etcds.start("a")
    etcds.start("b")
    etcds.wait_healthy("a", "b")
    for url in etcds.clients.values():
        lease = post(url, "/v3/lease/grant", {"TTL": 60})["ID"]
        assert "header" in post(url, "/v3/kv/put", {**KEY, "lease": lease})
        assert post(url, "/v3/lease/timetolive", {"ID": lease, "keys": True})["keys"] == ["YQ=="]
    for name in etcds.peers:
        assert "client refused" not in etcds.log(name)
        with Client([str(etcds.sockets(name))], is_pinned=True) as stranger:
            for call in (
                stranger.admin.members,
                lambda: stranger.get("a"),
                lambda: stranger.put("a", ""),
            ):
                with pytest.raises(PermissionDenied, match="METASTORE_SECRET_FILE"):
                    call()
    shown = run("metastore", "--endpoints", etcds.sockets("a"), "status").stdout
    assert shown.count(" voter  127.0.0.1:") == 2
    assert "no_reply" not in shown


def test_open_keep_alive_streams_follow_changes_of_auth(etcds: EtcdLike) -> None:
    etcds.place("a")
    etcds.start("a")
    etcds.wait_healthy("a")
    url, root = etcds.clients["a"], {"name": "root", "password": "pw"}
    post(url, "/v3/lease/grant", {"ID": 7, "TTL": 600})
    post(url, "/v3/auth/user/add", root)
    post(url, "/v3/auth/user/grant", {"user": "root", "role": "root"})

    def open_stream(token: str) -> Callable[[], Any]:
        requests: SimpleQueue[Any] = SimpleQueue()
        stack.callback(requests.put, None)
        replies = calls.stream("etcdserverpb.Lease.LeaseKeepAlive", iter(requests.get, None), token)

        def renew() -> Any:
            requests.put({"ID": 7})
            return next(replies)

        assert renew()["TTL"] == "600"
        return renew

    with closing(Calls(url)) as calls, ExitStack() as stack:
        anonymous, invalid = open_stream(""), open_stream("never issued")
        post(url, "/v3/auth/enable", {})
        assert anonymous()["message"] == "etcdserver: user name is empty"
        assert invalid()["message"] == "etcdserver: invalid auth token"
        token = post(url, "/v3/auth/authenticate", root)["token"]
        logged_in = open_stream(token)
        assert "header" in calls.call("etcdserverpb.Auth.AuthDisable", {}, token)
        assert [logged_in()["TTL"], logged_in()["TTL"]] == ["600", "600"]


def test_a_node_joins_only_after_member_add(etcds: EtcdLike) -> None:
    etcds.place("a")
    etcds.start("a")
    etcds.wait_healthy("a")
    url = etcds.clients["a"]
    etcds.place("b")
    serve = [*METASTORE, "serve", "--data-dir", str(etcds.folder / "stranger")]
    with (etcds.folder / "stranger.log").open("wb") as log:
        options = ["--join", str(etcds.sockets("a")), "--address", str(etcds.sockets("b"))]
        cluster_id = post(url, "/v3/maintenance/status", {})["header"]["cluster_id"]
        command = [*serve, *options, "--cluster-id", cluster_id]
        etcds.processes["stranger"] = subprocess.Popen(command, stderr=log)
    eventually("the stranger is refused", lambda: NOT_ADDED in etcds.log("a"))
    etcds.stop("stranger", signal.SIGKILL)
    assert list(members(url)) == ["a"]
    post(url, "/v3/cluster/member/add", {"peerURLs": [etcds.peers["b"]]})
    etcds.start("b", "--initial-cluster-state", "existing")
    etcds.wait_healthy("b")
    assert "header" in post(etcds.clients["b"], "/v3/kv/put", KEY)


@pytest.mark.long
def test_writes_and_locks_at_the_gateway_of_a_follower_survive_the_loss_of_the_leader(
    etcds: EtcdLike,
) -> None:
    etcds.place("a", "b", "c")
    for name in "abc":
        etcds.start(name)
    etcds.wait_healthy(*"abc")
    leader_id = post(etcds.clients["a"], "/v3/maintenance/status", {})["leader"]
    known = members(etcds.clients["a"])
    (leader,) = (name for name in "abc" if known[name]["ID"] == leader_id)
    first, second = (etcds.clients[name] for name in "abc" if name != leader)
    held = post(first, "/v3/lock/lock", {"name": "bA=="})["key"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(post, second, "/v3/lock/lock", {"name": "bA=="})
        etcds.stop(leader, signal.SIGKILL)
        assert all("header" in post(url, "/v3/kv/put", KEY) for url in (first, second))
        assert not waiting.done()
        post(first, "/v3/lock/unlock", {"key": held})
        assert "key" in waiting.result()
    assert post(first, "/v3/kv/range", KEY)["kvs"][0]["version"] == "2"


@pytest.mark.long
def test_a_member_moves_with_member_update_and_needs_member_add_after_a_lost_disk(
    etcds: EtcdLike,
) -> None:
    etcds.place("a", "b", "c")
    for name in "abc":
        etcds.start(name)
    etcds.wait_healthy(*"abc")
    url = etcds.clients["a"]
    etcds.stop("c")
    etcds.place("c")
    update = {"ID": members(url)["c"]["ID"], "peerURLs": [etcds.peers["c"]]}
    assert "members" in post(url, "/v3/cluster/member/update", update)
    etcds.start("c")
    etcds.wait_healthy("c")
    status = ("metastore", "--endpoints", etcds.sockets("a"), "status")
    eventually("all members answer", lambda: "all 3 members are reachable" in run(*status).stdout)
    etcds.stop("c")
    shutil.rmtree(etcds.folder / "c")
    etcds.start("c", "--initial-cluster-state", "existing")
    eventually("the node logs what to do", lambda: "etcdctl member remove" in etcds.log("c"))
