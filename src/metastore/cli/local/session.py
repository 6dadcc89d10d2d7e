"""One run of the launcher: starts the nodes, waits for a leader, prints the addresses, waits and
stops.

The session owns the processes that it started. Nodes that a later --start added are recorded only
in cluster.json. The session stops those nodes together with its own.
"""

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
from urllib.request import urlopen

import click

from metastore.cli.local import layout as layouts
from metastore.cli.local import processes, status
from metastore.cli.local.layout import ClusterLayout, NodeLayout
from metastore.client.connections.client_keys import ClientSecurity, read_security

LEADER_SECONDS_MAX = 30.0
REMOVED = 7  # exit code of a node that was removed from the cluster
_POLL_SECONDS = 0.1
_ASK_SECONDS = 0.5
_ANSWER_SECONDS = 5.0


def _lists(node: NodeLayout, urls: Collection[str], security: ClientSecurity | None) -> bool:
    """Returns whether the gateway answers, and the member list of its node contains all `urls`."""
    try:
        urlopen(f"{node.etcd}/version", timeout=_ANSWER_SECONDS).close()
    except (OSError, HTTPException):
        return False
    (answer,) = status.ask_all([node.status], "status", _ANSWER_SECONDS, security)
    return set(urls) <= {member["client_urls"] for member in answer.get("members", ())}


class LaunchFailed(Exception):
    """The cluster did not start. The text names the node and shows the end of its log."""


class Interrupted(BaseException):
    """Raised by Ctrl-C, SIGTERM or a closed terminal. All nodes must be stopped."""


def interrupt_on_signals() -> None:
    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise Interrupted

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)


def ignore_signals() -> None:
    """Ignores signals during the stop, so that a second Ctrl-C leaves no nodes running."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)


class Session:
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
            while not _lists(node, [one.etcd for one in gateways], security):
                if time.monotonic() >= deadline:
                    process = self.children[node.node_id].describe()
                    raise LaunchFailed(f"{node.etcd} is not served; its node {process}")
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
            if len(running) > len(self.layout.nodes) // 2 and status.agreed_leader(replies):
                return _table(running, replies)
            if time.monotonic() >= deadline:
                text = f"the nodes agreed on no leader within {seconds:.0f} s"
                raise LaunchFailed(f"{text}\n{_table(running, replies)}\n{_logs(self.children)}")
            time.sleep(_POLL_SECONDS)

    def _check_exits(self) -> None:
        """Raises LaunchFailed if a node has exited, unless it was removed from the cluster."""
        ended = self._take_ended()
        for node_id in [n for n, child in ended.items() if child.returncode == REMOVED]:
            del ended[node_id]
            self.layout = layouts.update(self.directory, {}, removed_id=node_id)
            click.echo(f"Removed from the cluster, and left out from now on: node {node_id}")
        if ended:
            raise LaunchFailed(_logs(ended))

    def _take_ended(self) -> dict[int, processes.LoggedProcess]:
        """Returns the nodes that exited since the last call."""
        ended = [node_id for node_id, child in self.children.items() if child.poll() is not None]
        return {node_id: self.children.pop(node_id) for node_id in ended}

    def watch(self) -> None:
        """Runs until Interrupted is raised and prints a message for each node that exits. Returns
        when no node of the cluster runs any more.
        """
        while True:
            for node_id, child in self._take_ended().items():
                click.echo(f"\nnode {node_id} {child.describe()}")
                click.echo(f"Start it again: {start_command(self.directory, node_id)}\n")
            if not self.children and not any(map(processes.is_running, self._recorded())):
                return
            time.sleep(_POLL_SECONDS)

    def stop(self) -> list[int]:
        """Stops every node of the cluster. Returns the ids of the nodes that had to be killed."""

        def running(node: NodeLayout) -> bool:
            child = self.children.get(node.node_id)
            if child is not None and child.pid == node.pid:
                return child.poll() is None  # also collects the exit code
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
    return status.status_table(replies, more | {"address": [node.address for node in nodes]})


def start_command(directory: Path, node_id: int | str) -> str:
    return f"{tool()} local --data-dir {directory} --start {node_id}"


def tool() -> str:
    """Returns the shortest text that starts this `metastore` in a shell."""
    command = Path(sys.executable).parent / "metastore"
    found = shutil.which("metastore")
    if found is not None and Path(found) == command:
        return "metastore"
    if command.is_relative_to(Path.cwd()):
        command = command.relative_to(Path.cwd())
    return str(command)
