"""The nodes of a local cluster: their addresses, commands, processes and logs.

This module only manages processes; local.py builds on it and queries the running nodes.
Long-running test harnesses can override four methods: `data_dir`, `environment`, `options` and
`around`.
"""

import os
import shutil
import signal
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, TypeAlias, get_args

from metastore import Client
from metastore.base.private_files import DIRECTORY_MODE
from metastore.node.command_line import node_command
from metastore.testing.node_process import NodeProcess
from metastore.testing.ports import LOOPBACK, HeldPorts
from metastore.testing.proxies import Wiring
from metastore.testing.reaper import REAPER
from metastore.testing.waiting import eventually
from metastore.transport.addresses import NodeAddress
from metastore.transport.encryption.secret import create_secret_file

SOCKETS = ("peer", "client", "status", "snapshot")
Engine: TypeAlias = Literal["memory", "rocksdb"]
ENGINES = get_args(Engine)
ROLES = ("voter", "learner")
# The timeouts are short, so that a leader is elected and replaced quickly. The timeouts are long
# enough for a busy test machine.
SETTINGS: Mapping[str, object] = {"heartbeat_ms": 30, "election_timeout_ms": 300}
# Settings that the cluster chooses itself, and what the caller must use instead.
_OURS = {
    "node_id": "the number of nodes",
    "data_dir": "folder",
    "engine": "engine",
    "etcd": "etcd",
    "cluster_id": "folder",
    "members": "the number of nodes",
    "join": "add_node",
    "role": "add_node",
    "dial": "partitions",
    "secret_file": "secret",
    "address": "free ports",
    "listen": "free ports",
}


@dataclass(frozen=True)
class NodePorts:
    """The addresses of one node on the loopback interface. Its ports are reserved."""

    node_id: int
    held: HeldPorts
    role: str = "voter"
    bootstraps: bool = True  # False if the node joins an existing cluster
    settings: Mapping[str, object] = field(default_factory=dict)  # additional settings of this node

    @property
    def ports(self) -> Mapping[str, int]:
        """The port numbers by name: the names of SOCKETS, and "etcd"."""
        return dict(zip((*SOCKETS, "etcd"), self.held.numbers, strict=True))

    def address(self, name: str) -> str:
        return address_of(self.ports[name])

    def node_address(self, shown: Mapping[str, int] | None = None) -> str:
        """Returns the address of the node. `shown` replaces ports by those of proxies."""
        ports = {**self.ports, **(shown or {})}
        return str(NodeAddress.at(LOOPBACK, [ports[name] for name in SOCKETS]))

    @property
    def etcd_url(self) -> str:
        return f"http://{LOOPBACK}:{self.ports['etcd']}"


def allocate_ports(
    node_id: int,
    role: str = "voter",
    *,
    bootstraps: bool = True,
    settings: Mapping[str, object] | None = None,
) -> NodePorts:
    """Allocates ports for a node. Raises NoFreePorts if there are not enough free ports."""
    return NodePorts(node_id, HeldPorts(len(SOCKETS) + 1), role, bootstraps, dict(settings or {}))


def address_of(port: int) -> str:
    return f"tcp://{LOOPBACK}:{port}"


def address_settings(
    node_ports: NodePorts,
    all_ports: Mapping[int, NodePorts],
    shown: Mapping[int, Mapping[str, int]],
    dials: Mapping[int, int],
) -> dict[str, object]:
    """Returns the settings with which a node listens and finds the other nodes.

    `all_ports` contains the ports of every node. `shown` maps node IDs to the ports that other
    processes must use instead of the node's own ports. `dials` maps node IDs to the proxy ports
    through which this node reaches the other nodes' peer sockets.
    """
    addresses = {
        node_id: all_ports[node_id].node_address(shown.get(node_id)) for node_id in all_ports
    }
    settings: dict[str, object] = {
        "address": addresses[node_ports.node_id],
        "listen": node_ports.node_address(),
        "dial": [f"{node_id}={address_of(port)}" for node_id, port in dials.items()],
    }
    if node_ports.bootstraps:
        members = (f"{n}={address}" for n, address in addresses.items() if all_ports[n].bootstraps)
        return settings | {"members": ",".join(members)}
    others = (address for n, address in addresses.items() if n != node_ports.node_id)
    return settings | {"join": ",".join(others), "role": node_ports.role}


def checked_settings(settings: Mapping[str, object]) -> dict[str, object]:
    """Returns the settings with absolute paths, because a test may change directory before it
    restarts a node.

    Raises ValueError for a setting that the cluster chooses itself. Unknown settings and invalid
    values are reported by the node.
    """
    for name in settings:
        if name != name.replace("-", "_"):
            raise ValueError(f"invalid setting {name!r}; use {name.replace('-', '_')!r}")
        if name in _OURS:
            raise ValueError(
                f"setting {name!r} cannot be set: the cluster derives it from {_OURS[name]}"
            )
    return {
        name: Path(str(value)).absolute() if value and name.endswith("_file") else value
        for name, value in settings.items()
    }


NODES_MAX = 9
STOP_S_MAX = 15.0
# A file in `folder` with the cluster id, so that the folder can be used again.
_CLUSTER_ID = "cluster-id"


class Nodes:
    """The process management of LocalCluster. The constructor chooses addresses, but does not start
    any nodes."""

    def __init__(
        self,
        nodes: int = 3,
        *,
        engine: Engine = "memory",
        folder: str | os.PathLike[str] | None = None,
        partitions: bool = False,
        etcd: bool = False,
        secret: bool = False,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        if isinstance(nodes, bool) or not isinstance(nodes, int) or not 1 <= nodes <= NODES_MAX:
            raise ValueError(f"nodes = {nodes!r}: expected a number from 1 to {NODES_MAX}")
        if engine not in ENGINES:
            raise ValueError(f"engine = {engine!r}: expected one of {', '.join(ENGINES)}")
        self.engine = engine
        self.settings: Mapping[str, object] = {**SETTINGS, **checked_settings(settings or {})}
        self._has_etcd = etcd
        self._owner_pid = os.getpid()
        self._is_closed = False
        self._is_temporary = folder is None
        self._ports: dict[int, NodePorts] = {}
        self._processes: dict[int, NodeProcess] = {}
        self._wiring: Wiring | None = None
        self._clients: list[Client] = []
        self._kept_clients: dict[object, Client] = {}  # those of `reset`
        self.folder = Path(folder or tempfile.mkdtemp(prefix="metastore-testing-")).absolute()
        self.secret_file = self.folder / "secret" if secret else None
        if self._is_temporary:
            REAPER.register_folder(str(self.folder))
        try:
            self._cluster_id = _cluster_id(self.folder)
            if self.secret_file is not None and not self.secret_file.exists():
                create_secret_file(self.secret_file)
            for node_id in range(1, nodes + 1):
                self._take(allocate_ports(node_id))
            if partitions:
                self._wiring = Wiring({n: p.ports for n, p in self._ports.items()})
        except BaseException:
            self.close()
            raise

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} nodes={self.node_ids} running={self.running} in {self.folder}>"
        )

    # Methods that test harnesses can override

    def data_dir(self, node_id: int) -> Path:
        """Returns the folder in which a node stores its data."""
        return self.folder / f"node-{node_id}"

    def environment(self, node_id: int) -> Mapping[str, str]:
        """Returns a node's environment: this process's variables except for METASTORE_*, which are
        meant for the test."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith("METASTORE_")}
        if self._is_temporary:
            # Keep temporary files in the cluster's folder, so that they are deleted with it even if
            # a gateway is killed.
            variables["TMPDIR"] = str(self.folder)
        return variables

    def options(self, node_id: int) -> Sequence[str]:
        """Returns additional arguments to append to a node's command line."""
        return ()

    def around(self, node_id: int) -> Sequence[str]:
        """Returns a wrapper command to prepend to a node's command line. The wrapper must exec the
        node."""
        return ()

    # Nodes and their addresses

    @property
    def node_ids(self) -> list[int]:
        """The ids of all members, running or not."""
        return sorted(self._ports)

    @property
    def running(self) -> list[int]:
        """The ids of the nodes whose processes exist, including paused nodes."""
        return [node_id for node_id in self.node_ids if self._processes[node_id].is_running]

    def others(self, *node_ids: int) -> list[int]:
        """Returns the ids of all nodes except the given ones."""
        return [node_id for node_id in self.node_ids if node_id not in node_ids]

    def address(self, node_id: int, name: str) -> str:
        """Returns the address of a socket of the node itself, not of a proxy. `name` is "peer",
        "client", "status" or "snapshot"."""
        self._check([node_id])
        return self._ports[node_id].address(name)

    def pid(self, node_id: int) -> int:
        """Returns the process id of a node, or 0 if the node does not run."""
        self._check([node_id])
        process = self._processes[node_id]
        return process.pid if process.is_running else 0

    def is_paused(self, node_id: int) -> bool:
        """Returns whether the process of the node is stopped, as after `pause`."""
        self._check([node_id])
        return self._processes[node_id].is_paused()

    def logs(self, node_id: int, *, of_this_start: bool = False) -> str:
        """Returns the output of a node since its first start. With `of_this_start`, returns only
        the output since the last start."""
        self._check([node_id])
        return self._processes[node_id].log(of_this_start=of_this_start)

    def log_tail(self, *node_ids: int) -> str:
        """Returns the state and the last log lines of the given nodes, or of all nodes by
        default."""
        chosen = node_ids or self.node_ids
        return "\n".join(f"node {n} {self._processes[n].describe()}" for n in chosen)

    def command(self, node_id: int) -> list[str]:
        """Returns the command that starts a node."""
        self._check([node_id])
        node_ports, wiring = self._ports[node_id], self._wiring
        addresses = address_settings(
            node_ports,
            self._ports,
            shown={} if wiring is None else {n: wiring.shown_ports(n) for n in wiring.node_ids},
            dials={} if wiring is None else wiring.dials(node_id),
        )
        settings = {
            "node_id": node_id,
            "cluster_id": self._cluster_id,
            "engine": self.engine,
            "data_dir": self.data_dir(node_id),
            "secret_file": self.secret_file,
            "etcd": node_ports.etcd_url if self._has_etcd else None,
            **addresses,
            **self.settings,
            **node_ports.settings,
        }
        return [*self.around(node_id), *node_command(settings), *self.options(node_id)]

    # Processes

    def launch(self, *node_ids: int) -> None:
        """Starts the given nodes without waiting.

        Use `launch` instead of `start` if a node is expected to refuse to start.

        Raises:
            RuntimeError: A node is already running.
        """
        self._check(node_ids)
        if self._is_closed:
            raise RuntimeError("this cluster is closed")
        for node_id in node_ids:
            self._processes[node_id].start(self.command(node_id), self.environment(node_id))

    def kill(self, *node_ids: int) -> None:
        """Sends SIGKILL to the given nodes, or to all, and waits until they have exited."""
        node_ids = node_ids or tuple(self.running)
        self.signal(signal.SIGKILL, *node_ids)
        for node_id in node_ids:
            self.wait_until_gone(node_id)

    def pause(self, *node_ids: int) -> None:
        """Sends SIGSTOP to the given nodes, or to all. Returns when they are paused."""
        node_ids = node_ids or tuple(self.running)
        self.signal(signal.SIGSTOP, *node_ids)
        for node_id in node_ids:
            process = self._processes[node_id]
            eventually(f"node {node_id} is paused", process.is_paused)

    def resume(self, *node_ids: int) -> None:
        """Sends SIGCONT to the given nodes, or to all running nodes if none are given."""
        if node_ids:
            self.signal(signal.SIGCONT, *node_ids)
        else:
            self._signal_if_running(signal.SIGCONT, self.node_ids)

    def signal(self, number: int, *node_ids: int) -> None:
        """Sends a signal to the given nodes.

        Raises:
            RuntimeError: One of the nodes is not running. In that case, no signal is sent.
        """
        self._check(node_ids)
        for node_id in node_ids:
            if not self._processes[node_id].is_running:
                raise RuntimeError(f"node {node_id} is not running: it {self._end_of(node_id)}")
        self._signal_if_running(number, node_ids)

    def _signal_if_running(self, number: int, node_ids: Sequence[int]) -> None:
        """Sends a signal to nodes that may be about to exit."""
        for node_id in node_ids:
            self._processes[node_id].signal(number)

    def wait_until_gone(self, node_id: int, timeout_s: float = STOP_S_MAX) -> int:
        """Waits for a node to exit, and returns its exit code (negative if a signal killed it).

        Raises:
            TimeoutError: `timeout_s` seconds have passed.
        """
        self._check([node_id])
        return self._processes[node_id].wait(timeout_s)

    def close(self) -> None:
        """Closes the clients, kills the nodes and removes the temporary folder.

        Idempotent. Does nothing in a forked child, because the nodes belong to the parent process.
        """
        if self._is_closed or self._owner_pid != os.getpid():
            return
        self._is_closed = True
        self._clients += self._kept_clients.values()
        self.close_clients()
        self._signal_if_running(signal.SIGKILL, self.node_ids)
        for node_id in self.node_ids:
            self._drop(node_id)
        if self._wiring is not None:
            self._wiring.close()
        if self._is_temporary:
            shutil.rmtree(self.folder, ignore_errors=True)
            REAPER.unregister_folder(str(self.folder))

    def close_clients(self) -> None:
        """Closes the clients that `client` created."""
        while self._clients:
            self._clients.pop().close()

    def _take(self, node_ports: NodePorts) -> None:
        self._ports[node_ports.node_id] = node_ports
        self._processes[node_ports.node_id] = NodeProcess(
            self.folder / f"node-{node_ports.node_id}.log"
        )

    def _drop(self, node_id: int) -> None:
        self._processes.pop(node_id).end()
        self._ports.pop(node_id).held.close()

    def _check(self, node_ids: Sequence[int]) -> None:
        """Raises ValueError if a node id does not exist in the cluster."""
        existing = sorted(self._ports)
        for node_id in node_ids:
            if node_id not in existing:
                numbers = ", ".join(map(str, existing))
                raise ValueError(f"there is no node {node_id!r}; this cluster has {numbers}")

    def _end_of(self, node_id: int) -> str:
        return self._processes[node_id].exit_text


def _cluster_id(folder: Path) -> str:
    """Returns the cluster id that is stored in the folder. If there is none, creates a random one.
    Clusters on the same machine need different ids, because a node must reject messages of another
    cluster."""
    folder.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
    file = folder / _CLUSTER_ID
    if not file.exists():
        file.write_text(f"testing-{os.urandom(6).hex()}\n")
    return file.read_text().strip()
