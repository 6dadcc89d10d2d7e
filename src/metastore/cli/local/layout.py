"""The layout of a local cluster: its nodes with their addresses and folders, and the file
cluster.json.

The launcher, its options --start and --stop, and the tests all rely on DIR/cluster.json. A new
version is written to a temporary file under a lock and then renamed. A reader therefore never sees
an incomplete file. This module starts no processes.
"""

import json
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from metastore.base import file_locks
from metastore.base.atomic_files import atomic_write
from metastore.base.trusted_paths import open_path, read_text
from metastore.base.user_text import shortened
from metastore.transport.addresses import NodeAddress, parse_node_address
from metastore.transport.free_ports import HOST, PORTS_PER_NODE, bind_error_or_none

NODES_MAX = 64


class LayoutFailed(Exception):
    """The requested layout is not possible. The text states the reason and the remedy."""


@dataclass(frozen=True, slots=True)
class NodeLayout:
    """One node, as cluster.json lists it. `status` is its status socket, for any REQ socket. `etcd`
    is the URL of the node's gateway, if it has one. `pid` is 0 if the node was not started.
    """

    node_id: int
    pid: int
    address: str
    status: str
    log: str
    data_dir: str
    etcd: str = ""


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    cluster_id: str
    engine: str
    nodes: Sequence[NodeLayout]
    secret_file: str = ""

    def node(self, node_id: int) -> NodeLayout:
        for node in self.nodes:
            if node.node_id == node_id:
                return node
        node_ids = ", ".join(str(node.node_id) for node in self.nodes)
        raise LayoutFailed(f"there is no node {node_id}; this cluster has {node_ids}")


def plan(directory: Path, count: int, engine: str, ports: Sequence[int]) -> ClusterLayout:
    """Returns the layout of a new cluster. `ports` contains PORTS_PER_NODE numbers for each node.

    The cluster id is random, so that two clusters on one machine never accept each other's
    messages.
    """
    return ClusterLayout(
        cluster_id=f"local-{secrets.token_hex(4)}",
        engine=engine,
        nodes=[
            _plan_node(directory, i + 1, ports[i * PORTS_PER_NODE : (i + 1) * PORTS_PER_NODE])
            for i in range(count)
        ],
    )


def _plan_node(directory: Path, node_id: int, ports: Sequence[int]) -> NodeLayout:
    address = NodeAddress.at(HOST, ports)
    return NodeLayout(
        node_id=node_id,
        pid=0,
        address=str(address),
        status=address.status,
        log=str(directory / f"node-{node_id}.log"),
        data_dir=str(directory / f"node-{node_id}"),
    )


def with_ports(layout: ClusterLayout, ports: Sequence[int]) -> ClusterLayout:
    """Returns the same cluster, with the same ids and folders, on other ports."""
    nodes = []
    for i, node in enumerate(layout.nodes):
        fresh = _plan_node(Path(node.log).parent, node.node_id, ports[i * PORTS_PER_NODE :][:4])
        nodes.append(replace(fresh, data_dir=node.data_dir, log=node.log))
    return replace(layout, nodes=nodes)


def relocated(layout: ClusterLayout, old: Path, new: Path) -> ClusterLayout:
    """Returns the cluster, not running, with the files of the folder `old` in the folder `new`."""

    def inside(path: str) -> str:
        return str(new / Path(path).name) if path and Path(path).parent == old else path

    nodes = [
        replace(node, pid=0, log=inside(node.log), data_dir=inside(node.data_dir))
        for node in layout.nodes
    ]
    return replace(layout, nodes=nodes, secret_file=inside(layout.secret_file))


def ports_of(layout: ClusterLayout) -> Sequence[int]:
    ports = [port for node in layout.nodes for port in parse_node_address(node.address).ports]
    return ports + [int(node.etcd.rpartition(":")[2]) for node in layout.nodes if node.etcd]


def consecutive_ports(
    base: int, count: int, probe: Callable[[int], OSError | None] = bind_error_or_none
) -> list[int]:
    """Returns `count` ports from `base` on. Raises LayoutFailed naming the first port that cannot
    be used.
    """
    if not 1 <= base <= 65_536 - count:
        raise LayoutFailed(
            f"--base-port {base} is too high: {count} ports are needed, all below 65536"
        )
    ports = list(range(base, base + count))
    for port in ports:
        if isinstance(error := probe(port), PermissionError):
            raise LayoutFailed(f"no permission to use port {port}; choose a --base-port above 1023")
        if error:
            raise LayoutFailed(
                f"port {port} is already in use; free it, or choose another --base-port"
            )
    return ports


def read(directory: Path) -> ClusterLayout | None:
    """Returns the layout stored in this folder, or None if there is no cluster. Raises LayoutFailed
    if cluster.json is invalid.
    """
    path = directory / "cluster.json"
    try:
        document = json.loads(read_text(path))
        nodes = [NodeLayout(**node) for node in document["nodes"]]
        secret_file = document.get("secret_file", "")
        return ClusterLayout(document["cluster_id"], document["engine"], nodes, secret_file)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError, RecursionError) as error:
        raise LayoutFailed(
            f"{path} is not a valid local cluster file: {shortened(repr(error))}"
        ) from None


def write(directory: Path, layout: ClusterLayout) -> None:
    """Replaces cluster.json atomically and durably. Raises OSError."""
    document = asdict(layout)
    for node in document["nodes"]:
        if not node["etcd"]:
            del node["etcd"]
    if not layout.secret_file:
        del document["secret_file"]
    with atomic_write(directory / "cluster.json") as file:
        file.write(f"{json.dumps(document, indent=2)}\n".encode())


def update(directory: Path, pids: Mapping[int, int], removed_id: int = 0) -> ClusterLayout:
    """Writes process ids, by node id, to cluster.json, and deletes the node `removed_id` from it.
    A lock makes this safe if another --start runs."""
    with open(directory / ".cluster.lock", "w", opener=open_path) as lock:
        file_locks.lock(lock.fileno())
        layout = read(directory)
        if layout is None:
            raise LayoutFailed(f"{directory}/cluster.json was deleted")
        nodes = [replace(node, pid=pids.get(node.node_id, node.pid)) for node in layout.nodes]
        layout = replace(layout, nodes=[node for node in nodes if node.node_id != removed_id])
        write(directory, layout)
        return layout
