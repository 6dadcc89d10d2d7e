"""Injects each fault into each role of a cluster of processes, and compares every indicator of
health with a real write. The simulator's test_health_table.py is the quick form of the table.
"""

import http.client
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from integration.support.gateways import GatewayCluster
from integration.support.hardware.altered_replicas import alter
from integration.support.hardware.relays import Relays
from integration.support.node_processes import LOOPBACK, SOCKETS
from integration.support.replicas import details, findings_of
from metastore import MetastoreError
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually
from metastore.transport.addresses import NodeAddress
from metastore.transport.encryption.secret import create_secret_file

NOTICED_S = 90.0
DELAY_S = 0.075  # in each direction
METASTORE = (sys.executable, "-m", "metastore.cli.main")


class Lab(GatewayCluster):
    """Nodes with gateways and metrics. All connections to a node pass through relays."""

    def __init__(self, folder: Path, count: int) -> None:
        super().__init__(folder, count, ("--snapshot-entries", "100"))
        self.relays = Relays()
        self.fronts = {
            (n, name): self.relays.add(self.ports[n][name]) for n in self.ports for name in SOCKETS
        }
        self.links = {
            (n, to): self.relays.add(self.ports[to]["peer"])
            for n in self.ports
            for to in self.others(n)
        }
        self.peer_port_seen_by = {pair: relay.port for pair, relay in self.links.items()}
        self.metrics = {n: f"http://{LOOPBACK}:{free_ports(1)[0]}" for n in self.ports}
        for n in self.ports:
            self.give_gateway(n, "--metrics", self.metrics[n])
            self.faults[n] = ("--switch", str(self.switch(n)))

    def switch(self, node_id: int) -> Path:
        return self.folder / f"disk-{node_id}"

    def shown(self, node_id: int) -> str:
        ports = (self.fronts[node_id, name].port for name in SOCKETS)
        return str(NodeAddress(*(f"tcp://{LOOPBACK}:{port}" for port in ports)))

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*METASTORE, "--endpoints", ",".join(self.endpoints), *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    def is_ready(self, node_id: int) -> bool:
        command = self.command(node_id)
        ready = [*METASTORE, "ready", *command[command.index("--node-id") :]]
        done = subprocess.run(ready, capture_output=True, text=True, timeout=60)
        assert "Usage:" not in done.stderr, done.stderr
        return done.returncode == 0

    def can_write(self) -> bool:
        with self.client(timeout_s=8) as client:
            try:
                client.put("key", "value")
            except MetastoreError:
                return False
        return True


@pytest.fixture
def make_lab(tmp_path: Path) -> Iterator[Callable[[int], Lab]]:
    made: list[Lab] = []
    yield lambda count: made.append(Lab(tmp_path, count)) or made[-1]
    for lab in made:
        lab.end()
        lab.relays.close()


def ask(url: str, path: str, method: str = "GET") -> tuple[int, str]:
    with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=30)) as connection:
        connection.request(method, path, "{}" if method == "POST" else None)
        response = connection.getresponse()
        return response.status, response.read().decode()


def dead(lab: Lab, victims: Sequence[int]) -> None:
    lab.kill(*victims)


def paused(lab: Lab, victims: Sequence[int]) -> None:
    for n in victims:
        lab.signal(signal.SIGSTOP, n)


def hanging_disk(lab: Lab, victims: Sequence[int]) -> None:
    for n in victims:
        lab.switch(n).write_text("hang")


def full_disk(lab: Lab, victims: Sequence[int]) -> None:
    for n in victims:
        lab.switch(n).write_text("enospc")


def one_way_link(lab: Lab, victims: Sequence[int]) -> None:
    for (source, _), relay in lab.links.items():
        if source in victims:
            lab.relays.block(relay)


def closed_port(lab: Lab, victims: Sequence[int]) -> None:
    for n in victims:
        lab.relays.block(lab.fronts[n, "snapshot"])


def quarantined(lab: Lab, victims: Sequence[int]) -> None:
    """Two victims get different data. Then no replica is quarantined, but all writes are
    refused."""
    leader = lab.leader()
    with lab.client(timeout_s=20) as client:
        for number in range(150):
            client.put(f"key {number}", "value")
        for n in victims:
            eventually(
                "it has a snapshot", lambda n=n: details(lab, n)["log"]["snapshot_index"] > 50
            )
            lab.kill(n)
            alter(lab, n, b"key 0", b"%d" % n)
            lab.start(n)
            lab.wait_for_gateways(n)
        lab.move_leader(client, leader)
        eventually("it is found", lambda: client.admin.check_replicas() and client.admin.alarms())


def slow_link(lab: Lab, victims: Sequence[int]) -> None:
    for pair, relay in (*lab.links.items(), *lab.fronts.items()):
        if set(pair) & set(victims):
            relay.delay_s = DELAY_S


FAULTS = (dead, paused, hanging_disk, full_disk, one_way_link, closed_port, quarantined, slow_link)


def indicators(lab: Lab, running: Sequence[int]) -> Iterator[tuple[Any, Any]]:
    """Yields the name and the value of each indicator, the cheap ones first."""
    for n in running:
        for name, url in (("node", lab.metrics[n]), ("gateway", lab.urls[n])):
            yield (n, f"{name} /health"), ask(url, "/health")[0] == 200
            yield (n, f"{name} metric"), "\nmetastore_available 1" in ask(url, "/metrics")[1]
            yield f"{name} /livez", ask(url, "/livez")[0]
        yield (n, "/readyz"), ask(lab.urls[n], "/readyz")[0] == 200
    overview = json.loads(ask(lab.urls[running[0]], "/dashboard/api/overview", "POST")[1])
    yield "dashboard", overview["health"]
    status = lab.run("status", "-o", "json")
    yield "status", status.returncode
    yield "named", {n for found in json.loads(status.stdout)["findings"] for n in found["nodes"]}
    yield "doctor", lab.run("doctor").returncode
    for n in running:
        yield (n, "ready"), lab.is_ready(n)


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower", "followers"])
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__.replace("_", " "))
def test_every_indicator_agrees_with_a_real_write(
    make_lab: Callable[[int], Lab], fault: Callable[[Lab, Sequence[int]], None], role: str
) -> None:
    lab = make_lab(3)
    lab.start_with_gateways()
    leader = lab.leader()
    followers = lab.others(leader)
    victims = {"leader": [leader], "follower": followers[:1], "followers": followers}[role]
    fault(lab, victims)

    is_idempotent = fault in (closed_port, slow_link)
    writes = is_idempotent or role != "followers"
    code, health = (1, "degraded") if writes else (3, "unavailable")
    if fault is slow_link:
        code, health = 0, "healthy"
    expected = {"status": code, "doctor": code, "dashboard": health}
    running = lab.others(*victims) if fault in (dead, paused, full_disk) else lab.node_ids
    wrong = []

    def is_right(name: Any, value: Any) -> bool:
        if name == "named":
            return not code or set(victims) <= value
        if isinstance(name, str):
            return bool(value == expected.get(name, 200))
        if name[1] == "ready" and fault is quarantined:
            return bool(value)  # an alarm does not stop a rolling restart
        return bool(value == (writes and (is_idempotent or name[0] not in victims)))

    def all_agree() -> bool:
        found = next((one for one in indicators(lab, running) if not is_right(*one)), None)
        wrong.append(found)
        return found is None

    try:
        eventually("all indicators agree", all_agree, NOTICED_S)  # no client writes meanwhile
    except AssertionError, TimeoutError:
        pytest.fail(f"{wrong[-1]} with the victims {victims}:\n{lab.run('status').stdout}")
    assert lab.can_write() == writes


@pytest.mark.long
def test_followers_that_cannot_reach_each_other_leave_no_fault_tolerance(
    make_lab: Callable[[int], Lab],
) -> None:
    lab = make_lab(3)
    lab.start_with_gateways()
    leader = lab.leader()
    for pair, relay in lab.links.items():
        if leader not in pair:
            lab.relays.block(relay)
    text = f"if node {leader} fails, the cluster cannot accept writes"
    eventually("it is reported", lambda: text in lab.run("doctor").stdout, NOTICED_S)
    assert lab.run("status").returncode == 1
    assert [ask(url, "/health")[0] for url in lab.metrics.values()] == [200] * 3
    lab.kill(leader)
    assert not lab.can_write()


@pytest.mark.long
def test_a_frozen_gateway_is_reported_and_restarted(make_lab: Callable[[int], Lab]) -> None:
    lab = make_lab(1)
    lab.start_with_gateways()
    frozen = lab.gateway_pid(1)
    os.kill(frozen, signal.SIGSTOP)
    try:
        eventually(
            "it is reported", lambda: "gateway is unresponsive" in findings_of(lab, 1), NOTICED_S
        )
        assert not lab.is_ready(1)
        eventually("it is replaced", lambda: lab.gateway_pid(1) not in (0, frozen), NOTICED_S)
    except AssertionError, TimeoutError:
        os.kill(frozen, signal.SIGKILL)
        raise
    lab.wait_for_gateways(1)
    eventually("it is healthy", lambda: lab.run("status").returncode == 0)


def test_a_cluster_with_a_secret_at_the_end_of_a_long_link_is_healthy(
    make_lab: Callable[[int], Lab], tmp_path: Path
) -> None:
    lab = make_lab(1)
    create_secret_file(tmp_path / "secret")
    secret = ("--secret-file", str(tmp_path / "secret"))
    lab.node_options[1] = secret
    lab.start()
    slow_link(lab, [1])
    eventually("it is healthy", lambda: lab.run(*secret, "status").returncode == 0)
