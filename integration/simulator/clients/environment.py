"""The environment of one simulated client: simulated time, random numbers and connections; no
threads.

Uses channels.py and implements Environment of metastore.client.connections.environment. Events
replace the threads of the library.
"""

import threading
from collections.abc import Callable, Sequence
from typing import Any

from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.driver import Driver
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import ClientMisused, MetastoreError
from metastore.client.recipes.lease import Lease
from metastore.simulator.clients.channels import Network, SimulatedChannel, SimulatedPoll
from metastore.simulator.clients.stepping import Turning
from metastore.simulator.simulation import Simulation
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol.envelope import ReadLevel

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


class ClientEnvironment:
    """`name` must be unique in the simulation, because the random numbers of the client depend on
    it."""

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
        self._turning: Turning | None = None

    def connect(self, endpoint: str, curve: CurveClient | None) -> SimulatedChannel:
        wire = self._network.connect(self.name, endpoint)
        return SimulatedChannel(wire, lambda: self.on_news())

    def make_poll(self) -> SimulatedPoll:
        return SimulatedPoll(self.simulation)

    def thread_id(self) -> object:
        """Returns a different id at each call. Otherwise the library would reject a call from an
        event while another call waits, because both run in the same thread."""
        return object()

    def make_condition(self, lock: threading.Lock) -> NoWaiter:
        return NoWaiter()

    def keep(self, driver: Driver, lease: Lease) -> "Keeping":
        if self._turning is None:
            self._turning = Turning(self.simulation, driver)
            self.on_news = self._turning.turn
        return Keeping(self._turning, lease)

    def repeat(self, act: Callable[[], bool], pause_s: float) -> None:
        def run() -> None:
            if act():
                self.repeat(act, pause_s)

        self.simulation.after(pause_s, run, "client's background")

    def ask_statuses(
        self, addresses: Sequence[str], limit_s: float, security: ClientSecurity | None
    ) -> dict[str, dict[str, Any]]:
        """Raises ClientMisused, because status sockets are not simulated."""
        raise ClientMisused("status sockets are not simulated; ask the simulated nodes themselves")


class Keeping:
    """Keeps a lease alive with events. On a real machine, a thread does this (Lease.renew)."""

    def __init__(self, turning: Turning, lease: Lease) -> None:
        self._turning = turning
        self._lease = lease
        self._wait(lease.pause_s)

    def _wait(self, pause_s: float) -> None:
        self._turning.simulation.after(pause_s, self._begin, "keep-alive is due")

    def _begin(self) -> None:
        attempt = self._lease.attempt_or_none()
        if attempt is None:
            self._lease.report_loss()
            return
        operation, limit_s = attempt
        deadline = self._turning.driver.now() + limit_s
        call = PendingRequest([operation], ReadLevel.LINEARIZABLE, deadline)
        try:
            self._turning.perform(call, self._end)
        except MetastoreError as error:  # the client was closed
            call.fail(error)
            self._end(call)

    def _end(self, call: PendingRequest) -> None:
        pause_s = self._lease.pause_after(lambda: call)
        if pause_s is not None:
            self._wait(pause_s)
        else:
            self._lease.report_loss()
