"""The addresses of the nodes of a local cluster, and the command that starts a node.

This module is between the ports and the cluster. The module starts no processes.
"""

import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, TypeAlias, get_args

from metastore.testing.ports import LOOPBACK, HeldPorts
from metastore.transport.addresses import NodeAddress

SOCKETS = ("peer", "client", "status", "snapshot")
Engine: TypeAlias = Literal["memory", "rocksdb"]
ENGINES = get_args(Engine)
ROLES = ("voter", "learner", "witness")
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
    "address": "the ports it finds",
    "listen": "the ports it finds",
}


@dataclass(frozen=True)
class Place:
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
        """Returns the address of the node. `shown` replaces ports by those of links."""
        ports = {**self.ports, **(shown or {})}
        return str(NodeAddress.at(LOOPBACK, [ports[name] for name in SOCKETS]))

    @property
    def etcd_url(self) -> str:
        return f"http://{LOOPBACK}:{self.ports['etcd']}"


def new_place(
    node_id: int,
    role: str = "voter",
    *,
    bootstraps: bool = True,
    settings: Mapping[str, object] | None = None,
) -> Place:
    """Reserves ports for a node. Raises NoFreePorts if there are not enough free ports."""
    return Place(node_id, HeldPorts(len(SOCKETS) + 1), role, bootstraps, dict(settings or {}))


def address_of(port: int) -> str:
    return f"tcp://{LOOPBACK}:{port}"


def command_of(
    place: Place,
    places: Mapping[int, Place],
    shown: Mapping[int, Mapping[str, int]],
    dials: Mapping[int, int],
) -> list[str]:
    """Returns the command that starts a node.

    `places` are the addresses of all nodes. `shown` contains, by node id, the ports that other
    processes must use instead of the node's own ports. `dials` contains, by node id, the ports on
    which this node reaches the peer sockets of other nodes through links."""
    command = [sys.executable, "-P", "-m", "metastore.node", "--node-id", str(place.node_id)]

    addresses = {node_id: places[node_id].node_address(shown.get(node_id)) for node_id in places}
    command += ["--address", addresses[place.node_id], "--listen", place.node_address()]
    if place.bootstraps:
        initial_members = (
            f"{n}={address}" for n, address in addresses.items() if places[n].bootstraps
        )
        command += ["--members", ",".join(initial_members)]
    else:
        others = (address for n, address in addresses.items() if n != place.node_id)
        command += ["--join", ",".join(others), "--role", place.role]
    for node_id, port in dials.items():
        command += ["--dial", f"{node_id}={address_of(port)}"]
    return command


def arguments_of(settings: Mapping[str, object]) -> list[str]:
    """Returns settings as command line arguments. For a list, the flag is repeated."""
    arguments: list[str] = []
    for name, value in settings.items():
        values: Iterable[object] = value if isinstance(value, list | tuple) else (value,)
        for item in values:
            text = str(item).lower() if isinstance(item, bool) else str(item)
            arguments += [f"--{name.replace('_', '-')}", text]
    return arguments


def checked_settings(settings: Mapping[str, object]) -> dict[str, object]:
    """Returns the settings with absolute paths, because a test can change its directory before it
    starts a node again. Raises ValueError for a setting that the cluster chooses itself. The node
    reports unknown settings and wrong values."""
    for name in settings:
        if name != name.replace("-", "_"):
            raise ValueError(f"setting {name!r}: write {name.replace('-', '_')!r}")
        if name in _OURS:
            raise ValueError(f"setting {name!r}: the cluster itself sees to it ({_OURS[name]})")
    return {
        name: Path(str(value)).absolute() if value and name.endswith("_file") else value
        for name, value in settings.items()
    }


def check_node_ids(node_ids: Sequence[int], known: Iterable[int]) -> None:
    """Raises ValueError if a node id does not exist in the cluster."""
    existing = sorted(known)
    for node_id in node_ids:
        if node_id not in existing:
            numbers = ", ".join(map(str, existing))
            raise ValueError(f"there is no node {node_id!r}; this cluster has {numbers}")
