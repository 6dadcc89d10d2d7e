"""Tests puts, deletes, events and compaction in the key space."""

import pytest

from metastore.engines.mvcc import key_space as mvcc
from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.records import at_once, record_bytes, tombstone
from metastore.engines.tests.key_spaces import (
    LEASE,
    all_versions,
    attached,
    content,
    empty_keys,
    leases_with,
    range_of,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Compact, Operation
from metastore.transport.protocol.results import DeleteOk, PutOk, StoreOk
from metastore.transport.protocol.schema import delete_range, put, range_, txn


def test_the_first_write_of_an_empty_store_is_revision_2() -> None:
    keys = empty_keys()
    assert keys.revision == 1
    assert keys.put(put(b"k", b"v")) == PutOk(2, None)
    assert keys.records.get(b"k") == (b"k", b"v", 2, 2, 1, 0)


def test_a_put_increments_the_version_and_keeps_the_create_revision() -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"1"))
    before = keys.records.get(b"k")
    assert keys.put(put(b"k", b"2", prev_kv=True)) == PutOk(3, before)
    assert keys.put(put(b"k", b"2")) == PutOk(4, None)
    assert keys.records.get(b"k") == (b"k", b"2", 2, 4, 3, 0)


def test_a_key_created_again_after_a_delete_has_version_1() -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"1"))
    at_once(keys.delete_range(delete_range(b"k")))
    keys.put(put(b"k", b"2"))
    assert keys.records.get(b"k") == (b"k", b"2", 4, 4, 1, 0)


def test_a_delete_removes_all_keys_of_its_range_in_one_revision() -> None:
    keys = empty_keys()
    for key in (b"b", b"a", b"c"):
        keys.put(put(key, b"v"))
    gone = [keys.records.get(key) for key in (b"a", b"b")]
    assert at_once(keys.delete_range(delete_range(b"a", b"c", prev_kv=True))) == DeleteOk(
        5, 2, gone
    )
    assert list(keys.records.changes(5, 5)) == [tombstone(b"a", 5), tombstone(b"b", 5)]
    assert at_once(keys.delete_range(delete_range(b"c", b"\x00"))) == DeleteOk(6, 1, [])


def test_a_delete_of_nothing_makes_no_revision() -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"v"))
    for nothing in (delete_range(b"a"), delete_range(b"l", b"m"), delete_range(b"z", b"a")):
        assert at_once(keys.delete_range(nothing)) == DeleteOk(2, 0, [])
    assert keys.revision == 2


def test_no_operation_takes_an_empty_key() -> None:
    keys = empty_keys()
    refused = Reason.KEY_NOT_PROVIDED.failure
    assert keys.put(put(b"", b"v")) == refused
    assert keys.put(put(b"", b"v", ignore_value=True)) == refused
    assert at_once(keys.delete_range(delete_range(b"", b"\x00"))) == refused
    assert range_of(keys, range_(b"")) == refused
    assert range_of(keys, range_(b"", b"\x00")) == refused
    assert keys.revision == 1


# Puts that keep the value or the lease


def test_a_put_may_keep_the_value_or_the_lease() -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"v", lease=LEASE))
    keys.put(put(b"k", b"", lease=LEASE, ignore_value=True))
    assert keys.records.get(b"k") == (b"k", b"v", 2, 3, 2, LEASE)
    keys.put(put(b"k", b"w", ignore_lease=True))
    assert keys.records.get(b"k") == (b"k", b"w", 2, 4, 3, LEASE)


@pytest.mark.parametrize("kept", ["ignore_value", "ignore_lease"])
def test_a_put_cannot_keep_the_value_or_lease_of_a_missing_key(kept: str) -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"v"))
    at_once(keys.delete_range(delete_range(b"k")))
    assert keys.put(put(b"k", b"", **{kept: True})) == Reason.KEY_NOT_FOUND.failure
    assert keys.revision == 3


def test_a_put_that_keeps_the_value_or_lease_cannot_set_a_new_one() -> None:
    keys = empty_keys()
    keys.put(put(b"k", b"v"))
    both = put(b"k", b"w", lease=9, ignore_value=True, ignore_lease=True)
    assert keys.put(both) == Reason.VALUE_PROVIDED.failure
    assert keys.put(put(b"k", b"w", lease=9, ignore_lease=True)) == Reason.LEASE_PROVIDED.failure
    assert keys.revision == 2


# Leases


def test_a_key_is_attached_only_to_the_lease_of_its_last_put() -> None:
    leases = leases_with(LEASE, 6)
    keys = empty_keys(leases)
    keys.put(put(b"k", b"v", lease=LEASE))
    assert attached(leases) == {LEASE: {b"k"}, 6: set()}
    keys.put(put(b"k", b"v", lease=6))
    assert attached(leases) == {LEASE: set(), 6: {b"k"}}
    keys.put(put(b"k", b"v"))
    assert attached(leases) == {LEASE: set(), 6: set()}
    keys.put(put(b"k", b"v", lease=6))
    assert attached(leases) == {LEASE: set(), 6: {b"k"}}


def test_a_put_reports_an_unknown_lease_before_a_missing_key() -> None:
    keys = empty_keys()
    not_found = Reason.LEASE_NOT_FOUND.failure
    assert keys.put(put(b"k", b"v", lease=9)) == not_found
    assert keys.put(put(b"k", b"", lease=9, ignore_value=True)) == not_found
    assert keys.revision == 1


# Events and size


def test_every_change_of_a_key_is_an_event_with_the_previous_version() -> None:
    keys = empty_keys()
    keys.put(put(b"unheard", b"v"))
    keys.events = []
    keys.put(put(b"k", b"1"))
    keys.put(put(b"k", b"2"))
    at_once(keys.txn(txn((), [delete_range(b"k"), put(b"l", b"v")])))
    at_once(keys.delete_range(delete_range(b"l")))
    one, two = (b"k", b"1", 3, 3, 1, 0), (b"k", b"2", 3, 4, 2, 0)
    other = (b"l", b"v", 5, 5, 1, 0)
    assert keys.events == [
        (one, None),
        (two, one),
        (tombstone(b"k", 5), two),
        (other, None),
        (tombstone(b"l", 6), other),
    ]
    assert list(keys.history(3, 6)) == keys.events
    assert list(keys.history(4, 4)) == keys.events[1:2]


def test_the_event_of_a_recreated_key_has_no_previous_version() -> None:
    keys = empty_keys()
    keys.events = []
    keys.put(put(b"k", b"1"))
    at_once(keys.delete_range(delete_range(b"k")))
    keys.put(put(b"k", b"2"))
    assert keys.events[-1] == ((b"k", b"2", 4, 4, 1, 0), None)
    assert list(keys.history(4, 4)) == keys.events[-1:]


def test_the_size_counts_every_version_and_tombstone() -> None:
    keys = empty_keys()
    keys.put(put(b"key", b"value"))
    keys.put(put(b"key", b"v"))
    keys.put(put(b"key", b"", ignore_value=True))
    at_once(keys.delete_range(delete_range(b"key")))
    assert keys.size_bytes == sum(map(record_bytes, all_versions(keys)))
    assert content(keys) == {}


def compact(revision: int, *, physical: bool = False) -> Operation:
    return Compact(revision, physical)


def written(times: int = 5) -> KeySpace:
    """Returns a key space with one key, which was written at revisions 2, 3, and so on."""
    keys: KeySpace = empty_keys()
    for place in range(times):
        keys.put(put(b"k", b"%d" % place))
    return keys


def test_the_revision_0_can_be_compacted_until_the_first_real_compaction() -> None:
    keys = written()
    assert keys.compact(compact(0)) == StoreOk(6)
    assert keys.compact(compact(-1)) == Reason.COMPACTED.failure


def test_compacted_and_future_revisions_cannot_be_compacted() -> None:
    keys = written()
    keys.compact(compact(4))
    for revision in (4, 3, 0, -1):
        assert keys.compact(compact(revision)) == Reason.COMPACTED.failure
    assert keys.compact(compact(7)) == Reason.FUTURE_REVISION.failure
    assert keys.compacted_revision == 4
    assert keys.compact(compact(6)) == StoreOk(6)


def test_compaction_removes_versions_in_slices_and_reduces_the_size() -> None:
    keys = written()
    assert not keys.compact_step(100)
    keys.compact(compact(5))
    assert len(all_versions(keys)) == 5
    assert keys.compact_step(2)
    assert 2 < len(all_versions(keys)) < 5
    while keys.compact_step(2):
        pass
    assert [record[3] for record in all_versions(keys)] == [5, 6]
    assert keys.size_bytes == sum(map(record_bytes, all_versions(keys)))
    assert not keys.compact_step(2)


def test_a_physical_compaction_is_finished_when_the_request_returns() -> None:
    keys = written()
    keys.compact(compact(6, physical=True))
    keys.compact_if_urgent()
    assert [record[3] for record in all_versions(keys)] == [6]
    assert not keys.compact_step(1)


def test_a_long_physical_compaction_goes_on_in_the_background(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mvcc, "COMPACT_AT_ONCE_CHANGES", 2)
    keys = written()
    keys.compact(compact(6, physical=True))
    keys.compact_if_urgent()
    assert len(all_versions(keys)) > 1
    while keys.compact_step(1):
        pass
    assert [record[3] for record in all_versions(keys)] == [6]


def test_the_history_contains_the_compacted_revision_without_the_previous_version() -> None:
    keys = written(3)
    at_once(keys.delete_range(delete_range(b"k")))
    events = list(keys.history(4, 5))
    assert events[0][1] is not None
    for is_physical in (False, True):
        keys.compact(compact(3 if not is_physical else 4, physical=is_physical))
        keys.compact_if_urgent()
    assert list(keys.history(4, 5)) == [
        ((b"k", b"2", 2, 4, 3, 0), None),
        (tombstone(b"k", 5), (b"k", b"2", 2, 4, 3, 0)),
    ]
