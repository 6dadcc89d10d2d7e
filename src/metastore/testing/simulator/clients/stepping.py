"""Runs the driver of a client with events, for calls that do not block.

Uses the driver of the library. On a real machine, waiting threads do this. While calls or watches
are open, the driver takes a turn when messages arrive. The driver also takes a turn at least as
often as it requests.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from metastore.client.connections.driver import Driver
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import ClientMisused
from metastore.client.watches.watch_state import WatchState
from metastore.testing.simulator.simulation import Event, Simulation

# Seconds between two turns without messages. A real driver may request more frequent turns. In a
# simulation without a leader, the useless turns of many clients would dominate the run.
PAUSE_S_MIN = 0.04


class Turning:
    """Runs one driver. Call `turn` when messages have arrived for it."""

    def __init__(self, simulation: Simulation, driver: Driver) -> None:
        self.simulation = simulation
        self.driver = driver
        # Open watches; the driver serves them until they are removed.
        self.streams: set[WatchState] = set()
        self.on_turn: Callable[[], None] = _noop  # called after each turn, to read the watches
        self._calls_count = 0  # calls that were submitted and have not ended
        self._ended: deque[tuple[Callable[[PendingRequest], None], PendingRequest]] = deque()
        self._next: Event | None = None

    def perform(self, call: PendingRequest, on_end: Callable[[PendingRequest], None]) -> None:
        """Submits a call. `on_end` is called exactly once, from a later event. Raises ClientMisused
        if the client is closed."""
        # `on_done` is called under the driver's lock. `on_end` must run without this lock.
        call.on_done = partial(self._ended.append, (on_end, call))
        self.driver.submit([call])
        self._calls_count += 1
        self.turn()

    def turn(self) -> None:
        """Lets the driver send and receive, and ends finished calls. Does nothing if the driver is
        already active."""
        with suppress(ClientMisused):  # the driver was closed, which has ended all running calls
            self.driver.pump()
        while self._ended:
            on_end, call = self._ended.popleft()
            self._calls_count -= 1
            on_end(call)
        self.on_turn()
        if self._next is None and (self._calls_count or self.streams):
            pause_s = max(PAUSE_S_MIN, self.driver.patience_s)
            self._next = self.simulation.after(pause_s, self._due, "client's turn")

    def _due(self) -> None:
        self._next = None
        self.turn()


def _noop() -> None:
    """Does nothing. Used until `on_turn` is set."""
