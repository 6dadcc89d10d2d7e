"""The environment of one simulated client: its clock, random numbers and connections.

Events replace the threads of the library. While a blocking call waits, the simulation continues.
Therefore events must not make such calls. They use DriverRunner, which never waits.
"""

import math
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, cast

from integration.simulator.machine.environment import WALL_START_MS
from integration.simulator.network import ClientChannel
from integration.simulator.simulation import Event, Simulation
from metastore import Client
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.driver import Driver
from metastore.client.connections.environment import Channel, Sleep
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.watch_state import WatchState
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.errors import ClientClosed, ClientMisused
from metastore.client.leases.background import Background
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.lease_marks import RecordLocksInterface

# Seconds between two turns without messages. A real driver may request more frequent turns. In a
# simulation without a leader, the useless turns of many clients would dominate the run.
PAUSE_S_MIN = 0.04


class DriverRunner:
    """Runs one driver. Call `turn` when messages have arrived for it."""

    def __init__(self, simulation: Simulation, driver: Driver) -> None:
        self.simulation = simulation
        self.driver = driver
        # Open watches; the driver serves them until they are removed.
        self.watches: set[WatchState] = set()
        self.on_turn: Callable[[], None] = _noop  # called after each turn, to read the watches
        self._requests_count = 0  # requests that were submitted and have not ended
        self._ended: deque[tuple[Callable[[PendingRequest], None], PendingRequest]] = deque()
        self._next: Event | None = None

    def perform(self, request: PendingRequest, on_end: Callable[[PendingRequest], None]) -> None:
        """Submits a request. `on_end` is called exactly once, from a later event. Raises
        ClientMisused if the client is closed."""
        # `on_done` is called under the driver's lock. `on_end` must run without this lock.
        request.on_done = partial(self._ended.append, (on_end, request))
        self.driver.submit([request])
        self._requests_count += 1
        self.turn()

    def turn(self) -> None:
        """Lets the driver send and receive, and ends finished requests. Does nothing if the driver
        is already active."""
        with suppress(ClientMisused):  # the driver was closed, which has ended all running requests
            self.driver.pump()
        while self._ended:
            on_end, request = self._ended.popleft()
            self._requests_count -= 1
            on_end(request)
        self.on_turn()
        if self._next is None and (self._requests_count or self.watches):
            pause_s = max(PAUSE_S_MIN, self.driver.poll_timeout_s)
            self._next = self.simulation.after(pause_s, self._due, "client's turn")

    def _due(self) -> None:
        self._next = None
        self.turn()


def _noop() -> None:
    """Does nothing. Used until `on_turn` is set."""


class Network(Protocol):
    """Creates connections, see network.ClientNetwork."""

    def connect(self, client_name: str, endpoint: str) -> ClientChannel: ...


class SimulatedChannel:
    """A channel over one connection. `on_news` is called when messages have arrived or the
    connection has broken."""

    name_failure = ""  # simulated nodes have no host names

    def __init__(self, wire: ClientChannel, on_news: Callable[[], None]) -> None:
        self.is_reached = self.has_partial_frame = False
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

    def is_waking(self) -> bool:
        return False

    def close(self) -> None:
        """Does nothing, because there are no resources to release."""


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
    lease_marks: RecordLocksInterface | None = None  # set for the user of a folder

    def __init__(self, simulation: Simulation, network: Network, name: str) -> None:
        rng = simulation.rng(f"client {name}")
        offset_s = rng.uniform(0.0, CLOCK_S_MAX)
        self.name = name
        self.simulation = simulation
        self.now: Callable[[], float] = lambda: offset_s + simulation.now
        self.randbelow: Callable[[int], int] = rng.randrange
        # Called when messages have arrived. Set by the code that drives the client with events.
        self.on_news: Callable[[], None] = lambda: None
        self._network = network

    def connect(self, endpoint: str, curve: CurveClient | None) -> SimulatedChannel:
        wire = self._network.connect(self.name, endpoint)
        return SimulatedChannel(wire, lambda: self.on_news())

    def wall_time(self) -> float:
        return WALL_START_MS / 1000 + self.simulation.now

    def store_time(self) -> float:
        return self.wall_time()

    def process(self) -> tuple[str, int]:
        return self.name, 1

    def local_failure(self) -> str:
        return ""

    def local_refusal(self) -> str:
        return ""

    def is_loading(self) -> bool:
        return False

    def make_poll(self) -> SimulatedPoll:
        return SimulatedPoll(self.simulation)

    def thread_id(self) -> object:
        """Returns a different id at each call. Otherwise the library would reject a call from an
        event while another call waits, because both run in the same thread."""
        return object()

    def make_condition(self, lock: threading.RLock) -> NoWaiter:
        return NoWaiter()

    def make_signal(self) -> SimulatedSignal:
        return SimulatedSignal(self.simulation)

    def run_background(self, background: Background) -> Callable[[], None]:
        runner, earlier = BackgroundRunner(self.simulation, background), self.on_news

        def on_news() -> None:
            earlier()
            if background.requests_count:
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

    async def ask_raft_status(
        self, address: str, limit_s: float, security: ClientSecurity | None, sleep: Sleep
    ) -> dict[str, Any]:
        return self.ask_statuses([address], limit_s, security)[address]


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
        if background.requests_count:
            pause_s = 0.0 if background.has_ready() else min(pause_s, PAUSE_S_MIN)
        if pause_s != math.inf and not background.is_stopped:
            # The clock of the client has an offset, so a very short pause could be rounded away.
            self.wake(max(pause_s, 1e-6))

    def _pump(self) -> None:
        if self._background.requests_count:
            with suppress(ClientClosed):  # this has ended the requests
                self._background.driver.pump()


def simulated_client(
    simulation: Simulation,
    network: Network,
    endpoints: str | Sequence[str],
    name: str,
    *,
    timeout_s: float = TIMEOUT_S,
    is_pinned: bool = False,
    use_sessions: bool = True,
) -> Client:
    """Returns a client. `network` is `networks.clients` of a cluster. `name` must be unique in the
    simulation. `endpoints` are client sockets, as everywhere in the simulator. The other arguments
    and the errors are those of Client."""
    sockets = [endpoints] if isinstance(endpoints, str) else endpoints
    return Client(
        [address_for_client(socket) for socket in sockets],
        timeout_s=timeout_s,
        is_pinned=is_pinned,
        use_sessions=use_sessions,
        environment=ClientEnvironment(simulation, network, name),
    )
