"""Starts the process of a folder's node, which then runs launcher.py.

This is the only module that starts a node, and it always uses the current interpreter.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, cast

from metastore.base import file_locks
from metastore.client.errors import NodeStopped
from metastore.embedded import files, messages, permissions
from metastore.embedded.messages import Failed, Launch, Outdated, Start
from metastore.embedded.progress import Observer

START_LOCK_S_MAX = 2.0  # the maximum time to wait for another process to finish starting a node
POLL_INTERVAL_S = 0.005  # how often a waiting process retries the start lock
# The launcher itself waits for a node, and reports a more precise error. It gets this much extra
# time, which covers the start of its interpreter on a busy machine.
LAUNCHER_GRACE_S = 30.0
LAUNCHER = "metastore.embedded.launcher"
# PYTHONPATH could not carry a directory with a colon in its name.
_LAUNCH = (
    "import json, os, sys; "
    f"sys.path[:] = json.loads(os.environ[{messages.LAUNCH_VARIABLE!r}])['import_path']; "
    f"from {LAUNCHER} import main; main()"
)
# The variables that root passes to the node of another user, who can read them.
_PASSED_VARIABLES = ("PATH", "LANG", "LC_", "TZ", "PYTHON", "LD_LIBRARY_PATH")
FORK_LOCK_S_MAX = 5.0  # how long a fork and the spawning of a node wait for each other

# Makes forks wait while `Popen` has the write ends of its pipes. A child that inherited them would
# block the start for as long as it lives. Reentrant, because gevent's `Popen` itself forks.
_NO_FORKS = threading.RLock()
# A server that forks without Python's hooks can leave the lock to a thread that its child lacks.
_delay_forks = partial(_NO_FORKS.acquire, timeout=FORK_LOCK_S_MAX)


def _allow_forks() -> None:
    # The wait may have timed out. uWSGI's `py-call-osafterfork` also runs only the child's hooks.
    with suppress(RuntimeError):
        _NO_FORKS.release()


# The parent's hooks are not Python functions, in which the error of a signal handler would be lost.
os.register_at_fork(
    before=_delay_forks, after_in_parent=_NO_FORKS.release, after_in_child=_allow_forks
)


@contextmanager
def start_lock(folder: Path) -> Iterator[bool]:
    """Waits while another process starts a node, and yields whether one has just finished. This
    only saves work: of several nodes, the lock of the folder would let one run."""
    has_waited, deadline = False, time.monotonic() + START_LOCK_S_MAX
    with ExitStack() as stack:
        try:
            descriptor = os.open(folder / files.LOG, os.O_RDONLY | permissions.UNTRUSTED_FLAGS)
            stack.callback(os.close, descriptor)
            while not file_locks.try_lock(descriptor) and time.monotonic() < deadline:
                has_waited = True
                time.sleep(POLL_INTERVAL_S)
            stack.callback(file_locks.unlock, descriptor)
        except OSError as error:  # the log does not exist yet, or the file system has no locks
            if error.errno is None:  # an error without errno was raised by a signal handler
                raise
        yield has_waited and time.monotonic() < deadline


class Launcher:
    """Starts nodes with this process's interpreter and `sys.path`; see launcher.py."""

    def __init__(self, folder: Path, wait_s: float) -> None:
        self.folder = folder
        self.wait_s = wait_s  # how long to wait for a node's reply
        self._owner: int | None = None  # the user ID of the folder's owner at the last check
        self._python = _python()
        self._import_path = [os.path.abspath(one) for one in sys.path if isinstance(one, str)]

    def check_folder(self) -> int:
        """Returns the folder's owner. Raises UnsafeFolder or another OSError if the path now leads
        to another user's store, which must not receive the settings of the previous store."""
        self._owner = permissions.check_same(self.folder, self._owner)
        return self._owner

    def run(self, start: Start, replaces: Outdated | None = None) -> Failed | None:
        """Returns None once a node is listening, or else the failure. Raises NodeStopped,
        LaterRelease or OSError, which is a TimeoutError if the launcher hangs."""
        self._check_python()
        owner = self.check_folder()
        user = permissions.node_user(self.folder)
        launch = Launch(start, replaces, self.wait_s, owner, self._import_path)
        try:
            _delay_forks()
            process = subprocess.Popen(
                [self._python, "-P", "-c", _LAUNCH, LAUNCHER, str(self.folder)],
                env=self._variables(launch, is_for_other_user=bool(user)),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                # Shield the node from Ctrl-C, because the exiting application may still need it.
                start_new_session=True,
                **user,
            )
        finally:
            _allow_forks()
        try:
            last_line = self._wait_for_exit(process).strip().rpartition(b"\n")[2]
        except BaseException:
            # The start continues, so that the next `open` finds a node. A thread reaps the process.
            with suppress(RuntimeError):
                threading.Thread(target=_reap, args=(process,), daemon=True).start()
            raise
        try:
            if isinstance(failure := messages.decode_or_none(last_line), Failed):
                return failure
        except messages.LaterRelease:  # MetaStore was upgraded while this process was running
            raise
        except ValueError:
            pass
        # The exit code is lost in a program that ignores or handles SIGCHLD.
        if process.returncode or (last_line and not (self.folder / files.SOCKET).exists()):
            ending = f"{self._python} exited with code {process.returncode}"
            reason = last_line.decode(errors="replace") or ending
            raise NodeStopped(f"the node for {self.folder} cannot start: {reason}")
        return None

    def _wait_for_exit(self, process: subprocess.Popen[bytes]) -> bytes:
        """Returns the launcher's stderr. Raises TimeoutError."""
        observer = Observer(self.folder, self.wait_s + LAUNCHER_GRACE_S)
        stderr = cast(IO[bytes], process.stderr)
        output = b"".join(observer.chunks_of(stderr.fileno()))
        _reap(process)
        return output

    def _check_python(self) -> None:
        if not self._python:
            raise NodeStopped(
                "a frozen application (PyInstaller, cx_Freeze) has no Python interpreter to "
                f"start the node for {self.folder}; run `metastore serve` separately and set "
                "METASTORE_URL"
            )
        if not os.path.exists(self._python):
            raise NodeStopped(
                f"cannot start the node, because {self._python} no longer exists; restart the "
                "application"
            )

    def _variables(self, launch: Launch, *, is_for_other_user: bool) -> dict[str, str]:
        """Returns the environment of the node. Its search paths are absolute, because the node
        works inside the folder, and must not load code from there."""
        variables = {
            name: value
            for name, value in os.environ.items()
            if not is_for_other_user or name.startswith(_PASSED_VARIABLES)
        }
        # For the etcd gateway, which the node starts.
        variables["PYTHONPATH"] = ":".join(one for one in self._import_path if ":" not in one)
        variables["PYTHONSAFEPATH"] = "1"
        if libraries := variables.get("LD_LIBRARY_PATH"):
            variables["LD_LIBRARY_PATH"] = ":".join(filter(os.path.isabs, libraries.split(":")))
        variables[messages.LAUNCH_VARIABLE] = messages.encode(launch).decode()
        return variables


def _reap(process: subprocess.Popen[bytes]) -> None:
    with process:
        process.wait()


def _python() -> str:
    """Returns the interpreter. In a server that embeds Python, `sys.executable` is the server."""
    if getattr(sys, "frozen", False):
        return ""
    if Path(sys.executable or "").name.lower().startswith(("python", "pypy")):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", "python3")
