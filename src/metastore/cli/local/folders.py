"""Chooses the folder and the layout of a local cluster.

The folder is given by the user, is temporary, or belongs to a running cluster. A cluster in an
existing folder keeps its IDs and data, and also its ports if they are still free. A copied or
moved folder uses only its own files, although cluster.json has absolute paths.
"""

import os
import shlex
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from metastore.base.trusted_paths import make_directories
from metastore.cli.local import layout as layouts
from metastore.cli.local.layout import ClusterLayout, LayoutFailed
from metastore.cli.local.processes import is_running
from metastore.node.storage.identity import stored_engine
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.free_ports import HOST, PORTS_PER_NODE, is_free, random_ports

NODES_DEFAULT = 3
ENGINE_DEFAULT = "memory"
_TEMPORARY_PREFIX = "metastore-"


def prepare(
    directory: Path,
    nodes: int | None,
    engine: str | None,
    base_port: int | None,
    *,
    with_secret: bool = False,
    with_etcd: bool = False,
) -> ClusterLayout:
    """Returns the layout to start in `directory` and writes it to cluster.json. Parameters that are
    None were not given by the user.

    Raises LayoutFailed if `directory` is a file, or if its cluster differs from the requested one
    or is already running. Raises SecretFileInvalid if the secret cannot be created.
    """
    if directory.exists() and not directory.is_dir():
        raise LayoutFailed(f"{directory} is not a directory; choose another --data-dir")
    make_directories(directory)
    kept = layouts.read(directory)
    if kept is None:
        count = nodes or NODES_DEFAULT
        layout = layouts.plan(directory, count, engine or ENGINE_DEFAULT, _ports(count, base_port))
        if with_secret:
            layout = replace(layout, secret_file=str(directory / "secret"))
            create_secret_file(layout.secret_file)
    elif with_secret and not kept.secret_file:
        raise LayoutFailed(
            f"{directory} holds a cluster without a secret; choose another --data-dir, or delete "
            "this one with its data"
        )
    else:
        layout = _reuse(directory, kept, nodes, engine, base_port)
    if with_etcd and not layout.nodes[0].etcd:
        layout = _with_gateways(layout, base_port)
    layouts.write(directory, layout)
    return layout


def _reuse(
    directory: Path,
    kept: ClusterLayout,
    nodes: int | None,
    engine: str | None,
    base_port: int | None,
) -> ClusterLayout:
    is_copy = False
    if (origin := _origin_or_none(directory, kept)) is not None:
        original = layouts.read(origin) if _has_cluster(origin) else None
        if original is not None and original.cluster_id == kept.cluster_id:
            is_copy = True
            # A node whose address has changed first looks for itself at the old one.
            if any(map(is_running, original.nodes)):
                raise LayoutFailed(f"{directory} is a copy of {origin}; stop that cluster first")
        kept = layouts.relocated(kept, origin, directory)
    running = [str(node.node_id) for node in kept.nodes if is_running(node)]
    if running:
        raise LayoutFailed(
            f"the cluster in {directory} is already running (nodes {', '.join(running)}); with "
            f"--data-dir {shlex.quote(str(directory))}, use --start NODE_ID to restart a killed "
            "node, or --stop to stop the cluster"
        )
    kept = replace(kept, engine=_next_engine(kept, engine))
    for name, given, found in (("nodes", nodes, len(kept.nodes)), ("engine", engine, kept.engine)):
        if given is not None and given != found:
            raise LayoutFailed(
                f"{directory} holds a cluster with --{name} {found}, not {given}; "
                f"use --{name} {found}, or choose another --data-dir"
            )
    fresh = replace(kept, nodes=[replace(node, pid=0) for node in kept.nodes])
    # On the same ports, the clients and nodes of a copy would reach the original.
    if base_port is None and not is_copy and all(map(is_free, layouts.ports_of(kept))):
        return fresh
    moved = layouts.with_ports(fresh, _ports(len(kept.nodes), base_port))
    return _with_gateways(moved, base_port) if kept.nodes[0].etcd else moved


def _next_engine(layout: ClusterLayout, wanted: str | None) -> str:
    """Returns the engine for the next start. The data takes precedence over cluster.json, because
    an earlier switch to RocksDB may have failed."""
    stored = {stored_engine(Path(node.data_dir)) for node in layout.nodes}
    if "rocksdb" in stored:  # nodes convert their data to RocksDB, but never back
        return "rocksdb"
    if wanted is not None:
        return wanted
    return "memory" if "memory" in stored else layout.engine


def _origin_or_none(directory: Path, layout: ClusterLayout) -> Path | None:
    """Returns the folder from which this one was copied or moved since its last start."""
    origin = Path(layout.nodes[0].log).parent
    if _has_cluster(origin):
        return None if origin.samefile(directory) else origin
    # Nodes that were running during a move are still recognized by their old paths.
    return None if any(map(is_running, layout.nodes)) else origin


def _has_cluster(directory: Path) -> bool:
    return os.path.exists(directory / "cluster.json")  # unlike Path.exists, this never raises


def _ports(nodes: int, base_port: int | None) -> list[int]:
    count = nodes * PORTS_PER_NODE
    if base_port is None:
        return random_ports(count)
    return layouts.consecutive_ports(base_port, count)


def _with_gateways(layout: ClusterLayout, base_port: int | None) -> ClusterLayout:
    count, planned = len(layout.nodes), layouts.ports_of(layout)
    if base_port is None:
        # Exclude the nodes' ports, which look free because no node is listening yet.
        ports = [port for port in random_ports(count + len(planned)) if port not in planned]
    else:
        ports = layouts.consecutive_ports(base_port + count * PORTS_PER_NODE, count)
    urls = (f"http://{HOST}:{port}" for port in ports)
    return replace(layout, nodes=[replace(node, etcd=next(urls)) for node in layout.nodes])


def temporary() -> Path:
    return Path(tempfile.mkdtemp(prefix=_TEMPORARY_PREFIX))


def find_detached(directory: Path | None, *, starts: bool = False) -> tuple[Path, ClusterLayout]:
    """Returns the cluster for --stop and --start. This is the one in `directory`, or else the only
    running cluster in a temporary folder.

    Raises LayoutFailed if there is no such cluster or more than one. With `starts`, it also does so
    for a folder that was copied or moved.
    """
    if directory is not None:
        layout = layouts.read(directory)
        if layout is None:
            raise LayoutFailed(f"there is no cluster in {directory} (no cluster.json)")
        if (origin := _origin_or_none(directory, layout)) is None:
            return directory, layout
        if starts:
            raise LayoutFailed(f"{directory} was copied or moved from {origin}; omit --start")
        return directory, layouts.relocated(layout, origin, directory)
    found = _running_temporaries()
    if len(found) == 1:
        return found[0]
    if not found:
        raise LayoutFailed("no cluster is running in a temporary folder; specify --data-dir DIR")
    choices = "\n".join(f"  --data-dir {shlex.quote(str(folder))}" for folder, _ in found)
    raise LayoutFailed(f"several clusters are running; choose one:\n{choices}")


def _running_temporaries() -> Sequence[tuple[Path, ClusterLayout]]:
    found = []
    for path in sorted(Path(tempfile.gettempdir()).glob(_TEMPORARY_PREFIX + "*/cluster.json")):
        try:
            layout = layouts.read(path.parent)
        except LayoutFailed:
            continue  # cluster.json is unreadable or invalid, or belongs to another program
        if layout is not None and any(is_running(node) for node in layout.nodes):
            found.append((path.parent, layout))
    return found
