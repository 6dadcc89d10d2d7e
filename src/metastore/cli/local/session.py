"""One run of the launcher: starts the nodes, waits for a leader, prints the addresses, waits and
stops.

The session owns the processes that it started. Nodes that a later --start added are recorded only
in cluster.json. The session stops those nodes together with its own.
"""

import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from http.client import HTTPException
from pathlib import Path
from types import FrameType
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

Child = subprocess.Popen[bytes]


def _lists(node: NodeLayout, urls: Collection[str], security: ClientSecurity | None) -> bool:
    """Returns whether the gateway answers, and the member list of its node contains all `urls`."""
    try:
        urlopen(f"{node.etcd}/version", timeout=_ANSWER_SECONDS).close()
    except (OSError, HTTPException):
        return False
    (answer,) = status.ask_all([node.status], "status", _ANSWER_SECONDS, security)
    return set(urls) <= {member["client_urls"] for member in answer.status.get("members", ())}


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
        self.laid = layout
        self.children: dict[int, Child] = {}

    def start(self, nodes: Sequence[NodeLayout]) -> None:
        """Starts these nodes and writes their process ids to cluster.json."""
        for node in nodes:
            self.children[node.node_id] = processes.start(self.laid, node)
        pids = [(node_id, child.pid) for node_id, child in self.children.items()]
        self.laid = layouts.record_pids(self.directory, pids)

    def wait_for_leader(self, seconds: float = LEADER_SECONDS_MAX) -> Sequence[status.Answer]:
        """Waits until all running nodes report the same leader, and returns their status.

        Raises LaunchFailed if a node of this session exits or no leader is found within `seconds`.
        """
        deadline = time.monotonic() + seconds
        security = read_security(self.laid.secret_file)
        while True:
            dead = self._leave_out_removed(self.buried())
            if dead:
                raise LaunchFailed("\n".join(processes.obituary(*entry) for entry in dead))
            running = [
                # The command line of a new process can still be empty, so is_running fails for it.
                node
                for node in self.laid.nodes
                if node.node_id in self.children or processes.is_running(node)
            ]
            answers = status.ask_all(
                [node.status for node in running], timeout=_ASK_SECONDS, security=security
            )
            if len(running) > len(self.laid.nodes) // 2 and status.agreed_leader(answers):
                return answers
            if time.monotonic() >= deadline:
                raise LaunchFailed(self._no_leader(answers, seconds))
            time.sleep(_POLL_SECONDS)

    def wait_for_gateways(self, seconds: float = LEADER_SECONDS_MAX) -> None:
        """Waits until the gateways of this session's nodes answer and each one lists all of them.

        Raises LaunchFailed if that takes longer than `seconds`.
        """
        deadline = time.monotonic() + seconds
        gateways = [node for node in self.laid.nodes if node.etcd and node.node_id in self.children]
        urls = [node.etcd for node in gateways]
        for node in gateways:
            while not _lists(node, urls, read_security(self.laid.secret_file)):
                if time.monotonic() >= deadline:
                    log = processes.log_tail(Path(node.log))
                    raise LaunchFailed(f"{node.etcd} is not served; the end of {node.log}:\n{log}")
                time.sleep(_POLL_SECONDS)

    def _no_leader(self, answers: Sequence[status.Answer], seconds: float) -> str:
        logs = "\n".join(
            f"the end of {node.log}:\n{processes.log_tail(Path(node.log))}"
            for node in self.laid.nodes
            if node.node_id in self.children
        )
        addresses = {node.status: node.address for node in self.laid.nodes}
        table = status.status_table(answers, [addresses[answer.endpoint] for answer in answers])
        return f"the nodes agreed on no leader within {seconds:.0f} s\n{table}\n{logs}"

    def _leave_out_removed(
        self, dead: list[tuple[NodeLayout, int]]
    ) -> list[tuple[NodeLayout, int]]:
        """Returns the exited nodes except those that were removed from the cluster. Deletes the
        removed nodes from cluster.json.
        """
        removed = [node.node_id for node, code in dead if code == REMOVED]
        if removed:
            self.laid = layouts.forget(self.directory, removed)
            names = ", ".join(map(str, removed))
            click.echo(f"Removed from the cluster, and left out from now on: node {names}")
        return [entry for entry in dead if entry[1] != REMOVED]

    def buried(self) -> list[tuple[NodeLayout, int]]:
        """Returns the nodes that exited since the last call, with their exit codes."""
        ended = [
            (node_id, child.returncode)
            for node_id, child in self.children.items()
            if child.poll() is not None
        ]
        for node_id, _ in ended:
            del self.children[node_id]
        return [(self.laid.node(node_id), code) for node_id, code in ended]

    def watch(self) -> None:
        """Runs until Interrupted is raised and prints a message for each node that exits. Returns
        when no node of the cluster runs any more.
        """
        while True:
            for node, code in self.buried():
                click.echo(f"\n{processes.obituary(node, code)}")
                click.echo(f"Start it again: {start_command(self.directory, node.node_id)}\n")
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
                nodes.append(self.laid.with_pid(node_id, child.pid).node(node_id))
        killed = processes.stop(nodes, running)
        for child in self.children.values():
            child.wait()
        return killed

    def _recorded(self) -> Sequence[NodeLayout]:
        layout = layouts.read(self.directory)
        return layout.nodes if layout is not None else self.laid.nodes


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
