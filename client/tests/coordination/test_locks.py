"""Locks and elections: the holder, the order of waiting clients, and the loss of a lock."""

import asyncio
import itertools
from typing import cast

import pytest
from line_store import TTL_S, LineStore, election, lock, unreachable

from metastore.client import (
    Client,
    ClientMisused,
    Election,
    InvalidRequest,
    LeaseLost,
    Lock,
    OutcomeUnknown,
    RequestRefused,
    TimedOut,
    Unavailable,
    aio,
    create_revision,
    ops,
)
from metastore.client.coordination import Coordination
from metastore.client.recipes import steps
from metastore.transport import clock

WAIT_S = 10.0  # a passing test never waits that long


def test_a_second_client_acquires_a_lock_only_after_the_first_releases_it(store: LineStore) -> None:
    first, second = lock(store), lock(store)
    assert first.acquire()
    assert not second.acquire(timeout_s=0)
    token = first.fencing_token
    first.release()
    assert second.acquire(timeout_s=0)
    assert second.fencing_token > token


def test_a_lock_key_has_the_same_format_as_in_etcd(store: LineStore) -> None:
    with lock(store) as held:
        assert held.key == b"jobs/10"  # the lease's id, 16, in hexadecimal
        assert store.data[b"jobs/10"].create_revision == held.fencing_token
        assert store.data[b"jobs/10"].lease == 16
    assert store.data == {}


@pytest.mark.parametrize(
    ("key", "lease_id"),
    [
        (b"jobs/last-run", 0),
        (b"jobs/17", 0),
        (b"jobs/0", 0),  # "0" is the lease id of a key without a lease
        (b"jobs/17", 0x20),  # attached to another lease than the one in its name
        (b"jobs/eu/10", 0x10),  # belongs to the lock "jobs/eu"
        (b"jobs/10/10", 0x10),
        (b"jobs/010", 0x10),
        (b"jobs/\xff", 0),
    ],
)
def test_unrelated_keys_under_the_name_hold_neither_the_lock_nor_the_election(
    store: LineStore, key: bytes, lease_id: int
) -> None:
    for _ in range(2):
        store.lease(TTL_S)  # with the ids 0x10 and 0x20
    store.put(key, b"something else", lease_id)
    spectator = Election(cast(Coordination, store), "jobs")
    assert spectator.leader() is None
    held = lock(store)
    assert held.acquire(timeout_s=0)
    leader = spectator.leader()
    assert leader is not None
    assert leader.key == b"jobs/30"
    assert not lock(store).acquire(timeout_s=0)
    assert store.data[key].value == b"something else"


def test_locks_whose_names_share_a_prefix_do_not_wait_for_each_other(store: LineStore) -> None:
    names = ["reports", "reports/2024", "reports/2024/eu", "reports/2"]
    held = [Lock(cast(Coordination, store), name, ttl_s=TTL_S) for name in names]
    assert [one.acquire(timeout_s=0) for one in (*held[1:], held[0])] == [True] * 4


def test_reading_a_lock_queue_skips_the_keys_of_locks_with_longer_names(store: LineStore) -> None:
    for number in range(1000):
        store.put(b"jobs/2024/%d" % number)
    looks: list[int] = []
    store.before_look = [lambda: looks.append(1)] * 1000
    held = lock(store)
    assert held.acquire(timeout_s=0)
    assert len(looks) == 2


def test_a_lock_queue_longer_than_one_page_is_read_in_order(store: LineStore) -> None:
    waiters = [lock(store) for _ in range(40)]
    leases = [store.lease(TTL_S) for _ in waiters]
    for lease in reversed(leases):
        store.put(b"jobs/%x" % lease.id, lease=lease.id)
    assert not lock(store).acquire(timeout_s=0)
    assert store.watched[-1][0] == b"jobs/10"
    leader = Election(cast(Coordination, store), "jobs").leader()
    assert leader is not None
    assert leader.lease == leases[-1].id


def test_a_waiter_gets_the_lock_when_the_holders_key_is_detached_from_its_lease(
    store: LineStore,
) -> None:
    first, second = lock(store), lock(store)
    first.acquire()
    store.before_look = [
        lambda: None,
        lambda: store.put(first.key, b"a new value", lease=16),  # the lock is still held
        lambda: store.put(first.key, b"a plain key from now on"),
    ]
    assert second.acquire(timeout_s=1)
    assert store.before_look == []


def test_acquire_refuses_to_overwrite_a_plain_key_with_the_name_of_the_lock_entry(
    store: LineStore,
) -> None:
    store.put(b"jobs/10", b"precious")
    with pytest.raises(RequestRefused, match="use another lease"):
        lock(store, lease=store.lease(TTL_S)).acquire()
    assert store.data[b"jobs/10"].value == b"precious"


def test_a_timed_out_acquire_removes_its_entry_from_the_lock_queue(store: LineStore) -> None:
    first, second = lock(store), lock(store)
    first.acquire()
    assert not second.acquire(timeout_s=0)
    assert (list(store.data), store.revoked) == ([b"jobs/10"], [32])
    assert not second.is_held


def test_a_waiter_watches_only_the_queue_entry_directly_before_its_own(store: LineStore) -> None:
    first, second, third = (lock(store) for _ in range(3))
    first.acquire()
    store.before_look = [lambda: None, lambda: None, first.release]
    assert second.acquire()
    store.before_look = [lambda: None, lambda: None, second.release]
    assert third.acquire()
    assert [key for key, _ in store.watched] == [b"jobs/10", b"jobs/20"]
    third.check()


def test_a_waiter_whose_lease_ended_meanwhile_does_not_get_the_lock(store: LineStore) -> None:
    first, second = lock(store), lock(store)
    first.acquire()

    def both_end() -> None:
        store.expire(32)
        first.release()

    store.before_look = [lambda: None, lambda: None, both_end]
    with pytest.raises(LeaseLost, match="ended while waiting in the queue"):
        second.acquire()
    assert not second.is_held


def test_a_waiter_whose_queue_entry_was_replaced_does_not_get_the_lock(store: LineStore) -> None:
    first = lock(store)
    first.acquire()
    lease = store.lease(TTL_S)
    second = lock(store, lease=lease)

    def replace() -> None:
        store.delete(b"jobs/20")
        first.release()
        store.txn(create_revision(b"jobs/20") == 0, [ops.put(b"jobs/20", b"", lease=lease)])

    store.before_look = [lambda: None, lambda: None, replace]
    with pytest.raises(LeaseLost):
        second.acquire()


def test_a_waiter_notices_a_lost_lease_even_if_the_queue_does_not_change(store: LineStore) -> None:
    first = lock(store)
    first.acquire()
    lease = store.lease(TTL_S)
    store.before_look = [lambda: None, lambda: lease._lose("it was revoked")]
    with pytest.raises(LeaseLost, match="revoked"):
        lock(store, lease=lease).acquire()


def test_check_and_the_end_of_the_block_raise_if_the_lease_of_the_lock_is_lost(
    store: LineStore,
) -> None:
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    held.check()
    lease._lose("it expired or was revoked")
    with pytest.raises(LeaseLost, match="expired"):
        held.check()
    with pytest.raises(LeaseLost, match="expired"):
        held.__exit__(None)


def test_a_lock_and_a_leadership_end_when_the_lease_expires_by_the_clients_clock(
    store: LineStore,
) -> None:
    held, chief = lock(store), election(store)
    assert held.acquire()
    assert chief.campaign("a")
    store.now += TTL_S - 1
    assert (held.is_held, chief.is_leader) == (True, True)
    store.now += 1  # e.g. the process was paused and sent no keep-alives
    assert (held.is_held, chief.is_leader) == (False, False)
    store.now -= TTL_S  # the loss is permanent
    assert (held.is_held, chief.is_leader) == (False, False)
    with pytest.raises(LeaseLost):
        held.release()
    with pytest.raises(LeaseLost):
        chief.resign()


def test_a_callback_reports_the_loss_of_a_lock_once(store: LineStore) -> None:
    reports: list[str] = []
    held = lock(store, on_lost=lambda: reports.append("lock"))
    chief = election(store, on_lost=lambda: reports.append("election"))
    held.acquire()
    chief.campaign("a")
    chief.resign()
    store.now += TTL_S
    for _ in range(2):
        for lease in store.leases:
            lease.keeping()()  # as the lease's thread does
    assert reports == ["lock"]


def test_garbage_collected_locks_and_elections_are_released(store: LineStore) -> None:
    chief = election(store)
    chief.campaign("a")
    with pytest.warns(ResourceWarning, match="dropped while it was held"):
        del chief
    store.leases[0].keeping()()  # as the lease's thread does when it is woken
    again = election(store)
    assert again.campaign("a", timeout_s=0)
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    with pytest.warns(ResourceWarning):
        del held
    held = lock(store, lease=lease)
    assert held.acquire(timeout_s=0)


def test_a_lost_lock_does_not_hide_the_exception_of_the_with_block(store: LineStore) -> None:
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    lease._lose("it expired or was revoked")
    held.__exit__(KeyError)  # raises no error of its own
    assert not held.is_held


@pytest.mark.parametrize("is_given", [True, False])
def test_an_acquire_with_an_unknown_outcome_leaves_no_entry_in_the_lock_queue(
    store: LineStore, is_given: bool
) -> None:
    options = {"lease": store.lease(TTL_S)} if is_given else {}
    store.fails_next_txn = True
    with pytest.raises(OutcomeUnknown):
        lock(store, **options).acquire()
    assert store.data == {}


def test_a_lock_is_not_reentrant_and_not_released_unless_held(store: LineStore) -> None:
    held = lock(store)
    for use in (held.release, held.check, lambda: held.fencing_token, election(store).resign):
        with pytest.raises(ClientMisused, match=r"acquire\(\) of the lock or campaign\(\)"):
            use()
    with held, pytest.raises(ClientMisused, match="already held"):
        held.acquire()


def test_two_threads_cannot_wait_with_the_same_lock_object(store: LineStore) -> None:
    first, waiting = lock(store), lock(store)
    first.acquire()

    def be_taken_by_another_thread() -> None:
        with pytest.raises(ClientMisused, match="each thread"):
            waiting.acquire(timeout_s=0)
        first.release()

    store.before_look = [lambda: None, lambda: None, be_taken_by_another_thread]
    assert waiting.acquire()
    waiting.release()
    assert store.data == {}
    assert waiting.acquire(timeout_s=0)


def test_a_lock_needs_a_name(store: LineStore) -> None:
    with pytest.raises(InvalidRequest):
        Lock(cast(Coordination, store), "")


def test_an_unreachable_cluster_fails_release_but_not_the_end_of_the_with_block(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = lock(store), lock(store)
    with first:
        monkeypatch.setattr(store, "expire", unreachable)
    assert not first.is_held
    monkeypatch.undo()
    store.expire(16)
    monkeypatch.setattr(store, "expire", unreachable)
    second.acquire()
    with pytest.raises(Unavailable):
        second.release()
    assert not second.is_held


def test_the_leader_of_an_election_is_visible_with_its_value_until_it_resigns(
    store: LineStore,
) -> None:
    chief, other = election(store), election(store)
    assert chief.leader() is None
    assert chief.campaign("a")
    assert not other.campaign("b", timeout_s=0)
    leader = other.leader()
    assert leader is not None
    assert (leader.value, leader.create_revision) == (b"a", chief.fencing_token)
    chief.proclaim("c")
    leader = other.leader()
    assert leader is not None
    assert (leader.value, leader.create_revision) == (b"c", chief.fencing_token)
    chief.resign()
    assert other.campaign("b")
    assert other.is_leader


def test_a_former_leader_cannot_proclaim_a_value(store: LineStore) -> None:
    chief = election(store)
    chief.campaign("a")
    store.expire(16)
    with pytest.raises(LeaseLost, match="key is gone"):
        chief.proclaim("b")
    assert store.data == {}


def test_only_the_elected_leader_can_proclaim_or_resign(store: LineStore) -> None:
    with pytest.raises(ClientMisused):
        election(store).proclaim("a")
    with pytest.raises(ClientMisused):
        election(store).resign()


def test_an_observer_sees_each_leader_of_an_election_in_turn(store: LineStore) -> None:
    first, second = election(store), election(store)
    first.campaign("a")

    def hand_over() -> None:
        first.resign()
        second.campaign("b")

    seen = election(store).observe()
    assert next(seen).value == b"a"
    store.put(b"chief/last-run")
    store.before_look = [hand_over]
    assert next(seen).value == b"b"
    assert [kv.value for kv in itertools.islice(election(store).observe(timeout_s=0), 2)] == [b"b"]


def test_an_observer_waits_for_the_first_leader_and_ignores_unrelated_keys(
    store: LineStore,
) -> None:
    chief = election(store)
    store.before_look = [
        lambda: None,
        lambda: store.put(b"chief/2024"),
        lambda: chief.campaign("a") and None,
    ]
    assert next(election(store).observe()).value == b"a"
    assert store.before_look == []


def test_a_with_block_waits_for_its_lock_at_most_the_timeout_of_the_lock(store: LineStore) -> None:
    with lock(store):
        with (
            pytest.raises(TimedOut, match="'jobs' was not free within 0 s"),
            lock(store, timeout_s=0),
        ):
            pytest.fail("the lock belongs to the other one")
        assert not lock(store, timeout_s=0).acquire()
    with lock(store, timeout_s=0) as held:
        assert held.is_held


def test_a_with_block_of_an_election_starts_elected_and_resigns_at_its_end(
    store: LineStore,
) -> None:
    with election(store, value="a") as first:
        leader = first.leader()
        assert leader is not None
        assert leader.text == "a"
        with pytest.raises(TimedOut), election(store, value="b", timeout_s=0):
            pytest.fail("the other one leads")
    assert store.data == {}


def test_the_timeout_of_a_lock_also_limits_the_lease_grant_if_no_node_runs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(steps, "GRANT_S_MIN", 0.05)
    endpoint, began_at = "tcp://127.0.0.1:1", clock.now()

    async def acquire() -> None:
        async with aio.Client(endpoint, timeout_s=WAIT_S) as client:
            await client.lock("jobs", timeout_s=0.1).acquire()

    with Client(endpoint, timeout_s=WAIT_S) as client, pytest.raises(Unavailable):
        client.lock("jobs", timeout_s=0.1).acquire()
    with pytest.raises(Unavailable):
        asyncio.run(acquire())
    assert clock.now() - began_at < WAIT_S


def test_the_time_limit_of_a_lease_grant_follows_the_lock_timeout_within_bounds() -> None:
    assert steps.grant_limit(5.0, 0) == steps.GRANT_S_MIN
    assert steps.grant_limit(5.0, 2.0) == 2.0
    assert steps.grant_limit(5.0, 60.0) == steps.grant_limit(5.0, None) == 5.0
