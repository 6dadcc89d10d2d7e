"""A cluster of real node processes for the project's own tests.

Processes, ports and proxies come from the testing kit. This module adds nodes with faulty disks,
keys, other hosts or moved addresses, and nodes that refuse to start. Nodes listen on free loopback
ports. Tests wait for conditions with a deadline, never for a fixed time.
"""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
import zmq

from integration import module_command
from metastore import Client, RequestRefused
from metastore.cli.local.status import agreed_leader
from metastore.client.cluster.etcd_endpoints import DISTANCES
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.node.command_line import PROGRAM, node_command
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.node_process import NodeFailed, NodeProcess
from metastore.testing.ports import LOOPBACK, free_ports
from metastore.testing.settling import StatusPoller
from metastore.testing.waiting import eventually
from metastore.transport.addresses import NodeAddress, parse_node_address

DEADLINE_S = 30.0
START_S = 60.0
FAULTY_NODE = module_command("integration.support.faulty_node")
BOTH_ENGINES = pytest.mark.parametrize("engine", ["memory", "rocksdb"])
SOCKETS = ("peer", "client", "status", "snapshot")


def ask_status(
    address: str,
    method: str = "raft_status",
    timeout_ms: int = 500,
    context: zmq.Context[zmq.Socket[bytes]] | None = None,
    keys: ClientSecurity | None = None,
) -> dict[str, Any]:
    """Returns a node's reply to a status request, or {} if no reply arrives in time.

    `keys` is needed for nodes that use keys.
    """
    context = context or zmq.Context.instance()
    reply = ask_statuses(context, [address], timeout_ms / 1000, keys, method)[address]
    return {} if "error" in reply else reply


class NodeProcesses:
    """A cluster of node processes below one folder.

    `ports[node_id][socket name]` is the port that a node listens on. `peer_port_seen_by[node_id,
    other_id]` is the port at which the first node reaches the second, through a proxy that tests
    can cut. `faults` contains the arguments of faulty_node.py for the nodes that run on it.
    `around` contains a command prefix for each node.
    """

    def __init__(
        self,
        folder: Path,
        count: int = 3,
        options: Sequence[str] = (),
        engine: str = "memory",
    ) -> None:
        self.folder = folder
        self.options = tuple(options)
        self.engine = engine
        self.initial_members = list(range(1, count + 1))
        self.joining: dict[int, Sequence[str]] = {}  # options of each joining node, e.g. a role
        self.node_options: dict[int, Sequence[str]] = {}  # replace `options` for one node
        self.faults: dict[int, Sequence[str]] = {}
        self.around: dict[int, Sequence[str]] = {}
        self.hosts: dict[int, str] = {}  # of nodes that are not on the loopback
        self.context: zmq.Context[zmq.Socket[bytes]] | None = None  # of clients; None: default
        self.client_options: dict[str, Any] = {}  # secret_file, if the nodes have one
        self.status_keys: ClientSecurity | None = None
        self.data_dirs: dict[int, Path] = {}  # of nodes with a directory outside `folder`
        self.ports: dict[int, dict[str, int]] = {}
        self.give_ports(*self.initial_members)
        self.peer_port_seen_by: dict[tuple[int, int], int] = {}
        self.client_port_shown: dict[int, int] = {}  # by node id: port of the proxy for clients
        self.pids: dict[int, int] = {}
        self.processes: dict[int, NodeProcess] = {}

    def give_ports(self, *node_ids: int) -> None:
        """Assigns new ports. A node that already had ports moves to the new ones at its next
        start."""
        ports = iter(free_ports(len(node_ids) * len(SOCKETS)))
        for node_id in node_ids:
            self.ports[node_id] = {name: next(ports) for name in SOCKETS}

    def give_ports_for_etcd_api(self, node_id: int) -> None:
        """Assigns ports to a node that is added with etcd's API. This API derives three ports from
        the peer port, and the cluster refuses the node if another member has one of them."""
        taken = {port for ports in self.ports.values() for port in ports.values()}
        while True:
            self.give_ports(node_id)
            peer = self.ports[node_id]["peer"]
            if taken.isdisjoint(peer + distance for distance in DISTANCES.values()):
                return

    def join(self, node_id: int, *options: str) -> None:
        """Starts a node that is not an initial member. The node asks the other nodes to add it to
        the cluster.
        """
        if node_id not in self.ports:
            self.give_ports(node_id)
        self.joining[node_id] = options
        self.start(node_id)

    @property
    def node_ids(self) -> list[int]:
        return sorted(self.ports)

    def address(self, node_id: int, name: str) -> str:
        host = self.hosts.get(node_id, LOOPBACK)
        return f"tcp://{host}:{self.ports[node_id][name]}"

    @property
    def endpoints(self) -> list[str]:
        return [self.shown(node_id) for node_id in self.node_ids]

    def endpoint(self, node_id: int) -> str:
        """Returns the address of the node itself, without a proxy."""
        return str(NodeAddress(*(self.address(node_id, name) for name in SOCKETS)))

    def shown(self, node_id: int) -> str:
        """Returns the address at which clients and other nodes find this node. Its client socket is
        that of the proxy if clients connect through a proxy.
        """
        address = parse_node_address(self.endpoint(node_id))
        port = self.client_port_shown.get(node_id)
        return str(address._replace(client=f"tcp://{LOOPBACK}:{port}") if port else address)

    def others(self, *node_ids: int) -> list[int]:
        return [node_id for node_id in self.node_ids if node_id not in node_ids]

    def data_dir(self, node_id: int) -> Path:
        return self.data_dirs.get(node_id, self.folder / f"node-{node_id}")

    def client(self, **options: Any) -> Client:
        return Client(self.endpoints, context=self.context, **self.client_options | options)

    def program(self, node_id: int) -> Sequence[str]:
        """Returns the part of a node's command before its flags."""
        if node_id in self.faults:
            return [*FAULTY_NODE, *self.faults[node_id], "--"]
        return PROGRAM

    def settings(self, node_id: int) -> dict[str, object]:
        proxies = self.peer_port_seen_by.items()
        settings: dict[str, object] = {
            "node_id": node_id,
            "engine": self.engine,
            "data_dir": self.data_dir(node_id),
            "cluster_id": self.folder.name,
            "address": self.shown(node_id),
            "listen": self.endpoint(node_id),
            "dial": [
                f"{to}=tcp://{LOOPBACK}:{port}" for (at, to), port in proxies if at == node_id
            ],
        }
        if node_id in self.joining:
            return settings | {"join": ",".join(map(self.shown, self.others(node_id)))}
        members = ",".join(f"{other}={self.shown(other)}" for other in self.initial_members)
        return settings | {"members": members}

    def command(self, node_id: int, **changed_settings: object) -> list[str]:
        return [
            *self.around.get(node_id, ()),
            *node_command(self.settings(node_id) | changed_settings, self.program(node_id)),
            *self.joining.get(node_id, ()),
            *self.node_options.get(node_id, self.options),
        ]

    def start(self, *node_ids: int) -> None:
        """Starts the given nodes, or all nodes, and waits until each node has logged its start.
        Kills a node first if it already runs.
        """
        chosen = node_ids or tuple(self.node_ids)
        for node_id in chosen:
            self.launch(node_id)
        for node_id in chosen:
            self.wait_started(node_id)

    def launch(self, node_id: int) -> None:
        """Starts a node without waiting until it is ready."""
        process = self.processes.setdefault(node_id, NodeProcess(self.log_path(node_id)))
        process.end()
        process.start(self.command(node_id), self.environment(node_id))
        self.pids[node_id] = process.pid

    def environment(self, node_id: int) -> Mapping[str, str]:
        """Removes the tests' own METASTORE_ variables, which a node would take for unknown
        settings.
        """
        return {k: v for k, v in os.environ.items() if not k.startswith("METASTORE_")}

    def wait_started(self, node_id: int) -> None:
        """Raises NodeFailed if the node exits or does not start within START_S."""
        process = self.processes[node_id]

        def has_started() -> bool:
            runs = process.is_running
            if "node started" in process.log(of_this_start=True):
                return True
            if not runs:
                self.wait_until_gone(node_id)
                raise NodeFailed(f"node {node_id} did not start: it {process.describe()}")
            return False

        try:
            eventually(f"node {node_id} has started", has_started, START_S)
        except TimeoutError as late:
            raise NodeFailed(str(late)) from None

    def signal(self, number: int, *node_ids: int) -> None:
        for node_id in node_ids:
            os.kill(self.pids[node_id], number)

    def kill(self, *node_ids: int) -> None:
        """Sends SIGKILL to all given nodes, then waits until they have exited."""
        self.signal(signal.SIGKILL, *node_ids)
        for node_id in node_ids:
            self.wait_until_gone(node_id)

    def wait_until_gone(self, node_id: int, timeout_s: float = DEADLINE_S) -> int:
        """Waits for a node to exit and returns its exit code, or minus the signal number if a
        signal killed it.
        """
        del self.pids[node_id]
        return self.processes[node_id].wait(timeout_s)

    def has_ended(self, node_id: int) -> bool:
        """Returns whether the process has exited, even if its exit code has not been collected
        yet."""
        return self.state(node_id) in ("", psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)

    def is_paused(self, node_id: int) -> bool:
        return self.state(node_id) == psutil.STATUS_STOPPED

    def state(self, node_id: int) -> str:
        """Returns the state of the process, or "" if the process does not exist."""
        try:
            return psutil.Process(self.pids[node_id]).status()
        except psutil.NoSuchProcess:
            return ""

    def log_path(self, node_id: int) -> Path:
        return self.folder / f"node-{node_id}.log"

    def logs(self, node_id: int, *, of_this_start: bool = False) -> str:
        """Returns the log of all starts of the node, or only of its last start."""
        return self.processes[node_id].log(of_this_start=of_this_start)

    def stop(self) -> None:
        """Sends SIGTERM to all nodes and waits until they have exited."""
        self._end(signal.SIGTERM)

    def end(self) -> None:
        """Sends SIGKILL to all nodes at the end of a test. With SIGTERM, the leader would wait for
        a successor among nodes that are stopping too.
        """
        self._end(signal.SIGKILL)

    def _end(self, number: int) -> None:
        for node_id in list(self.pids):
            try:
                self.signal(signal.SIGCONT, node_id)
                self.signal(number, node_id)
            except ProcessLookupError:
                continue
        for node_id in list(self.pids):
            self.wait_until_gone(node_id)

    def status(self, node_id: int) -> dict[str, Any]:
        address = self.address(node_id, "status")
        return ask_status(address, context=self.context, keys=self.status_keys)

    def settle(self, timeout_s: float = DEADLINE_S) -> dict[int, dict[str, Any]]:
        """Waits until all running nodes have applied what was committed before this call, and
        returns their fresh, full statuses. See `LocalCluster.settle`."""

        def ask(node_id: int) -> dict[str, Any]:
            address = self.address(node_id, "status")
            return ask_status(address, "status", context=self.context, keys=self.status_keys)

        return StatusPoller(ask, sorted(self.pids), timeout_s).settle()

    def leader(self, timeout_s: float = DEADLINE_S, *, among: Sequence[int] = ()) -> int:
        """Waits until all nodes in `among` (default: all nodes) report the same leader and term,
        and that leader reports that it leads. Returns the leader's node id.
        """
        asked = list(among) or self.node_ids

        def agreed() -> int:
            return agreed_leader([self.status(node_id) for node_id in asked])

        return eventually(f"nodes {asked} agree on a leader", agreed, timeout_s)

    def move_leader(self, client: Client, node_id: int) -> None:
        """Moves the leadership to a node. Repeats the request if the node did not take over in
        time, which can happen on a busy machine.
        """

        def has_moved() -> bool:
            with suppress(RequestRefused):
                return client.admin.move_leader(node_id) == node_id
            return False

        eventually(f"node {node_id} leads", has_moved)


def last_line(command: list[str], code: NodeExitCode) -> str:
    ended = subprocess.run(command, capture_output=True, timeout=30, check=False)
    text = ended.stderr.decode()
    assert ended.returncode == code, text
    assert "Traceback" not in text
    return text.splitlines()[-1]


def wait_for_state(client: Client, node_id: int, state: str) -> None:
    def has_it() -> bool:
        return any(m.node_id == node_id and m.state == state for m in client.admin.members())

    eventually(f"node {node_id} is {state}", has_it)


def wait_registered(client: Client, *node_ids: int) -> None:
    def has_directories() -> bool:
        known = {m.node_id for m in client.admin.members() if m.directory_id}
        return known >= set(node_ids)

    eventually(f"nodes {node_ids} are registered", has_directories)
