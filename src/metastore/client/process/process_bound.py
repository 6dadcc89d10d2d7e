"""Objects that belong to one process: they cannot be pickled, and are not shared across a fork.

ProcessBound is the base class of clients, leases, locks, elections, watches and futures.
"""

import os
import threading
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NoReturn, SupportsIndex

from metastore.client.errors import ClientMisused

# By process ID, because a thread of the parent may have held its lock during the fork.
_restart_locks: dict[int, threading.RLock] = {}
_inherited: list[object] = []


def check_process(process_id: int) -> None:
    """Raises ClientMisused in a process that was forked from the one with this ID."""
    if os.getpid() != process_id:
        raise ClientMisused(
            "this object was created before a fork and belongs to the parent process; get a new "
            "one from the client"
        )


def leak(*objects: object) -> None:
    """Keeps objects of the parent process in memory, so that their finalizers do not run here."""
    _inherited.extend(objects)


def is_owned(lock: threading.RLock) -> bool:
    """Returns whether the current thread holds this lock."""
    # threading.Condition relies on this method, too, so gevent and eventlet also have it.
    return bool(lock._is_owned())  # type: ignore[attr-defined]


class ForkAware(ABC):
    """An object that starts again at its first use in a forked process.

    The object compares process IDs, because some servers fork without calling the hooks of
    `os.register_at_fork`. A child that never uses the object then has no costs either.
    """

    def __init__(self) -> None:
        self._process_id = os.getpid()

    @abstractmethod
    def _restart(self) -> None:
        """Replaces the locks, threads and connections of the parent process without using them. The
        fork may have stopped other threads in the middle of any method."""

    def _follow_fork(self) -> None:
        """Calls `_restart` once in each new process. Must precede every use of the object."""
        if (process_id := os.getpid()) != self._process_id:
            with _restart_locks.setdefault(process_id, threading.RLock()):
                if process_id != self._process_id:
                    self._restart()
                    self._process_id = process_id


class AsyncOnly:
    """An object for `async with`, which explains itself in a plain `with`."""

    __slots__ = ()

    if not TYPE_CHECKING:  # hidden, so that type checkers still reject a plain `with`

        def __enter__(self) -> NoReturn:
            raise ClientMisused(
                "this object belongs to the asyncio client, so use `async with`; for synchronous "
                "code, use metastore.open or metastore.Client"
            )

        def __exit__(self, *_: object) -> None:
            """Is never called, but Python looks for it before it calls `__enter__`."""


class ProcessBound:
    """An object with connections, threads, or a leased key in the cluster."""

    __slots__ = ()

    def __reduce_ex__(self, protocol: SupportsIndex) -> NoReturn:
        name = type(self).__name__
        raise TypeError(
            f"a {name} cannot be pickled or copied because its connections belong to this "
            "process; create a new Client where you need it, and pass keys, values or results "
            "instead"
        )
