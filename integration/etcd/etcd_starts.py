"""Processes of `metastore etcd`, and calls of their JSON API."""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from integration.support.gateways import is_healthy
from integration.support.node_processes import LOOPBACK, START_S
from metastore.client.cluster.etcd_endpoints import DISTANCES, PeerHostPort
from metastore.testing.ports import PORT_HIGH, free_ports
from metastore.testing.waiting import eventually
from metastore.transport.addresses import NodeAddress

METASTORE = [sys.executable, "-m", "metastore.cli.main"]
QUICK = ("--heartbeat-interval", "50", "--election-timeout", "500")


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
    return True


class EtcdLike:
    """Named processes that are started with etcd's flags. All are ended after the test."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.clients: dict[str, str] = {}
        self.peers: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._taken: set[int] = set()  # ports of all nodes

    def place(self, *names: str) -> None:
        for name in names:
            self.clients[name] = f"http://{LOOPBACK}:{self.free_port([0])}"
            self.peers[name] = f"http://{LOOPBACK}:{self.free_port(list(DISTANCES.values()))}"

    def free_port(self, distances: Sequence[int]) -> int:
        """Returns a port such that the ports at these distances from it are free. `metastore etcd`
        derives such ports from the port for traffic between nodes."""
        while True:
            (port,) = free_ports(1)
            ports = {port + distance for distance in distances}
            if max(ports) < PORT_HIGH and not ports & self._taken and all(map(is_free, ports)):
                self._taken |= ports
                return port

    def start(self, name: str, *flags: str, environment: Sequence[tuple[str, str]] = ()) -> None:
        cluster = ",".join(f"{n}={url}" for n, url in self.peers.items())
        command = [*METASTORE, "etcd", "--name", name, "--data-dir", str(self.folder / name)]
        command += ["--listen-peer-urls", self.peers[name], "--initial-cluster", cluster]
        command += ["--initial-advertise-peer-urls", self.peers[name], *flags, *QUICK]
        variables = {
            "ETCD_LISTEN_CLIENT_URLS": self.clients[name],
            "ETCD_ADVERTISE_CLIENT_URLS": self.clients[name],
            **dict(environment),
        }
        ours = {k: v for k, v in os.environ.items() if not k.startswith(("METASTORE_", "ETCD_"))}
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, env=ours | variables, stdout=log, stderr=log
            )

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def wait_healthy(self, *names: str) -> None:
        for name in names:
            url = self.clients[name]
            eventually(f"{name} is healthy", lambda url=url: is_healthy(url), START_S)

    def stop(self, name: str, number: int = signal.SIGTERM) -> int:
        process = self.processes.pop(name)
        process.send_signal(number)
        return process.wait(20)

    def sockets(self, name: str) -> NodeAddress:
        return PeerHostPort(LOOPBACK, int(self.peers[name].rpartition(":")[2])).addresses

    def __enter__(self) -> EtcdLike:
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.processes):
            self.stop(name, signal.SIGKILL)


def post(url: str, path: str, body: Any, token: str = "") -> dict[str, Any]:
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=60)
    try:
        connection.request(
            "POST", path, json.dumps(body), {"Authorization": token} if token else {}
        )
        return dict(json.loads(connection.getresponse().read()))
    finally:
        connection.close()


def members(url: str) -> dict[str, dict[str, Any]]:
    found = post(url, "/v3/cluster/member/list", {})["members"]
    return {member.get("name", ""): member for member in found}
