"""Locks and their leases: a lease can continue after its lock was released or lost."""

import threading
from typing import Any, cast

import pytest
from line_store import TTL_S, LineStore, election, lock, unreachable

from metastore.client import ClientMisused, LeaseLost, Lock, Unavailable
from metastore.client.coordination import Coordination
from metastore.transport.protocol import schema


def test_releasing_a_lock_on_a_given_lease_deletes_the_key_but_keeps_the_lease(
    store: LineStore,
) -> None:
    lease = store.lease(TTL_S)
    with lock(store, lease=lease):
        assert list(store.data) == [b"jobs/10"]
    assert (store.data, store.revoked, lease.is_alive) == ({}, [], True)


def test_two_locks_of_one_name_cannot_share_a_lease(store: LineStore) -> None:
    lease = store.lease(TTL_S)
    first, second = lock(store, lease=lease), lock(store, lease=lease)
    with first:
        for _ in range(2):  # a refusal does not affect the first lock
            with pytest.raises(ClientMisused, match="give each a lease of its own"):
                second.acquire(timeout_s=0)
        chief = election(store, lease=lease)
        assert chief.campaign("a")  # another name, another queue
        assert store.data[first.key].create_revision == first.fencing_token
    assert second.acquire(timeout_s=0)


def test_a_lease_cannot_acquire_a_lock_again_while_its_release_is_in_progress(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = store.lease(TTL_S)
    first, second = lock(store, lease=lease), lock(store, lease=lease)
    first.acquire()
    txn = store.txn

    def look_then_give_up(*arguments: Any) -> Any:
        with pytest.raises(ClientMisused):  # otherwise it would hold a key that is being deleted
            second.acquire()
        return txn(*arguments)

    monkeypatch.setattr(store, "txn", look_then_give_up)
    first.release()
    assert store.data == {}


WAIT_S = 10.0  # a passing test never waits that long


def release_in_vain(store: LineStore, held: Lock) -> None:
    txn = store.txn
    store.txn = unreachable  # type: ignore[method-assign]
    with pytest.raises(Unavailable):
        held.release()
    store.txn = txn  # type: ignore[method-assign]


def test_a_lock_acquired_again_after_a_failed_release_gets_a_new_queue_entry(
    store: LineStore,
) -> None:
    """The request that deletes the old entry can arrive late. It must not delete the new entry."""
    lease = store.lease(TTL_S)
    held, waiting = lock(store, lease=lease), lock(store)
    held.acquire()
    token = held.fencing_token
    release_in_vain(store, held)
    following = lock(store, lease=lease)
    assert following.acquire(timeout_s=0)
    assert following.fencing_token > token
    following.release()
    assert waiting.acquire(timeout_s=0)


@pytest.mark.parametrize("is_dropped", [True, False])
def test_a_keep_alive_of_a_given_lease_completes_a_failed_release(
    store: LineStore, is_dropped: bool
) -> None:
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    if is_dropped:
        with pytest.warns(ResourceWarning):
            del held
    else:
        release_in_vain(store, held)
    assert not lock(store).acquire(timeout_s=0)
    lease.keep_alive_once()
    assert store.data == {}
    assert lease.is_alive


def test_a_lock_cannot_be_acquired_while_a_keep_alive_completes_its_last_release(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    release_in_vain(store, held)
    perform = lease._perform

    def try_then_perform(operations: Any, timeout_s: float | None) -> Any:
        if operations[0][0] == schema.Op.TXN:
            with pytest.raises(Unavailable, match="try again"):
                held.acquire()
        return perform(operations, timeout_s)

    monkeypatch.setattr(lease, "_perform", try_then_perform)
    lease.keep_alive_once()
    assert held.acquire(timeout_s=0)


def test_two_concurrent_keep_alives_repeat_a_failed_release_only_once(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another thread sends the second keep-alive while the first one waits for its reply."""
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    held.acquire()
    release_in_vain(store, held)
    perform, deletions = lease._perform, []

    def renew_then_perform(operations: Any, timeout_s: float | None) -> Any:
        if operations[0][0] == schema.Op.TXN:
            deletions.append(operations)
            lease.keep_alive_once()
        return perform(operations, timeout_s)

    monkeypatch.setattr(lease, "_perform", renew_then_perform)
    lease.keep_alive_once()
    assert len(deletions) == 1
    assert held.acquire(timeout_s=0)


def test_slow_repeated_releases_leave_time_for_the_next_keep_alive(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = store.lease(TTL_S)
    locks = [Lock(cast(Coordination, store), f"{n}", lease=lease) for n in range(20)]
    for held in locks:
        held.acquire()
        release_in_vain(store, held)
    perform = lease._perform

    def perform_slowly(operations: Any, timeout_s: float | None) -> Any:
        if operations[0][0] == schema.Op.TXN:
            store.now += TTL_S / 20
        return perform(operations, timeout_s)

    monkeypatch.setattr(lease, "_perform", perform_slowly)
    while store.data:
        lease.keep_alive_once()
        assert lease.remaining() > TTL_S / 2


@pytest.mark.parametrize("is_given", [True, False])
def test_a_lock_whose_key_another_program_deletes_is_lost(store: LineStore, is_given: bool) -> None:
    """The lease continues, and another client gets the lock."""
    lost = threading.Event()
    options = {"lease": store.lease(TTL_S)} if is_given else {}
    held = lock(store, on_lost=lost.set, **options)
    held.acquire()
    lease = store.leases[0]
    lease.keep_alive_once()
    assert held.is_held
    store.delete(held.key)
    lease.keep_alive_once()
    assert not held.is_held
    assert lost.wait(WAIT_S)
    with pytest.raises(LeaseLost, match="was deleted"):
        held.check()
    with pytest.raises(LeaseLost, match="was deleted"):
        held.release()
    assert lock(store).acquire(timeout_s=0)


@pytest.mark.parametrize("is_given", [True, False])
def test_releasing_a_lost_lock_raises_lease_lost(store: LineStore, is_given: bool) -> None:
    """Without a keep-alive since the loss, the client detects the loss only at the release."""
    options = {"lease": store.lease(TTL_S)} if is_given else {}
    held = lock(store, **options)
    held.acquire()
    store.expire(store.leases[0].id)
    with pytest.raises(LeaseLost, match="was deleted"):
        held.release()


def test_a_failing_callback_does_not_affect_other_locks_of_the_lease(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The callback runs in a thread of its own, so the keep-alives continue."""
    lease = store.lease(TTL_S)
    first = lock(store, lease=lease, on_lost=lambda: first.release())
    second = Lock(cast(Coordination, store), "other", lease=lease)
    first.acquire()
    second.acquire()
    store.delete(first.key)
    failed = threading.Event()
    monkeypatch.setattr(threading, "excepthook", lambda _: failed.set())
    lease.keep_alive_once()
    assert failed.wait(WAIT_S)
    lease.keep_alive_once()
    assert second.is_held


def test_a_keep_alive_during_acquire_does_not_count_the_lock_as_lost(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = store.lease(TTL_S)
    held = lock(store, lease=lease)
    txn = store.txn

    def renew_first(*arguments: Any) -> Any:
        monkeypatch.undo()
        lease.keep_alive_once()
        return txn(*arguments)

    monkeypatch.setattr(store, "txn", renew_first)
    assert held.acquire()
    assert held.is_held


def test_slow_replies_to_a_repeated_release_do_not_let_the_lease_expire(
    store: LineStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = store.lease(TTL_S)
    held, kept = (
        lock(store, lease=lease),
        Lock(cast(Coordination, store), "other", lease=lease),
    )
    held.acquire()
    kept.acquire()
    release_in_vain(store, held)
    perform = lease._perform

    def perform_slowly(operations: Any, timeout_s: float | None) -> Any:
        call = perform(operations, timeout_s)
        store.now += 0.9 * lease.pause_s
        assert kept.is_held
        return call

    monkeypatch.setattr(lease, "_perform", perform_slowly)
    lease._is_renewed = True
    for _ in range(5):
        pause_s = lease.renew()
        assert pause_s is not None
        store.now += pause_s
    assert kept.is_held
