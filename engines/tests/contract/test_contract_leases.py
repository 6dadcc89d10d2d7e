"""Leases and sessions in the Store of every engine, also after a restart and a snapshot install."""

from typing import Any

import pytest

from metastore.engines.contract import LeaseChange
from metastore.engines.tests.engines_under_test import (
    ALL,
    OPEN,
    every_binding,
    hash_of,
    install,
    read,
    run,
    run_each,
    run_internal,
    save,
)
from metastore.transport.protocol.schema import (
    Alarm,
    Code,
    Op,
    Operation,
    put,
)

GRANT = (Op.LEASE_GRANT, 7, 60)


def time_to_live(lease: int) -> Operation:
    return (Op.LEASE_TIME_TO_LIVE, lease, True)


def once(session: int, sequence: int, answered_below: int = 0) -> Operation:
    return (Op.SESSION, session, sequence, answered_below)


# Leases


def test_a_renewal_saves_a_lease_that_is_about_to_expire(store: Any) -> None:
    run_each(store, GRANT, put(b"k", b"", lease=7))
    seen = store.lease_renewed_at(7)
    run(store, (Op.LEASE_KEEP_ALIVE, 7))
    run_internal(store, (Op.LEASE_EXPIRE, 7, seen))
    assert store.key_count == 1
    run_internal(store, (Op.LEASE_EXPIRE, 7, store.lease_renewed_at(7)))
    assert store.key_count == 0
    assert store.lease_renewed_at(7) == 0, "of no lease"


# Sessions


# Leases and sessions after a restart or a snapshot install


@pytest.fixture
def lively(open_store: OPEN) -> Any:
    """Returns a store with leases, keys, a session, an alarm and a configuration."""
    store = open_store("lively")
    store.skip(1, 1, b"members")
    run_each(store, GRANT, (Op.LEASE_GRANT, 8, 90), put(b"k", b"", lease=7))
    run_each(store, (Op.LEASE_KEEP_ALIVE, 7), (Op.SESSION_OPEN, 5))
    run(store, once(5, 1), put(b"once", b""))
    seen = store.lease_renewed_at(8)
    run_internal(store, (Op.LEASE_CHECKPOINT, 8, seen, 50), (Op.ALARM, int(Alarm.CORRUPT), True))
    return store


def check_lively(store: Any, revision: int = 3) -> None:
    changes = sorted(store.take_lease_changes(), key=lambda change: change.lease)
    assert changes == [LeaseChange(7, 60), LeaseChange(8, 50)]
    assert store.lease_renewed_at(7) == 5
    assert read(store, time_to_live(7))[4] == (b"k",)
    assert list(store.alarms) == [Alarm.CORRUPT]
    run(store, (Op.ALARM_CHANGE, int(Alarm.CORRUPT), False))
    assert run(store, once(5, 1), put(b"once", b"")) == ((Code.OK, revision, None),)
    assert store.revision == revision
    run(store, (Op.LEASE_REVOKE, 7))
    assert [key for key, _ in store.scan()] == [b"once"]


@every_binding
def test_leases_sessions_and_alarms_outlast_a_restart(open_store: OPEN, lively: Any) -> None:
    save(lively)
    check_lively(open_store("lively"))


def test_leases_sessions_and_alarms_come_with_an_installed_snapshot(
    open_store: OPEN, lively: Any, tmp_path: Any
) -> None:
    target = open_store("target")
    install(lively, target, tmp_path / "received")
    assert target.applied == lively.applied
    assert hash_of(target) == hash_of(lively)
    check_lively(target)


def test_an_installed_snapshot_reports_new_and_removed_leases_as_changes(
    open_store: OPEN, lively: Any, tmp_path: Any
) -> None:
    target = open_store("target")
    target.set_lease_clock(lambda lease: lease * 2)
    target.collect_events(True)
    run_each(target, (Op.LEASE_GRANT, 7, 10), (Op.LEASE_GRANT, 9, 10), put(b"old", b"", lease=9))
    install(lively, target, tmp_path / "received")
    changes = {change.lease: change.ttl_s for change in target.take_lease_changes()}
    assert changes == {7: 60, 8: 50, 9: 0}
    assert read(target, time_to_live(7))[2] == 14, "the clock is still asked"
    assert not target.take_events()[0], "an install is no event"
    run(target, (Op.ALARM_CHANGE, int(Alarm.CORRUPT), False))
    run(target, put(b"new", b""))
    assert [new[0] for new, _ in target.take_events()[0]] == [b"new"]
    assert read(target, (Op.RANGE, *ALL, 0, 0, 0))[4] == 3
