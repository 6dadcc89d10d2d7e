"""Starts, identifies and stops the node processes of a local cluster, and describes their exit.

A process id from cluster.json is used only if the process has the command line of that node. After
a reboot or a long time, another process may have the same id.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import psutil

from metastore.cli.local.layout import ClusterLayout, NodeLayout

STOP_SECONDS = 5.0  # between SIGTERM and SIGKILL; a node should exit within two
_POLL_SECONDS = 0.05
_LOG_LINES_SHOWN = 15
_LOG_TAIL_BYTES = 64 * 1024


def command(layout: ClusterLayout, node: NodeLayout, extra: Sequence[str] = ()) -> list[str]:
    members = ",".join(f"{member.node_id}={member.address}" for member in layout.nodes)
    return [
        *(sys.executable, "-m", "metastore.node"),
        *("--node-id", str(node.node_id)),
        *("--cluster-id", layout.cluster_id),
        *("--data-dir", node.data_dir),
        *("--engine", layout.engine),
        *(("--etcd", node.etcd, "--etcd-advertise", node.etcd) if node.etcd else ()),
        *("--members", members),
        *(("--secret-file", layout.secret_file) if layout.secret_file else ()),
        *extra,
    ]


def start(
    layout: ClusterLayout, node: NodeLayout, extra: Sequence[str] = ()
) -> subprocess.Popen[bytes]:
    """Starts a node in its own session and appends its output to its log.

    Ctrl-C therefore reaches only the launcher, which stops the nodes in order. A detached node
    keeps running when the terminal is closed.
    """
    with Path(node.log).open("ab") as log:
        return subprocess.Popen(
            command(layout, node, extra),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env=environment(os.environ),
        )


def environment(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the environment without the METASTORE_PYTHON variables, which are only for the
    scripts. A node refuses unknown METASTORE_ variables. Variables that are settings do reach the
    node.
    """
    prefix = "METASTORE_PYTHON"
    return {name: value for name, value in environ.items() if not name.startswith(prefix)}


def is_running(node: NodeLayout) -> bool:
    line = _command_line(node.pid) if node.pid > 0 else ()
    return "metastore.node" in line and node.data_dir in line


def _command_line(pid: int) -> Sequence[str]:
    """Returns nothing for a process that has exited, even if it remains as a zombie."""
    try:
        process = psutil.Process(pid)
        process.send_signal(0)  # fails if the process of another user has this id now
        return tuple(process.cmdline())
    except psutil.Error:
        return ()


def stop(
    nodes: Sequence[NodeLayout], running: Callable[[NodeLayout], bool] = is_running
) -> list[int]:
    """Sends SIGTERM to all nodes, and SIGKILL after STOP_SECONDS to those that still run. Returns
    the ids of the nodes that had to be killed.
    """
    left = [node for node in nodes if running(node)]
    for node in left:
        _signal(node.pid, signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS
    while left and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
        left = [node for node in left if running(node)]
    for node in left:
        _signal(node.pid, signal.SIGKILL)
    return [node.node_id for node in left]


def _signal(pid: int, number: signal.Signals) -> None:
    # The process may exit between the check and the signal.
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def log_tail(path: Path, lines: int = _LOG_LINES_SHOWN) -> str:
    try:
        with path.open("rb") as file:
            file.seek(0, os.SEEK_END)
            file.seek(max(0, file.tell() - _LOG_TAIL_BYTES))
            text = file.read().decode(errors="replace")
    except OSError as error:
        return f"  (no log: {error})"
    return "\n".join("  " + line for line in text.splitlines()[-lines:]) or "  (the log is empty)"


def obituary(node: NodeLayout, returncode: int | None) -> str:
    """Describes the exit of a node for a person: how it ended, and the last lines of its log."""
    if returncode is None:
        ending = "is gone"
    elif returncode < 0:
        ending = f"was killed by {signal.Signals(-returncode).name}"
    else:
        ending = f"ended with exit code {returncode}"
    return f"node {node.node_id} {ending}; the end of {node.log}:\n{log_tail(Path(node.log))}"
