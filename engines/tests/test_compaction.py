"""Compaction: older revisions are refused immediately, and their versions are removed in slices."""

import pytest

from metastore.engines import mvcc
from metastore.engines.mvcc import KeySpace
from metastore.engines.records import at_once, record_bytes, tombstone
from metastore.engines.tests.key_spaces import all_versions, empty_keys, out_of_range
from metastore.transport.protocol.schema import (
    COMPACTED,
    FUTURE_REVISION,
    Code,
    Op,
    Operation,
    delete_range,
    put,
)


def compact(revision: int, *, physical: bool = False) -> Operation:
    return (int(Op.COMPACT), revision, physical)


def written(times: int = 5) -> KeySpace:
    """Returns a key space with one key, which was written at revisions 2, 3, and so on."""
    keys: KeySpace = empty_keys()
    for place in range(times):
        keys.put(put(b"k", b"%d" % place))
    return keys


def test_the_revision_0_can_be_compacted_until_the_first_real_compaction() -> None:
    keys = written()
    assert keys.compact(compact(0)) == (Code.OK, 6)
    assert keys.compact(compact(-1)) == out_of_range(COMPACTED)


def test_compacted_and_future_revisions_cannot_be_compacted() -> None:
    keys = written()
    keys.compact(compact(4))
    for revision in (4, 3, 0, -1):
        assert keys.compact(compact(revision)) == out_of_range(COMPACTED)
    assert keys.compact(compact(7)) == out_of_range(FUTURE_REVISION)
    assert keys.compacted_revision == 4
    assert keys.compact(compact(6)) == (Code.OK, 6)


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
