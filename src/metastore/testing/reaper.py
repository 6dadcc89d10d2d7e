"""The reaper: a helper process that removes nodes and folders when the test process exits.

It is a separate process, because a process that receives SIGKILL cannot clean up. The test process
writes its process groups and temporary folders to the reaper's standard input. When that input
closes, the reaper kills the groups, even paused ones, and removes the folders.

The reaper runs as a script and uses only the standard library. It is not tied to a thread,
because the thread that starts a node may exit before the node does.
"""

import atexit
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable
from typing import IO

# Seconds to wait for large folders. After that, the reaper continues in the background.
_CLOSE_S_MAX = 30.0
_END = "end"  # the line that has the same effect as closing the input
_COMMAND = (sys.executable, "-I", "-S", os.path.abspath(__file__))


class Reaper:
    """A thread-safe connection to the reaper process, which starts on the first registration.
    There is one per process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._registered: set[str] = set()
        self._process: subprocess.Popen[bytes] | None = None
        self._owner_pid = 0

    def register_group(self, group: int) -> None:
        """Registers a process group to kill when this process exits."""
        self._add(f"group {group}")

    def unregister_group(self, group: int) -> None:
        """Unregisters a process group that has exited, because the system may reuse its ID."""
        self._remove(f"group {group}")

    def register_folder(self, path: str) -> None:
        """Registers a folder to delete, with its contents, when this process exits."""
        self._add(f"folder {path}")

    def unregister_folder(self, path: str) -> None:
        self._remove(f"folder {path}")

    def close(self) -> None:
        """Kills the registered groups and deletes the registered folders now. Returns when this is
        done, or after 30 seconds."""
        with self._lock:
            process = self._process
            if process is None or self._owner_pid != os.getpid():
                return
            self._process = None
            self._registered.clear()
            with contextlib.suppress(OSError), _pipe_to(process):
                _write(process, [_END])  # a forked child can keep the pipe open
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_CLOSE_S_MAX)

    def _add(self, item: str) -> None:
        with self._lock:
            self._forget_after_fork()
            self._registered.add(item)
            self._send(f"+{item}")

    def _remove(self, item: str) -> None:
        with self._lock:
            self._forget_after_fork()
            if item in self._registered:
                self._registered.discard(item)
                self._send(f"-{item}")

    def _forget_after_fork(self) -> None:
        """Clears the list in a forked child. The registered groups and folders belong to the parent
        process, and so does the reaper."""
        if self._owner_pid != os.getpid():
            self._registered.clear()
            self._process = None
            self._owner_pid = os.getpid()
            atexit.register(self.close)

    def _send(self, line: str) -> None:
        if self._process is not None:
            try:
                _write(self._process, [line])
                return
            except OSError:  # the reaper was killed, so start a new one
                self._process.wait()
        self._process = subprocess.Popen(
            _COMMAND,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,  # the reaper must not keep pipes of this process open
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        _write(self._process, [f"+{item}" for item in sorted(self._registered)])


def _pipe_to(process: subprocess.Popen[bytes]) -> IO[bytes]:
    if process.stdin is None:
        raise BrokenPipeError("it has no standard input")
    return process.stdin


def _write(process: subprocess.Popen[bytes], lines: Iterable[str]) -> None:
    text = "".join(f"{line}\n" for line in lines)
    pipe = _pipe_to(process)
    pipe.write(text.encode("utf-8", "surrogateescape"))
    pipe.flush()


REAPER = Reaper()


def end_group(group: int) -> None:
    """Sends SIGKILL to all remaining processes of a group. Does nothing if the group is empty."""
    try:
        os.killpg(group, signal.SIGKILL)
    except ProcessLookupError, PermissionError:
        return  # the group has exited, or another user's processes have reused its ID


def _reap() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    registered: dict[str, None] = {}
    for line in sys.stdin.buffer:
        text = line.decode("utf-8", "surrogateescape").rstrip("\n")
        if text == _END:
            break
        if text.startswith("+"):
            registered[text[1:]] = None
        else:
            registered.pop(text[1:], None)
    parts = [item.partition(" ") for item in registered]
    for kind, _, value in parts:
        if kind == "group":
            end_group(int(value))
    for kind, _, value in parts:
        if kind == "folder":
            shutil.rmtree(value, ignore_errors=True)


if __name__ == "__main__":
    _reap()
