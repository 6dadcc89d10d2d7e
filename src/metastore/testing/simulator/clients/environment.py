"""The environment of one simulated client: simulated time, random numbers and connections; no
threads.

Uses channels.py and implements Environment of metastore.client.connections.environment. Events
replace the threads of the library.
"""

import math
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.errors import ClientClosed, ClientMisused
from metastore.client.leases.background import Background
from metastore.testing.simulator.clients.channels import Network, SimulatedChannel, SimulatedPoll
from metastore.testing.simulator.clients.stepping import PAUSE_S_MIN
from metastore.testing.simulator.simulation import Event, Simulation
from metastore.transport.encryption.curve_keys import CurveClient

# The maximum offset in seconds of a client's clock at the start of the simulation.
CLOCK_S_MAX = 1000.0


class NoWaiter:
    """Replaces the condition on which a second thread would wait. A simulation has only one
    thread."""

    def wait(self, timeout: float | None = None) -> bool:
        """Raises ClientMisused."""
        raise ClientMisused(
            "a call that waits was made by an event while another one of the same client waits; "
            "in a simulation events must not wait"
        )

    def notify(self) -> None:
        """Does nothing, because no thread waits."""


class SimulatedSignal:
    """Replaces threading.Event. Simulated time passes during a wait."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._is_set = False

    def set(self) -> None:
        self._is_set = True

    def is_set(self) -> bool:
        return self._is_set

    def wait(self, timeout: float | None = None) -> bool:
        return self._simulation.run_until(self.is_set, math.inf if timeout is None else timeout)


class ClientEnvironment:
    """`name` must be unique in the simulation, because the random numbers of the client depend on
    it."""

    has_threads = False

    def __init__(self, simulation: Simulation, network: Network, name: str) -> None:
        chance = simulation.chance(f"client {name}")
        offset_s = chance.uniform(0.0, CLOCK_S_MAX)
        self.name = name
        self.simulation = simulation
        self.now: Callable[[], float] = lambda: offset_s + simulation.now
        self.randbelow: Callable[[int], int] = chance.randrange
        # Called when messages have arrived. Set by the code that drives the client with events.
        self.on_news: Callable[[], None] = lambda: None
        self._network = network

    def connect(self, endpoint: str, curve: CurveClient | None) -> SimulatedChannel:
        wire = self._network.connect(self.name, endpoint)
        return SimulatedChannel(wire, lambda: self.on_news())

    def wall_time(self) -> float:
        return self.simulation.now

    def process(self) -> tuple[str, int]:
        return self.name, 1

    def make_poll(self) -> SimulatedPoll:
        return SimulatedPoll(self.simulation)

    def thread_id(self) -> object:
        """Returns a different id at each call. Otherwise the library would reject a call from an
        event while another call waits, because both run in the same thread."""
        return object()

    def make_condition(self, lock: "threading.RLock") -> NoWaiter:
        return NoWaiter()

    def make_signal(self) -> SimulatedSignal:
        return SimulatedSignal(self.simulation)

    def run_background(self, background: Background) -> Callable[[], None]:
        runner, earlier = BackgroundRunner(self.simulation, background), self.on_news

        def on_news() -> None:
            earlier()
            if background.calls_count:
                runner.wake()

        self.on_news = on_news
        return runner.wake

    def repeat(self, act: Callable[[], bool], pause_s: float) -> None:
        def run() -> None:
            if act():
                self.repeat(act, pause_s)

        self.simulation.after(pause_s, run, "client's background")

    def end_with_process(self, lease: object) -> None:
        """Does nothing: the leases of a simulated client expire."""

    def close(self) -> None:
        """Does nothing."""

    def ask_statuses(
        self, addresses: Sequence[str], limit_s: float, security: ClientSecurity | None
    ) -> dict[str, dict[str, Any]]:
        """Raises ClientMisused, because status sockets are not simulated."""
        raise ClientMisused("status sockets are not simulated; ask the simulated nodes themselves")


class BackgroundRunner:
    """Runs the background of a client with events. On a real machine, a thread does this."""

    def __init__(self, simulation: Simulation, background: Background) -> None:
        self._simulation = simulation
        self._background = background
        self._next: Event | None = None

    def wake(self, delay_s: float = 0.0) -> None:
        if self._next is not None:
            if self._next.moment_s <= self._simulation.now + delay_s:
                return
            self._next.cancel()
        self._next = self._simulation.after(delay_s, self._run, "client's background")

    def _run(self) -> None:
        background, self._next = self._background, None
        self._pump()
        pause_s = background.run_ready()
        self._pump()
        if background.calls_count:
            pause_s = 0.0 if background.has_ready() else min(pause_s, PAUSE_S_MIN)
        if pause_s != math.inf and not background.is_stopped:
            # The clock of the client has an offset, so a very short pause could be rounded away.
            self.wake(max(pause_s, 1e-6))

    def _pump(self) -> None:
        if self._background.calls_count:
            with suppress(ClientClosed):  # this has ended the calls
                self._background.driver.pump()
