"""One node as an operating system process: startup, signals, exit and output.

The cluster classes build the command line, so this module does not interpret settings.
"""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import psutil

from metastore.cli.local.processes import LoggedProcess
from metastore.testing.reaper import REAPER, end_group

# In seconds. A process that waits for a blocked disk ends only when the system call returns.
_KILL_S_MAX = 30.0


class NodeFailed(RuntimeError):
    """Raised if a node exits unexpectedly or fails to start. The message includes its last log
    lines."""


class NodeProcess:
    """Runs one process at a time and appends its output to the file `log`."""

    def __init__(self, log: Path) -> None:
        self.log_path = log
        self._child: LoggedProcess | None = None  # the current process; None once `wait` reaps it
        self._last: LoggedProcess | None = None  # like `_child`, but kept after `wait`

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Starts the process without waiting for it. Raises RuntimeError if it is already running.

        The process gets its own session, so that Ctrl-C reaches only the test process and all of
        the node's children can be killed together.
        """
        if self.is_running:
            raise RuntimeError(f"the node is already running as process {self.pid}")
        self.end()  # a node that has exited may have left child processes
        self._child = self._last = LoggedProcess(command, self.log_path, env=environment)
        REAPER.register_group(self._child.pid)

    @property
    def pid(self) -> int:
        """The process id, or 0 if there is no process."""
        return self._child.pid if self._child is not None else 0

    @property
    def is_running(self) -> bool:
        return self._child is not None and self._child.poll() is None

    @property
    def exit_text(self) -> str:
        """How the last process exited, as a phrase to follow the node's name."""
        return self._last.state if self._last else "has not been started yet"

    def describe(self) -> str:
        """Returns the state of the last process, and the end of the log."""
        return self._last.describe() if self._last else self.exit_text

    def is_paused(self) -> bool:
        try:
            return self.is_running and psutil.Process(self.pid).status() == psutil.STATUS_STOPPED
        except psutil.NoSuchProcess:
            return False

    def signal(self, number: int) -> None:
        """Sends a signal. Does nothing if the process has exited, which it can do at any time."""
        if self._child is not None:
            self._child.send_signal(number)

    def wait(self, timeout_s: float) -> int:
        """Waits for the process to exit, kills its remaining children, and returns its exit code.

        The code is negative if a signal killed the process, and later calls return the same code.
        Raises TimeoutError after `timeout_s` seconds, or RuntimeError if no process was started.
        """
        child = self._child
        if child is not None:
            try:
                child.wait(timeout_s)
            except subprocess.TimeoutExpired:
                raise TimeoutError(
                    f"process {child.pid} is still running after {timeout_s:g} s"
                ) from None
            self._child = None
            end_group(child.pid)
            REAPER.unregister_group(child.pid)
        if self._last is None:
            raise RuntimeError("the node has not been started")
        return self._last.returncode

    def end(self) -> None:
        """Sends SIGKILL to the process and its child processes. Does nothing if no process runs."""
        if self._child is not None:
            end_group(self._child.pid)
            self.wait(_KILL_S_MAX)

    def log(self, *, of_this_start: bool = False) -> str:
        """Returns the output since the first start. With `of_this_start`, returns only the output
        since the last start."""
        try:
            with self.log_path.open("rb") as file:
                file.seek(self._last.log_start if of_this_start and self._last else 0)
                return file.read().decode(errors="replace")
        except OSError:
            return ""
