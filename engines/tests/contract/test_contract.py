"""Tests the Store of every engine: its Raft status, entries, history, leases and users."""

from pathlib import Path
from typing import Any

import msgpack
import pytest

from integration.support.store_contents import items_of
from metastore.engines.auth import tables
from metastore.engines.contract import (
    EntryUnreadable,
    LeaseChange,
    LogRecord,
    RaftNode,
    RaftStatus,
    SnapshotMeta,
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.records import record_bytes, tombstone
from metastore.engines.state import State
from metastore.engines.tests.auth_machine import (
    BOTH,
    ENABLE,
    ROOT_IS_THERE,
    key_of,
    token_add,
)
from metastore.engines.tests.engines_under_test import (
    ALL,
    OPEN,
    StubNode,
    apply_data,
    every_binding,
    hash_of,
    install,
    read,
    run,
    run_each,
    run_internal,
    save,
)
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthStatus,
    ListRoles,
    ListUsers,
    RoleAdd,
    RoleDelete,
    RoleGrant,
    TokenRevoke,
    UserAdd,
    UserDelete,
    UserGrant,
)
from metastore.transport.protocol.operations import (
    Alarm,
    AlarmChange,
    Compact,
    CompareResult,
    CompareTarget,
    LeaderAlarm,
    LeaseCheckpoint,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    Range,
    SessionHeader,
    SessionOpen,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.rules import RECORD_OVERHEAD_BYTES
from metastore.transport.protocol.schema import (
    compare,
    delete_range,
    encode_batch,
    encode_request,
    put,
    range_,
    txn,
)

# Raft status


@pytest.mark.parametrize("state", ["follower", "pre-candidate", "candidate", "leader"])
def test_get_raft_status_returns_term_leader_and_state_of_the_node(
    open_store: OPEN, state: str
) -> None:
    node = StubNode(RaftStatus(7, 5, 1, state, 12, 13))
    store = open_store(raft=node)
    assert store.get_raft_status() == RaftStatus(7, 5, 1, state, 12, 13)
    assert (node.term(), node.leader(), node.state()) == (5, 1, state)
    assert isinstance(node, RaftNode)


def test_a_raft_node_set_later_provides_the_raft_status_of_the_store(store: Any) -> None:
    store.set_raft_node(StubNode(RaftStatus(7, 5, 1, "follower", 12, 13)))
    assert store.get_raft_status() == RaftStatus(7, 5, 1, "follower", 12, 13)


def test_a_store_without_a_raft_node_reports_the_state_standalone(store: Any) -> None:
    run(store, put(b"k", b"v"))
    assert store.get_raft_status() == RaftStatus(7, 0, 0, "standalone", 1, 1)


# Applying


def test_an_entry_of_a_later_release_is_not_applied(store: Any) -> None:  # I3
    run(store, put(b"k", b"v"))
    later = LogRecord(1, 2, 0, encode_batch([encode_request([(99, b"k")])]))
    with pytest.raises(EntryUnreadable, match=r"entry 2 .* upgrade MetaStore"):
        store.apply([later])
    assert store.last_applied == 1


def test_an_entry_without_requests_advances_the_applied_index(store: Any) -> None:
    store.apply([LogRecord(1, 1, 0, b"")])
    assert store.last_applied == 1
    assert store.revision == 1


@pytest.mark.parametrize("index", [1, 3])
def test_a_store_refuses_an_entry_that_does_not_follow_the_last_applied_one(
    store: Any, index: int
) -> None:
    run(store, put(b"k", b"v"))
    with pytest.raises(StorageFailed, match=f"entry {index}"):
        store.apply([LogRecord(1, index, 0, b"")])
    with pytest.raises(StorageFailed, match=f"entry {index}"):
        store.skip(index, 1, b"")
    assert store.last_applied == 1


def test_a_skipped_entry_advances_the_applied_index_and_sets_the_configuration(store: Any) -> None:
    assert store.applied == SnapshotMeta()
    store.skip(1, 2, b"members")
    assert store.applied == SnapshotMeta(1, 2, b"members")
    apply_data(store, b"", term=4)
    assert store.applied == SnapshotMeta(2, 4, b"members")
    store.skip(3, 5, b"")
    assert store.applied == SnapshotMeta(3, 5, b"members"), "the configuration must be kept"
    store.skip(4, 5, b"others")
    assert store.applied == SnapshotMeta(4, 5, b"others")
    assert store.last_applied == 4


# Reading


@pytest.fixture
def filled(store: Any) -> Any:
    run(store, *(put(key, b"v") for key in (b"a", b"b", b"b\x00", b"c", b"d")))
    return store


@pytest.mark.parametrize(
    ("key", "range_end", "keys"),
    [
        (b"b", b"", [b"b"]),
        (b"x", b"", []),
        (b"b", b"d", [b"b", b"b\x00", b"c"]),
        (b"b", b"\x00", [b"b", b"b\x00", b"c", b"d"]),
        (*ALL, [b"a", b"b", b"b\x00", b"c", b"d"]),
        (b"d", b"b", []),
        (b"b", b"b", []),
    ],
)
def test_a_range_has_the_keys_from_its_start_up_to_its_end(
    filled: Any, key: bytes, range_end: bytes, keys: list[bytes]
) -> None:
    code, revision, found, more, count = read(filled, range_(key, range_end))
    assert [kv[0] for kv in found] == keys
    assert (code, revision, more, count) == (0, 6, False, len(keys))


A1 = (b"a", b"1", 2, 2, 1, 0)
B1 = (b"b", b"1", 3, 3, 1, 0)
A2 = (b"a", b"2", 2, 4, 2, 0)
A_GONE = tombstone(b"a", 5)
B_GONE = tombstone(b"b", 5)
A3 = (b"a", b"3", 6, 6, 1, 0)
C1 = (b"c", b"1", 6, 6, 1, 0)
C2 = (b"c", b"2", 6, 7, 2, 0)
EVENTS = [
    (A1, None),
    (B1, None),
    (A2, A1),
    (A_GONE, A2),
    (B_GONE, B1),
    (C1, None),
    (A3, None),
    (C2, C1),
]


def compact(revision: int) -> Operation:
    return Compact(revision, False)


def finish_compaction(store: Any, changes_max: int = 2) -> None:
    while store.compact_step(changes_max):
        pass


@pytest.fixture
def reported(store: Any) -> Any:
    """Returns a store with the history above."""
    fill(store)
    return store


def fill(store: Any) -> None:
    run_each(store, put(b"a", b"1"), put(b"b", b"1"), put(b"a", b"2"), delete_range(*ALL))
    is_new = compare(CompareTarget.VERSION, CompareResult.EQUAL, b"c", 0)
    # Not in key order: events stand in the order of the operations.
    run_each(store, txn([is_new], [put(b"c", b"1"), put(b"a", b"3")]), put(b"c", b"2"))
    assert store.revision == 7


def seen_at(store: Any, revision: int) -> Any:
    result = read(store, range_(*ALL, revision=revision))
    return result if result[0] else list(result[2])


# Reading old revisions


@every_binding
def test_every_revision_can_be_read(reported: Any) -> None:
    states = [[], [A1], [A1, B1], [A2, B1], [], [A3, C1], [A3, C2]]
    assert [seen_at(reported, revision) for revision in range(1, 8)] == states
    assert seen_at(reported, 8) == (Code.OUT_OF_RANGE, "FUTURE_REVISION")


def test_a_transaction_reads_its_own_writes_and_creates_one_revision(store: Any) -> None:
    run(store, put(b"gone", b""))
    operations = [put(b"k", b"1"), delete_range(b"gone"), range_(*ALL)]
    (result,) = run(store, txn([], operations))
    assert result[:3] == (Code.OK, 3, True)
    assert result[3][2] == (Code.OK, 3, ((b"k", b"1", 3, 3, 1, 0),), False, 1)
    assert store.revision == 3


# Events


@every_binding
def test_the_history_contains_every_change_with_the_previous_version(reported: Any) -> None:
    assert list(reported.history(1, 7)) == EVENTS
    assert list(reported.history(5, 6)) == EVENTS[3:7]
    assert list(reported.history(8, 9)) == []


def test_take_events_returns_each_event_once_in_the_order_of_the_history(store: Any) -> None:
    run(store, put(b"z", b""))
    assert not store.take_events()[0]
    store.collect_events(True)
    assert not store.take_events()[0]
    run_each(store, put(b"a", b"1"), put(b"b", b"1"))
    store.collect_events(True)  # a second time: nothing is lost
    run(store, delete_range(b"a", b"c"))
    taken = list(store.take_events()[0])
    assert taken == list(store.history(3, 5))
    assert len(taken) == 4
    assert not store.take_events()[0]
    store.collect_events(False)
    run(store, put(b"c", b""))
    assert not store.take_events()[0]


# Compaction


def test_the_compacted_revision_can_be_read_but_no_older_revision(reported: Any) -> None:
    assert run(reported, compact(4)) == ((Code.OK, 7),)
    assert reported.compacted_revision == 4
    for _ in range(2):
        assert seen_at(reported, 3) == (Code.OUT_OF_RANGE, "COMPACTED")
        assert [seen_at(reported, r) for r in (4, 5, 6, 7)] == [[A2, B1], [], [A3, C1], [A3, C2]]
        finish_compaction(reported)


@every_binding
def test_compaction_frees_what_cannot_be_read_any_more(reported: Any) -> None:
    before = reported.size_bytes
    run(reported, compact(7))
    finish_compaction(reported, changes_max=1)
    assert reported.size_bytes < before
    assert seen_at(reported, 7) == [A3, C2]
    assert list(reported.history(7, 7)) == [(C2, None)]
    empty_again = reported.size_bytes
    run(reported, delete_range(*ALL))
    run(reported, compact(8))
    finish_compaction(reported)
    run(reported, put(b"a", b"1"))
    run(reported, compact(9))
    finish_compaction(reported)
    assert reported.size_bytes < empty_again
    assert items_of(reported) == [(b"a", b"1")]


def test_the_live_bytes_count_only_the_current_versions(reported: Any) -> None:
    assert reported.live_bytes == record_bytes(A3) + record_bytes(C2)
    run(reported, put(b"a", b"a longer value"), delete_range(b"c"))
    assert reported.live_bytes == len(b"a") + len(b"a longer value") + RECORD_OVERHEAD_BYTES


# Hashes


def test_the_hash_depends_only_on_the_versions_that_can_be_read(
    open_store: OPEN, tmp_path: Any
) -> None:
    one, other = open_store("one"), open_store("other")
    for store in (one, other):
        fill(store)
        run(store, compact(5))
    finish_compaction(one)
    assert [hash_of(one, r) for r in (0, 5, 6, 7)] == [hash_of(other, r) for r in (0, 5, 6, 7)]
    before = hash_of(one)
    install(one, other, tmp_path / "received")
    assert hash_of(other) == before
    run(one, put(b"k", b"1"))
    run(other, put(b"k", b"2"))
    assert hash_of(one)[2] != hash_of(other)[2]
    assert hash_of(one, 7) == (Code.OK, 8, *before[2:]), "an old revision must keep its hash"


def test_a_hash_result_contains_the_compacted_and_the_hashed_revision(reported: Any) -> None:
    result = hash_of(reported)
    assert (result[0], result[1], *result[3:]) == (Code.OK, 7, -1, 7)
    run(reported, compact(4))
    assert hash_of(reported, 6)[3:] == (4, 6)
    assert hash_of(reported, 3) == (Code.OUT_OF_RANGE, "COMPACTED")
    assert hash_of(reported, 8) == (Code.OUT_OF_RANGE, "FUTURE_REVISION")


# Alarms

GRANT = LeaseGrant(7, 60)


def time_to_live(lease: int) -> Operation:
    return LeaseTimeToLive(lease, True)


def once(session: int, sequence: int, answered_below: int = 0) -> Operation:
    return SessionHeader(session, sequence, answered_below)


# Leases


def test_a_renewal_saves_a_lease_that_is_about_to_expire(store: Any) -> None:
    run_each(store, GRANT, put(b"k", b"", lease=7))
    seen = store.lease_renewed_at(7)
    run(store, LeaseKeepAlive(7))
    run_internal(store, LeaseExpire(7, seen))
    assert store.key_count == 1
    run_internal(store, LeaseExpire(7, store.lease_renewed_at(7)))
    assert store.key_count == 0
    assert store.lease_renewed_at(7) == 0, "an expired lease must have no renewal index"


# Sessions


# Leases and sessions after a restart or a snapshot install


@pytest.fixture
def lively(open_store: OPEN) -> Any:
    """Returns a store with leases, keys, a session, an alarm and a configuration."""
    store = open_store("lively")
    store.skip(1, 1, b"members")
    run_each(store, GRANT, LeaseGrant(8, 90), put(b"k", b"", lease=7))
    run_each(store, LeaseKeepAlive(7), SessionOpen(5))
    run(store, once(5, 1), put(b"once", b""))
    seen = store.lease_renewed_at(8)
    run_internal(store, LeaseCheckpoint(8, seen, 50), LeaderAlarm(int(Alarm.CORRUPT), True))
    return store


def check_lively(store: Any, revision: int = 3) -> None:
    changes = sorted(store.take_lease_changes(), key=lambda change: change.lease)
    assert changes == [LeaseChange(7, 60), LeaseChange(8, 50)]
    assert store.lease_renewed_at(7) == 5
    assert read(store, time_to_live(7))[4] == (b"k",)
    assert list(store.alarms) == [Alarm.CORRUPT]
    run(store, AlarmChange(int(Alarm.CORRUPT), False))
    assert run(store, once(5, 1), put(b"once", b"")) == ((Code.OK, revision, None),)
    assert store.revision == revision
    run(store, LeaseRevoke(7))
    assert [key for key, _ in items_of(store)] == [b"once"]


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
    run_each(target, LeaseGrant(7, 10), LeaseGrant(9, 10), put(b"old", b"", lease=9))
    install(lively, target, tmp_path / "received")
    changes = {change.lease: change.ttl_s for change in target.take_lease_changes()}
    assert changes == {7: 60, 8: 50, 9: 0}
    assert read(target, time_to_live(7))[2] == 14, "the lease clock must survive the install"
    assert not target.take_events()[0], "installing a snapshot must not produce events"
    run(target, AlarmChange(int(Alarm.CORRUPT), False))
    run(target, put(b"new", b""))
    assert [new[0] for new, _ in target.take_events()[0]] == [b"new"]
    assert read(target, Range(*ALL, 0, 0, 0))[4] == 3


REVISION = 7


@pytest.fixture
def peopled(open_store: OPEN) -> Any:
    """Returns a store with auth enabled, the user root, and the user u, who may write the key k."""
    store = open_store("peopled")
    run(store, put(b"k", b"v"), *ROOT_IS_THERE)
    run(
        store,
        UserAdd("u", b"of u"),
        RoleAdd("r"),
        RoleGrant("r", 1, b"k", b""),
        UserGrant("u", "r"),
        ENABLE,
    )
    return store


def test_deleted_users_and_roles_stay_deleted_after_a_restart(
    open_store: OPEN, peopled: Any
) -> None:
    save(peopled)
    run(peopled, AuthDisable(), UserDelete("u"))
    run(peopled, RoleDelete("r"))
    save(peopled)
    store = open_store("peopled")
    assert read(store, AuthStatus())[2:] == (False, REVISION + 3)
    assert read(store, ListUsers())[2] == ("root",)
    assert read(store, ListRoles())[2] == ()


def test_tokens_and_their_revocation_outlast_a_restart_and_travel_in_a_snapshot(
    open_store: OPEN, tmp_path: Path
) -> None:
    store, target = open_store("source"), open_store("target")
    run(target, token_add("other", (BOTH, b"a", b"b")))
    run(store, token_add("kept", (BOTH, b"a", b"b")), token_add("gone", (BOTH, b"a", b"b")))
    save(store)
    run(store, TokenRevoke("gone", 0))
    install(store, target, tmp_path / "received")
    for found in (target, open_store("source")):
        users = [found.user_of_token(key_of(name)) for name in ("kept", "gone", "other")]
        assert users == ["kept", None, None]


def test_adding_a_user_does_not_change_the_hash(peopled: Any) -> None:
    before = hash_of(peopled)
    run(peopled, UserAdd("x", b""))
    assert hash_of(peopled) == before


# Damage


def row(name: bytes, *value: object) -> tuple[bytes, bytes]:
    return name, msgpack.packb(value)


@pytest.mark.parametrize(
    "damaged",
    [
        row(tables.SCALARS_ROW, 1, True),
        row(tables.SCALARS_ROW, 1, 1, b""),
        row(tables.USER_ROW + b"u", b"", 1),
        row(tables.USER_ROW + b"u", b"", 1, "r"),
        row(tables.USER_ROW + b"u", b"", 1, (b"r",)),
        row(tables.USER_ROW + b"\xff", b"", 1, ()),
        row(tables.ROLE_ROW + b"r", (0, b"k")),
        row(tables.ROLE_ROW + b"r", (3, b"k", b"")),
        row(tables.ROLE_ROW + b"r", 7),
        row(tables.TOKEN_ROW + b"k", b"u", 1),
        (tables.ROLE_ROW + b"r", b"\xc1"),
    ],
)
def test_loading_a_malformed_user_or_role_raises_storage_damaged(
    damaged: tuple[bytes, bytes],
) -> None:
    with pytest.raises(StorageDamaged, match="user or role row"):
        State(MemoryRecords(), [damaged])
