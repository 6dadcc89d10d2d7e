"""A crowd of callers in one client, most of which wait at the gate instead of in the store."""

import asyncio
import itertools
import math
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from types import FrameType
from typing import Any

import pytest

from integration.simulator.clients.agent import Agent
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulated import SimulatedCluster
from metastore import Client, MetastoreError, OperationalError, Unavailable, aio
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.jobs.once import Once
from metastore.client.leases.gate import EXTRA_PLACES_MAX, WAITERS_MAX, Gate, Place
from metastore.client.recipes.contender import TTL_S
from metastore.client.tests.aio_running import eventually
from metastore.client.tests.failing_requests import keys_of
from metastore.testing import waiting

CROWD = 5 * WAITERS_MAX


class Process:
    """Another process, whose tasks run while the test continues."""

    def __init__(self, simulated: SimulatedCluster, name: str = "other") -> None:
        nodes = simulated._machines
        self.agent = Agent(simulated.simulation, nodes.networks.clients, nodes.endpoints, name)
        self.backend = SimulatedBackend(self.agent.turning, self.agent.renewer, lambda: None)
        self.results: dict[int, Any] = {}  # by the number of the call, in the order of their ends
        self.tasks: list[asyncio.Task[None]] = []
        self._loop = SimulatedLoop(simulated.simulation)

    def start(self, call: Callable[[], Awaitable[object]], count: int = 1) -> None:
        async def record(number: int) -> None:
            try:
                self.results[number] = await call()
            except MetastoreError as error:
                self.results[number] = error

        for _ in range(count):
            self.tasks.append(self._loop.start(record(len(self.tasks))))

    def is_done(self) -> bool:
        return all(task.done() for task in self.tasks)


async def use(manager: Any) -> str:
    async with manager:
        return "used"


@pytest.fixture
def client(simulated: SimulatedCluster) -> Client:
    return simulated.client()


@pytest.fixture
def process(simulated: SimulatedCluster) -> Iterator[Process]:
    made = Process(simulated)
    yield made
    for task in made.tasks:
        task.cancel()
    simulated.run_for(0)
    made.agent.close()
    assert not made.agent.renewer.gates


@pytest.mark.parametrize("is_lock", [True, False])
def test_only_a_few_callers_wait_in_the_store_and_all_are_served_in_order(
    simulated: SimulatedCluster, client: Client, process: Process, is_lock: bool
) -> None:
    held = client.lock("api").acquire()
    assert held is not None
    assert client.rate_limit("api", 1, per_s=2).acquire()
    lock, limit = aio.Lock(process.backend, "api"), aio.RateLimit(process.backend, "api", 10, 1)
    process.start(partial(use, lock if is_lock else limit), CROWD)
    simulated.run_for(1)
    assert sum(b"other" in key for key in keys_of(client)) == WAITERS_MAX
    held.release()
    simulated.wait_for("all are served", process.is_done)
    assert list(process.results.items()) == [(number, "used") for number in range(CROWD)]


def test_a_crowd_does_not_keep_another_process_waiting(
    simulated: SimulatedCluster, client: Client, process: Process
) -> None:
    process.start(partial(use, aio.RateLimit(process.backend, "api", 1, 1)), CROWD)
    simulated.run_for(0.5)
    assert client.rate_limit("api", 1, per_s=1).acquire()
    assert len(process.results) == 1 + WAITERS_MAX


@pytest.mark.parametrize("options", [{}, {"blocking": False}, {"timeout_s": 1}])
def test_a_crowd_fills_a_semaphore_that_is_larger_than_the_gate(
    simulated: SimulatedCluster, process: Process, options: dict[str, Any]
) -> None:
    seats = aio.Semaphore(process.backend, "seats", 3 * WAITERS_MAX)
    process.start(partial(seats.acquire, **options), CROWD)
    simulated.run_for(2)
    assert sum(map(bool, process.results.values())) == 3 * WAITERS_MAX
    assert process.is_done() == bool(options)


@pytest.mark.parametrize("timeout_s", [0, 1])
def test_a_caller_that_is_held_back_keeps_its_timeout(
    simulated: SimulatedCluster, client: Client, process: Process, timeout_s: int
) -> None:
    assert client.lock("api").acquire()
    process.start(aio.Lock(process.backend, "api").acquire, CROWD)
    simulated.run_for(1)
    process.start(partial(use, aio.Lock(process.backend, "api", timeout_s=timeout_s)))
    began = simulated.now
    simulated.wait_for("it has timed out", lambda: bool(process.results))
    assert simulated.now - began == pytest.approx(timeout_s, abs=0.1)
    assert "has held it" in str(process.results[CROWD])


def test_an_overloaded_client_with_timeouts_gets_turns_beside_a_patient_one(
    simulated: SimulatedCluster, process: Process
) -> None:
    """The gate admits its oldest caller, whose time would always be too short for the queue."""
    patient = Process(simulated, "patient")
    patient.start(aio.RateLimit(patient.backend, "api", 4, 1).acquire, CROWD)
    limit = aio.RateLimit(process.backend, "api", 4, 1)
    for _ in range(160):
        process.start(partial(limit.acquire, timeout_s=6))
        simulated.run_for(0.1)
    simulated.wait_for("all have ended", lambda: process.is_done() and patient.is_done())
    patient.agent.close()
    assert sum(process.results[number] for number in range(70, 110)) >= 4


def test_late_admissions_widen_the_gate_up_to_a_limit_and_successes_narrow_it() -> None:
    gate = Gate()
    for _ in range(2 * EXTRA_PLACES_MAX):
        gate.widen()
    gate.narrow()
    for _ in range(2 * EXTRA_PLACES_MAX):
        gate.enter(Place())
    assert sum(place.is_admitted for place in gate.places) == WAITERS_MAX + EXTRA_PLACES_MAX // 2


def test_cancelled_callers_make_way_for_the_others(
    simulated: SimulatedCluster, client: Client, process: Process
) -> None:
    with client.lock("api"):
        process.start(partial(use, aio.Lock(process.backend, "api")), CROWD)
        simulated.run_for(1)
        for task in process.tasks[:-1]:
            task.cancel()
    simulated.run_for(1)
    assert process.results == {CROWD - 1: "used"}


@pytest.mark.parametrize(("has_joined", "limit_s"), [(False, TIMEOUT_S), (True, TTL_S + TIMEOUT_S)])
def test_an_outage_fails_the_whole_crowd_at_once(
    simulated: SimulatedCluster, client: Client, process: Process, has_joined: bool, limit_s: float
) -> None:
    assert client.lock("api").acquire()
    process.start(aio.Lock(process.backend, "api").acquire, 2 * CROWD)
    if has_joined:
        simulated.run_for(1)
    simulated.kill(1)
    simulated.run_for(limit_s + 3)
    assert process.is_done()
    assert all(isinstance(one, OperationalError) for one in process.results.values())


def test_callers_with_short_timeouts_do_not_fail_the_patient_ones(
    simulated: SimulatedCluster, process: Process
) -> None:
    simulated.kill(1)
    process.start(aio.Lock(process.backend, "api", timeout_s=1).acquire, WAITERS_MAX)
    process.start(partial(use, aio.Lock(process.backend, "api")), CROWD)
    simulated.run_for(2)
    simulated.start(1)
    simulated.wait_for("all have ended", process.is_done)
    assert [*process.results.values()].count("used") == CROWD


def test_an_outage_does_not_fail_a_caller_that_has_only_just_arrived(
    simulated: SimulatedCluster, process: Process
) -> None:
    lock = aio.Lock(process.backend, "api")
    simulated.kill(1)
    process.start(lock.acquire, WAITERS_MAX)
    simulated.run_for(TIMEOUT_S - 0.5)
    process.start(partial(use, lock), CROWD)
    simulated.run_for(1.5)
    simulated.start(1)
    simulated.wait_for("all have ended", process.is_done)
    assert [*process.results.values()].count("used") == CROWD


def test_an_interrupted_departure_from_the_gate_gives_up_the_lock(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Gate, "leave", interrupt)
    with pytest.raises(KeyboardInterrupt):
        client.lock("api").acquire()
    monkeypatch.undo()
    assert client.lock("api").acquire(timeout_s=TTL_S)


def is_interrupted_after_win(call: Callable[[], object], point: int) -> bool:
    """Raises KeyboardInterrupt at the start of the function number `point` after the win."""
    started: list[str] = []

    def trace(frame: FrameType, *_: object) -> None:
        if started or frame.f_code.co_qualname == "LeasedKey.hold":
            started.append(frame.f_code.co_qualname)
            if len(started) > point:
                raise KeyboardInterrupt

    sys.settrace(trace)
    try:
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(None)
    return False


@pytest.mark.parametrize(
    ("recipe", "method"), [("lock", "acquire"), ("election", "campaign"), ("election", "__enter__")]
)
def test_ctrl_c_at_the_end_of_a_wait_gives_up_what_was_won(
    simulated: SimulatedCluster, client: Client, recipe: str, method: str
) -> None:
    for point in itertools.count():
        contender = getattr(client, recipe)("api")
        if not is_interrupted_after_win(getattr(contender, method), point):
            break
        simulated.run_for(TTL_S)
        assert keys_of(client) == [], point
    assert point > 5


def test_a_holder_that_waits_for_itself_behind_a_crowd_is_warned(
    simulated: SimulatedCluster, process: Process, caplog: pytest.LogCaptureFixture
) -> None:
    lock = aio.Lock(process.backend, "api")

    async def acquire_twice() -> None:
        async with lock:
            await asyncio.sleep(1)
            await lock.acquire()

    process.start(acquire_twice)
    process.start(lock.acquire, CROWD)
    simulated.run_for(3)
    assert caplog.text.count("possible deadlock") == 1


def test_a_place_whose_departure_was_interrupted_is_removed_by_the_next_caller() -> None:
    gate, places = Gate(), [Place() for _ in range(WAITERS_MAX + 1)]
    for place in places[:-1]:
        gate.enter(place)
    places[3].has_left = True
    gate.enter(places[-1])
    assert places[-1].is_admitted


def test_a_crowd_that_calls_once_joins_the_queue_only_until_the_job_is_done(
    simulated: SimulatedCluster, client: Client, process: Process
) -> None:
    revision = client.range("any").revision
    process.start(lambda: Once(process.backend, "setup", lambda: None, TTL_S, None).ensure(), CROWD)
    simulated.wait_for("all have ended", process.is_done)
    assert sorted(process.results.values()) == [False] * (CROWD - 1) + [True]
    assert client.range("any").revision - revision <= 3 * WAITERS_MAX


def held_back_count(client: Client | aio.Client) -> int:
    with client._renewer.lock:
        gates = client._renewer.gates.values()
        return sum(not place.is_admitted for gate in gates for place in gate.places)


def test_closing_the_client_ends_the_wait_of_tasks(unused_address: str) -> None:
    async def main() -> None:
        client = aio.Client(unused_address, timeout_s=60)
        tasks = [asyncio.create_task(client.lock("api").acquire()) for _ in range(CROWD)]
        await eventually(lambda: held_back_count(client) == CROWD - WAITERS_MAX)
        await client.close()
        ends = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(end) for end in ends} == {Unavailable}

    asyncio.run(main())


def test_closing_the_client_ends_the_wait_of_threads(unused_address: str) -> None:
    client, ends = Client(unused_address, timeout_s=60), []

    def acquire() -> None:
        try:
            client.lock("api").acquire()
        except MetastoreError as error:
            ends.append(type(error))

    threads = [threading.Thread(target=acquire, daemon=True) for _ in range(CROWD)]
    for thread in threads:
        thread.start()
    waiting.eventually("most are held back", lambda: held_back_count(client) == CROWD - WAITERS_MAX)
    client.close()
    for thread in threads:
        thread.join()
    assert ends == [Unavailable] * CROWD


def test_tasks_that_were_abandoned_with_their_event_loop_do_not_keep_the_gate(
    process: Process,
) -> None:
    gate, places, loop = Gate(), [Place() for _ in range(CROWD)], asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # it would log the destruction of each task
    for place in places:
        gate.enter(place)
    waits = [process.backend.wait_for_admission(one, math.inf) for one in places[WAITERS_MAX:-1]]
    tasks = [loop.create_task(wait) for wait in waits]
    loop.run_until_complete(asyncio.wait(tasks, timeout=0))
    loop.close()
    gate.leave(places[0])
    assert places[-1].is_admitted
