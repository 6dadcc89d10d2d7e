"""Locks and elections: the holder, the order of waiting clients, and the loss of a lock."""

from functools import partial
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import (
    Client,
    ClientMisused,
    InvalidRequest,
    LeaseLost,
    TimedOut,
    Unavailable,
    ops,
)
from metastore.client.tests.failing_requests import count_requests, fail_next, keys_of


@pytest.fixture
def client(simulated: SimulatedCluster) -> Client:
    return simulated.client()


def later(simulated: SimulatedCluster, delay_s: float, *operations: Any) -> None:
    """Lets another program write while the test waits."""
    pipeline = simulated.client().pipeline()
    simulated.at(delay_s, lambda: pipeline.batch(operations) and None)


@pytest.mark.parametrize("has_own_lease", [False, True])
def test_two_locks_of_one_client_share_a_lease_and_exclude_each_other(
    client: Client, has_own_lease: bool
) -> None:
    lease = client.lease(60) if has_own_lease else None
    lock = client.lock("jobs", lease=lease)
    first = lock.acquire()
    assert first is not None
    assert lock.acquire(timeout_s=1) is None
    (item,) = client.range("_locks/jobs/", prefix=True).items
    assert (item.key, item.create_revision) == (first.key, first.fencing_token)
    assert item.key.startswith(b"_locks/jobs/%x-1@lock," % item.lease)
    first.release()
    second = lock.acquire(timeout_s=0)
    assert second is not None
    assert second.fencing_token > item.create_revision
    assert client.admin.leases() == (item.lease,)
    second.release()


def test_an_uncontended_lock_costs_one_request_to_take_and_one_to_release(client: Client) -> None:
    requests = count_requests(client)
    for _ in range(5):
        with client.lock("jobs"):
            pass
    assert requests() == 10


@pytest.mark.parametrize(
    ("key", "lease_id", "is_participant"),
    [
        (b"jobs/10", 0x10, True),  # as a client of etcd writes it
        (b"jobs/10-1f", 0x10, True),
        (b"jobs/last-run", 0, False),
        (b"jobs/0", 0, False),  # "0" is the lease id of a key without a lease
        (b"jobs/17", 0x10, False),  # attached to another lease than the one in its name
        (b"jobs/eu/10", 0x10, False),  # belongs to the lock "jobs/eu"
        (b"jobs/10/10", 0x10, False),
        (b"jobs/10-1/10", 0x10, False),
        (b"jobs/010", 0x10, False),
    ],
)
def test_only_the_keys_of_entries_hold_a_lock(
    client: Client, key: bytes, lease_id: int, is_participant: bool
) -> None:
    client.lease(60, 0x10)
    client.put(key, "", lease=lease_id)
    assert (client.election("jobs", etcd_compatible=True).leader() is not None) == is_participant
    assert (
        client.lock("jobs", etcd_compatible=True).acquire(timeout_s=0) is None
    ) == is_participant
    client.close()


def test_a_lock_finds_its_holder_among_many_other_keys_with_few_reads(client: Client) -> None:
    client.batch([ops.put(f"_locks/jobs/0/{number}", "") for number in range(1000)])
    with client.lock("jobs"):
        requests = count_requests(client)
        assert not client.lock("jobs").acquire(timeout_s=0)
        assert requests() == 5


def test_a_waiter_gets_the_lock_after_all_earlier_entries(
    simulated: SimulatedCluster, client: Client
) -> None:
    for lease_id in range(0x50, 0x10, -1):  # more than one page, and not in the order of the keys
        client.batch(
            [
                ops.lease_grant(60, lease_id),
                ops.put(f"_locks/jobs/{lease_id:x}", "", lease=lease_id),
            ]
        )
    assert client.election("_locks/jobs", etcd_compatible=True).leader().lease == 0x50
    began_at = simulated.now
    later(simulated, 1, ops.delete("_locks/jobs/1", "_locks/jobs/5"))
    later(simulated, 2, ops.put("_locks/jobs/50", "a new value", lease=0x50))
    later(simulated, 3, ops.put("_locks/jobs/50", "a plain key from now on"))
    with client.lock("jobs", timeout_s=10):
        assert 3 < simulated.now - began_at < 3.5


@pytest.mark.parametrize("does_holder_leave", [False, True])
def test_a_waiter_whose_lease_ended_meanwhile_does_not_get_the_lock(
    simulated: SimulatedCluster, client: Client, does_holder_leave: bool
) -> None:
    client.batch([ops.lease_grant(600, 7), ops.put("_locks/jobs/7", "", lease=7)])
    lease = client.lease(30)
    later(simulated, 1, ops.lease_revoke(lease), *[ops.lease_revoke(7)] * does_holder_leave)
    with pytest.raises(LeaseLost):
        client.lock("jobs", lease=lease).acquire(timeout_s=60)


def test_a_lock_and_a_leadership_end_when_the_lease_expires_by_the_clients_clock(
    simulated: SimulatedCluster, client: Client
) -> None:
    reports: list[str] = []
    lock = client.lock("jobs", on_lost=lambda: reports.append("lock")).acquire()
    assert lock is not None
    chief = client.election("chief", on_lost=lambda: reports.append("election"))
    with client.lock("released", on_lost=lambda: reports.append("released")):
        assert chief.campaign()
    simulated.kill(1)
    simulated.run_for(9)
    assert (lock.is_held, chief.is_leader, reports) == (True, True, [])
    simulated.run_for(1)
    assert (lock.is_held, chief.is_leader, reports) == (False, False, ["lock", "election"])
    simulated.start(1)
    for use in (lock.check, lambda: chief.proclaim("a"), lock.release, chief.resign):
        with pytest.raises(LeaseLost, match="not renewed for 10 s"):
            use()
    with client.lock("jobs", timeout_s=30):  # with a new lease
        pass


@pytest.mark.parametrize("has_own_lease", [False, True])
def test_a_lock_whose_key_another_program_deletes_is_lost(
    simulated: SimulatedCluster, client: Client, has_own_lease: bool
) -> None:
    lease, reports = client.lease(9) if has_own_lease else None, []
    with client.lock("other", lease=lease):
        lock = client.lock("jobs", lease=lease, on_lost=lambda: reports.append("lost")).acquire()
        assert lock is not None
        client.delete(lock.key)
        simulated.run_for(4)
        assert (lock.is_held, reports) == (False, ["lost"])
    with pytest.raises(LeaseLost, match="was deleted"):
        lock.release()


def test_the_end_of_a_block_reports_a_loss_unless_the_block_has_failed(client: Client) -> None:
    with pytest.raises(LeaseLost, match="was deleted"), client.lock("jobs") as lock:
        client.delete(lock.key)
    with pytest.raises(ZeroDivisionError), client.lock("jobs") as lock:
        client.delete(lock.key).deleted / 0


def test_an_unconfirmed_release_fails_but_the_end_of_a_block_does_not(client: Client) -> None:
    with client.lock("jobs"):
        fail_next(client, Unavailable("no node"))
    lock = client.lock("jobs").acquire(timeout_s=1)
    assert lock is not None
    fail_next(client, Unavailable("no node"))
    with pytest.raises(Unavailable):
        lock.release()
    assert not lock.is_held


def test_an_election_object_is_one_candidate(client: Client) -> None:
    chief = client.election("chief")
    with pytest.raises(ClientMisused, match=r"call campaign\(\) first"):
        chief.resign()
    with chief, pytest.raises(ClientMisused, match="each thread"):
        chief.campaign(timeout_s=0)
    assert keys_of(client) == []


def test_a_with_block_waits_at_most_the_timeout_of_the_election(client: Client) -> None:
    with client.election("jobs") as leader:
        with pytest.raises(TimedOut, match="'jobs' was not free within 2 s"):
            client.election("jobs", timeout_s=2).__enter__()
        assert keys_of(client) == [leader.key]


def test_the_timeout_of_a_lock_also_holds_if_no_node_runs(simulated: SimulatedCluster) -> None:
    simulated.kill(1)
    began_at = simulated.now
    with pytest.raises(Unavailable):
        simulated.client(timeout_s=30).lock("jobs", timeout_s=2).acquire()
    assert simulated.now - began_at < 2.5


def test_a_semaphore_has_several_holders(client: Client) -> None:
    licences = client.semaphore("licences", 2)
    first, second, third = (licences.acquire(timeout_s=1) for _ in range(3))
    assert (first.is_held, second.is_held, third) == (True, True, None)
    first.release()
    assert licences.acquire(timeout_s=1)
    with pytest.raises(InvalidRequest, match="limit"):
        client.semaphore("licences", 0)
    client.close()


def test_the_leader_of_an_election_is_visible_with_its_value(client: Client) -> None:
    chief, other = client.election("chief", value="a"), client.election("chief")
    seen = other.observe(timeout_s=5)
    with chief:
        assert not other.campaign("b", timeout_s=0)
        assert next(seen).text == "a"
        chief.proclaim("c")
        client.put("_elections/chief/2024", "")
        assert next(seen).text == "c"
    assert other.leader() is None
    assert other.campaign("b")
    assert [leader.text for leader in seen] == ["b"]
    client.delete(other.key)
    with pytest.raises(LeaseLost, match="was deleted"):
        other.proclaim("d")
    assert other.leader() is None
    client.close()


@pytest.mark.parametrize(("limit", "is_free"), [(1, False), (300, False), (301, True)])
def test_a_waiter_does_not_read_a_long_queue_page_by_page(
    client: Client, limit: int, is_free: bool
) -> None:
    client.batch(
        [
            ops.lease_grant(60, 7),
            *(ops.put(f"_semaphores/jobs/7-{n}", "", lease=7) for n in range(300)),
        ]
    )
    semaphore, requests = client.semaphore("jobs", limit), count_requests(client)
    assert bool(semaphore.acquire(timeout_s=1)) == is_free
    assert requests() <= 3
    client.close()


@pytest.mark.parametrize("last_to_leave", [47, 48, 49])
def test_a_waiter_of_a_semaphore_reads_the_queue_only_when_its_predecessors_leave(
    simulated: SimulatedCluster, client: Client, last_to_leave: int
) -> None:
    keys = [f"_semaphores/jobs/7-{n}" for n in range(50)]
    client.batch([ops.lease_grant(600, 7), *(ops.put(key, "", lease=7) for key in keys)])
    for n, key in enumerate([*keys[:47], keys[last_to_leave]], 1):
        later(simulated, n / 10, ops.delete(key))
    semaphore, requests, began = client.semaphore("jobs", 3), count_requests(client), simulated.now
    assert semaphore.acquire(timeout_s=60)
    assert 4.8 <= simulated.now - began < 5
    assert requests() < 10
    client.close()


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_a_lock_that_does_not_block_returns_at_once_and_never_runs_its_block(
    simulated: SimulatedCluster, kind: str
) -> None:
    client = simulated.client()
    make = partial(client.lock, "a") if kind == "lock" else partial(client.semaphore, "a", 1)
    holder = make().acquire()
    assert holder is not None
    began = simulated.now
    assert not make(blocking=False).acquire()
    assert not make(timeout_s=60).acquire(blocking=False)
    assert not make().acquire(False)  # as in threading
    assert not make().acquire(True, 0.1)
    with pytest.raises(InvalidRequest, match="blocking must be"):
        make().acquire(5)  # no time limit
    with pytest.raises(TimedOut, match="'a' was not free: "), make(blocking=False):
        pytest.fail("the block has run without the lock")
    assert simulated.now - began < 0.5
    assert keys_of(client) == [holder.key]
    holder.release()
    with make(blocking=False) as lock:
        assert lock.is_held
    with pytest.raises(InvalidRequest, match="mutually exclusive"):
        make(blocking=False, timeout_s=1)


def test_the_arguments_of_acquire_replace_those_of_the_lock(simulated: SimulatedCluster) -> None:
    client, lease = simulated.client(), simulated.client().lease(3, keep_alive=False)
    lock = client.lock("a", blocking=False)
    client.put(b"_locks/a/%x" % lease.id, "", lease=lease)  # a holder that ends with its lease
    assert not lock.acquire()
    assert lock.acquire(blocking=True)


@pytest.mark.parametrize("limit", [1, 2, 40])
def test_a_refused_caller_that_does_not_wait_writes_nothing(client: Client, limit: int) -> None:
    slots = client.semaphore("a", limit, blocking=False)
    assert all(slots.acquire() for _ in range(limit))
    revision, requests = client.range("a").revision, count_requests(client)
    assert not slots.acquire()
    assert (requests(), client.range("a").revision) == (1, revision)
    client.close()


@pytest.mark.parametrize(
    ("limit", "deleted", "has_won"),
    [
        pytest.param(1, ["7-1", "7-2"], True, id="first"),
        pytest.param(2, ["7-1", "7-2"], True, id="first of a semaphore"),
        pytest.param(1, ["7-2"], False, id="behind the holder"),
        pytest.param(1, ["7-1"], False, id="behind the next holder"),
        pytest.param(1, ["7-1", "7-2", "8-"], False, id="own key deleted"),
    ],
)
def test_a_waiter_that_has_timed_out_gets_the_lock_only_if_its_key_is_first(
    simulated: SimulatedCluster,
    client: Client,
    monkeypatch: pytest.MonkeyPatch,
    limit: int,
    deleted: list[str],
    has_won: bool,
) -> None:
    others = simulated.client().namespace("_semaphores/a/")
    others.batch([ops.lease_grant(60, 7), ops.put("7-1", "", lease=7), ops.put("7-2", "", lease=7)])
    semaphore = client.semaphore("a", limit, lease=client.lease(60, 8))
    perform, deadline = client._perform, simulated.now + 1

    def change_the_queue_after_the_deadline(*arguments: Any) -> Any:
        if simulated.now >= deadline:
            others.put("7-3", "", lease=7)  # a later waiter
            for prefix in deleted:
                others.delete(prefix, prefix=True)
        return perform(*arguments)

    monkeypatch.setattr(client, "_perform", change_the_queue_after_the_deadline)
    requests = count_requests(client)
    assert bool(semaphore.acquire(timeout_s=1.1)) == has_won
    assert (requests(), len(others.range("8-", prefix=True))) == (2, has_won)
    client.close()


def test_a_caller_that_does_not_wait_is_not_refused_by_its_own_failed_attempt(
    client: Client,
) -> None:
    fail_next(client, Unavailable("no reply"), is_applied=True)
    with pytest.raises(Unavailable):
        client.lock("a").acquire()
    with client.lock("a", blocking=False) as held:
        assert keys_of(client) == [held.key]


def test_a_former_leader_campaigns_again_within_its_timeout(simulated: SimulatedCluster) -> None:
    chief = simulated.client(timeout_s=30).election("chief")
    assert chief.campaign()
    simulated.kill(1)
    simulated.run_for(11)
    began_at = simulated.now
    with pytest.raises(Unavailable):
        chief.campaign(timeout_s=2)
    assert simulated.now - began_at < 2.5
    simulated.start(1)
    assert chief.campaign(timeout_s=5)
    chief.resign()
