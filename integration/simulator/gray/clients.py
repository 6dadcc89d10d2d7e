"""The real clients of a gray run: a steady writer that holds a lock, and a rival for the lock."""

import asyncio
import math
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any

from integration.histories.availability import Write
from integration.simulator.clients.environment import ClientEnvironment, DriverRunner
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulation import Simulation, Violation
from metastore.client import ops
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.errors import LeaseLost, OperationalError
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.recipes.acquisition import AsyncAcquisition
from metastore.client.recipes.lock import AsyncLock

VALUE_BYTES = 3_000  # more than one packet
ATTEMPT_S = 60.0
TTL_S = 10
PAUSE_S = 0.5


def connect(cluster: SimulatedNodes, name: str) -> SimulatedBackend:
    simulation = cluster.simulation
    environment = ClientEnvironment(simulation, cluster.networks.clients, name)
    driver = Driver(environment, Discovery(cluster.endpoints, False))
    runner = DriverRunner(simulation, driver)

    def on_news() -> None:
        simulation.after(0.0, runner.turn, "client's news")

    environment.on_news = on_news
    return SimulatedBackend(runner, LeaseRenewer(driver, environment, TIMEOUT_S), lambda: None)


def key_of(number: int) -> bytes:
    return b"write/%d" % number


class Clients:
    """`writes` has all writes by their number, and `losses` the times at which the writer has lost
    its lock."""

    def __init__(self, simulation: Simulation, backends: Sequence[SimulatedBackend]) -> None:
        self.writes: list[Write] = []
        self.losses: list[float] = []
        self._simulation = simulation
        self._writer, self._rival = self._backends = backends
        self._loop = SimulatedLoop(simulation)  # type: ignore[abstract]
        self._tasks: list[asyncio.Task[None]] = []
        self._held: AsyncAcquisition | None = None

    def start(self, write_every_s: float) -> None:
        self._start(self._keep_writing(write_every_s))
        self._start(self._keep_lock())
        self._start(self._contend())

    def write(self, size_bytes: int = VALUE_BYTES) -> Write:
        self.writes.append(Write(self._simulation.now))
        self._start(self._write(len(self.writes) - 1, bytes(size_bytes)))
        return self.writes[-1]

    def acknowledged_keys(self) -> set[bytes]:
        return {key_of(n) for n, write in enumerate(self.writes) if write.acknowledged_s < math.inf}

    def close(self) -> None:
        """Ends all tasks, which the garbage collector could not do cleanly."""
        for backend in self._backends:
            backend.turning.driver.close()
            backend.turning.watches.clear()
        while running := [task for task in self._tasks if not task.done()]:
            for task in running:
                task.cancel()
            with suppress(Violation, Exception):  # after a violation, events can raise more errors
                for backend in self._backends:
                    backend.turning.turn()
            with suppress(Violation, Exception):
                self._simulation.run_for(0.01)

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(self._loop.start(coroutine))

    async def _keep_writing(self, every_s: float) -> None:
        while True:
            self.write()
            await asyncio.sleep(every_s)

    async def _write(self, number: int, value: bytes) -> None:
        while True:
            with suppress(OperationalError):
                await self._writer.perform([ops.put(key_of(number), value)], ATTEMPT_S)
                self.writes[number].acknowledged_s = self._simulation.now
                return
            await asyncio.sleep(PAUSE_S)

    async def _keep_lock(self) -> None:
        while True:
            lost = asyncio.Event()
            lock = AsyncLock(self._writer, "lock", ttl_s=TTL_S, on_lost=lost.set)
            with suppress(LeaseLost, OperationalError):
                async with lock as self._held:
                    await lost.wait()
                    self.losses.append(self._simulation.now)
            await asyncio.sleep(PAUSE_S)

    async def _contend(self) -> None:
        lock = AsyncLock(self._rival, "lock", ttl_s=TTL_S)
        while True:
            await asyncio.sleep(PAUSE_S)
            with suppress(LeaseLost, OperationalError):
                async with lock as held:
                    if held.is_held and self._held is not None and self._held.is_held:
                        raise Violation("the lock has two holders")
