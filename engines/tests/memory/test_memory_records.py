"""Features that only the records of the memory engine have: loading, freezing and delayed
sorting."""

import sys
from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any

import pytest
from sortedcontainers import SortedList

from metastore.engines.memory import records as key_order
from metastore.engines.memory.records import KeyOrder, MemoryRecords
from metastore.engines.records import MOD, KeyValue, tombstone
from metastore.engines.tests.record_changes import delete, put, versions


def history() -> MemoryRecords:
    """Returns records with several keys in one revision in unsorted order, a deleted key, and a
    recreated key.
    """
    records = MemoryRecords()
    for key in (b"b", b"a", b"c"):
        put(records, key, 2)
    put(records, b"b", 3)
    delete(records, b"c", 4)
    delete(records, b"a", 4)
    put(records, b"c", 5)
    return records


def test_records_loaded_from_frozen_records_equal_the_original_records() -> None:
    records = history()
    frozen = records.freeze(5)
    loaded = MemoryRecords(frozen.versions(), frozen.order(0))
    assert versions(loaded) == versions(records)
    assert list(loaded.changes(1, 9)) == list(records.changes(1, 9))
    assert loaded.select(b"", None, 0) == records.select(b"", None, 0)
    assert loaded.select_at(b"", None, 3, 0).records == records.select_at(b"", None, 3, 0).records
    assert len(loaded) == 2
    assert loaded.get(b"a") is None
    put(loaded, b"a", 6)
    assert loaded.get_at(b"a", 5) == tombstone(b"a", 4)


def test_the_order_lists_only_revisions_with_several_changes() -> None:
    frozen = history().freeze(5)
    assert list(frozen.order(0)) == [(2, [b"b", b"a", b"c"]), (4, [b"c", b"a"])]
    assert list(frozen.order(4)) == [(4, [b"c", b"a"])]


def test_changes_exclude_versions_below_the_compacted_revision() -> None:
    records = history()
    loaded = MemoryRecords(records.versions(), compacted=4)
    assert [record[MOD] for record in loaded.changes(1, 9)] == [4, 4, 5]


def test_frozen_records_do_not_contain_later_writes() -> None:
    records = history()
    expected, order = versions(records), list(records.freeze(5).order(0))
    frozen = records.freeze(5)
    for key in (b"a", b"b", b"new"):
        put(records, key, 6)
    put(records, b"d", 6)
    delete(records, b"c", 7)
    delete(records, b"b", 7)
    put(records, b"b", 8)
    assert list(frozen.versions()) == expected
    assert list(frozen.order(0)) == order


def test_a_frozen_version_is_found_during_a_concurrent_write_of_its_key() -> None:
    """A write happens between reading the live record and reading the past ones, or just before."""
    for write, moment in product((put, delete), ("before", "after")):
        records = MemoryRecords()
        first = put(records, b"k", 2)
        frozen = records.freeze(2)
        frozen = frozen._replace(
            live=_Interrupted(frozen.live, **{moment: partial(write, records, b"k", 3)})
        )
        assert list(frozen.versions()) == [first]


def test_a_write_stores_the_old_version_before_changing_the_live_record() -> None:
    """Tests the state that another thread sees between the two steps of a write."""
    for write in (put, delete):
        records = MemoryRecords()
        first = put(records, b"k", 2)
        watched = _Watched(records._live, partial(past_of, records))
        records._live = watched
        write(records, b"k", 3)
        assert watched.past_at_change[0] == first


def past_of(records: MemoryRecords) -> list[KeyValue]:
    return list(records._past.get(b"k", ()))


class _Interrupted(dict[bytes, KeyValue]):
    """Live records that are changed just before or after a read."""

    def __init__(
        self,
        live: dict[bytes, KeyValue],
        before: Callable[[], object] = object,
        after: Callable[[], object] = object,
    ) -> None:
        self._now = live
        self._before, self._after = before, after

    def get(self, key: bytes, default: object = None) -> object:  # type: ignore[override]
        self._before()
        found = self._now.get(key, default)
        self._after()
        return found


class _Watched(dict[bytes, KeyValue]):
    def __init__(self, live: dict[bytes, KeyValue], past: Callable[[], list[KeyValue]]) -> None:
        super().__init__(live)
        self._past = past
        self.past_at_change: list[KeyValue] = []

    def __setitem__(self, key: bytes, record: KeyValue) -> None:
        self.past_at_change = self._past()
        super().__setitem__(key, record)

    def __delitem__(self, key: bytes) -> None:
        self.past_at_change = self._past()
        super().__delitem__(key)


def test_the_number_of_unsorted_keys_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_order, "UNSORTED_KEYS_MAX", 5)
    keys = KeyOrder()
    for place in range(100):
        keys.add(b"%03d" % place)
        assert len(keys._unsorted) < 5
    assert list(keys.select(b"", None)) == [b"%03d" % place for place in range(100)]


def test_a_key_can_be_removed_before_the_keys_are_sorted() -> None:
    keys = KeyOrder([b"a"])
    keys.add(b"c")
    keys.add(b"b")
    keys.remove([b"c"])
    assert list(keys.select(b"", None)) == [b"a", b"b"]
    assert keys.count(b"b", b"a") == 0


def test_changes_removed_by_compaction_are_freed() -> None:
    records = MemoryRecords()
    for revision in range(2, 102):
        put(records, b"k", revision)
    while not records.compact(101, 7)[0]:
        assert len(records._changes) <= 2 * sum(1 for _ in records.changes(0, 200)) + 7
    assert len(records._changes) == 1


def test_versions_returns_versions_older_than_the_compacted_revision() -> None:
    """A restored store has no changes left, but it has keys."""
    made = [(b"a", b"1", 2, 2, 1, 0), (b"b", b"1", 3, 3, 1, 0)]
    records = MemoryRecords(made, (), compacted=9)
    assert versions(records) == made


def test_changes_are_freed_slice_by_slice_and_not_all_at_once() -> None:
    records = MemoryRecords()
    first = put(records, b"k", 2, b"value of the first")
    for revision in range(3, 102):
        put(records, b"k", revision)
    held = sys.getrefcount(first)
    records.compact(101, 2)
    assert len(records._changes) == 100
    assert sys.getrefcount(first) == held - 2  # the list of changes and that of the key


class CountedList(list[KeyValue]):
    """Counts deletions at the front of the list, because each one moves all other elements."""

    cuts = 0

    def __delitem__(self, place: Any) -> None:
        self.cuts += 1
        super().__delitem__(place)


def test_a_compaction_slice_removes_the_versions_of_a_key_in_one_step() -> None:
    records = MemoryRecords()
    for revision in range(2, 1002):
        put(records, b"k", revision)
    past = records._past[b"k"] = CountedList(records._past[b"k"])
    records.compact(1001, 500)
    assert (len(past), past.cuts) == (500, 1)


def test_the_key_order_removes_adjacent_keys_in_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """A search for each key would make the deletion of a large range several times slower."""
    searched: list[bytes] = []
    remove = SortedList.remove

    def search(keys: Any, key: bytes) -> None:
        searched.append(key)
        remove(keys, key)

    monkeypatch.setattr(SortedList, "remove", search)
    keys = KeyOrder([b"%03d" % place for place in range(100)])
    keys.remove([b"%03d" % place for place in range(20, 60)])
    assert not searched
    keys.remove([b"010", b"070"])
    assert searched == [b"010", b"070"]
    rest = [*range(10), *range(11, 20), *range(60, 70), *range(71, 100)]
    assert list(keys.select(b"", None)) == [b"%03d" % place for place in rest]
