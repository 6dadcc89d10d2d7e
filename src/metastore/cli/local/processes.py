"""Starts, identifies and stops node processes. The testing kit starts its nodes in the same way.

A process id from cluster.json is used only if the process has the command line of that node. After
a reboot or a long time, another process may have the same id.
"""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from metastore.base.private_files import opener
from metastore.cli.local.layout import ClusterLayout, NodeLayout
from metastore.node.command_line import MODULE, node_command

STOP_SECONDS = 10.0  # delay between SIGTERM and SIGKILL; a gateway and its node can take 4 s each
_POLL_SECONDS = 0.05
_LOG_LINES_SHOWN = 15
_LOG_TAIL_BYTES = 64 * 1024


class LoggedProcess(subprocess.Popen[bytes]):
    """A process whose output is appended to a file. `options` are passed to Popen.

    It has its own session, so Ctrl-C reaches only the parent, which stops its nodes in order. A
    detached node keeps running when the terminal is closed.
    """

    def __init__(self, command: Sequence[str], log_path: Path, **options: Any) -> None:
        self.log_path = log_path
        with open(log_path, "ab", opener=opener) as log:
            self.log_start = log.tell()
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            options = {**streams, "start_new_session": True, **options}
            super().__init__(command, **options)

    @property
    def state(self) -> str:
        """Whether the process is running or how it exited, as a phrase to follow its name."""
        code = self.poll()
        if code is None:
            return f"is running as process {self.pid}"
        if code < 0:
            return f"was killed by signal {-code} ({signal.strsignal(-code)})"
        return f"exited with code {code}"

    def describe(self) -> str:
        """Returns the state and the last lines of the log."""
        try:
            with self.log_path.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
                lines = file.read().decode(errors="replace").splitlines()[-_LOG_LINES_SHOWN:]
        except OSError as error:
            lines = [f"(no log: {error})"]
        return "\n    ".join([f"{self.state}; last lines of {self.log_path}:", *lines])


def command(layout: ClusterLayout, node: NodeLayout) -> list[str]:
    settings = {
        "node_id": node.node_id,
        "cluster_id": layout.cluster_id,
        "data_dir": node.data_dir,
        "engine": layout.engine,
        "members": ",".join(f"{member.node_id}={member.address}" for member in layout.nodes),
    }
    if node.etcd:
        settings |= {"etcd": node.etcd, "etcd_advertise": node.etcd}
    if layout.secret_file:
        settings["secret_file"] = layout.secret_file
    return node_command(settings)


def start(layout: ClusterLayout, node: NodeLayout, extra: Sequence[str] = ()) -> LoggedProcess:
    # These variables are only for the scripts. Those that are settings do reach the node.
    variables = {k: v for k, v in os.environ.items() if not k.startswith("METASTORE_PYTHON")}
    variables.pop("METASTORE_SECRET_FILE", None)  # it can belong to another cluster
    return LoggedProcess([*command(layout, node), *extra], Path(node.log), env=variables)


def is_running(node: NodeLayout) -> bool:
    line = _command_line(node.pid) if node.pid > 0 else ()
    return MODULE in line and node.data_dir in line


def _command_line(pid: int) -> Sequence[str]:
    """Returns nothing for a process that has exited, even if it remains as a zombie."""
    try:
        process = psutil.Process(pid)
        process.send_signal(0)  # fails if another user's process has reused the PID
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
    _signal(left, signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS
    while left and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
        left = [node for node in left if running(node)]
    _signal(left, signal.SIGKILL)
    return [node.node_id for node in left]


def _signal(nodes: Sequence[NodeLayout], number: signal.Signals) -> None:
    for node in nodes:
        with suppress(ProcessLookupError):  # the process may have just exited
            os.kill(node.pid, number)
