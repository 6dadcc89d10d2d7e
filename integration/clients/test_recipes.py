"""The recipes of the client: counter, queue, semaphore, barrier, registry and leader.

The first tests use a simulated cluster, in which time passes only while a client waits. The others
need several threads or an event loop, and use real nodes.
"""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from shared_cluster import SharedCluster

from metastore.client import (
    Client,
    ClientMisused,
    InvalidRequest,
    LeaseLost,
    OutcomeUnknown,
    TimedOut,
    Unavailable,
    aio,
)
from metastore.client.recipes.coroutine_runner import run
from metastore.testing import SimulatedCluster

TTL_S = 5


@pytest.fixture
def simulated() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(3) as cluster:
        yield cluster


def test_two_clients_never_get_the_same_number_from_a_counter(simulated: SimulatedCluster) -> None:
    first, second = (simulated.client().counter("orders") for _ in range(2))
    assert [first.add(), second.add(), second.add(10), first.add(-2)] == [1, 2, 12, 10]
    assert (first.value(), second.value()) == (10, 10)
    simulated.client().put("orders", "many")
    with pytest.raises(InvalidRequest, match="no whole number"):
        second.add()


def test_jobs_are_given_out_in_order_and_once(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    queue, others = client.queue("mails", ttl_s=TTL_S), other.queue("mails", ttl_s=TTL_S)
    assert queue.take(timeout_s=0.1) is None
    for number in range(3):
        queue.put(f"mail {number}")
    first, second = queue.take(), others.take()
    assert first is not None
    assert second is not None
    assert (first.text, second.text) == ("mail 0", "mail 1")
    assert second.fencing_token > first.fencing_token
    first.done()
    with pytest.raises(ZeroDivisionError), second:
        raise ZeroDivisionError
    again = queue.take()
    assert again is not None
    assert again.text == "mail 1", "a job returns to its place when the work has failed"
    with again:
        assert queue.count() == 2
    assert queue.count() == 1


def test_the_job_of_a_failed_worker_returns_to_the_queue(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    client.queue("mails").put("only one")
    job = other.queue("mails", ttl_s=TTL_S).take()
    assert job is not None
    other.close()
    again = client.queue("mails").take(timeout_s=3 * TTL_S)
    assert again is not None
    assert again.fencing_token > job.fencing_token
    again.done()
    assert client.queue("mails").take(timeout_s=0.1) is None


def test_a_dropped_job_returns_to_the_queue(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("mails", ttl_s=TTL_S)
    queue.put("only one")
    with pytest.warns(ResourceWarning, match="returns to the queue"):
        assert queue.take() is not None  # nobody keeps the job
    again = queue.take(timeout_s=3 * TTL_S)
    assert again is not None
    with again:
        again.give_back()  # the end of the block does nothing more
    assert queue.count() == 1
    for reuse in (again.done, again.check, again.__enter__):
        with pytest.raises(ClientMisused, match="take the next one"):
            reuse()


def test_recipes_of_one_name_do_not_mix_their_data(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    with client.lock("mails"), client.registry("mails").register("host-a"):
        client.registry("mails/workers").register("host-b")
        client.queue("mails").put("a job")
        client.queue("mails/jobs").put("another job")
        assert list(client.registry("mails").workers()) == ["host-a"]
        assert client.queue("mails").count() == 1
        assert not client.barrier("mails", 2).wait(0.1), "the holder of the lock was counted"


def test_names_that_cannot_be_used_are_refused(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    for make in (client.registry, client.queue, client.counter, lambda n: client.barrier(n, 2)):
        with pytest.raises(InvalidRequest, match="must not be empty"):
            make("")
    for name in ("", "jobs/1", b"host"):
        with pytest.raises(InvalidRequest, match="worker must"):
            client.registry("workers").register(name)  # type: ignore[arg-type]
    with pytest.raises(InvalidRequest, match="work must be a plain function"):
        client.lead("scheduler", None)  # type: ignore[arg-type]


def test_a_worker_learns_that_another_one_has_taken_its_name(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    worker = client.registry("workers").register("host-a", ttl_s=TTL_S)
    simulated.client().registry("workers").register("host-a", "the other one")
    with pytest.raises(LeaseLost, match="another worker"):
        worker.set_value("x")
    worker.close()
    assert client.registry("workers").workers()["host-a"].text == "the other one"
    with pytest.raises(ClientMisused):
        worker.set_value("x")


def test_a_worker_returns_when_it_sets_a_value_after_its_rival_has_left(
    simulated: SimulatedCluster,
) -> None:
    registry = simulated.client().registry("workers")
    worker = registry.register("host-a")
    simulated.client().registry("workers").register("host-a").close()
    worker.set_value("back")
    assert registry.workers()["host-a"].text == "back"


def test_a_worker_does_not_take_its_own_unconfirmed_announcement_for_a_rival(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    registry = client.registry("workers")
    worker = registry.register("host-a", "first")
    inner = worker._registration
    txn, attempts = inner._steps.txn, []

    async def lose_the_first_reply(*arguments: Any) -> Any:
        attempts.append(await txn(*arguments))
        if len(attempts) == 1:
            raise OutcomeUnknown("the reply was lost")
        if len(attempts) == 3:  # this one has written the key
            inner._value = b"set meanwhile"
        return attempts[-1]

    async def fail(*_: object) -> bool:
        raise Unavailable("the lease cannot be revoked either")

    client.delete(worker.key)
    monkeypatch.setattr(inner._steps, "txn", lose_the_first_reply)
    monkeypatch.setattr(inner._steps, "revoke", fail)
    run(inner.announce_again())
    assert registry.workers()["host-a"].text == "set meanwhile"
    worker.set_value("last")
    assert registry.workers()["host-a"].text == "last"


def test_a_worker_that_was_too_slow_cannot_finish_its_job(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("mails", ttl_s=TTL_S)
    queue.put("only one")
    job = queue.take()
    assert job is not None
    (lease,) = client.leases()
    client.revoke(lease)
    with pytest.raises(LeaseLost):
        job.done()
    assert queue.count() == 1


def test_a_semaphore_has_several_holders(simulated: SimulatedCluster) -> None:
    first, second, third = (simulated.client().semaphore("licences", 2) for _ in range(3))
    assert first.acquire()
    assert second.acquire(timeout_s=1)
    assert not third.acquire(timeout_s=1)
    first.release()
    assert third.acquire(timeout_s=1)
    with pytest.raises(InvalidRequest, match="limit"):
        simulated.client().semaphore("licences", 0)


def test_a_registry_shows_the_workers_that_are_there(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    registry = client.registry("workers")
    with registry.register("host-a", "10.0.0.1:80") as worker:
        other.registry("workers").register("host-b", ttl_s=TTL_S)
        assert sorted(registry.workers()) == ["host-a", "host-b"]
        worker.set_value("10.0.0.1:81")
        assert registry.workers()["host-a"].text == "10.0.0.1:81"
        other.close()
        simulated.run_for(3 * TTL_S)
        assert list(registry.workers()) == ["host-a"]
    assert registry.workers() == {}


def test_the_time_limit_of_lead_also_holds_without_a_cluster(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    for node_id in (1, 2, 3):
        simulated.kill(node_id)
    with pytest.raises(TimedOut, match="no election for 'scheduler' within 3 s"):
        client.lead("scheduler", lambda leadership: None, timeout_s=3)


def test_only_the_leader_works_and_the_next_one_follows(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()

    def work(leadership: Any) -> int:
        leadership.check()
        assert not leadership.lost.is_set()
        with pytest.raises(TimedOut), other.election("scheduler", timeout_s=1):
            pass
        return int(leadership.fencing_token)

    with other.election("scheduler"), pytest.raises(TimedOut):
        client.lead("scheduler", work, timeout_s=1)
    token = client.lead("scheduler", work, value="host-a")
    assert other.lead("scheduler", lambda leadership: leadership.fencing_token) > token
    with pytest.raises(ZeroDivisionError):
        client.lead("scheduler", lambda leadership: 1 // 0)
    assert client.election("scheduler").leader() is None


def test_a_leader_that_loses_its_lease_works_again_after_its_next_election(
    shared_cluster: SharedCluster,
) -> None:
    with shared_cluster.client() as client, shared_cluster.client() as admin:
        tokens = []

        def work(leadership: Any) -> str:
            tokens.append(leadership.fencing_token)
            if len(tokens) == 1:
                leader = admin.election("recipes/lost").leader()
                assert leader is not None
                admin.revoke(leader.lease)
                assert leadership.lost.wait(30)
                leadership.check()
            return "done"

        assert client.lead("recipes/lost", work, ttl_s=2) == "done"
        assert tokens[1] > tokens[0]


def test_a_worker_that_lost_its_lease_announces_itself_again(shared_cluster: SharedCluster) -> None:
    with shared_cluster.client() as client, shared_cluster.client() as admin:
        registry = admin.registry("recipes/workers")
        with client.registry("recipes/workers").register("host-a", "here", ttl_s=2):
            lease = registry.workers()["host-a"].lease
            with registry.mirror() as workers:
                admin.revoke(lease)
                kinds = [next(workers.changes(timeout_s=30)).kind for _ in range(2)]
                assert kinds == ["delete", "put"]
                (worker,) = workers.values()
            assert (worker.text, worker.lease != lease) == ("here", True)


def test_clients_continue_when_all_have_arrived_at_a_barrier(shared_cluster: SharedCluster) -> None:
    arrived = threading.Semaphore(0)

    def wait(client: Client) -> bool:
        barrier = client.barrier("recipes/start", 3)
        arrived.release()
        return barrier.wait(30)

    with ThreadPoolExecutor(3) as pool, shared_cluster.client() as client:
        client.barrier("recipes/start", 3).reset()
        assert not client.barrier("recipes/start", 3).wait(0.1)
        waiting = [pool.submit(wait, client) for _ in range(2)]
        for _ in waiting:
            arrived.acquire()
        assert not any(one.done() for one in waiting)
        assert pool.submit(wait, client).result()
        assert [one.result() for one in waiting] == [True, True]
        assert client.barrier("recipes/start", 3).wait(5), "an open barrier stays open"


def test_the_recipes_of_the_asyncio_client(shared_cluster: SharedCluster) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            start = await client.counter("recipes/number").value()
            numbers = await asyncio.gather(
                *(client.counter("recipes/number").add() for _ in "1234")
            )
            assert sorted(numbers) == [start + n for n in range(1, 5)]

            queue = client.queue("recipes/jobs")
            taking = asyncio.ensure_future(queue.take(timeout_s=30))
            await queue.put("a job")
            job = await taking
            assert job is not None
            async with job:
                assert job.text == "a job"
            assert await queue.count() == 0

            async with client.mirror("recipes/config/") as config:
                await client.put("recipes/config/a", "1")
                event = await anext(config.changes(timeout_s=30))
                assert (event.kind, config["recipes/config/a"].text) == ("put", "1")
                await client.delete("recipes/config/a")

            async with client.registry("recipes/aio").register("host-a", "here"):
                assert list(await client.registry("recipes/aio").workers()) == ["host-a"]

            async with client.semaphore("recipes/licences", 1, timeout_s=5):
                assert not await client.semaphore("recipes/licences", 1).acquire(timeout_s=0.2)
            assert await client.barrier("recipes/alone", 1).wait(5)

    asyncio.run(main())


def test_an_asyncio_leader_is_cancelled_when_it_loses_its_lease(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            ended: list[str] = []

            async def work(election: aio.Election) -> str:
                if not ended:
                    leader = await election.leader()
                    assert leader is not None
                    await client.revoke(leader.lease)
                    try:
                        await asyncio.sleep(30)
                    except asyncio.CancelledError:
                        ended.append("cancelled")
                        raise
                return "done"

            assert await client.lead("recipes/aio-lead", work, ttl_s=2) == "done"
            assert ended == ["cancelled"]

    asyncio.run(main())


def test_an_asyncio_leader_resigns_if_its_function_cannot_be_called(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            with pytest.raises(TypeError) as kept:  # the traceback refers to the election
                await client.lead("recipes/wrong", lambda: None)  # type: ignore
            assert await client.election("recipes/wrong").leader() is None, kept

    asyncio.run(main())


def test_the_result_of_an_asyncio_leader_whose_lease_was_revoked_does_not_count(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            calls = []

            async def work(election: aio.Election) -> int:
                calls.append(await election.leader())
                if len(calls) == 1:
                    await client.revoke(calls[0].lease)
                return len(calls)

            assert await client.lead("recipes/revoked", work, ttl_s=60) == 2

    asyncio.run(main())
