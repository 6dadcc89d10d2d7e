"""Clusters for etcd's clients: MetaStore nodes with gateways, or real etcd members.

Both kinds have `etcd_endpoints` ("http://127.0.0.1:port" for each member), so that one test can run
against either.
"""

import http.client
import json
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psutil

from integration.support.node_processes import LOOPBACK, NodeProcesses
from metastore.cli.local.processes import LoggedProcess
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually

START_S = 60.0  # as for a node; on a busy machine, a gateway has needed more than 20 seconds


def get_json(url: str, path: str, timeout_s: float = 2.0) -> dict[str, Any]:
    """Returns the JSON object from this URL, or {} if there is no valid reply."""
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=timeout_s)
    try:
        connection.request("GET", path)
        return dict(json.loads(connection.getresponse().read()))
    except OSError, ValueError, http.client.HTTPException:
        return {}
    finally:
        connection.close()


def is_healthy(url: str) -> bool:
    return get_json(url, "/health").get("health") == "true"


class GatewayCluster(NodeProcesses):
    """A cluster in which each node starts a gateway at `urls[node_id]`."""

    def __init__(
        self,
        folder: Path,
        count: int = 3,
        options: Sequence[str] = (),
        engine: str = "memory",
    ) -> None:
        super().__init__(folder, count, options, engine)
        self.urls: dict[int, str] = {}
        for node_id in self.node_ids:
            self.give_gateway(node_id)

    def give_gateway(self, node_id: int, *options: str) -> None:
        (port,) = free_ports(1)
        self.urls[node_id] = f"http://{LOOPBACK}:{port}"
        own = ("--etcd", self.urls[node_id], "--etcd-advertise", self.urls[node_id], *options)
        self.node_options[node_id] = (*self.options, *own)

    @property
    def etcd_endpoints(self) -> list[str]:
        return [self.urls[node_id] for node_id in self.node_ids]

    def start_with_gateways(self) -> None:
        """Starts all nodes and waits until every gateway answers."""
        self.start()
        self.wait_for_gateways(*self.node_ids)

    def wait_for_gateways(self, *node_ids: int) -> None:
        for node_id in node_ids:
            url = self.urls[node_id]
            eventually(
                f"the gateway of node {node_id} serves", lambda url=url: is_healthy(url), START_S
            )

    def gateway_pid(self, node_id: int) -> int:
        """Returns the process id of the node's gateway, or 0 if the gateway does not run."""
        try:
            children = psutil.Process(self.pids[node_id]).children()
        except psutil.NoSuchProcess:
            return 0
        return children[0].pid if children else 0


class EtcdCluster:
    """Real etcd members that start together and never sync to disk."""

    def __init__(self, folder: Path, count: int = 3) -> None:
        self._folder = folder
        self._clients = free_ports(count)
        self._peers = free_ports(count)
        self._processes: dict[int, LoggedProcess] = {}
        for number in range(count):
            self.start(number)
        deadline = time.monotonic() + START_S
        while not all(map(is_healthy, self.etcd_endpoints)):
            if time.monotonic() > deadline:
                self.stop()
                raise RuntimeError(f"etcd did not start; see {folder}")
            time.sleep(0.05)

    @property
    def etcd_endpoints(self) -> list[str]:
        return [f"http://{LOOPBACK}:{port}" for port in self._clients]

    def pid(self, number: int) -> int:
        return self._processes[number].pid

    def start(self, number: int) -> None:
        # Imported here because the default tier loads this module, but does not install etcd.
        from integration.support.etcd_tools import BINARIES

        client = self.etcd_endpoints[number]
        peers = [f"http://{LOOPBACK}:{port}" for port in self._peers]
        command = [str(BINARIES / "etcd"), "--name", f"m{number}", "--unsafe-no-fsync"]
        command += ["--data-dir", str(self._folder / f"m{number}")]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", peers[number]]
        command += ["--initial-advertise-peer-urls", peers[number], "--initial-cluster"]
        command += [",".join(f"m{n}={url}" for n, url in enumerate(peers))]
        log = self._folder / f"m{number}.log"
        self._processes[number] = LoggedProcess(command, log, start_new_session=False)

    def kill(self, number: int) -> None:
        process = self._processes.pop(number)
        process.kill()
        process.wait()

    def stop(self) -> None:
        for number in list(self._processes):
            self.kill(number)
