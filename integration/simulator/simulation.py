"""Simulated time: a queue of events, and random numbers that depend only on the seed.

This is the lowest layer of the simulator. One event is one step. A run has no other source of
events or random numbers. Therefore the same seed gives the same run, event for event.
"""

import heapq
import random
from collections.abc import Callable


class Event:
    """An action that runs at a simulated moment, unless `cancel` is called before."""

    __slots__ = ("action", "is_cancelled", "moment_s", "what")

    def __init__(self, moment_s: float, action: Callable[[], None], what: str) -> None:
        self.moment_s = moment_s
        self.action = action
        self.what = what
        self.is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True


class Simulation:
    """`now` is the simulated time in seconds from 0. `seed` is a number or any text."""

    def __init__(self, seed: int | str) -> None:
        self.seed = seed
        self.now = 0.0
        self.steps = 0
        self.last = ""  # the description of the last step
        self._queue: list[tuple[float, int, Event]] = []
        self._scheduled = 0

    def rng(self, name: str) -> random.Random:
        """Returns the random numbers of the part with this name. Each part has its own stream, so
        its draws do not change the draws of other parts. Therefore a run without one fault stays
        nearly the same run."""
        return random.Random(f"{self.seed}/{name}")

    def after(self, delay_s: float, action: Callable[[], None], what: str) -> Event:
        """Schedules `action` after `delay_s` simulated seconds. Events of the same moment run in
        the order in which they were scheduled."""
        event = Event(self.now + delay_s if delay_s > 0 else self.now, action, what)
        self._scheduled += 1
        heapq.heappush(self._queue, (event.moment_s, self._scheduled, event))
        return event

    def step(self) -> bool:
        """Runs the next event. Returns False if there is none. Errors of the event are passed
        on."""
        queue = self._queue
        while queue:
            moment_s, _, event = heapq.heappop(queue)
            if event.is_cancelled:
                continue
            self.now = moment_s
            self.steps += 1
            self.last = event.what
            event.action()
            return True
        return False

    def run_until(self, is_done: Callable[[], bool], limit_s: float) -> bool:
        """Runs events until `is_done` returns True. Returns False if `limit_s` seconds pass before
        that, or if no events are left."""
        end_s = self.now + limit_s
        while not is_done():
            if not self._queue or self._queue[0][0] > end_s:
                self.now = max(self.now, end_s)
                return is_done()
            self.step()
        return True

    def run_for(self, seconds: float) -> None:
        self.run_until(lambda: False, seconds)


class Violation(BaseException):
    """Raised when the cluster breaks a rule, and ends the run. Inherits from BaseException, because
    no part of a node may catch it."""


class SimulatedProcess:
    """One process of a node. Its events wait while it is paused, and never run after its end.
    `on_error` is called with every error that they raise, including power losses."""

    def __init__(
        self, simulation: Simulation, name: str, on_error: Callable[[BaseException], None]
    ) -> None:
        self.simulation = simulation
        self.is_over = False
        self._name = name
        self._on_error = on_error
        self._is_asleep = False
        self._missed: list[tuple[Callable[[], None], str]] = []

    def after(self, delay_s: float, action: Callable[[], None], what: str) -> None:
        self.simulation.after(delay_s, lambda: self._run(action, what), f"{self._name} {what}")

    def _run(self, action: Callable[[], None], what: str) -> None:
        if self.is_over:
            return
        if self._is_asleep:
            self._missed.append((action, what))
            return
        try:
            action()
        except Exception as error:
            self._on_error(error)
        except BaseException as error:
            if not getattr(error, "is_simulated", False):
                raise  # the error belongs to the program that runs the simulation
            self._on_error(error)

    @property
    def is_asleep(self) -> bool:
        return self._is_asleep

    def sleep(self) -> None:
        self._is_asleep = True

    def wake(self) -> None:
        self._is_asleep = False
        missed, self._missed = self._missed, []
        for action, what in missed:
            self.after(0.0, action, what)

    def end(self) -> None:
        self.is_over = True
        self._missed.clear()
