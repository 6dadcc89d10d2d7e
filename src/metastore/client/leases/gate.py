"""The gate, which keeps all but a few of a client's waiters out of the queue of a lock.

A waiter in the store's queue costs the node a key, a watch and a read of the whole queue, so that
the cost of N waiters grows with the square of N. Only the first WAITERS_MAX callers of each client
and name therefore join the queue. The others are held back in this process, in the order of their
arrival, and cost the store nothing. recipes/wait.py uses the gate.

A client that gets no turns widens its gate until it does. Under a steady overload, the oldest
caller would otherwise always be admitted just before its timeout, and only other clients would get
a turn. Each caller that is held back and then leaves the queue without a turn adds a place, up to
EXTRA_PLACES_MAX. Each turn halves these places, so a client that is served keeps a narrow gate.

The gate only delays callers, and mutual exclusion does not depend on it. A caller leaves the gate
when its wait ends, and not when it releases the lock. A semaphore can therefore have any number of
holders. The lease renewer's lock protects a gate.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice, takewhile

from metastore.client.process.callbacks import noop

WAITERS_MAX = 16
EXTRA_PLACES_MAX = 240


class PlaceState(Enum):
    HELD_BACK = auto()  # the caller waits in this process
    ADMITTED = auto()  # it may join the store's queue
    FAILED = auto()  # it must report the outage in `failure`


@dataclass(eq=False, slots=True)
class Place:
    """One caller at a gate."""

    arrived_at: float = 0.0  # on the client's clock
    wake: Callable[[], None] = noop  # ends the wait of a caller that is held back
    state: PlaceState = PlaceState.HELD_BACK
    failure: str = ""
    # The caller sets this with a plain assignment, which KeyboardInterrupt cannot prevent. If its
    # call of `leave` is interrupted, the next caller that comes or goes removes the place.
    has_left: bool = False

    @property
    def is_held_back(self) -> bool:
        return self.state is PlaceState.HELD_BACK

    @property
    def is_admitted(self) -> bool:
        return self.state is PlaceState.ADMITTED


class Gate:
    """The callers of one client that wait for one name."""

    def __init__(self) -> None:
        # Unlike a dict, an OrderedDict finds its first keys quickly after many deletions.
        self.places: OrderedDict[Place, None] = OrderedDict()
        self._extra_places = 0

    def first(self, count: int) -> list[Place]:
        return list(islice(self.places, count))

    def enter(self, place: Place) -> None:
        self.places[place] = None
        self._admit()

    def leave(self, place: Place) -> None:
        self.places.pop(place, None)
        self._admit()

    def widen(self) -> None:
        self._extra_places = min(self._extra_places + 1, EXTRA_PLACES_MAX)

    def narrow(self) -> None:
        self._extra_places //= 2

    def fail_held_back(self, failure: str, arrived_by: float) -> None:
        for place in list(takewhile(lambda one: one.arrived_at <= arrived_by, self.places)):
            if place.is_held_back:
                place.failure = failure
                _wake(place, PlaceState.FAILED)

    def _admit(self) -> None:
        """Admits the first callers. Repeats that after removing any that have left meanwhile."""
        while True:
            first = self.first(WAITERS_MAX + self._extra_places)
            for place in first:
                if place.is_held_back:
                    _wake(place, PlaceState.ADMITTED)
            if not (gone := [place for place in first if place.has_left]):
                return
            for place in gone:
                self.places.pop(place, None)


def _wake(place: Place, state: PlaceState) -> None:
    place.state = state
    try:
        place.wake()
    except RuntimeError:  # the caller's event loop was closed, so its task will never run again
        place.has_left = True
