"""A cluster on IPv6 addresses: every socket, both APIs, the commands, and a member that joins."""

import socket
import subprocess
import sys
from collections.abc import Callable

import grpc
import pytest

from integration.support.gateways import GatewayCluster, get_json
from integration.support.replicas import details
from metastore.etcd.protocol.messages import rpc
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually

HOST = "[::1]"


def test_a_cluster_on_ipv6_addresses_accepts_a_new_member_commands_and_etcd_clients(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    cluster = make_gateways(1)
    cluster.hosts = {1: HOST, 2: HOST}
    (port,) = free_ports(1)
    cluster.urls[1] = f"http://{HOST}:{port}"
    cluster.node_options[1] = ("--etcd", cluster.urls[1])
    cluster.start_with_gateways()
    cluster.join(2)  # registers at the client socket, and gets a snapshot

    def run(*arguments: str, code: int = 0) -> str:
        command = [sys.executable, "-m", "metastore.cli.main", "--endpoints"]
        done = subprocess.run(
            [*command, cluster.endpoint(2), *arguments],
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert done.returncode == code, done.stderr
        return done.stdout

    run("put", "a", "1")
    eventually("both vote", lambda: run("member", "list").count("voter") == 2)
    assert "1" in run("get", "a")
    cluster.initial_members = [1, 2]  # `status` reports a list that is too short
    cluster.start(1)
    cluster.leader()
    eventually("it is ready", lambda: details(cluster, 1).get("waits_for") == "")
    assert cluster.endpoint(1) in run("status", code=1)  # two voters have no reserve
    cluster.wait_for_gateways(1)
    assert get_json(cluster.urls[1], "/version")["etcdcluster"].startswith("3.")
    with grpc.insecure_channel(f"{HOST}:{port}") as channel:
        ask = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberList",
            rpc.MemberListRequest.SerializeToString,
            rpc.MemberListResponse.FromString,
        )
        members = ask(rpc.MemberListRequest(), timeout=20).members
    assert [*members[0].clientURLs] == [cluster.urls[1]]
