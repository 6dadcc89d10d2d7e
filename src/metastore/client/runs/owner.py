"""The one set of runs of a process, in which a shutdown finds what it must stop and wait for."""

import math
import os
from abc import ABC, abstractmethod

from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.runs.calls import Call

_OWNERS: dict[RunOwner, None] = {}  # of all clients; a dict keeps the order of declaration


def run_owners() -> list[RunOwner]:
    """Returns the owners of this process that have not ended."""
    return [one for one in list(_OWNERS) if one.process_id == os.getpid()]


class RunOwner(ABC):
    """A periodic job, a consumer or a call of `once`. It calls a function, and stores the results.

    Any thread can use it. `renewer` identifies the client, and `name` is for messages.
    """

    is_daemon = True  # whether its runs are in threads for which Python's exit does not wait
    # Whether a shutdown stops it after the other owners, whose runs may be waiting for its work.
    stops_last = False

    def __init__(self, renewer: LeaseRenewer, name: str) -> None:
        self.renewer = renewer
        self.name = name
        self.process_id = os.getpid()
        # True from just before claiming work until its result is stored.
        self.is_busy = False
        # While it is busy, no shutdown waits beyond the first of these times, and none without a
        # timeout of its own beyond the second.
        self.awaited_until = self.awaited_by_default_until = math.inf

    @property
    @abstractmethod
    def calls(self) -> list[Call]:
        """The calls whose end has not been handled yet."""

    @abstractmethod
    def stop(self) -> None:
        """Asks the calls to end. Does not wait."""

    def declare(self) -> None:
        _OWNERS[self] = None

    def end(self) -> None:
        self.is_busy = False
        _OWNERS.pop(self, None)

    @property
    def has_ended(self) -> bool:
        return self not in _OWNERS or self.process_id != os.getpid()

    @property
    def is_calling(self) -> bool:
        return not all(call.is_done for call in self.calls)

    @property
    def is_calling_here(self) -> bool:
        """Whether the current thread or task is inside a run, and therefore cannot wait for it."""
        return any(call.is_calling_here for call in self.calls)
