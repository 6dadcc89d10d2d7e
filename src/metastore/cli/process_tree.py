"""Stops the command run by `metastore lock`, and its descendants, even if `metastore` was killed.

The command stays in its caller's process group so that it can use the terminal. Its descendants are
therefore found by walking the process tree.

When run as a script, this module is the *guard*. It reads a process ID from standard input, and
stops that process when the input closes. The kernel closes it however `metastore` exits.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import psutil

POLL_S = 0.02


@contextmanager
def guard(stop_s: float) -> Iterator[Callable[[], None]]:
    """Starts the guard, and yields the `preexec_fn` for the command. The command reports its id
    itself, so that it never runs unguarded. `stop_s` is the argument of `stop_tree`."""
    reader, writer = os.pipe()
    try:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, str(stop_s)],
            stdin=reader,
            stdout=subprocess.DEVNULL,
            start_new_session=True,  # the guard must survive signals sent to our process group
        )

        def report() -> None:
            os.write(writer, b"%d\n" % os.getpid())

        yield report
        # An exception skips this line, so the guard process survives and stops the command.
        process.kill()
        process.wait()
    finally:
        os.close(reader)
        os.close(writer)


def tree_of(process_id: int) -> list[psutil.Process]:
    """Returns the process and its descendants, or [] if the process has ended."""
    try:
        return _running_with_descendants([psutil.Process(process_id)])
    except psutil.NoSuchProcess:
        return []


def stop_tree(tree: list[psutil.Process], stop_s: float) -> None:
    """Sends SIGTERM to the processes and their descendants, then SIGKILL to any that are still
    running after `stop_s` seconds. Returns when all have exited or been sent SIGKILL."""
    deadline = time.monotonic() + stop_s
    tree = _running_with_descendants(tree)
    _send(tree, psutil.Process.terminate)
    while (tree := _running_with_descendants(tree)) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    _send(tree, psutil.Process.kill)


def _running_with_descendants(processes: list[psutil.Process]) -> list[psutil.Process]:
    """Returns parents before their children, so that no parent replaces a child that has ended."""
    found: dict[psutil.Process, None] = {}
    for process in processes:
        with suppress(psutil.Error):
            is_new = process not in found and process.is_running()
            if is_new and process.status() != psutil.STATUS_ZOMBIE:
                found |= dict.fromkeys([process, *process.children(recursive=True)])
    return list(found)


def _send(processes: list[psutil.Process], send: Callable[[psutil.Process], None]) -> None:
    for process in processes:
        with suppress(psutil.Error):  # the process has ended, or belongs to another user
            send(process)


def _main() -> None:
    with suppress(ValueError, psutil.NoSuchProcess):  # the command never started or has exited
        command = psutil.Process(int(sys.stdin.readline()))
        sys.stdin.read()
        stop_tree([command], float(sys.argv[1]))


if __name__ == "__main__":
    _main()
