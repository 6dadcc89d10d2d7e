"""The nodes of a local cluster: their addresses, commands, processes and logs.

asking.py is the layer above and sends queries to running nodes. This module waits only for
processes. Long-running test harnesses can override four methods: `data_dir`, `environment`,
`options` and `around`.
"""

import os
import shutil
import signal
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from metastore import Client
from metastore.base.private_files import DIRECTORY_MODE
from metastore.testing.guardian import GUARDIAN
from metastore.testing.node_command import (
    ENGINES,
    SETTINGS,
    Engine,
    Place,
    arguments_of,
    check_node_ids,
    checked_settings,
    command_of,
    new_place,
)
from metastore.testing.node_process import NodeProcess
from metastore.testing.waiting import eventually
from metastore.testing.wiring import Wiring
from metastore.transport.encryption.secret import create_secret_file

NODES_MAX = 9
STOP_S_MAX = 15.0
# A file in `folder` with the cluster id, so that the folder can be used again.
_CLUSTER_ID = "cluster-id"


class Nodes:
    """The process methods of LocalCluster. The constructor chooses addresses and starts no
    nodes."""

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
        self._places: dict[int, Place] = {}
        self._processes: dict[int, NodeProcess] = {}
        self._wiring: Wiring | None = None
        self._clients: list[Client] = []
        self.folder = Path(folder or tempfile.mkdtemp(prefix="metastore-testing-")).absolute()
        self.secret_file = self.folder / "secret" if secret else None
        if self._is_temporary:
            GUARDIAN.take_folder(str(self.folder))
        try:
            self._cluster_id = _cluster_id(self.folder)
            if self.secret_file is not None and not self.secret_file.exists():
                create_secret_file(self.secret_file)
            for node_id in range(1, nodes + 1):
                self._take(new_place(node_id))
            if partitions:
                self._wiring = Wiring({n: p.ports for n, p in self._places.items()})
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
        """Returns the environment variables of a node. These are the variables of this process
        without those that begin with METASTORE_, because those are meant for the test."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith("METASTORE_")}
        if self._is_temporary:  # so that files of a killed gateway are deleted with the folder
            variables["TMPDIR"] = str(self.folder)
        return variables

    def options(self, node_id: int) -> Sequence[str]:
        """Returns additional arguments of one node. These arguments come last on its command
        line."""
        return ()

    def around(self, node_id: int) -> Sequence[str]:
        """Returns a command that is put before the command of a node, for example a wrapper. The
        wrapper must finally replace itself with the node (exec)."""
        return ()

    # Nodes and their addresses

    @property
    def node_ids(self) -> list[int]:
        """The ids of all members, running or not."""
        return sorted(self._places)

    @property
    def running(self) -> list[int]:
        """The ids of the nodes whose processes exist, including paused nodes."""
        return [node_id for node_id in self.node_ids if self._processes[node_id].is_running]

    def others(self, *node_ids: int) -> list[int]:
        """Returns the ids of all nodes except the given ones."""
        return [node_id for node_id in self.node_ids if node_id not in node_ids]

    def address(self, node_id: int, name: str) -> str:
        """Returns the address of a socket of the node itself, not of a link. `name` is "peer",
        "client", "status" or "snapshot"."""
        self._check([node_id])
        return self._places[node_id].address(name)

    def pid(self, node_id: int) -> int:
        """Returns the process id of a node, or 0 if the node does not run."""
        self._check([node_id])
        process = self._processes[node_id]
        return process.pid if process.is_running else 0

    def is_paused(self, node_id: int) -> bool:
        self._check([node_id])
        return self._processes[node_id].is_paused()

    def logs(self, node_id: int, *, of_this_start: bool = False) -> str:
        """Returns the output of a node since its first start. With `of_this_start`, returns only
        the output since the last start."""
        self._check([node_id])
        return self._processes[node_id].log(of_this_start=of_this_start)

    def last_words(self, *node_ids: int) -> str:
        """Returns the state and the last log lines of the given nodes, or of all nodes if none are
        given."""
        chosen = node_ids or self.node_ids
        return "\n".join(f"node {n} {self._processes[n].describe()}" for n in chosen)

    def command(self, node_id: int) -> list[str]:
        """Returns the command that starts a node."""
        self._check([node_id])
        place, wiring = self._places[node_id], self._wiring
        command = command_of(
            place,
            self._places,
            shown={} if wiring is None else {n: wiring.shown_ports(n) for n in wiring.node_ids},
            dials={} if wiring is None else wiring.dials(node_id),
        )
        command += ["--cluster-id", self._cluster_id, "--engine", self.engine]
        command += ["--data-dir", str(self.data_dir(node_id))]
        if self.secret_file is not None:
            command += ["--secret-file", str(self.secret_file)]
        if self._has_etcd:
            command += ["--etcd", place.etcd_url]
        command += arguments_of({**self.settings, **place.settings})
        return [*self.around(node_id), *command, *self.options(node_id)]

    # Processes

    def launch(self, *node_ids: int) -> None:
        """Starts the given nodes without waiting. Use `launch` instead of `start` if a node is
        expected to refuse to start. Raises RuntimeError if a node already runs."""
        self._check(node_ids)
        if self._is_closed:
            raise RuntimeError("this cluster is closed")
        for node_id in node_ids:
            self._processes[node_id].start(self.command(node_id), self.environment(node_id))

    def kill(self, *node_ids: int) -> None:
        """Sends SIGKILL to all given nodes at once. Returns when the processes have ended."""
        self.signal(signal.SIGKILL, *node_ids)
        for node_id in node_ids:
            self.wait_until_gone(node_id)

    def pause(self, *node_ids: int) -> None:
        """Sends SIGSTOP to the given nodes. Returns when they are paused."""
        self.signal(signal.SIGSTOP, *node_ids)
        for node_id in node_ids:
            process = self._processes[node_id]
            eventually(f"node {node_id} is paused", process.is_paused)

    def resume(self, *node_ids: int) -> None:
        """Sends SIGCONT to the given nodes, or to all running nodes if none are given."""
        self.signal(signal.SIGCONT, *(node_ids or self.running))

    def signal(self, number: int, *node_ids: int) -> None:
        """Sends a signal to the given nodes. Raises RuntimeError if one of them does not run; then
        no node gets the signal."""
        self._check(node_ids)
        for node_id in node_ids:
            if not self._processes[node_id].is_running:
                raise RuntimeError(f"node {node_id} does not run: it {self._end_of(node_id)}")
        for node_id in node_ids:
            self._processes[node_id].signal(number)

    def wait_until_gone(self, node_id: int, limit_s: float = STOP_S_MAX) -> int:
        """Waits for the end of a node and returns its exit code. The code is negative if a signal
        ended the node. Raises TimeoutError after `limit_s` seconds."""
        self._check([node_id])
        return self._processes[node_id].wait(limit_s)

    def close(self) -> None:
        """Closes the clients, kills the nodes and removes the temporary folder. Does nothing on
        later calls. Does nothing in a forked child, because the nodes belong to the parent
        process."""
        if self._is_closed or self._owner_pid != os.getpid():
            return
        self._is_closed = True
        self.close_clients()
        for node_id in self.running:
            self._processes[node_id].signal(signal.SIGKILL)
        for node_id in self.node_ids:
            self._drop(node_id)
        if self._wiring is not None:
            self._wiring.close()
        if self._is_temporary:
            shutil.rmtree(self.folder, ignore_errors=True)
            GUARDIAN.drop_folder(str(self.folder))

    def close_clients(self) -> None:
        """Closes the clients that `client` created."""
        while self._clients:
            self._clients.pop().close()

    def _take(self, place: Place) -> None:
        self._places[place.node_id] = place
        self._processes[place.node_id] = NodeProcess(self.folder / f"node-{place.node_id}.log")

    def _drop(self, node_id: int) -> None:
        self._processes.pop(node_id).end()
        self._places.pop(node_id).held.close()

    def _check(self, node_ids: Sequence[int]) -> None:
        check_node_ids(node_ids, self._places)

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
