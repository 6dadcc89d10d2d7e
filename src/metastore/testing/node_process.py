"""One node as an operating system process: its start, its signals, its end and its output.

This module is between the guardian and the clusters. The clusters build the command; this module
does not interpret settings.
"""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import psutil

from metastore.base.private_files import opener
from metastore.testing.guardian import GUARDIAN, end_group

LAST_LINES = 8
_TAIL_BYTES = 16 * 1024
# In seconds. A process that waits for a blocked disk ends only when the system call returns.
_KILL_S_MAX = 30.0


class NodeFailed(RuntimeError):
    """Raised if a node has ended unexpectedly or did not start. The message contains its last log
    lines."""


class NodeProcess:
    """Runs one process at a time and appends its output to the file `log`."""

    def __init__(self, log: Path) -> None:
        self.log_path = log
        self._child: subprocess.Popen[bytes] | None = None
        self._log_start = 0  # where the output of the current process begins in the file
        self._code: int | None = None  # the exit code of the last process that has ended

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Starts the process and does not wait. The process gets its own session: Ctrl-C reaches
        only the test process, and all child processes can be killed together. Raises RuntimeError
        if a process already runs."""
        if self.is_running:
            raise RuntimeError(f"it runs already, as process {self.pid}")
        self.end()  # a node that has exited may have left child processes
        with open(self.log_path, "ab", opener=opener) as log:
            self._log_start = log.tell()
            self._child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=environment,
                start_new_session=True,
            )
        GUARDIAN.take_group(self._child.pid)

    @property
    def pid(self) -> int:
        """The process id, or 0 if there is no process."""
        return self._child.pid if self._child is not None else 0

    @property
    def is_running(self) -> bool:
        return self._child is not None and self._child.poll() is None

    @property
    def exit_text(self) -> str:
        """How the last process ended, as text that follows the name of the node."""
        code = self._child.poll() if self._child is not None else self._code
        if code is None:
            return "was not started yet"
        if code < 0:
            return f"was ended by signal {-code} ({signal.strsignal(-code)})"
        return f"ended with exit code {code}"

    def is_paused(self) -> bool:
        try:
            return self.is_running and psutil.Process(self.pid).status() == psutil.STATUS_STOPPED
        except psutil.NoSuchProcess:
            return False

    def signal(self, number: int) -> None:
        """Sends a signal. Raises RuntimeError if the process does not run."""
        if self._child is None or self._child.poll() is not None:
            raise RuntimeError("it does not run")
        self._child.send_signal(number)

    def wait(self, limit_s: float) -> int:
        """Waits for the end of the process and returns its exit code. The code is negative if a
        signal ended the process. Later calls return the same code. Kills all remaining child
        processes. Raises TimeoutError after `limit_s` seconds, and RuntimeError if no process was
        started."""
        child = self._child
        if child is not None:
            try:
                self._code = child.wait(limit_s)
            except subprocess.TimeoutExpired:
                raise TimeoutError(f"process {child.pid} is there after {limit_s:g} s") from None
            self._child = None
            end_group(child.pid)
            GUARDIAN.drop_group(child.pid)
        if self._code is None:
            raise RuntimeError("it was not started")
        return self._code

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
                file.seek(self._log_start if of_this_start else 0)
                return file.read().decode(errors="replace")
        except OSError:
            return ""

    def last_lines(self, count: int = LAST_LINES) -> Sequence[str]:
        try:
            with self.log_path.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
                text = file.read().decode(errors="replace")
        except OSError:
            return ()
        return text.splitlines()[-count:]
