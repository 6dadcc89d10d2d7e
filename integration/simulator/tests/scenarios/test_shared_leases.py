"""Races between the recipes and the renewer of their shared lease, each at its exact moment."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

import pytest

from integration.simulator.clients.agent import Agent
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.network import OUTSIDE
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulation import Simulation
from metastore.client.errors import Unavailable
from metastore.client.queues.async_queue import AsyncQueue
from metastore.client.recipes.barrier import AsyncBarrier
from metastore.client.recipes.lock import AsyncLock
from metastore.client.recipes.registry import AsyncRegistry
from metastore.transport.protocol.operations import LeaseTimeToLive, Txn
from metastore.transport.protocol.schema import delete_range

TTL_S = 3


class Program:
    """One client of a cluster with one node."""

    def __init__(self) -> None:
        self.cluster = cluster = SimulatedNodes(Simulation(1), size=1)
        cluster.start()
        cluster.settle()
        self.agent = Agent(cluster.simulation, cluster.networks.clients, cluster.endpoints, "a")
        self.backend: Any = SimulatedBackend(self.agent.turning, self.agent.renewer, lambda: None)

    def run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = SimulatedLoop(self.cluster.simulation).start(coroutine)
        assert self.cluster.simulation.run_until(task.done, 60.0)
        self.agent.close()
        task.result()


@pytest.fixture
def program() -> Program:
    return Program()


def test_a_lock_is_not_held_under_a_lease_that_has_expired_and_was_granted_again(
    program: Program,
) -> None:
    backend, perform, links = program.backend, program.backend.perform, program.cluster.links
    others: list[Any] = []

    async def perform_with_a_late_reply(*arguments: Any, **options: Any) -> Any:
        results = await perform(*arguments, **options)
        links.partition([OUTSIDE], [1])
        await asyncio.sleep(2 * TTL_S)
        links.heal()
        others.append(await AsyncLock(backend, "other", ttl_s=TTL_S).acquire())
        return results

    async def main() -> None:
        calls = iter([perform_with_a_late_reply])
        backend.perform = lambda *arguments, **options: next(calls, perform)(*arguments, **options)
        async with AsyncLock(backend, "lock", ttl_s=TTL_S) as lock:
            await others[0].release()
            assert (await backend.range(lock.key, b"")).items

    program.run(main())


def test_a_barrier_does_not_count_a_party_twice_that_was_cancelled_and_waits_again(
    program: Program,
) -> None:
    async def main() -> None:
        for _ in range(2):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await AsyncBarrier(program.backend, "start", 2).wait()

    program.run(main())


def test_a_message_is_done_if_its_request_fails_while_the_renewer_lists_the_keys(
    program: Program,
) -> None:
    backend, perform = program.backend, program.backend.renewer.perform

    async def fail(*_: object) -> None:
        raise Unavailable("no node")

    async def main() -> None:
        queue = AsyncQueue(backend, "queue", ttl_s=TTL_S)
        await queue.put("message")
        message = await queue.take()
        assert message is not None

        async def perform_for_the_renewer(operations: Any, deadline: float) -> Any:
            if type(operations[0]) is LeaseTimeToLive and message.is_held:
                backend.perform = fail
                with suppress(Unavailable):
                    await message.done()
                del backend.perform
            return await perform(operations, deadline)

        backend.renewer.perform = perform_for_the_renewer
        await asyncio.sleep(TTL_S)
        assert await queue.count() == 0

    program.run(main())


def test_a_worker_returns_with_the_last_of_the_values_that_it_has_set_meanwhile(
    program: Program,
) -> None:
    backend, perform, values = program.backend, program.backend.renewer.perform, ["3", "2", "1"]

    async def main() -> None:
        registry = AsyncRegistry(backend, "registry")

        async def perform_for_the_renewer(operations: Any, *deadline: float) -> Any:
            if type(operations[0]) is Txn and values:  # each announcement
                await worker.set_value(values.pop())
            return await perform(operations, *deadline)

        async with registry.register("worker", "0", ttl_s=TTL_S) as worker:
            backend.renewer.perform = perform_for_the_renewer
            await backend.perform([delete_range(worker.key)])
            await asyncio.sleep(TTL_S)
            assert (await registry.workers())["worker"].text == "3"

    program.run(main())
