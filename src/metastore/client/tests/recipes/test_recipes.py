"""Counter, registry, barrier and leader in a simulated cluster, and their twins for asyncio."""

import asyncio
import dis
import inspect
from typing import Any

import pytest

import metastore
from integration.simulator.simulated import SimulatedCluster
from metastore import ClientMisused, InvalidRequest, LeaseLost, TimedOut, aio, ops
from metastore.client.recipes.lock_queue import LockQueue, QueueView
from metastore.client.recipes.waiter import Waiter
from metastore.client.tests.failing_requests import fail_next

TTL_S = 5


def test_two_clients_never_get_the_same_number_from_a_counter(simulated: SimulatedCluster) -> None:
    first, second = (simulated.client().counter("orders") for _ in range(2))
    assert [first.add(), second.add(), second.add(10), first.add(-2)] == [1, 2, 12, 10]
    assert (first.value(), second.value()) == (10, 10)
    simulated.client().put("orders", "many")
    with pytest.raises(InvalidRequest, match="not an integer"):
        second.add()


def test_recipes_of_one_name_do_not_mix_their_data(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    with client.lock("mails"), client.registry("mails").register("host-a"):
        other = client.registry("mails/workers").register("host-b")
        client.queue("mails").put("a message")
        client.queue("mails/jobs").put("another message")
        assert list(client.registry("mails").workers()) == ["host-a"]
        assert client.queue("mails").count() == 1
        assert not client.barrier("mails", 2).wait(0.1), "the lock's holder was counted as a party"
        other.close()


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


def test_a_registry_shows_the_workers_that_are_there(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    registry = client.registry("workers")
    with registry.register("host-a", "10.0.0.1:80") as worker:
        failing = other.registry("workers").register("host-b", ttl_s=TTL_S)
        assert sorted(registry.workers()) == ["host-a", "host-b"]
        worker.set_value("10.0.0.1:81")
        assert registry.workers()["host-a"].text == "10.0.0.1:81"
        other._driver.close()  # without a release
        simulated.run_for(3 * TTL_S)
        assert list(registry.workers()) == ["host-a"], failing
    assert registry.workers() == {}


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
    with pytest.raises(InvalidRequest, match="returned a coroutine"):
        client.lead("scheduler", lambda leadership: asyncio.sleep(0))
    assert client.election("scheduler").leader() is None


def test_a_leadership_that_outlives_its_function_is_lost(simulated: SimulatedCluster) -> None:
    leadership = simulated.client().lead("scheduler", lambda leadership: leadership)
    assert leadership.lost.is_set()
    assert repr(leadership).endswith(" lost>")
    with pytest.raises(LeaseLost, match="was released"):
        leadership.check()


def test_a_worker_with_a_large_value_returns(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    registry = client.registry("workers")
    with registry.register("host-a", bytes(900_000), ttl_s=TTL_S):
        client.admin.revoke(registry.workers()["host-a"].lease)
        simulated.run_for(2 * TTL_S)
        assert "host-a" in registry.workers()


@pytest.mark.parametrize("loss", ["delete", "revoke", "outage"])
def test_a_worker_that_lost_its_key_returns_with_its_newest_value(
    simulated: SimulatedCluster, loss: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = simulated.client()
    registry = client.registry("workers")
    with registry.register("host-a", "old", ttl_s=TTL_S) as worker:
        for _ in range(2):
            if loss == "outage":  # the restarted node still has the key, under the old lease
                simulated.kill(1)
                simulated.run_for(2 * TTL_S)
                simulated.start(1)
            else:
                lease = registry.workers()["host-a"].lease
                client.delete(worker.key) if loss == "delete" else client.admin.revoke(lease)
            simulated.run_for(3)
            assert "host-a" in registry.workers()
        client.delete(worker.key)
        worker.set_value("new")
        simulated.run_for(4 * TTL_S)
        assert registry.workers()["host-a"].text == "new"
    assert registry.workers() == {}
    assert "registered again" in caplog.text


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_worker_returns_with_its_previous_value_after_a_value_was_refused(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture, is_lost: bool
) -> None:
    client, too_large = simulated.client(), bytes(2 << 20)
    registry = client.registry("workers")
    with registry.register("host-a", "first", ttl_s=TTL_S) as worker:
        worker.set_value("second")
        if is_lost:
            simulated.kill(1)
            simulated.run_for(2 * TTL_S)
            worker.set_value(too_large)
            simulated.start(1)
        else:
            with pytest.raises(InvalidRequest):
                worker.set_value(too_large)
            client.delete(worker.key)
        simulated.run_for(4 * TTL_S)
        assert registry.workers()["host-a"].text == "second"
    assert caplog.text.count("value was refused") == is_lost


@pytest.mark.parametrize("is_same_client", [False, True])
def test_a_replaced_worker_returns_only_when_its_name_is_free(
    simulated: SimulatedCluster, is_same_client: bool
) -> None:
    registry = simulated.client().registry("workers")
    rivals = registry if is_same_client else simulated.client().registry("workers")
    worker, leaving = registry.register("host-a"), registry.register("host-b")
    with rivals.register("host-a", "rival"), rivals.register("host-b", "rival"):
        registered = registry.workers()
        leaving.close()
        simulated.run_for(30)
        assert registry.workers() == registered, "a rival's key was deleted in the meantime"
        with pytest.raises(LeaseLost, match="another worker"):
            worker.set_value("back")
        assert [item.text for item in registry.workers().values()] == ["rival", "rival"]
    simulated.run_for(2)
    assert {name: item.text for name, item in registry.workers().items()} == {"host-a": "back"}
    worker.close()
    with pytest.raises(ClientMisused):
        worker.set_value("x")


def arrive_at_barrier(client: metastore.Client, *leases: int) -> None:
    for lease in leases:
        put = ops.put(f"_barriers/start/{lease:x}", "", lease=lease)
        client.batch([ops.lease_grant(600, lease), put])


def test_a_barrier_opens_for_its_parties_and_closes_again(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    arrive_at_barrier(client, 7)
    barrier = client.barrier("start", 2)
    assert barrier.wait(timeout_s=1)
    assert not client.barrier("start", 2).wait(timeout_s=1), "the next run must wait"
    assert not barrier.wait(timeout_s=1), "neither a passed party nor a timeout counts"
    arrive_at_barrier(client, 8)
    assert barrier.wait(timeout_s=1)


@pytest.mark.parametrize("waiting", [3, 4, 5, 39, 40, 41])
def test_a_barrier_lets_only_whole_groups_pass(simulated: SimulatedCluster, waiting: int) -> None:
    client = simulated.client()
    arrive_at_barrier(client, *range(1, waiting + 1))
    assert client.barrier("start", 3).wait(timeout_s=1) == (waiting % 3 == 2)


@pytest.mark.parametrize("stored", ["open", "closed", "999999"])
def test_a_barrier_with_a_foreign_state_is_closed(simulated: SimulatedCluster, stored: str) -> None:
    client = simulated.client()
    client.put("_barriers/start/state", stored)
    assert not client.barrier("start", 2).wait(timeout_s=1)
    arrive_at_barrier(client, 7)
    assert client.barrier("start", 2).wait(timeout_s=1)


def test_a_party_that_times_out_during_the_count_is_not_counted(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other, read = simulated.client(), simulated.client(), LockQueue.read
    arrive_at_barrier(other, 7)

    async def read_before_timeout(queue: LockQueue) -> QueueView:
        view = await read(queue)
        other.txn([], [ops.delete("_barriers/start/7"), ops.put("_barriers/start/left", "")])
        return view

    monkeypatch.setattr(LockQueue, "read", read_before_timeout)
    assert not client.barrier("start", 2).wait(timeout_s=1)


def test_a_party_that_was_counted_at_its_deadline_passes(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other = simulated.client(), simulated.client()

    async def time_out_after_count(*_: object) -> bool:
        monkeypatch.undo()
        assert other.barrier("start", 2).wait(0)
        return False

    monkeypatch.setattr(Waiter, "watch", time_out_after_count)
    assert client.barrier("start", 2).wait(timeout_s=1)


def test_the_time_limit_of_lead_also_holds_without_a_cluster(simulated: SimulatedCluster) -> None:
    simulated.kill(1)
    with pytest.raises(TimedOut, match="'scheduler' within 3 s"):
        simulated.client().lead("scheduler", lambda leadership: None, timeout_s=3)


@pytest.mark.parametrize("does_notice", [False, True])
def test_a_leader_that_loses_its_lease_works_again_after_its_next_election(
    simulated: SimulatedCluster, does_notice: bool
) -> None:
    client, tokens = simulated.client(), []

    def work(leadership: Any) -> int:
        tokens.append(leadership.fencing_token)
        began_at = simulated.now
        assert not leadership.lost.wait(60)
        assert simulated.now - began_at == pytest.approx(60)
        if len(tokens) == 1:
            client.admin.revoke(client.admin.leases()[0])
            if does_notice:
                assert leadership.lost.wait(10)
                leadership.check()
        return len(tokens)

    fail_next(client, metastore.Unavailable("no node"))  # `lead` tries again
    assert client.lead("scheduler", work) == 2
    assert tokens[1] > tokens[0]


def test_the_loss_of_another_lock_ends_lead(simulated: SimulatedCluster) -> None:
    def work(_: object) -> None:
        raise LeaseLost(7, "of a lock in the work")

    with pytest.raises(LeaseLost, match="in the work"):
        simulated.client().lead("scheduler", work)


def public(kind: type) -> dict[str, Any]:
    """Returns the public attributes of a class, with the parameters of each method."""
    found: dict[str, Any] = {}
    for base in (base for base in kind.__mro__ if base.__module__.startswith("metastore")):
        found |= dict.fromkeys(inspect.get_annotations(base))
        for code in (getattr(member, "__code__", None) for member in vars(base).values()):
            if code is not None and code.co_name == "__init__":
                stores = dis.get_instructions(code)
                found |= {one.argval: None for one in stores if one.opname == "STORE_ATTR"}
    for name, member in inspect.getmembers(kind):
        parameters = inspect.signature(member).parameters if inspect.isfunction(member) else {}
        found[name] = [(one.name, one.kind, one.default) for one in parameters.values()]
    return {name: value for name, value in found.items() if not name.startswith("_")}


@pytest.mark.parametrize("name", sorted(set(aio.__all__) - {"Client", "open"}))
def test_the_asyncio_recipes_have_the_same_names_and_attributes(name: str) -> None:
    threaded = public(getattr(metastore, name))
    threaded.pop("interrupt", None)  # of a queue; a task is cancelled instead
    assert public(getattr(aio, name)) == threaded


def test_both_clients_are_opened_with_the_same_arguments() -> None:
    assert inspect.signature(aio.open).parameters == inspect.signature(metastore.open).parameters


def test_both_clients_make_their_recipes_with_the_same_arguments() -> None:
    threaded, asynchronous = public(metastore.Client), public(aio.Client)
    assert {name: threaded[name] for name in asynchronous} == asynchronous
    assert threaded.keys() - asynchronous.keys() == {"pipeline"}


def test_a_mirror_reads_json_with_a_default(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.batch([ops.put("flags/debug", json=False), ops.put("flags/none", json=None)])
    with client.mirror("flags/") as flags:
        assert flags.get_json("debug", True, kind=bool) is False
        assert flags.get_json("missing", True, kind=bool) is True
        assert flags.get_json("none", True) is flags.get_json("missing") is None
        with pytest.raises(ValueError, match="not of type str"):
            flags.get_json("debug", kind=str)


def test_the_first_access_to_an_idle_mirror_gets_the_changes_that_the_node_held_back() -> None:
    with SimulatedCluster(1, delay_s=(0.02, 0.02)) as slow:
        mirror, writer = slow.client().mirror("config/"), slow.client()
        for number in range(100):
            writer.put("config/port", str(number))
        assert mirror["port"].text == "99"


@pytest.mark.parametrize("seed", range(6))
def test_a_client_that_only_reads_leaves_a_leader_that_is_cut_off(seed: int) -> None:
    with SimulatedCluster(3, seed=seed) as cluster:
        client = cluster.client(timeout_s=4.5)
        client.put("key", "value")
        cluster.isolate(cluster.leader())
        assert client.get("key") is not None
