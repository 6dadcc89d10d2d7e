"""Connects the client library to the simulated network, and lets simulated time pass while it
waits.

This is the lowest layer of clients/. Implements Channel and Poll of
metastore.client.connections.environment.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol, cast

from metastore.client.connections.environment import Channel
from metastore.testing.simulator.simulation import Simulation


class Wire(Protocol):
    """A connection of the simulated network, see client_network.ClientChannel."""

    is_broken: bool
    on_change: Callable[[], None] | None

    def send(self, frames: Sequence[bytes]) -> bool: ...
    def receive(self) -> list[list[bytes]]: ...
    def close(self) -> None: ...


class Network(Protocol):
    """Creates connections, see client_network.ClientNetwork."""

    def connect(self, client_name: str, endpoint: str) -> Wire: ...


class SimulatedChannel:
    """A channel over one connection. `on_news` is called when messages have arrived or the
    connection has broken."""

    name_failure = ""  # simulated nodes have no host names

    def __init__(self, wire: Wire, on_news: Callable[[], None]) -> None:
        self.is_reached = False
        self.refusal = ""
        self.has_news = False
        self._wire = wire
        self._on_news = on_news
        self._arrived: deque[list[bytes]] = deque()
        wire.on_change = self._on_change

    def _on_change(self) -> None:
        self.has_news = True
        self._on_news()

    def send(self, frames: Sequence[bytes]) -> bool:
        return self._wire.send(frames)

    def receive_or_none(self) -> Sequence[bytes] | None:
        if not self._arrived:
            self._arrived.extend(self._wire.receive())
        if self._arrived:
            return self._arrived.popleft()
        self.has_news = False
        return None

    def check_broken(self) -> bool:
        return self._wire.is_broken

    def close(self, linger_ms: int) -> None:
        """Closes the channel. Messages that were already sent can still arrive."""
        self._wire.on_change = None
        self._wire.close()


class SimulatedPoll:
    """Runs steps of the simulation while the client waits. The rest of the cluster continues
    meanwhile, as other processes would."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._channels: Sequence[SimulatedChannel] = ()
        self._is_woken = False

    def watch(self, channels: Sequence[Channel]) -> None:
        # The same environment creates channels and polls, so all channels have this type.
        self._channels = cast("Sequence[SimulatedChannel]", channels)

    def prepare(self) -> None:
        """Does nothing, because channels report news on their own."""

    def wait(self, timeout_s: float) -> Sequence[SimulatedChannel]:
        if timeout_s > 0 and not self._has_news():
            self._simulation.run_until(self._has_news, timeout_s)
        self._is_woken = False
        return [channel for channel in self._channels if channel.has_news]

    def _has_news(self) -> bool:
        return self._is_woken or any(channel.has_news for channel in self._channels)

    def wake(self) -> None:
        self._is_woken = True

    def close(self) -> None:
        """Does nothing, because there are no resources to release."""
