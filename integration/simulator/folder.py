"""A folder with one node, whose processes are starved while they hold locks.

The main property is: `is_held` is never true while another client may have the lock. It is also
checked for starved processes, whose first act after waking could be to read it. Unless the run
breaks the protection, no holder may lose its lock either.

See docs/internals/client.md#protected-leases.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

from integration.simulator.clients.environment import ClientEnvironment, DriverRunner
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulation import Event, Simulation, Violation
from metastore.base.system import RecordLock
from metastore.client import ops
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.errors import LeaseLost, OperationalError
from metastore.client.leases import protection
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.recipes.acquisition import AsyncAcquisition
from metastore.client.recipes.lock import AsyncLock, AsyncSemaphore
from metastore.embedded import client_machine
from metastore.embedded.messages import Ready, Start

PROCESSES = 3
LIMITS = {"lock": 1, "other lock": 1, "semaphore": 2}
POLL_S = 0.1
ROUNDS_S_MAX = 120.0  # after the faults, until each process has held each lock again
STARVE, PAUSE_ALL, RESTART = HARMLESS = ("starve", "pause all", "slow restart")
DROP, GROW, PAUSE_NODE = HARMFUL = ("drop marks", "grow", "pause node")
LONG_TTL_S = 30  # one attempt to renew such a lease outlasts GRACE_S in lease_task.py
LONG_FAULT_CHANCE = 0.15  # for each of them, because they take much simulated time


class SimulatedRecordLocks:
    """The record locks of one process. `table` has those of all processes, by their start."""

    def __init__(self, table: dict[int, RecordLock], process_id: int) -> None:
        self._table = table
        self._process_id = process_id

    def follow_path(self) -> None:
        """Does nothing, because the file is never replaced."""

    def set(self, start: int, length: int) -> bool:
        self._table.pop(start, None)
        if length:
            self._table[start] = RecordLock(start, length, self._process_id)
        return length > 0

    def find(self, start: int) -> RecordLock | None:
        return self._table.get(start)

    def starts(self) -> list[int]:
        return list(self._table)

    def drop(self) -> None:
        """Does what closing another descriptor of the file does."""
        for lock in list(self._table.values()):
            if lock.process_id == self._process_id:
                del self._table[lock.start]


class Starvable:
    """The simulation as one process sees it. Its events wait while it is starved."""

    def __init__(self, simulation: Simulation) -> None:
        self.starved_until = 0.0
        self._simulation = simulation

    def __getattr__(self, name: str) -> Any:
        return getattr(self._simulation, name)

    def after(self, delay_s: float, action: Callable[[], None], what: str) -> Event:
        def run() -> None:
            if (left_s := self.starved_until - self._simulation.now) > 0:
                self._simulation.after(left_s + 1e-9, run, what)
            elif not event.is_cancelled:
                action()

        event = self._simulation.after(delay_s, run, what)
        return event


class ImpatientFolder(protection.Folder):
    """A task runs inside an event of the simulation, where no time can pass. It therefore gets the
    answer that `is_held` and `check` give after their timeout."""

    def wait_while(self, is_in_doubt: Callable[[], bool]) -> None:
        if asyncio._get_running_loop() is None:
            super().wait_while(is_in_doubt)


class Process:
    """A process that has opened the folder."""

    def __init__(self, folder: Folder, number: int) -> None:
        self._events = Starvable(folder.simulation)
        simulation, cluster = cast(Simulation, self._events), folder.cluster
        environment = ClientEnvironment(simulation, cluster.networks.clients, f"process {number}")
        environment.lease_marks = self.marks = SimulatedRecordLocks(folder.marks, number)
        environment.now = folder.node.clock  # they share a kernel
        environment.is_loading = folder.is_loading  # type: ignore[method-assign]
        self.driver = Driver(environment, Discovery(cluster.endpoints, False))
        turning = DriverRunner(simulation, self.driver)

        def on_news() -> None:
            simulation.after(0.0, turning.turn, "client's news")

        environment.on_news = on_news
        renewer = LeaseRenewer(self.driver, environment, TIMEOUT_S)
        assert renewer.folder is not None
        renewer.folder = ImpatientFolder(*renewer.folder)
        self.backend: Any = SimulatedBackend(turning, renewer, lambda: None)
        self._loop = SimulatedLoop(simulation)  # type: ignore[abstract]
        self.tasks: list[asyncio.Task[Any]] = []

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self.tasks.append(self._loop.start(coroutine))
        return self.tasks[-1]

    def starve(self, seconds: float) -> None:
        self._events.starved_until = max(self._events.starved_until, self._events.now + seconds)

    def close(self) -> None:
        self._events.starved_until = 0.0
        for task in self.tasks:
            task.cancel()
        self.driver.close()
        self.backend.turning.watches.clear()
        self.backend.turning.turn()


class Folder:
    """The node and the processes. `play` draws all steps from the seed."""

    def __init__(self, simulation: Simulation, engine: str = "memory") -> None:
        self.simulation = simulation
        self.cluster = SimulatedNodes(simulation, size=1, engine=engine)
        self.marks: dict[int, RecordLock] = {}
        self.node = self.cluster.nodes[1]
        self.node.lease_marks = SimulatedRecordLocks(self.marks, 0)
        self._user = client_machine.ClientStateMachine(
            "the node", "", False, lambda *_: None, bool, int, Start({}, "", {})
        )
        self._report(client_machine.Event.DONE, Ready("", "", {}, {}))
        self.cluster.start()
        self.cluster.settle()
        self.processes = [Process(self, number + 1) for number in range(PROCESSES)]
        self._observer = Process(self, PROCESSES + 1)  # is never starved
        self._rng = simulation.rng("folder")
        self._ttl_s = self._rng.choice((2, 3))
        self._open: dict[str, list[AsyncAcquisition]] = defaultdict(list)
        self._tokens: dict[str, int] = defaultdict(int)  # the highest ones so far
        self._served: set[tuple[Process, str]] = set()
        self._may_lose = False

    def is_loading(self) -> bool:
        return self._user.is_loading(self.simulation.now)

    def _report(self, *outcomes: client_machine.ActionResult) -> None:
        """Tells all processes what their links to the node would."""
        for outcome in outcomes:
            self._user.handle(outcome, self.simulation.now)

    def restart_node(self, seconds: float) -> None:
        def start() -> None:
            self.node.start()
            self._report(Ready("", "", {}, {}))

        event = client_machine.Event
        self.node.kill()
        self._report(event.NO_NODE, event.DONE, event.DONE)
        for second in range(1, int(seconds)):
            self.simulation.after(second, lambda: self._report(event.PROGRESS), "the node loads")
        self.simulation.after(seconds, start, "the node has loaded")

    def restart_until_a_deadline(self) -> None:
        """The node is ready just before a lease ends, so its holder has not reconnected yet."""
        with self._keeping_a_lock(self.processes[0], LONG_TTL_S) as held:
            seconds = held._held.lease.ends_at - self.node.clock() - self._rng.uniform(0, 0.01)
            self.restart_node(seconds)
            self.simulation.run_for(seconds)

    def starve_until_a_large_delete(self) -> None:
        """A holder wakes up in doubt, while the node answers keep-alives but no reads."""
        holder, perform = self.processes[0], self._observer.backend.perform
        effects, processor = self.node.real.replication.effects, self.node._processor
        self._finish(self._observer, perform([ops.put(f"log/{n}", "") for n in range(400)]))
        with self._keeping_a_lock(holder, self._ttl_s):
            holder.starve(self._ttl_s + 1)
            self.simulation.run_for(self._ttl_s)
            effects.applying_s_per_turn, effects.slice_keys = 0.0, 1
            usual_s, processor.wake_s_max = processor.wake_s_max, self._rng.uniform(0.04, 0.08)
            self._finish(self._observer, perform([ops.delete("log/", prefix=True)], ROUNDS_S_MAX))
            processor.wake_s_max = usual_s

    @contextmanager
    def _keeping_a_lock(self, process: Process, ttl_s: int) -> Iterator[AsyncAcquisition]:
        held = self._finish(process, AsyncLock(process.backend, "kept", ttl_s=ttl_s).acquire())
        yield held
        self.simulation.run_for(1.0)
        if not held.is_held:
            raise Violation("a live process has lost its lock during a long fault")
        self._finish(process, held.release())

    def _finish(self, process: Process, coroutine: Coroutine[Any, Any, Any]) -> Any:
        task = process.start(coroutine)
        if not self.simulation.run_until(task.done, ROUNDS_S_MAX):
            raise Violation("a call on a folder has not ended")
        return task.result()

    def pause_node(self, seconds: float) -> None:
        self.node.sleep()
        self.simulation.after(seconds, self.node.wake, "the node continues")

    def grow(self) -> None:
        for node_id in {2, 3} - self.cluster.nodes.keys():
            self.cluster.join(node_id)

    def close(self) -> None:
        """Ends all tasks, which the garbage collector could not do cleanly."""
        for process in (*self.processes, self._observer):
            process.close()
        tasks = [task for process in (*self.processes, self._observer) for task in process.tasks]
        for _ in range(100):  # after a violation, the events can raise more errors
            with suppress(Violation, Exception):
                self.simulation.run_until(lambda: all(map(asyncio.Task.done, tasks)), ROUNDS_S_MAX)
                return

    # A whole run

    def play(self) -> None:
        """Raises Violation."""
        rng, simulation = self._rng, self.simulation
        harmful = [kind for kind in HARMFUL if rng.random() < 0.4]
        self._may_lose = bool(harmful)
        try:
            self._observer.start(self._observe())
            for process in self.processes:
                for name in LIMITS:
                    process.start(self._repeat(process, name))
            for long_fault in (self.restart_until_a_deadline, self.starve_until_a_large_delete):
                if rng.random() < LONG_FAULT_CHANCE:
                    long_fault()
            for _ in range(4):
                simulation.run_for(rng.uniform(0.2, 2.0))
                self._strike(rng.choice((STARVE, *HARMLESS, *harmful, *harmful)))
            self._served.clear()
            count = PROCESSES * len(LIMITS)
            if not simulation.run_until(lambda: len(self._served) == count, ROUNDS_S_MAX):
                raise Violation(f"only {len(self._served)} of {count} waiters got their lock")
        finally:
            self.close()

    def _strike(self, kind: str) -> None:
        seconds, victim = self._rng.uniform(0.3, 4) * self._ttl_s, self._rng.choice(self.processes)
        if kind in (STARVE, DROP, GROW):
            victim.starve(seconds)
        if kind == DROP:
            self.simulation.after(self._rng.uniform(0, seconds), victim.marks.drop, "marks end")
        elif kind == GROW:
            self.grow()
        elif kind == RESTART:
            self.restart_node(seconds)
        elif kind in (PAUSE_ALL, PAUSE_NODE):
            self.pause_node(seconds)
            for process in self.processes if kind == PAUSE_ALL else ():
                process.starve(seconds + self._rng.uniform(-0.2, 0.2))
        # A second fault can overlap only with a starved process.
        self.simulation.run_for(seconds * (self._rng.random() if kind == STARVE else 1) + 0.01)

    async def _repeat(self, process: Process, name: str) -> None:
        backend, limit, ttl_s = process.backend, LIMITS[name], self._ttl_s
        lock: AsyncLock = AsyncLock(backend, name, ttl_s=ttl_s)
        if limit > 1:
            lock = AsyncSemaphore(backend, name, limit, ttl_s=ttl_s)
        while True:
            await asyncio.sleep(self._rng.uniform(0.0, 1.0))
            try:
                async with lock as held:
                    self._tokens[name] = max(self._tokens[name], held.fencing_token)
                    self._open[name] = [*self._open[name][-2 * PROCESSES :], held]
                    self._check()
                    await asyncio.sleep(self._rng.uniform(0.0, 1.0))
                self._served.add((process, name))
            except LeaseLost as error:
                if not self._may_lose:
                    raise Violation(f"a live process has lost the {name}: {error}") from None
            except OperationalError:
                pass

    async def _observe(self) -> None:
        while True:
            self._check()
            await asyncio.sleep(POLL_S)

    def _check(self) -> None:
        for name, limit in LIMITS.items():
            tokens = [held.fencing_token for held in self._open[name] if held.is_held]
            if len(tokens) > limit:
                raise Violation(f"the {name} has the holders {tokens} at once")
            if limit == 1 and tokens and tokens[0] < self._tokens[name]:
                text = f"is held with the token {tokens[0]} after {self._tokens[name]}"
                raise Violation(f"the {name} {text}")
