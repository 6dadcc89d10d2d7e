"""A namespace behaves like a store of its own, and touches no key outside of its prefix."""

import asyncio
import re
from collections.abc import Callable
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import (
    ALL_KEYS,
    BatchError,
    Client,
    ClientClosed,
    InvalidRequest,
    aio,
    create_revision,
    ops,
    value,
    version,
)
from metastore.transport.protocol.operations import Operation

# Directly before and after the namespace "shop/", and the short keys that the tests use.
OUTSIDE = [b"a", b"b", b"shop", b"shop/", b"shop0", b"z"]


def single_keys(client: Client) -> object:
    stored = [client.put("a", "1"), client.put("a", "2", prev_kv=True)]
    stored += [client.put("a", "3", if_absent=True), client.put("b", "4", ttl_s=60).key]
    return stored, client.get("a"), client.get("z"), client.delete("a", prev_kv=True)


def ranges(client: Client) -> object:
    client.batch(
        [ops.put(key, "") for key in (b"\0", b"a", b"b", b"\xff\xff", *"cdefghijklmnopqr")]
    )
    bounds = [ALL_KEYS, (b"b", b"\0"), (b"a", b"c"), (b"c", b"a"), (b"a", b"\xff\xff\xff")]
    found = [(client.range(*keys), list(client.scan(*keys))) for keys in bounds]
    newest = client.range("", prefix=True, sort_order="descend", sort_target="mod", limit=2)
    last = client.delete(b"\xff", prefix=True, prev_kv=True)
    return found, newest, last, client.delete_range(*ALL_KEYS, prev_kv=True)


def transactions(client: Client) -> object:
    inner = ops.txn(value("a") == "outside", [ops.delete("a")], [ops.put("b", "2"), ops.get("a")])
    first = client.txn(version(*ALL_KEYS) == 0, [ops.put("a", "1")], [ops.delete("b")])
    atomic = [ops.add("n", 2), ops.put_next("jobs/", "x"), ops.range("", prefix=True)]
    return first, client.txn([], [inner]), client.batch([*atomic, ops.enqueue("mails", "x")])


def pipelines(client: Client) -> object:
    pipeline = client.pipeline()
    futures = [pipeline.put("a", "1"), pipeline.txn([], [ops.get("a")])]
    pipeline.put("b", "1", lease=404)
    with pytest.raises(BatchError) as failed:
        pipeline.finish()
    return [future.result() for future in futures], failed.value.failures[0].operations


def watches(client: Client) -> object:
    with client.watch("", prefix=True, prev_kv=True) as every, client.watch("b") as one:
        client.batch([ops.put("a", "1"), ops.put("b", "1"), ops.put("b", "2"), ops.delete("b")])
        return [every.get(5) for _ in range(4)], next(one.revisions())


def locks(client: Client) -> object:
    with client.lease(10, 7) as lease, client.lock("a", lease=lease) as lock:
        assert client.txn(create_revision(lock.key) == lock.fencing_token)
        with client.election("b", value="me", lease=lease) as election:
            leaders = election.leader(), next(election.observe())
        with client.semaphore("z", 2, lease=lease):
            keys = [lock.key, *(one.key for one in leaders)]
            keys += client.time_to_live(lease, keys=True).keys
            return [key.partition(b"@")[0] for key in keys]  # the rest contains the time


def queues(client: Client) -> object:
    queue = client.queue("a", max_attempts=1)
    ids = [queue.put("first"), queue.put("second")]
    queue.take(1).fail("why")
    with queue.take(1) as message:
        dead = queue.dead_letters()
    return ids, message.id, dead[0].id, queue.requeue(dead[0]), queue.count(), queue.purge()


def registries(client: Client) -> object:
    registry = client.registry("a")
    with registry.register("one", "1") as worker, registry.mirror() as mirror:
        worker.set_value("2")
        event = next(mirror.changes(5))
        return worker.key, registry.workers()["one"].key, event.key, event.item.key, list(mirror)


def mirrors(client: Client) -> object:
    client.put("a/1", "")
    with client.mirror("") as everything, client.mirror("a/") as some:
        client.put("a/2", "")
        events = [next(mirror.changes(5)) for mirror in (everything, some)]
        return events, dict(everything.items()), dict(some.items())


class Total:
    total = 0

    def apply(self, amount: int) -> int:
        self.total += amount
        return self.total

    def snapshot(self) -> int:
        return self.total

    def restore(self, total: int) -> None:
        self.total = total


def other_recipes(client: Client) -> object:
    barrier = client.barrier("b", 1)
    found = [client.counter("a").add(2), barrier.wait(5), barrier.wait(5)]
    with client.state_machine("z", Total()) as total:
        found.append(total.apply(3))
    found += [client.once("d", lambda: None) for _ in range(2)]
    led = client.lead("c", lambda _: len(client.range("_elections/c/", prefix=True)))
    return found, led, [(item.key, item.version) for item in client.range(*ALL_KEYS)]


@pytest.mark.parametrize(
    "use",
    [
        single_keys,
        ranges,
        transactions,
        pipelines,
        watches,
        locks,
        queues,
        registries,
        mirrors,
        other_recipes,
    ],
)
def test_a_namespace_gives_the_results_of_a_store_of_its_own(
    use: Callable[[Client], object],
) -> None:
    with SimulatedCluster(1) as alone, SimulatedCluster(1) as shared:
        own, client = alone.client(), shared.client()
        own.batch([ops.put("gone", ""), ops.delete("gone")])  # for the same revisions
        client.txn([], [ops.put(key, "outside") for key in OUTSIDE])
        client.put("z", "outside")
        before = client.range(*ALL_KEYS).items
        with client.watch(*ALL_KEYS) as watch:
            assert use(client.namespace("sh").namespace(b"op/")) == use(own)
            changed = {event.item.key for event in iter(lambda: watch.get(1), None)}
        assert all(re.match(b"shop/.", key, re.DOTALL) for key in changed), changed
        assert tuple(map(client.get, OUTSIDE)) == before


def test_a_namespace_at_the_end_of_all_keys_sees_only_its_own(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.batch([ops.put(key, "") for key in (b"\xfe", b"\xffa", b"\xff\xff")])
    assert [item.key for item in client.namespace(b"\xff").range(*ALL_KEYS)] == [b"a", b"\xff"]
    assert client.namespace("").range(*ALL_KEYS) == client.range(*ALL_KEYS)


def test_a_namespace_shows_only_its_own_keys_of_a_lease(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    with client.lease(10) as lease:
        client.batch([ops.put(key, "", lease=lease) for key in (*OUTSIDE, "shop/k")])
        assert client.namespace("shop/").time_to_live(lease, keys=True).keys == (b"k",)


@pytest.mark.parametrize(
    "operation", [ops.put("", "v"), ops.delete("", "z"), ops.compact(1), ops.leases(), Operation()]
)
def test_a_namespace_refuses_an_operation_that_could_leave_it(
    simulated: SimulatedCluster, operation: Any
) -> None:
    with pytest.raises(InvalidRequest, match=r"must not be empty|only operations on keys"):
        simulated.client().namespace("shop/").batch([operation])


def test_a_namespace_shares_the_lease_of_its_client_and_ends_only_with_it(
    simulated: SimulatedCluster,
) -> None:
    client, observer = simulated.client(), simulated.client()
    with client.namespace("shop/") as shop:
        held = [one.lock("a").acquire(blocking=False) for one in (shop, client)]
    simulated.run_for(60)  # the client compares the keys of the lease with its locks
    assert all(lock and lock.is_held for lock in held)
    assert len(shop.admin.leases()) == 1
    client.close()
    assert not observer.range(*ALL_KEYS)
    with pytest.raises(ClientClosed):
        shop.get("a")


@pytest.mark.extended
@pytest.mark.metastore(nodes=1)
def test_the_asyncio_client_has_namespaces(metastore_cluster: Any) -> None:
    async def body() -> None:
        async with metastore_cluster.aio_client() as client:
            async with client.namespace("shop/") as shop, shop.watch("", prefix=True) as watch:
                assert isinstance(shop, aio.Client)
                await client.put("a", "outside")
                assert (await shop.put("a", json=None)).key == b"a"
                assert (await anext(watch)).item == await shop.get("a")
            async with shop.lock("b", blocking=False) as lock, shop.mirror("") as mirror:
                assert not await client.namespace("shop/").lock("b").acquire(blocking=False)
                assert [item.key async for item in shop.scan(*ALL_KEYS)] == [lock.key, b"a"]
                assert mirror["a"].json() is None
            assert (await shop.admin.status())[1].version

    asyncio.run(body())
