"""Random workers, messages and faults. The check reads the leader's keys, and knows nothing of how
workers are woken: outside faults, no worker stays idle beside a message that it could claim."""

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from functools import partial
from random import Random
from typing import Any

import pytest

from integration.simulator.clients.agent import Agent
from integration.simulator.machine.environment import WALL_START_MS
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulated import SimulatedCluster
from integration.simulator.simulation import Violation
from metastore import LeaseLost, OutcomeUnknown, Unavailable
from metastore.client.queues.async_queue import AsyncQueue
from metastore.client.queues.claimed import ClaimedMessage, Settlement
from metastore.client.queues.claims import give_back
from metastore.client.queues.queue import receiver_of
from metastore.client.queues.queue_set import QueueSet
from metastore.engines.records import KEY
from metastore.node.services.queue_waits import QueueWaits
from metastore.transport.protocol.operations import Ending, prefix_end
from metastore.transport.protocol.queue_keys import PAUSED, TAKEN, TIMED, parse_index_key

QUEUES = "abc"
IDLE_S_MAX = 0.5
RECOVERY_S = 5.0  # after the end of a fault
CHECK_S = 0.05
OUTAGE = (Unavailable, OutcomeUnknown, LeaseLost)


class Worker:
    """Holds some messages at once, and is idle while it has a free slot."""

    def __init__(self, backend: SimulatedBackend, rng: Random, limits: dict[str, int | None]):
        self._rng = rng
        self._backend = backend
        names = rng.sample(QUEUES, rng.randint(1, len(QUEUES)))
        queue = partial(AsyncQueue, backend, ttl_s=2, retry_delay_s=1)
        self._queues = [
            queue(name, limit=limits[name] if rng.random() < 0.8 else 2) for name in names
        ]
        self.running = set[ClaimedMessage]()  # only those of `prefetch`
        self.rules = [receiver_of(queue).rules for queue in self._queues]
        self.idle_since = math.inf  # since when it has had a free slot, and has taken nothing

    def give_up(self) -> None:
        give_back(self.running)
        self.running.clear()

    async def take_many(self) -> None:
        first, *others = self._queues
        while True:
            self.idle_since = min(self.idle_since, asyncio.get_running_loop().time())
            with suppress(*OUTAGE):
                timeout_s = self._rng.choice((None, None, 0.02, 1))
                for message in await first.take_many(1, timeout_s, others=others):
                    self.idle_since = math.inf
                    with suppress(*OUTAGE):
                        async with message:
                            await asyncio.sleep(self._rng.choice((0, 0.05, 1)))
                            if self._rng.random() < 0.2:
                                await self._rng.choice((message.release, message.fail))()

    async def prefetch(self) -> None:
        loop, rng, receiver = asyncio.get_running_loop(), self._rng, receiver_of(self._queues[0])
        queues = QueueSet(self._backend, self.rules, in_order=rng.random() < 0.5)
        slots, running, ended = rng.choice((1, 3, 50)), self.running, list[Settlement]()

        def end(message: ClaimedMessage) -> None:
            if message not in running:
                return
            running.remove(message)
            with suppress(LeaseLost):
                ended.append(message.end(rng.choice((Ending.DONE, Ending.DONE, Ending.RELEASE))))
            receiver.interrupt()
            self._backend.turning.turn()

        while True:
            acks, ended[:] = ended[:], ()
            try:
                if len(running) == slots:
                    queues.end_wait()
                    await asyncio.sleep(0.01)
                    continue
                self.idle_since = min(self.idle_since, loop.time())
                for message in await receiver.take_from(queues, slots - len(running), None, acks):
                    self.idle_since = math.inf
                    running.add(message)
                    loop.call_later(rng.expovariate(2), end, message)
            except OUTAGE:
                await asyncio.sleep(0.1)


class Run:
    def __init__(self, seed: int) -> None:
        self._rng = rng = Random(seed)
        settings = {
            "snapshot_entries": 50,
            "snapshot_trailing_entries": 5,
            "auto_compact_revisions": 20,
        }
        self.cluster = SimulatedCluster(rng.choice((1, 3, 3)), seed=seed, settings=settings)
        self._loop = SimulatedLoop(self.cluster.simulation)  # type: ignore[abstract]
        self._limits = {name: rng.choice((None, None, 1, 3)) for name in QUEUES}
        self._workers: dict[Worker, tuple[Agent, asyncio.Task[None]]] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._calm_at = 0.0
        self._free_since: dict[tuple[bytes, int | None], float] = {}
        self._start(self._operate(self._connect()[1]))
        for _ in range(rng.randint(1, 6)):
            self._add_worker()

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.append(self._loop.start(work))
        return self._tasks[-1]

    def _connect(self) -> tuple[Agent, SimulatedBackend]:
        machines, name = self.cluster._machines, f"process {len(self._tasks)}"
        agent = Agent(self.cluster.simulation, machines.networks.clients, machines.endpoints, name)
        return agent, SimulatedBackend(agent.turning, agent.renewer, lambda: None)

    def _add_worker(self) -> None:
        agent, backend = self._connect()
        worker = Worker(backend, self._rng, self._limits)
        work = self._rng.choice((worker.take_many, worker.prefetch))
        self._workers[worker] = agent, self._start(work())

    async def _operate(self, backend: SimulatedBackend) -> None:
        """Has long pauses, so that no later message hides a missed one."""
        rng = self._rng
        while True:
            await asyncio.sleep(rng.choice((0, 0.005, 0.1, 1.5)))
            queue = AsyncQueue(backend, rng.choice(QUEUES))
            with suppress(*OUTAGE):
                if rng.random() < 0.7:
                    delay_s = rng.choice((0, 0, 0, 0.05, 1, 4))
                    await queue.put("", delay_s=delay_s, priority=rng.randrange(3))
                else:
                    rare = (queue.pause, queue.purge, queue.retry_all_now)
                    await rng.choice((*rare, *4 * [queue.resume]))()

    def play(self, rounds: int) -> None:
        for _ in range(rounds):
            self._check_for(RECOVERY_S + 4)
            self._fail()

    def _fail(self) -> None:
        cluster, rng = self.cluster, self._rng
        if rng.random() < 0.3:  # its claims expire, but the others must notice nothing else
            agent, task = self._workers.pop(worker := rng.choice(list(self._workers)))
            agent.close()
            worker.give_up()
            task.cancel()
            self._add_worker()
            return
        node_id = rng.choice((cluster.leader() or 1, rng.choice(cluster.node_ids)))
        fail: Callable[[int], None] = rng.choice(
            (cluster.kill, cluster.stop, cluster.pause, cluster.isolate, cluster.lose_power)
        )
        fail(node_id)
        self._calm_at = cluster.now + RECOVERY_S if len(cluster.node_ids) > 1 else math.inf
        self._check_for(rng.choice((0.3, 2, RECOVERY_S + 3)))
        cluster.heal()
        if fail == cluster.pause:
            cluster.resume(node_id)
        cluster.wait_for("the node stops", lambda: fail != cluster.stop or not self._runs(node_id))
        cluster.start()
        self._calm_at = cluster.now + RECOVERY_S

    def _runs(self, node_id: int) -> bool:
        return self.cluster._node(node_id).is_running

    def _check_for(self, seconds: float) -> None:
        for _ in range(round(seconds / CHECK_S)):
            self.cluster.run_for(CHECK_S)
            now = self.cluster.now
            waited = {(one.prefix, one.limit) for worker in self._workers for one in worker.rules}
            self._free_since = {
                queue: self._free_since.get(queue, now)
                for queue in waited
                if now >= self._calm_at and self._has_message(*queue)
            }
            for worker in self._workers:
                for rules in worker.rules:
                    free_since = self._free_since.get((rules.prefix, rules.limit), math.inf)
                    if now - max(free_since, worker.idle_since) > IDLE_S_MAX:
                        raise Violation(f"at {now:.2f}, a worker ignores a message in {rules.name}")

    def _has_message(self, prefix: bytes, limit: int | None) -> bool:
        records = self.cluster._node(self.cluster.leader()).real.store._state.keys.records
        found = records.select(prefix, prefix_end(prefix), 10_000)
        keys = {record[KEY].removeprefix(prefix) for record in found}
        taken = {key.removeprefix(TAKEN) for key in keys if key.startswith(TAKEN)}
        if PAUSED in keys or len(taken) >= (limit or math.inf):
            return False
        return any(self._due(keys - taken))

    def _due(self, keys: set[bytes]) -> Iterator[bool]:
        now_ms = WALL_START_MS + self.cluster.now * 1000
        for key in keys:
            if parsed := parse_index_key(key):
                yield not key.startswith(TIMED) or parsed.due_ms <= now_ms

    def close(self) -> None:
        for worker in self._workers:
            worker.give_up()
        for task in self._tasks:
            task.cancel()
        self.cluster.run_for(0.1)


@pytest.mark.parametrize(
    "seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in (0, *range(3, 26)))]
)
def test_no_worker_stays_idle_beside_a_message(seed: int) -> None:
    with closing(Run(seed)) as run:
        run.play(4)


@pytest.mark.parametrize("method", ["on_events", "_plan"])
def test_a_missed_change_or_time_is_detected(monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    monkeypatch.setattr(QueueWaits, method, lambda *_, **__: None)
    with pytest.raises(Violation, match="ignores a message"):
        test_no_worker_stays_idle_beside_a_message(0)
