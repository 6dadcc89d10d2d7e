"""Clusters that look the same to etcdctl. The nodes of MetaStore have names and ids like etcd's. A
fourth member can join clusters of both kinds.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from integration.support.etcd_tools import BINARIES, done
from integration.support.gateways import EtcdCluster, GatewayCluster
from integration.support.node_processes import LOOPBACK
from metastore.testing.ports import free_ports

FIRST_ID = (1 << 53) + 1  # as large as etcd's ids, so that no other number is equal


class NamedNodes(GatewayCluster):
    """Nodes with the names m0, m1 and so on, like those of EtcdCluster."""

    def __init__(
        self,
        folder: Path,
        count: int = 3,
        options: Sequence[str] = (),
        engine: str = "memory",
    ) -> None:
        super().__init__(folder, 0, options, engine)
        self.initial_members = [FIRST_ID + number for number in range(count)]
        self.give_ports(*self.initial_members)
        for number, node_id in enumerate(self.initial_members):
            self.give_gateway(node_id, "--name", f"m{number}")


class GrowingNodes:
    """Three MetaStore nodes that a fourth can join."""

    def __init__(self, cluster: GatewayCluster) -> None:
        self._cluster = cluster
        cluster.start_with_gateways()
        self.endpoints = cluster.etcd_endpoints
        cluster.give_ports_for_etcd_api(4)
        self.peer_url = f"http://{LOOPBACK}:{cluster.ports[4]['peer']}"

    def join(self, member_id: int) -> str:
        """Starts the fourth node and returns the URL for its clients."""
        cluster = self._cluster
        cluster.ports[member_id] = cluster.ports.pop(4)
        cluster.give_gateway(member_id, "--name", "m3")
        cluster.join(member_id)
        return cluster.urls[member_id]

    def close(self) -> None:
        """Does nothing, because the owner of the cluster stops it."""


class GrowingEtcd:
    """Three etcd members that a fourth can join."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._cluster = EtcdCluster(folder)
        self.endpoints = self._cluster.etcd_endpoints
        self._client, peer = free_ports(2)
        self.peer_url = f"http://{LOOPBACK}:{peer}"
        self._joined: subprocess.Popen[bytes] | None = None

    def join(self, member_id: int) -> str:
        url = f"http://{LOOPBACK}:{self._client}"
        reported = done("etcdctl", "--endpoints", self.endpoints[0], "member", "list")
        rows = [line.split(", ") for line in reported.splitlines()]
        members = ",".join(f"{row[2] or 'm3'}={row[3]}" for row in rows)
        command = [str(BINARIES / "etcd"), "--name", "m3", "--unsafe-no-fsync"]
        command += ["--data-dir", str(self._folder / "m3"), "--listen-client-urls", url]
        command += ["--advertise-client-urls", url, "--listen-peer-urls", self.peer_url]
        command += ["--initial-advertise-peer-urls", self.peer_url]
        command += ["--initial-cluster", members, "--initial-cluster-state", "existing"]
        with (self._folder / "m3.log").open("wb") as log:
            self._joined = subprocess.Popen(command, stdout=log, stderr=log)
        return url

    def close(self) -> None:
        self._cluster.stop()
        if self._joined is not None:
            self._joined.kill()
            self._joined.wait()
