"""Starts the nodes that scripts/fuzz attacks: one without keys and one with keys. Each node is a
separate cluster in a temporary folder."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from integration.fuzzing.decoding import Finding
from integration.fuzzing.siege import NODE_OPTIONS, Target
from metastore.cli.local import layout as layouts
from metastore.cli.local import processes
from metastore.node.settings.values import parse_cluster_id
from metastore.transport.addresses import parse_node_address
from metastore.transport.encryption.curve_keys import CurveClient, new_keys
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.free_ports import PORTS_PER_NODE, random_ports


class Access(NamedTuple):
    """The `options` of a node with keys, and the keys of two clients. `client` is an administrator,
    and `stranger` knows only the cluster's public key."""

    options: Sequence[str] = ()
    client: CurveClient | None = None
    stranger: CurveClient | None = None


def access_with_keys(folder: Path) -> Access:
    """Writes the node's secret file."""
    secret = create_secret_file(folder / "secret")
    stranger = CurveClient(new_keys(), secret.server.public)
    return Access(("--secret-file", str(folder / "secret")), secret.client, stranger)


@contextmanager
def own_nodes() -> Iterator[list[Target]]:
    """Runs the nodes until the block ends. Adds the last lines of their logs to a Finding that the
    block raises."""
    with tempfile.TemporaryDirectory(prefix="metastore-fuzz-") as temporary:
        folder = Path(temporary)
        children: list[processes.LoggedProcess] = []
        targets = []
        try:
            for name, access in (("open", Access()), ("with-keys", access_with_keys(folder))):
                home = folder / name
                home.mkdir()
                child, target = _start(home, f"the node {name}", access)
                children.append(child)
                targets.append(target)
            yield targets
        except Finding as finding:
            logs = "\n".join(child.describe() for child in children)
            raise Finding(f"{finding}\nthe ends of the logs:\n{logs}", finding.path) from None
        finally:
            for child in children:
                child.kill()
                child.wait()


def _start(home: Path, name: str, access: Access) -> tuple[processes.LoggedProcess, Target]:
    laid = layouts.plan(home, 1, "memory", random_ports(PORTS_PER_NODE))
    place = laid.nodes[0]
    child = processes.start(laid, place, (*NODE_OPTIONS, *access.options))
    return child, Target(
        name=name,
        pid=child.pid,
        cluster_id=parse_cluster_id(laid.cluster_id),
        addresses=parse_node_address(place.address)._asdict(),
        client=access.client,
        stranger=access.stranger,
    )
