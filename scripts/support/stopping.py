"""Ends a script and all processes that it has started after SIGTERM, SIGHUP or Ctrl-C.

Import this module after `environment.enter()`. The node of `metastore.open` is a daemon and no
descendant of the script, but it exits by itself a few seconds after its last client.
"""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType

import psutil

from metastore.cli.process_tree import stop_tree, tree_of, wait_for_tree
from metastore.cli.terminal.interrupts import stop_signals

CLEANUP_S = 5.0  # how long the script's own cleanup can take before its processes are stopped
STOP_S = 5.0  # the delay between SIGTERM and SIGKILL


@contextmanager
def on_signals() -> Iterator[None]:
    """Raises KeyboardInterrupt in the block at each of the three signals, so that the block stops
    its servers and deletes their files. Then stops the descendants that remain, and exits with 128
    plus the number of the signal, unless the block has caught the exception."""
    stop = _Stop()
    previous = {number: signal.signal(number, stop.on_signal) for number in stop_signals()}

    def restore() -> None:
        while previous:
            signal.signal(*previous.popitem())

    os.register_at_fork(after_in_child=restore)  # a pool ends its workers with SIGTERM
    try:
        yield
    except KeyboardInterrupt:
        raise SystemExit(128 + (stop.number or signal.SIGINT)) from None
    finally:
        stop.finish()
        restore()


class _Stop:
    """The stop that the first signal begins."""

    def __init__(self) -> None:
        self.number = 0  # the first signal
        self._foreign = set(tree_of(os.getpid()))  # also `tee`, in `script > >(tee log)`
        self._started: list[psutil.Process] = []
        self._cleanup_until = 0.0
        self._is_finishing = False
        # The cleanup can wait for a process that has not received the signal.
        self._timer = threading.Timer(CLEANUP_S, self._stop_processes)
        self._timer.daemon = True

    def on_signal(self, number: int, _frame: FrameType | None) -> None:
        # A closed terminal and `timeout` send their signal twice, which must not end the cleanup.
        if self._is_finishing or time.monotonic() < self._cleanup_until:
            return
        self._cleanup_until = time.monotonic() + CLEANUP_S
        if not self.number:
            self.number = number
            # Listed now, because a process that the cleanup kills can leave orphans.
            self._started = self._descendants()
            self._timer.start()
        raise KeyboardInterrupt

    def finish(self) -> None:
        self._is_finishing = True
        self._timer.cancel()
        if self.number == signal.SIGINT:  # Ctrl-C has also begun the cleanup of the children
            wait_for_tree(self._started, self._cleanup_until - time.monotonic(), list)
        if self.number:
            self._stop_processes()

    def _stop_processes(self) -> None:
        stop_tree(self._started, STOP_S, self._descendants)

    def _descendants(self) -> list[psutil.Process]:
        found = tree_of(os.getpid())
        return [one for one in found if one not in self._foreign and not _is_tracker(one)]


def _is_tracker(process: psutil.Process) -> bool:
    """The resource tracker of multiprocessing ignores SIGTERM. It cleans up after the other
    processes, and then exits."""
    with suppress(psutil.Error):
        return "multiprocessing.resource_tracker" in " ".join(process.cmdline())
    return False
