"""Rate limits in simulated time: the interval, the queue of waiters, and the leader's clock."""

import asyncio
import math
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

from integration.simulator.clients.agent import Agent
from integration.simulator.machine import environment
from integration.simulator.recipes.backend import SimulatedBackend, SimulatedLoop
from integration.simulator.simulated import SimulatedCluster
from metastore import Client, InvalidRequest, RequestRefused, aio, ops
from metastore.client.activity.locks import read_locks
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.waiter import FIRST_READ_KEYS, Waiter
from metastore.client.tests.failing_requests import keys_of
from metastore.transport.protocol.operations import Hit, Range

HOUR_S = 3600
DELAY_S = 0.1  # enough for the requests of one call


@pytest.fixture
def client(simulated: SimulatedCluster) -> Client:
    return simulated.client()


class Process:
    """Another process, whose tasks wait for permits while the test continues."""

    def __init__(self, simulated: SimulatedCluster, interval_s: float) -> None:
        nodes = simulated._machines
        self.agent = Agent(simulated.simulation, nodes.networks.clients, nodes.endpoints, "other")
        self.permits: list[float] = []  # the times, in the order of the calls; 0 without a permit
        self._simulated = simulated
        self._loop = SimulatedLoop(simulated.simulation)
        backend = SimulatedBackend(self.agent.turning, self.agent.renewer, lambda: None)
        self._limit = aio.RateLimit(backend, "api", 1, interval_s)

    def wait(self) -> asyncio.Task[None]:
        async def acquire(position: int) -> None:
            async with self._limit:
                self.permits[position] = self._simulated.now

        task = self._loop.start(acquire(len(self.permits)))
        self.permits.append(0)
        self._simulated.run_for(DELAY_S)
        return task


def test_an_idle_time_allows_no_burst(simulated: SimulatedCluster, client: Client) -> None:
    api = client.rate_limit("api", 30, per_s=timedelta(minutes=1))
    assert api.acquire(blocking=False)
    simulated.run_for(10)
    assert api.acquire(blocking=False)
    granted_at = simulated.now
    assert not api.acquire(blocking=False)
    assert not api.acquire(timeout_s=timedelta(seconds=1))
    with api:
        assert simulated.now - granted_at == pytest.approx(2, abs=DELAY_S)


@pytest.mark.parametrize(
    ("idle_s", "blocking", "is_granted", "writes"),
    [(3, True, True, 2), (3, False, True, 2), (0, False, False, 3), (0, True, True, 4)],
)
def test_a_caller_that_finds_nobody_waiting_needs_few_writes(
    simulated, client, monkeypatch, idle_s, blocking, is_granted, writes
):
    api = client.rate_limit("api", 1, per_s=2)
    assert api.acquire()
    simulated.run_for(idle_s)
    perform, requests = client._perform, []

    def counted(operations, *options):
        requests.extend([operations] * any(not isinstance(one, Range) for one in operations))
        return perform(operations, *options)

    monkeypatch.setattr(client, "_perform", counted)
    assert (api.acquire(blocking), len(requests)) == (is_granted, writes)
    assert not client.range("_rate_limits/waiters/", prefix=True).items


@pytest.mark.parametrize("blocking", [True, False])
def test_a_caller_gets_no_permit_that_a_late_hit_has_taken_after_it_has_joined(
    simulated, client, monkeypatch, blocking
):
    perform, late = client._perform, [ops.hit("_rate_limits/permits", "/api", window_s=2)]

    def with_late_hit(operations, *options):
        request = perform(operations, *options)
        if late and any(isinstance(one, Hit) for one in operations):
            perform([late.pop()])
        return request

    monkeypatch.setattr(client, "_perform", with_late_hit)
    began_at = simulated.now
    assert client.rate_limit("api", 1, per_s=2).acquire(blocking) == blocking
    assert (simulated.now - began_at >= 2) == blocking
    assert not client.range("_rate_limits/waiters/", prefix=True).items


def test_a_caller_keeps_its_place_if_a_long_queue_takes_the_permit_while_it_is_read(
    client, monkeypatch
):
    earlier, later = client.lease(60, 7), client.lease(60, 8)
    for number in range(FIRST_READ_KEYS + 1):
        client.put(f"_rate_limits/waiters/api/7-{number:x}", "", lease=earlier)
    read = Waiter._read

    async def read_after_the_others_have_moved(waiter):
        monkeypatch.setattr(Waiter, "_read", read)
        client.batch([ops.hit("_rate_limits/permits", "/api", window_s=2)])
        earlier.revoke()
        client.put("_rate_limits/waiters/api/8", "", lease=later)
        return await read(waiter)

    monkeypatch.setattr(Waiter, "_read", read_after_the_others_have_moved)
    assert client.rate_limit("api", 1, per_s=2).acquire(timeout_s=10)


def test_waiters_get_permits_in_order_at_a_constant_cost(
    simulated: SimulatedCluster, client: Client
) -> None:
    process, count = Process(simulated, 1), 40
    revision = client.range("any").revision
    for _ in range(count):
        process.wait()
    simulated.wait_for("all have a permit", lambda: all(process.permits))
    gaps = [later - earlier for earlier, later in pairwise(process.permits)]
    assert gaps == pytest.approx([1] * (count - 1), abs=DELAY_S)
    assert client.range("any").revision - revision <= 4 * count
    process.agent.close()


@pytest.mark.parametrize(("is_dead", "delay_s_max"), [(True, TTL_S), (False, DELAY_S)])
def test_waiters_that_die_or_are_cancelled_use_up_no_permits(
    simulated: SimulatedCluster, client: Client, is_dead: bool, delay_s_max: float
) -> None:
    api, process = client.rate_limit("api", 100, per_s=HOUR_S), Process(simulated, 36)
    assert api.acquire()
    due_at = simulated.now + 36
    tasks = [process.wait() for _ in range(5)]
    listed = [(one.kind, one.name, len(one.waiters)) for one in read_locks(client, b"api")]
    assert listed == [("ratelimit", b"api", 5)]
    simulated.run_for(due_at - 1 - simulated.now)
    for task in tasks:
        task.cancel()
    if is_dead:
        process.agent.close()
    assert api.acquire()
    assert simulated.now - due_at <= delay_s_max
    process.agent.close()


def test_only_the_first_waiter_gets_a_permit_even_after_its_timeout(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    api, earlier = client.rate_limit("api", 1, per_s=HOUR_S), client.lease(60, 7)
    client.put("_rate_limits/waiters/api/7", "", lease=earlier)
    assert not api.acquire(blocking=False)
    assert not api.acquire(timeout_s=1)

    async def time_out_as_it_leaves(*_: object) -> bool:
        earlier.revoke()
        return False

    monkeypatch.setattr("metastore.client.recipes.waiter.Waiter.watch", time_out_as_it_leaves)
    assert api.acquire(timeout_s=1)
    assert not client.range("_rate_limits/waiters/", prefix=True).items


@pytest.mark.parametrize(("first_s", "second_s"), [(1, 5), (5, 1)])
def test_the_rate_of_the_last_permit_applies(
    simulated: SimulatedCluster, client: Client, first_s: int, second_s: int
) -> None:
    times = []
    for per_s in (first_s, second_s, first_s):
        with client.rate_limit("api", 1, per_s=per_s):
            times.append(simulated.now)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps == pytest.approx([first_s, second_s], abs=DELAY_S)


@pytest.mark.parametrize(("jump_s", "wait_s"), [(-HOUR_S, 10), (-2, 7), (HOUR_S, 5)])
def test_a_clock_jump_delays_a_permit_by_at_most_one_interval(
    simulated: SimulatedCluster,
    client: Client,
    monkeypatch: pytest.MonkeyPatch,
    jump_s: int,
    wait_s: int,
) -> None:
    api = client.rate_limit("api", 1, per_s=5)
    assert api.acquire()
    granted_at = simulated.now
    start_ms = environment.WALL_START_MS + jump_s * 1000
    simulated.at(1, lambda: monkeypatch.setattr(environment, "WALL_START_MS", start_ms))
    assert api.acquire()
    assert simulated.now - granted_at == pytest.approx(wait_s, abs=DELAY_S)
    assert not api.acquire(blocking=False)


def test_a_clock_that_went_back_before_the_call_delays_it_by_one_interval(
    simulated, client, monkeypatch
):
    api = client.rate_limit("api", 1, per_s=5)
    assert api.acquire()
    granted_at = simulated.now
    monkeypatch.setattr(environment, "WALL_START_MS", environment.WALL_START_MS - HOUR_S * 1000)
    assert api.acquire()
    assert simulated.now - granted_at == pytest.approx(5, abs=DELAY_S)


def test_later_permits_delete_unused_names(simulated: SimulatedCluster, client: Client) -> None:
    for number in range(20):
        assert client.rate_limit(f"host{number}", 1, per_s=5).acquire()
    simulated.run_for(5)
    for _ in range(3):
        assert client.rate_limit("api", 1, per_s=1).acquire()
    assert not [key for key in keys_of(client) if b"host" in key]


def test_names_and_namespaces_are_independent(client: Client) -> None:
    limits = [
        store.rate_limit(name, 1, per_s=HOUR_S)
        for store in (client, client.namespace("shop/"))
        for name in ("api", "api/1", "~", b"\xff" * 255)
    ]
    with client.lock("api"):
        assert all(one.acquire(blocking=False) for one in limits)
    assert not any(one.acquire(blocking=False) for one in limits)


def test_a_full_store_grants_permits() -> None:
    with SimulatedCluster(1, settings={"quota_bytes": 20_000}) as simulated:
        client = simulated.client()
        client.put("large", bytes(50_000))
        simulated.run_for(1)
        with pytest.raises(RequestRefused):
            client.put("small", "")
        assert client.rate_limit("api", 1, per_s=1).acquire()


@pytest.mark.parametrize("wrong", [0, -1, math.inf, math.nan, True, "5", None, timedelta(0)])
def test_a_limit_and_a_period_must_be_positive_and_finite(client: Client, wrong: Any) -> None:
    with pytest.raises(InvalidRequest, match=r"^limit must be a number greater than 0"):
        client.rate_limit("api", wrong, per_s=1)
    with pytest.raises(InvalidRequest, match=r"^per_s must be a number greater than 0"):
        client.rate_limit("api", 1, per_s=wrong)


def test_other_invalid_arguments_change_nothing(client: Client) -> None:
    with pytest.raises(InvalidRequest, match="per_s / limit must be"):
        client.rate_limit("api", 1e-300, per_s=1)
    with pytest.raises(InvalidRequest, match="name must be bytes or str, not None"):
        client.rate_limit(None, 1, per_s=1)
    with pytest.raises(InvalidRequest, match="at most 255"):
        client.rate_limit("a" * 256, 1, per_s=1)
    with pytest.raises(InvalidRequest, match="mutually exclusive"):
        client.rate_limit("api", 1, per_s=1).acquire(blocking=False, timeout_s=1)
    assert keys_of(client) == []
