"""The gate, which keeps all but a few of a client's waiters out of the queue of a lock.

A waiter in the store's queue costs the node a key, a watch and a read of the whole queue, so that
the cost of N waiters grows with the square of N. Only the first WAITERS_MAX callers of each client
and name therefore join the queue. The others are held back in this process, in the order of their
arrival, and cost the store nothing.

The gate excludes nobody, so mutual exclusion does not depend on it. A caller leaves the gate when
its wait ends, and not when it releases the lock. A semaphore can therefore have any number of
holders. The lease renewer's lock protects a gate. See recipes/wait.py for its use.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice, takewhile

from metastore.client.callbacks import noop

WAITERS_MAX = 16


@dataclass(eq=False, slots=True)
class Place:
    """One caller at a gate."""

    arrived_at: float = 0.0  # on the client's clock
    wake: Callable[[], None] = noop  # ends the wait of a caller that is held back
    is_admitted: bool = False
    # The caller sets this with a plain assignment, which KeyboardInterrupt cannot prevent. If its
    # call of `leave` is interrupted, the next caller that comes or goes removes the place.
    has_left: bool = False
    failure: str = ""  # if set, the caller was woken to report this outage


class Gate:
    """The callers of one client that wait for one name."""

    def __init__(self) -> None:
        # Unlike a dict, an OrderedDict finds its first keys quickly after many deletions.
        self.places: OrderedDict[Place, None] = OrderedDict()

    def first(self, count: int) -> list[Place]:
        return list(islice(self.places, count))

    def enter(self, place: Place) -> None:
        self.places[place] = None
        self._admit()

    def leave(self, place: Place) -> None:
        self.places.pop(place, None)
        self._admit()

    def fail_held_back(self, failure: str, arrived_by: float) -> None:
        for place in list(takewhile(lambda one: one.arrived_at <= arrived_by, self.places)):
            if not place.is_admitted:
                place.failure = failure
                _wake(place)

    def _admit(self) -> None:
        while True:
            first = self.first(WAITERS_MAX)
            for place in first:
                if not place.is_admitted:
                    _wake(place)
            if not (gone := [place for place in first if place.has_left]):
                return
            for place in gone:
                self.places.pop(place, None)


def _wake(place: Place) -> None:
    place.is_admitted = True
    try:
        place.wake()
    except RuntimeError:  # the caller's event loop was closed, so its task will never run again
        place.has_left = True
