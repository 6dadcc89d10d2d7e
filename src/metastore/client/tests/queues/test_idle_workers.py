"""A message wakes one of many idle workers, and reaches another one if that worker fails."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from integration.simulator.clients.agent import Agent
from integration.simulator.machine.environment import WALL_START_MS
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulated import SimulatedCluster
from metastore import ops
from metastore.client.connections.watch_state import QueueWait
from metastore.client.queues.async_queue import AsyncQueue
from metastore.client.requests.namespace import WHOLE_STORE
from metastore.client.watch import Watch, open_watch
from metastore.node.services import queue_line
from metastore.node.services.queue_line import LAG_S_MAX, PATIENCE_S
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import WaitedQueue
from metastore.transport.protocol.operations import QuarantineChange

SOON_S = PATIENCE_S / 2


class Crowd:
    """Workers that take one message at a time from the queue "work", and keep it for `work_s`."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.producer: Any = cluster.client(timeout_s=30)
        self.queue = self.producer.queue("work")
        self.taken: list[tuple[int, str]] = []  # the worker's number, and the message
        self.requests_count = 0
        self.tasks: list[asyncio.Task[None]] = []
        self._loop = SimulatedLoop(cluster.simulation)  # type: ignore[abstract]

    def add(self, count: int, *, limit: int | None = None, work_s: float = 0.01) -> None:
        machines = self.cluster._machines
        for _ in range(count):
            number = len(self.tasks)
            network, name = machines.networks.clients, f"worker {number}"
            agent = Agent(self.cluster.simulation, network, machines.endpoints, name)
            backend = SimulatedBackend(agent.turning, agent.renewer, self._count_request)
            queue = AsyncQueue(backend, "work", limit=limit)
            self.tasks.append(self._loop.start(self._work(number, queue, work_s)))
            self.cluster.run_for(0.2)
        self.requests_count = 0

    def _count_request(self) -> None:
        self.requests_count += 1

    async def _work(self, number: int, queue: AsyncQueue, work_s: float) -> None:
        done: list[Any] = []
        while True:
            done = await queue.take_many(1, done=done)
            self.taken.append((number, done[0].text))
            await asyncio.sleep(work_s)

    def add_frozen(self) -> Watch:
        """Opens the wait of a worker that never claims."""
        client: Any = self.cluster.client()
        now_ms = client._renewer.environment.wall_time() * 1000
        queues = [WaitedQueue(self.queue._prefix, None)]
        wait = QueueWait(queues, 0, client._driver.now() - now_ms / 1000)
        client.get("key")  # finds the leader
        return open_watch(client._driver, wait, 10, WHOLE_STORE)

    def quarantine(self, node_id: int) -> None:
        node = self.cluster._node(node_id)
        core = self.cluster._node(self.cluster.leader()).real.core
        change = QuarantineChange(node_id, node.directory_id, True)
        core.propose(schema.encode_internal(core.term, [change]))
        quarantine = node.real.services.quarantine
        self.cluster.wait_for("it is applied", lambda: quarantine.is_quarantined)

    def waits_count(self, node_id: int) -> int:
        return self.cluster._node(node_id).real.services.watches.waits.queues_count

    def time_until_taken(self, count: int = 1) -> float:
        began_at = self.cluster.now
        self.cluster.wait_for("the messages are taken", lambda: len(self.taken) >= count, 100)
        return self.cluster.now - began_at


@pytest.fixture
def crowd() -> Iterator[Crowd]:
    with SimulatedCluster(3) as cluster:
        made = Crowd(cluster)
        yield made
        for task in made.tasks:
            task.cancel()
        cluster.run_for(0.1)


@pytest.mark.parametrize("delay_s", [0, 0.5])
@pytest.mark.parametrize("limit", [None, 3])
def test_a_message_costs_two_requests_and_the_workers_take_turns(
    crowd: Crowd, delay_s: float, limit: int | None
) -> None:
    crowd.add(12, limit=limit)
    for number in range(24):
        crowd.queue.put("", delay_s=delay_s)
        assert delay_s <= crowd.time_until_taken(number + 1) + 0.01 < delay_s + SOON_S
        crowd.cluster.run_for(0.3)
    assert [number for number, _ in crowd.taken] == 2 * list(range(12))
    assert crowd.requests_count == 2 * 24  # a claim, and an acknowledgement with a claim


@pytest.mark.parametrize(("limit", "count"), [(None, 8), (3, 3)])
def test_a_burst_wakes_a_worker_for_each_message_that_may_start(
    crowd: Crowd, limit: int | None, count: int
) -> None:
    crowd.add(12, limit=limit, work_s=60)
    crowd.producer.batch(8 * [ops.enqueue("work", "")])
    assert crowd.time_until_taken(count) < SOON_S
    crowd.cluster.run_for(1)
    assert len(crowd.taken) == crowd.requests_count == count


@pytest.mark.parametrize("delay_s", [0, 2])
@pytest.mark.parametrize(("count", "rounds"), [(1, 1), (3, 2), (31, 5)])
def test_each_frozen_worker_is_replaced_by_two_others(
    crowd: Crowd, count: int, rounds: int, delay_s: float
) -> None:
    frozen = [crowd.add_frozen() for _ in range(count)]
    crowd.add(1)
    crowd.queue.put("first", delay_s=delay_s)
    assert crowd.time_until_taken() == pytest.approx(delay_s + rounds * PATIENCE_S, abs=SOON_S)
    crowd.cluster.run_for(1)
    crowd.queue.put("a frozen worker delays only one message")
    assert (crowd.time_until_taken(2) < SOON_S, len(frozen)) == (True, count)


@pytest.mark.parametrize("is_woken", [False, True])
def test_a_worker_that_leaves_without_a_claim_passes_its_turn_on_at_once(
    crowd: Crowd, is_woken: bool
) -> None:
    leaving = crowd.add_frozen()
    crowd.add(1)
    if not is_woken:
        leaving.close()
    crowd.queue.put("")
    leaving.close()
    assert crowd.time_until_taken() < SOON_S


def test_a_worker_whose_connection_has_ended_delays_no_message(crowd: Crowd) -> None:
    dead: Any = [crowd.add_frozen() for _ in range(5)]
    crowd.add(1)
    for watch in dead:
        for connection in watch._driver._router.nodes.connections.values():
            connection.close()
    crowd.cluster.run_for(0.1)
    crowd.queue.put("")
    assert crowd.time_until_taken() < SOON_S


def test_an_expired_claim_wakes_a_worker(crowd: Crowd) -> None:
    crowd.queue.put("")
    holder = crowd.cluster.client()
    message = holder.queue("work", ttl_s=5).take()
    crowd.add(5)
    holder._driver.close()  # without a release
    assert crowd.time_until_taken() < 6
    assert (crowd.requests_count, message is not None) == (1, True)


def test_a_pause_wakes_nobody_and_its_end_wakes_one_worker_for_each_message(crowd: Crowd) -> None:
    crowd.add(6, work_s=60)
    crowd.queue.pause()
    crowd.producer.batch([ops.enqueue("work", ""), ops.enqueue("work", "", delay_s=1)])
    crowd.cluster.run_for(3)
    assert crowd.requests_count == 0
    crowd.queue.resume()
    assert (crowd.time_until_taken(2) < SOON_S, crowd.requests_count) == (True, 2)


@pytest.mark.parametrize("delay_s", [0, 1])
@pytest.mark.parametrize(
    "fail", [SimulatedCluster.kill, SimulatedCluster.isolate, SimulatedCluster.pause]
)
def test_a_message_from_before_a_failover_reaches_a_worker(
    crowd: Crowd, fail: Callable[[SimulatedCluster, int], None], delay_s: float
) -> None:
    frozen = crowd.add_frozen()
    crowd.add(6)
    crowd.queue.put("", delay_s=delay_s)
    fail(crowd.cluster, crowd.cluster.leader())
    assert crowd.time_until_taken() < 5
    frozen.close()


@pytest.mark.parametrize("is_leader", [True, False])
def test_waits_leave_a_quarantined_node_whose_data_may_lack_a_message(
    crowd: Crowd, is_leader: bool
) -> None:
    crowd.add(6)
    node_id = crowd.cluster.leader()
    if not is_leader:
        crowd.producer.admin.move_leader(node_id % 3 + 1)
    crowd.queue.put("before", delay_s=1)
    assert crowd.waits_count(node_id) == 6
    crowd.quarantine(node_id)
    assert crowd.time_until_taken() < 1 + SOON_S
    for count in range(2, 8):
        crowd.queue.put("after")
        assert crowd.time_until_taken(count) < SOON_S
        assert crowd.waits_count(node_id) == 0


def test_a_wait_for_a_revision_that_never_comes_is_woken_anyway(crowd: Crowd) -> None:
    """The store may have returned with an earlier state."""
    crowd.queue.put("")
    wait = QueueWait([WaitedQueue(crowd.queue._prefix, None)], 10**6, 0.0)
    driver, began_at = crowd.producer._driver, crowd.cluster.now
    with open_watch(driver, wait, 10, WHOLE_STORE):
        assert driver.wait(wait.has_updates, driver.now() + 10)
    assert crowd.cluster.now - began_at == pytest.approx(LAG_S_MAX, abs=SOON_S)


def test_a_jump_of_the_leaders_clock_is_noticed_by_few_claims(
    crowd: Crowd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_line, "CLOCK_CHECK_S", 2)
    crowd.add(6)
    crowd.queue.put("", delay_s=3600)
    crowd.cluster.run_for(5)
    assert crowd.requests_count <= 2 * 2
    name = "integration.simulator.machine.environment.WALL_START_MS"
    monkeypatch.setattr(name, WALL_START_MS + 3_600_000)
    assert crowd.time_until_taken() < 2
