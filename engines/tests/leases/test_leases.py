"""Leases: the results of their operations, their keys, and the internal operations of the
leader.
"""

import pytest

from metastore.engines.contract import LeaseChange, StorageDamaged
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.engines.tests.state_machine import SEEN, Machine, loaded
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    LeaseCheckpoint,
    LeaseEvict,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    ListLeases,
)
from metastore.transport.protocol.results import Code


@pytest.fixture
def machine() -> Machine:
    return Machine()


def grant(machine: Machine, lease: int = 7, ttl_s: int = 30) -> None:
    assert machine.one(LeaseGrant(lease, ttl_s))[0] == Code.OK


def put(machine: Machine, key: bytes, lease: int = 0) -> None:
    assert machine.one(schema.put(key, b"v", lease=lease))[0] == Code.OK


def keys_of(machine: Machine, lease: int = 7) -> tuple[bytes, ...]:
    return tuple(machine.read(LeaseTimeToLive(lease, True))[4])


def changes(machine: Machine) -> list[tuple[int, int]]:
    return [(change.lease, change.ttl_s) for change in machine.state.leases.take_changes()]


@pytest.mark.parametrize("ttl_s", [-5, 0, 1, 2])
def test_a_short_ttl_is_raised_to_the_minimum(machine: Machine, ttl_s: int) -> None:
    assert machine.one(LeaseGrant(7, ttl_s)) == (0, 1, 7, rules.LEASE_TTL_MIN_S)


def test_the_longest_ttl_is_granted_and_a_longer_one_is_not(machine: Machine) -> None:
    assert machine.one(LeaseGrant(7, 9_000_000_000))[0] == Code.OK
    refusal = (Code.OUT_OF_RANGE, "LEASE_TTL_TOO_LARGE")
    assert machine.one(LeaseGrant(8, 9_000_000_001)) == refusal


def test_an_id_in_use_is_refused_and_its_lease_stays(machine: Machine) -> None:
    grant(machine, 7, 30)
    refusal = (Code.FAILED_PRECONDITION, "LEASE_EXISTS")
    assert machine.one(LeaseGrant(7, 60)) == refusal
    assert machine.read(LeaseTimeToLive(7, False))[3] == 30


def test_more_leases_than_the_limit_are_refused(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "LEASES_MAX", 1)
    grant(machine, 7)
    refusal = (Code.RESOURCE_EXHAUSTED, "TOO_MANY_LEASES")
    assert machine.one(LeaseGrant(8, 30)) == refusal
    assert "ttl_s" in Reason.TOO_MANY_LEASES.message
    machine.one(LeaseRevoke(7))
    grant(machine, 8)


def test_generated_lease_ids_are_positive_distinct_and_equal_on_every_replica() -> None:
    operations = [LeaseGrant(0, 30)] * 100
    chosen = [result[2] for result in Machine(5).run(*operations)]
    assert chosen == [result[2] for result in Machine(5).run(*operations)]
    assert len(set(chosen)) == 100
    assert all(rules.CHOSEN_LEASE_MIN <= lease < 1 << 63 for lease in chosen)
    assert set(chosen).isdisjoint(result[2] for result in Machine(6).run(*operations))


def test_a_generated_lease_id_is_never_already_in_use() -> None:
    would_be = Machine(5).one(LeaseGrant(0, 30))[2]
    machine = Machine(4)
    grant(machine, would_be)
    assert machine.one(LeaseGrant(0, 30))[2] != would_be


def test_revoking_a_lease_deletes_its_keys_in_one_revision_and_in_key_order(
    machine: Machine,
) -> None:
    grant(machine)
    for key in (b"c", b"a", b"b"):
        put(machine, key, 7)
    put(machine, b"other")
    machine.state.keys.events = []
    assert machine.one(LeaseRevoke(7)) == (0, 6)
    graves = [record for record, _ in machine.state.keys.events]
    assert [(kv[0], kv[3], kv[4]) for kv in graves] == [(b"a", 6, 0), (b"b", 6, 0), (b"c", 6, 0)]
    assert machine.keys() == [b"other"]
    assert machine.read(ListLeases()) == (0, 6, ())


def test_revoking_a_lease_without_keys_makes_no_revision(machine: Machine) -> None:
    grant(machine)
    assert machine.one(LeaseRevoke(7)) == (0, 1)


def test_an_unknown_lease_cannot_be_revoked_or_used_in_a_put(machine: Machine) -> None:
    refusal = (Code.NOT_FOUND, "LEASE_NOT_FOUND")
    assert machine.one(LeaseRevoke(7)) == refusal
    assert machine.one(schema.put(b"a", b"", lease=7)) == refusal


def test_an_unknown_lease_has_no_time_to_live_and_is_not_kept_alive(machine: Machine) -> None:
    assert machine.read(LeaseTimeToLive(7, True)) == (0, 1, -1, 0, ())
    assert machine.one(LeaseKeepAlive(7)) == (0, 1, 0)
    assert len(machine.state.leases) == 0


def test_the_keys_of_a_lease_are_listed_in_order_and_only_on_request(machine: Machine) -> None:
    grant(machine)
    for key in (b"c", b"a", b"b"):
        put(machine, key, 7)
    assert keys_of(machine) == (b"a", b"b", b"c")
    assert machine.read(LeaseTimeToLive(7, False))[4] == ()


def test_leases_are_listed_by_id(machine: Machine) -> None:
    for lease in (9, 3, 5):
        grant(machine, lease)
    assert machine.read(ListLeases()) == (0, 1, (3, 5, 9))


def test_a_put_with_another_or_no_lease_or_a_delete_detaches_a_key_from_its_lease(
    machine: Machine,
) -> None:
    grant(machine, 7)
    grant(machine, 8)
    for key in (b"a", b"b", b"c", b"d"):
        put(machine, key, 7)
    put(machine, b"a")
    put(machine, b"b", 8)
    machine.one(schema.delete_range(b"c"))
    assert keys_of(machine, 7) == (b"d",)
    assert keys_of(machine, 8) == (b"b",)
    machine.one(LeaseRevoke(7))
    assert machine.keys() == [b"a", b"b"]


def test_a_keep_alive_gives_the_whole_ttl_again(machine: Machine) -> None:
    grant(machine, 7, 30)
    machine.lead(LeaseCheckpoint(7, SEEN, 10))
    assert machine.read(LeaseTimeToLive(7, False))[2] == 10
    changes(machine)
    assert machine.one(LeaseKeepAlive(7)) == (0, 1, 30)
    assert machine.read(LeaseTimeToLive(7, False))[2] == 30
    assert changes(machine) == [(7, 30)]


def test_the_expiry_of_a_lease_deletes_its_keys(machine: Machine) -> None:
    grant(machine)
    put(machine, b"a", 7)
    changes(machine)
    machine.lead(LeaseExpire(7, SEEN))
    assert machine.keys() == []
    assert machine.state.keys.revision == 3
    assert changes(machine) == [(7, 0)]


def test_a_lease_renewed_since_its_expiry_was_proposed_does_not_expire(machine: Machine) -> None:
    grant(machine)
    seen = machine.index
    machine.one(LeaseKeepAlive(7))
    machine.lead(LeaseExpire(7, seen))
    assert machine.read(ListLeases())[2] == (7,)
    machine.lead(LeaseExpire(7, SEEN))
    assert machine.read(ListLeases())[2] == ()


def test_an_expiry_of_a_revoked_lease_does_not_end_a_new_lease_with_the_same_id(
    machine: Machine,
) -> None:
    """A restarted service with a fixed lease id lost its new lease because the old one had
    expired."""
    grant(machine, 7, 30)
    seen = machine.index
    machine.one(LeaseRevoke(7))
    grant(machine, 7, 30)
    assert machine.state.leases.get(7).renewed_at == machine.index  # type: ignore[union-attr]
    machine.lead(LeaseCheckpoint(7, seen, 5), LeaseExpire(7, seen))
    assert machine.read(LeaseTimeToLive(7, False))[2] == 30


def test_a_deposed_leader_cannot_let_a_lease_expire(machine: Machine) -> None:  # F3
    grant(machine)
    machine.lead(LeaseExpire(7, SEEN), term=4, proposed_in=3)
    assert machine.read(ListLeases())[2] == (7,)


def test_a_lease_checkpoint_never_extends_a_lease_and_is_ignored_after_a_renewal(
    machine: Machine,
) -> None:
    grant(machine, 7, 30)
    seen = machine.index
    machine.lead(LeaseCheckpoint(7, seen, 20))
    for remaining_s in (25, 31, 0, -1):
        machine.lead(LeaseCheckpoint(7, SEEN, remaining_s))
    assert machine.read(LeaseTimeToLive(7, False)) == (0, 1, 20, 30, ())
    machine.one(LeaseKeepAlive(7))
    machine.lead(LeaseCheckpoint(7, seen, 5))
    assert machine.read(LeaseTimeToLive(7, False))[2] == 30


def test_internal_operations_on_unknown_leases_do_nothing(machine: Machine) -> None:
    machine.lead(LeaseExpire(7, SEEN), LeaseCheckpoint(7, SEEN, 5))
    assert changes(machine) == []


def test_lease_changes_are_returned_once_in_order_with_the_remaining_time(machine: Machine) -> None:
    grant(machine, 9, 90)
    grant(machine, 7, 30)
    grant(machine, 8, 40)
    machine.lead(LeaseCheckpoint(8, SEEN, 11))
    machine.one(LeaseRevoke(7))
    machine.one(LeaseKeepAlive(9))
    assert changes(machine) == [(8, 11), (7, 0), (9, 90)]
    assert changes(machine) == []


def test_a_loaded_state_reports_every_lease_with_its_remaining_time(
    machine: Machine,
) -> None:
    grant(machine, 8, 40)
    grant(machine, 7, 30)
    seen = machine.index
    put(machine, b"a", 7)
    machine.lead(LeaseCheckpoint(8, SEEN, 11))
    machine.one(LeaseKeepAlive(7))
    machine.reload()
    assert machine.state.leases.take_changes() == [LeaseChange(7, 30), LeaseChange(8, 11)]
    assert keys_of(machine) == (b"a",)
    machine.lead(LeaseExpire(7, seen))  # it was renewed since
    assert machine.keys() == [b"a"]
    machine.lead(LeaseExpire(7, SEEN))
    assert machine.keys() == []


def test_stored_leases_and_their_keys_can_be_loaded(machine: Machine) -> None:
    grant(machine, 7, 30)
    grant(machine, 8, 40)
    put(machine, b"a", 7)
    rows = list(machine.state.meta_rows())
    machine.state = loaded(machine.state, rows)
    assert list(machine.state.meta_rows()) == rows
    assert changes(machine) == [(7, 30), (8, 40)]


@pytest.mark.parametrize(
    "row",
    [
        (b"lease/short", b""),
        (b"lease/" + bytes(8), b"x"),
        (b"leased/" + bytes(8) + b"key", b""),
        (b"leased/x", b""),
    ],
)
def test_loading_a_malformed_lease_raises_storage_damaged(row: tuple[bytes, bytes]) -> None:
    with pytest.raises(StorageDamaged, match="lease row"):
        State(MemoryRecords(), [row])


def test_the_lease_clock_is_used_for_reads_but_not_for_log_entries(machine: Machine) -> None:
    grant(machine, 7, 30)
    machine.state.remaining_s = {7: 12}.__getitem__
    asked = LeaseTimeToLive(7, False)
    assert machine.read(asked) == (0, 1, 12, 30, ())
    assert machine.read(LeaseTimeToLive(8, False))[2] == -1
    # The reply to a log entry can be stored, and must be the same on every replica.
    assert machine.one(asked) == (0, 1, 30, 30, ())


def test_a_key_is_evicted_only_from_its_own_lease_and_only_without_a_later_renewal(
    machine: Machine,
) -> None:
    grant(machine)
    seen = machine.index
    for key, lease in ((b"a", 7), (b"b", 7), (b"c", 0)):
        put(machine, key, lease)
    machine.lead(LeaseEvict(7, seen, b"a"), LeaseEvict(7, seen, b"c"), LeaseEvict(8, seen, b"b"))
    machine.one(LeaseKeepAlive(7))
    machine.lead(LeaseEvict(7, seen, b"b"))
    assert keys_of(machine) == (b"b",)
    assert [row[0] for row in machine.read(schema.range_(b"a", b"z"))[2]] == [b"b", b"c"]
