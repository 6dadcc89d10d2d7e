"""Stops the command run by `metastore lock`, and its descendants, even if `metastore` was killed.

The command stays in its caller's process group so that it can use the terminal. Its descendants are
therefore found by walking the process tree. On Linux, `metastore` adopts those whose parent has
ended. An inherited descriptor, as in flock(1), would not do: many programs close it for their
children, and it does not tell which processes to stop.

When run as a script, this module is the *watchdog*. It reads a process ID from standard input, and
stops that process when the input closes. The kernel closes it however `metastore` exits.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import psutil

from metastore.base.system import reap_children, set_child_subreaper

POLL_S = 0.02
KILL_S_MAX = 1.0  # a process of another user, or one that waits for a disk, can outlast SIGKILL

type Finder = Callable[[], list[psutil.Process]]


@contextmanager
def watchdog(stop_s: float) -> Iterator[Callable[[], None]]:
    """Starts the watchdog, and yields the `preexec_fn` for the command. The command reports its id
    itself, so that it never runs unwatched. `stop_s` is the argument of `stop_tree`."""
    reader, writer = os.pipe()
    try:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, str(stop_s)],
            stdin=reader,
            stdout=subprocess.DEVNULL,
            start_new_session=True,  # the watchdog must survive signals sent to our process group
        )

        def report() -> None:
            os.write(writer, b"%d\n" % os.getpid())

        yield report
        # An exception skips this line, so the watchdog process survives and stops the command.
        process.kill()
        process.wait()
    finally:
        os.close(reader)
        os.close(writer)


class Orphans:
    """Adopts the command's descendants whose parent ends, if the system allows it. Enter this
    before the command starts."""

    def __enter__(self) -> Orphans:
        self._foreign = set(tree_of(os.getpid()))  # as after `helper & exec metastore lock ...`
        self._old_handler = signal.getsignal(signal.SIGCHLD)
        self._adopts = set_child_subreaper(True)
        return self

    def __exit__(self, *_: object) -> None:
        set_child_subreaper(False)
        signal.signal(signal.SIGCHLD, self._old_handler)

    def start_reaping(self, command_id: int) -> None:
        """Reaps orphans at once, as init would. Leaves the command's exit code to Popen."""
        if self._adopts:
            signal.signal(signal.SIGCHLD, lambda *_: reap_children(command_id))
            reap_children(command_id)

    def workers(self) -> list[psutil.Process]:
        """Returns the adopted processes, except for daemons, which have a session of their own."""
        found = []
        for child in psutil.Process().children():
            with suppress(OSError):  # the process has ended
                if child not in self._foreign and os.getsid(child.pid) == os.getsid(0):
                    found.append(child)
        return found


def tree_of(process_id: int) -> list[psutil.Process]:
    """Returns the process and its descendants, or [] if the process has ended."""
    try:
        return _running_with_descendants([psutil.Process(process_id)])
    except psutil.NoSuchProcess:
        return []


def stop_tree(tree: list[psutil.Process], stop_s: float, orphans: Finder = list) -> None:
    """Sends SIGTERM to the processes and their descendants, then SIGKILL to any that are still
    running after `stop_s` seconds. Returns when all have exited, or KILL_S_MAX seconds later."""
    deadline = time.monotonic() + stop_s
    tree = _running_with_descendants(tree + orphans())
    _send(tree, psutil.Process.terminate)
    tree = wait_for_tree(tree, deadline - time.monotonic(), orphans)
    # One round is not enough, because a process can fork between its listing and its SIGKILL.
    deadline = time.monotonic() + KILL_S_MAX
    while tree:
        _send(tree, psutil.Process.kill)
        if time.monotonic() >= deadline:
            return
        tree = wait_for_tree(tree, POLL_S, orphans)


def wait_for_tree(
    tree: list[psutil.Process], timeout_s: float, orphans: Finder
) -> list[psutil.Process]:
    """Waits for the processes, the orphans and their descendants. Returns those that still run."""
    deadline = time.monotonic() + timeout_s
    while True:
        # The orphans come last, because a process can leave new ones until it has ended.
        tree = _running_with_descendants(tree)
        tree += _running_with_descendants([one for one in orphans() if one not in tree])
        if not tree or time.monotonic() >= deadline:
            return tree
        time.sleep(POLL_S)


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
