"""The command `metastore local`, which also runs as scripts/launch_local_cluster.py."""

import os
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from http.client import HTTPException
from pathlib import Path
from types import FrameType
from typing import Any
from urllib.request import ProxyHandler, build_opener

import click

from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.local import folders, processes, status
from metastore.cli.local import layout as layouts
from metastore.cli.local.layout import NODES_MAX, ClusterLayout, LayoutFailed, NodeLayout
from metastore.cli.options import TrustedPath
from metastore.cli.streams import echo, echo_table
from metastore.cli.terminal.interrupts import stop_signals
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.transport.errors import SecretFileInvalid
from metastore.transport.protocol.detailed_status import newest_members, parse_status

LEADER_SECONDS_MAX = 30.0
REMOVED = 7  # exit code of a node that was removed from the cluster
_POLL_SECONDS = 0.1
_ASK_SECONDS = 0.5
_REPLY_SECONDS = 5.0


def _gateway_is_ready(
    node: NodeLayout, urls: Collection[str], security: ClientSecurity | None
) -> bool:
    """Returns whether the gateway responds, and its node's member list contains all `urls`."""
    without_proxy = build_opener(ProxyHandler({}))  # urllib uses http_proxy even for loopback
    try:
        without_proxy.open(f"{node.etcd}/version", timeout=_REPLY_SECONDS).close()
    except OSError, HTTPException:
        return False
    (reply,) = status.ask_all([node.status], "status", _REPLY_SECONDS, security)
    members = newest_members([parse_status(reply)])
    return set(urls) <= {member.client_urls for member in members}


class LaunchFailed(Exception):
    """The cluster did not start, or its last node crashed."""


class Interrupted(BaseException):
    """Raised by Ctrl-C, SIGTERM or a closed terminal. All nodes must be stopped."""


def interrupt_on_signals() -> None:
    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise Interrupted

    for number in stop_signals():
        signal.signal(number, interrupt)


def ignore_signals() -> None:
    """Ignores signals during the stop, so that a second Ctrl-C leaves no nodes running."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)


class Launcher:
    """One run of the launcher, which owns the processes that it started. Nodes started later with
    --start are recorded only in cluster.json, and are stopped together with the others."""

    def __init__(self, directory: Path, layout: ClusterLayout) -> None:
        self.directory = directory
        self.layout = layout
        self.children: dict[int, processes.LoggedProcess] = {}

    def start(self, nodes: Sequence[NodeLayout]) -> None:
        """Starts these nodes and writes their process ids to cluster.json."""
        for node in nodes:
            self.children[node.node_id] = processes.start(self.layout, node)
        pids = {node_id: child.pid for node_id, child in self.children.items()}
        self.layout = layouts.update(self.directory, pids)

    def wait_until_served(self, seconds: float = LEADER_SECONDS_MAX) -> str:
        """Waits for a leader and for the gateways, and returns a table of the running nodes.

        Raises LaunchFailed if a node of this session exits, or if a wait takes `seconds`.
        """
        security = read_security(self.layout.secret_file)
        table = self._wait_for_leader(seconds, security)
        deadline = time.monotonic() + seconds
        gateways = [node for node in map(self.layout.node, self.children) if node.etcd]
        for node in gateways:
            while not _gateway_is_ready(node, [one.etcd for one in gateways], security):
                if time.monotonic() >= deadline:
                    process = self.children[node.node_id].describe()
                    raise LaunchFailed(f"{node.etcd} is not responding; its node {process}")
                time.sleep(_POLL_SECONDS)
        return table

    def _wait_for_leader(self, seconds: float, security: ClientSecurity | None) -> str:
        deadline = time.monotonic() + seconds
        while True:
            self._check_exits()
            running = [
                # The command line of a new process can still be empty, so is_running fails for it.
                node
                for node in self.layout.nodes
                if node.node_id in self.children or processes.is_running(node)
            ]
            sockets = [node.status for node in running]
            replies = status.ask_all(sockets, timeout_s=_ASK_SECONDS, security=security)
            # Ignore unresponsive nodes that this command did not start, so they cannot fail it.
            counted = [
                reply
                for node, reply in zip(running, replies, strict=True)
                if node.node_id in self.children or "error" not in reply
            ]
            if len(counted) > len(self.layout.nodes) // 2 and status.agreed_leader(counted):
                return _table(running, replies)
            if time.monotonic() >= deadline:
                text = f"the nodes did not agree on a leader within {seconds:.0f} s"
                raise LaunchFailed(f"{text}\n{_table(running, replies)}\n{_logs(self.children)}")
            time.sleep(_POLL_SECONDS)

    def _check_exits(self) -> None:
        """Raises LaunchFailed if a node has exited, unless it was removed from the cluster."""
        ended = self._take_ended()
        for node_id in [n for n, child in ended.items() if child.returncode == REMOVED]:
            del ended[node_id]
            self.layout = layouts.update(self.directory, {}, removed_id=node_id)
            echo(f"Skipping node {node_id}, which was removed from the cluster")
        if ended:
            raise LaunchFailed(_logs(ended))

    def _take_ended(self) -> dict[int, processes.LoggedProcess]:
        """Returns the nodes that exited since the last call."""
        ended = [node_id for node_id, child in self.children.items() if child.poll() is not None]
        return {node_id: self.children.pop(node_id) for node_id in ended}

    def watch(self) -> None:
        """Runs until Interrupted is raised and prints a message for each node that exits. Returns
        when no node of the cluster runs any more, but raises LaunchFailed if the last exit that it
        saw was a crash.
        """
        last_exit_code = 0
        while True:
            for node_id, child in self._take_ended().items():
                last_exit_code = child.returncode
                ending = "was stopped" if last_exit_code == 0 else child.describe()
                echo(f"\nnode {node_id} {ending}")
                echo(f"To restart it: {start_command(self.directory, node_id)}\n")
            if not self.children and not any(map(processes.is_running, self._recorded())):
                break
            time.sleep(_POLL_SECONDS)
        if last_exit_code != 0:
            raise LaunchFailed("all nodes have exited")

    def stop(self) -> list[int]:
        """Stops every node of the cluster. Returns the ids of the nodes that had to be killed."""

        def running(node: NodeLayout) -> bool:
            child = self.children.get(node.node_id)
            if child is not None and child.pid == node.pid:
                return child.poll() is None  # poll() also reaps the child
            return processes.is_running(node)

        # Another --start may have changed cluster.json since this session read it. After a failed
        # launch, cluster.json does not yet contain all started processes.
        nodes = list(self._recorded())
        named = {node.pid for node in nodes}
        for node_id, child in self.children.items():
            if child.pid not in named:
                nodes.append(replace(self.layout.node(node_id), pid=child.pid))
        killed = processes.stop(nodes, running)
        for child in self.children.values():
            child.wait()
        return killed

    def _recorded(self) -> Sequence[NodeLayout]:
        layout = layouts.read(self.directory)
        return layout.nodes if layout is not None else self.layout.nodes


def _logs(children: dict[int, processes.LoggedProcess]) -> str:
    return "\n".join(f"node {node_id} {child.describe()}" for node_id, child in children.items())


def _table(nodes: Sequence[NodeLayout], replies: Sequence[dict[str, Any]]) -> str:
    more: dict[str, Sequence[object]] = {"pid": [node.pid for node in nodes]}
    if any(node.etcd for node in nodes):
        more["etcd endpoint"] = [node.etcd for node in nodes]
    more["address"] = [node.address for node in nodes]
    more["status socket (REQ)"] = [node.status for node in nodes]
    return status.status_table(replies, more)


def start_command(directory: Path, node_id: int | str) -> str:
    return f"{executable()} local --data-dir {shlex.quote(str(directory))} --start {node_id}"


def executable() -> str:
    """Returns the shortest text that starts this `metastore` in a shell."""
    command = Path(sys.executable).parent / "metastore"
    found = shutil.which("metastore")
    if found is not None and Path(found) == command:
        return "metastore"
    return shlex.quote(_short(command))


def _short(path: Path) -> str:
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


@click.command()
@click.option(
    "--nodes",
    type=click.IntRange(1, NODES_MAX),
    metavar="N",
    help="Number of nodes.  [default: 3]",
)
@click.option(
    "--engine",
    type=click.Choice(["memory", "rocksdb"]),
    help="Storage engine. An existing cluster can switch to rocksdb, but not back.  "
    "[default: memory]",
)
@click.option(
    "--data-dir",
    type=TrustedPath(path_type=Path, resolve_path=True),
    metavar="DIR",
    help="Directory for the data. If it already contains a cluster, that cluster is restarted.  "
    "[default: a temporary directory, deleted on exit]",
)
@click.option(
    "--base-port",
    type=int,
    metavar="P",
    help="First port to use. Each node needs 4 ports.  [default: free ports]",
)
@click.option("--secret", is_flag=True, help="Encrypt all connections. Creates DIR/secret.")
@click.option("--etcd", is_flag=True, help="Run an etcd gateway for every node.")
@click.option(
    "--detach",
    is_flag=True,
    help="Run in the background, and return once there is a leader; see --stop.",
)
@click.option("--stop", is_flag=True, help="Stop a cluster that was started with --detach.")
@click.option(
    "--start",
    type=int,
    metavar="NODE_ID",
    help="Restart one node of a running cluster, for example after you have killed it.",
)
def local(
    *,
    nodes: int | None,
    engine: str | None,
    data_dir: Path | None,
    base_port: int | None,
    secret: bool,
    etcd: bool,
    detach: bool,
    stop: bool,
    start: int | None,
) -> None:
    """Start a cluster on this machine, for development and tests. It runs until you press Ctrl-C.

    \b
    metastore local
    metastore local --data-dir ./cluster --detach
    metastore local --data-dir ./cluster --stop

    DIR/cluster.json contains all addresses and paths. Exits with 1 if the cluster fails to start.
    """
    if detach + stop + (start is not None) > 1:
        raise click.UsageError("--detach, --stop and --start are mutually exclusive")
    try:
        if stop:
            _stop_detached(*folders.find_detached(data_dir))
        elif start is not None:
            _start_one(Launcher(*folders.find_detached(data_dir, starts=True)), start)
        else:
            directory = data_dir or folders.temporary()
            layout = folders.prepare(
                directory, nodes, engine, base_port, with_secret=secret, with_etcd=etcd
            )
            _warn_of_exported_secret(layout)
            _launch(Launcher(directory, layout), keep=data_dir is not None, detach=detach)
    except (LayoutFailed, SecretFileInvalid) as failure:
        fail(failure, ExitCode.USAGE)
    except LaunchFailed as failure:
        fail(failure)


def _warn_of_exported_secret(layout: ClusterLayout) -> None:
    exported = os.environ.get("METASTORE_SECRET_FILE")
    if exported and exported != layout.secret_file:
        secret = f"uses {layout.secret_file}" if layout.secret_file else "has no secret"
        warn(f"`local` ignores METASTORE_SECRET_FILE, and this cluster {secret}; see --secret")


def _launch(session: Launcher, *, keep: bool, detach: bool) -> None:
    directory = session.directory
    interrupt_on_signals()
    is_detached = must_delete = False
    try:
        count = len(session.layout.nodes)
        echo(f"Starting {count} {'node' if count == 1 else 'nodes'} in {directory} ...")
        session.start(session.layout.nodes)
        table = session.wait_until_served()
        is_detached = detach
        echo_table(f"\n{table}\n")
        echo(_next_steps(directory, session.layout))
        if detach:
            echo(f"\nRestart a killed node: {start_command(directory, 'NODE_ID')}")
            quoted = shlex.quote(str(directory))
            echo(f"Stop the cluster: {executable()} local --data-dir {quoted} --stop")
            return
        data = "keeps the data" if keep else "deletes the data; use --data-dir DIR to keep it"
        echo(f"\nCtrl-C stops everything and {data}.")
        session.watch()
        echo(f"All nodes have stopped; the files are kept in {directory}")
    except Interrupted:
        is_detached, must_delete = False, not keep
        echo("\nStopping ...")
    except LaunchFailed as failure:
        fail(f"{failure}\nThe files are kept in {directory}")
    finally:
        # With `--detach | head -3`, the reader of the output has gone, but the cluster must run.
        if not is_detached:
            ignore_signals()
            _report_killed(session.stop())
        if must_delete:
            shutil.rmtree(directory, ignore_errors=True)


def _stop_detached(directory: Path, layout: ClusterLayout) -> None:
    running = [node for node in layout.nodes if processes.is_running(node)]
    _report_killed(processes.stop(running))
    echo(f"Stopped {len(running)} of {len(layout.nodes)} nodes; the files are kept in {directory}")


def _report_killed(node_ids: Sequence[int]) -> None:
    for node_id in node_ids:
        echo(f"node {node_id} did not stop on SIGTERM and was killed", err=True)


def _start_one(session: Launcher, node_id: int) -> None:
    """Starts a node. It keeps running without a leader, because the next started node can complete
    the majority."""
    node = session.layout.node(node_id)
    if processes.is_running(node):
        fail(f"node {node_id} is already running (pid {node.pid})")
    session.start([node])
    table = session.wait_until_served()
    echo_table(f"\n{table}\n")
    echo(_next_steps(session.directory, session.layout))


def _next_steps(directory: Path, layout: ClusterLayout) -> str:
    command = f"  {executable()} --cluster {shlex.quote(str(directory))}"
    secret_file = shlex.quote(layout.secret_file)
    urls = ",".join(node.etcd for node in layout.nodes if node.etcd)
    login = (
        f"  export ETCDCTL_USER=me ETCDCTL_PASSWORD=$({command.strip()} token create me --admin)"
    )
    addresses = [node.address for node in layout.nodes]
    # The script exists only in a checkout, beside scripts/launch_local_cluster.py.
    script = Path(sys.argv[0]).parent / "zmq_status.py"
    secret = ["--secret-file", layout.secret_file] if layout.secret_file else []
    zmq_status = shlex.join([_short(Path(sys.executable)), _short(script), *addresses, *secret])
    return "\n".join(
        (
            "Try next, in another terminal:",
            f"  export METASTORE_ENDPOINTS={','.join(addresses)}",
            *([f"  export METASTORE_SECRET_FILE={secret_file}"] if layout.secret_file else []),
            f"{command} put greeting hello",
            f"{command} get greeting",
            f"{command} status",
            *([f"  {zmq_status}"] if script.exists() else []),
            *([login] if urls and layout.secret_file else []),
            *([f"  etcdctl --endpoints={urls} endpoint status -w table"] if urls else []),
            *([f"Dashboard: {urls.partition(',')[0]}/dashboard/"] if urls else []),
            f"Logs: {directory}/node-*.log   Everything else: {directory}/cluster.json",
        )
    )
