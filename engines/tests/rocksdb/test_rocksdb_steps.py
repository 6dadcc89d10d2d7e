"""The work of the RocksDB engine must not depend on the amount of deleted data.

Counts the deleted rows that the database itself visits. RocksDB keeps each of them, and visits it
again in every scan across it, until it has merged its files.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.records import at_once
from metastore.engines.rocksdb import records as records_module
from metastore.engines.rocksdb import rocksdict_binding
from metastore.engines.rocksdb.binding import Row
from metastore.engines.rocksdb.overlay import TOMBSTONE_RANGES_MAX, TombstoneRanges
from metastore.engines.rocksdb.records import CHANGES_PER_ROW
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.engines_under_test import ALL, read, run
from metastore.engines.tests.record_changes import delete, put
from metastore.engines.tests.rocks_records import PlainRecords, WrittenRecords, rocks_records
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Compact

DELETED = 5_000
# The deleted rows that one search can visit: up to the limit, and as many again to continue.
FEW = 2 * rocksdict_binding.SKIPPED_MAX


@pytest.fixture
def skipped() -> Iterator[Callable[[], int]]:
    """Returns a function that returns how many deleted rows were visited since its last call."""
    made = []
    make_options = rocksdict_binding._options

    def with_statistics(*arguments: object) -> object:
        made.append(make_options(*arguments))
        made[-1].enable_statistics()
        return made[-1]

    last = 0

    def since_last_call() -> int:
        nonlocal last
        found = re.search(r"rocksdb\.number\.iter\.skip COUNT : (\d+)", made[0].get_statistics())
        assert found is not None
        before, last = last, int(found[1])
        return last - before

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rocksdict_binding, "_options", with_statistics)
        yield since_last_call


@pytest.fixture(params=[WrittenRecords, PlainRecords])
def records(skipped: Callable[[], int], request: pytest.FixtureRequest) -> Iterator[WrittenRecords]:
    with rocks_records(each=1, made=request.param) as made:
        yield made


def overwrite(records: WrittenRecords, key: bytes, times: int, first: int = 2) -> int:
    """Writes a key several times and compacts all revisions. Returns the newest revision."""
    for revision in range(first, first + times):
        put(records, key, revision)
    while not records.compact(first + times - 1, 500)[0]:
        pass
    return first + times - 1


def test_compaction_of_new_keys_does_not_visit_rows_deleted_by_earlier_compactions(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    newest = overwrite(records, b"a", DELETED)
    for revision in range(newest + 1, newest + 101):
        put(records, b"b%d" % revision, revision)
    skipped()
    assert records.compact(newest + 100, 500) == (True, 0)
    assert skipped() < FEW


def test_repeated_compaction_of_a_key_does_not_visit_deleted_versions_again(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    overwrite(records, b"a", DELETED)
    assert skipped() < 4 * DELETED
    for revision in range(DELETED + 2, DELETED + 102):
        put(records, b"a", revision)
        records.compact(revision, 500)
    assert skipped() < FEW


def test_looking_up_a_new_key_at_an_old_revision_visits_few_deleted_versions(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    newest = overwrite(records, b"a", DELETED)
    put(records, b"b", newest + 1)
    skipped()
    assert records.get_at(b"b", newest) is None
    assert skipped() <= 2 * rocksdict_binding.LAST_SKIPPED_MAX


@pytest.mark.long
def test_reading_the_first_key_of_a_queue_does_not_visit_all_deleted_keys(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    names = [b"queue/%05d" % number for number in range(DELETED)]
    for revision, name in enumerate(names, 2):
        put(records, name, revision)
    skipped()
    for revision, name in enumerate(names[:-1], DELETED + 2):
        (first,) = records.select(b"queue/", b"queue0", 1)
        assert first[0] == name
        delete(records, name, revision)
    # A scan reports a tombstone range only after SKIPPED_MAX deleted rows. Until then, every scan
    # visits them.
    assert skipped() < DELETED * rocksdict_binding.SKIPPED_MAX
    skipped()
    for _ in range(100):
        assert at_once(records.count(b"queue/", b"queue0", lambda _: False)) == 1
        assert at_once(records.count(b"queue/", None, lambda _: False)) == 1
    assert skipped() < 100 * FEW


def lock_and_release(records: WrittenRecords) -> None:
    """Creates and deletes the keys of many holders of a lock, and reads the lock once."""
    for revision in range(2, 2 * DELETED, 2):
        holder = b"lock/%04x" % (revision * 7919 % 65_536)
        put(records, holder, revision)
        delete(records, holder, revision + 1)
    records.select(b"lock/", b"lock0", 0)


def test_reads_between_the_writes_of_a_batch_do_not_visit_the_keys_of_former_holders(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    lock_and_release(records)
    records.each = 0  # the next put is not written to the database
    put(records, b"lock/1", 2 * DELETED)
    skipped()
    for _ in range(100):
        assert [record[0] for record in records.select(b"lock/", b"lock0", 0)] == [b"lock/1"]
    assert skipped() < 100 * 10


def test_reading_the_holder_of_a_lock_does_not_visit_the_keys_of_former_holders(
    records: WrittenRecords, skipped: Callable[[], int]
) -> None:
    lock_and_release(records)
    skipped()
    for revision in range(2 * DELETED, 2 * DELETED + 200, 2):
        holder = b"lock/%04x" % (revision * 7919 % 65_536)
        put(records, holder, revision)
        assert [record[0] for record in records.select(b"lock/", b"lock0", 0)] == [holder]
        delete(records, holder, revision + 1)
    assert skipped() < 100 * 10


def rest(
    tombstones: TombstoneRanges, start: bytes = b"a", end: bytes | None = b"z"
) -> list[object]:
    return list(tombstones.pieces(start, end))


def test_the_number_of_gaps_is_limited() -> None:
    tombstones = TombstoneRanges()
    for number in range(2 * TOMBSTONE_RANGES_MAX):
        tombstones.add(b"%03d" % number, b"%03d+" % number)
    assert len(rest(tombstones, b"", None)) == TOMBSTONE_RANGES_MAX + 1
    tombstones = TombstoneRanges()
    tombstones.add(b"0", b"9")
    for number in range(2 * TOMBSTONE_RANGES_MAX):
        tombstones.on_put(b"%03d" % number)
    assert len(rest(tombstones, b"", None)) == TOMBSTONE_RANGES_MAX + 1


def test_a_read_of_an_old_revision_skips_most_versions_of_a_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with rocks_records(each=1) as records:
        for revision in range(2, 1_002):
            put(records, b"%d" % (revision % 2), revision)
        delete(records, b"1", 1_002)
        read: list[bytes] = []
        iterate = records.binding.iterate

        def counting(*arguments: Any) -> Iterator[Row]:
            for row in iterate(*arguments):
                read.append(row[0])
                yield row

        monkeypatch.setattr(records.binding, "iterate", counting)
        for revision, expected in ((5, [4, 5]), (500, [500, 499]), (1_001, [1_000, 1_001])):
            found = records.select_at(b"", None, revision, 0).records
            assert [record[3] for record in found] == expected
        assert len(read) <= 3 * 2 * (records.versions_passed + 2)


def test_a_range_that_is_read_in_pages_is_counted_once(monkeypatch: pytest.MonkeyPatch) -> None:
    with rocks_records(each=1) as records:
        for number in range(1_000):
            put(records, b"k%03d" % number, number + 2)
        counted: list[int] = []
        count = records.binding.read

        def counting(*arguments: Any) -> list[Row]:
            found = count(*arguments)
            counted.append(len(found))
            return found

        monkeypatch.setattr(records.binding, "read", counting)
        for first in range(0, 1_000, 10):
            assert at_once(records.count(b"k%03d" % first, b"l", lambda _: False)) == 1_000 - first
        put(records, b"k9999", 2_000)
        delete(records, b"k995", 2_001)
        delete(records, b"k000", 2_002)
        assert at_once(records.count(b"k990", b"l", lambda _: False)) == 10
        assert sum(counted) <= 1_000 + 100 * 10


def test_no_scan_visits_all_rows_of_a_large_delete_or_of_its_compaction(
    skipped: Callable[[], int], tmp_path: Path
) -> None:
    with closing(RocksStore(tmp_path, node_id=1)) as store:
        for first in range(0, DELETED, 1_000):
            run(store, *(schema.put(b"k%05d" % n, b"") for n in range(first, first + 1_000)))
        run(store, schema.delete_range(*ALL))
        skipped()
        assert not read(store, schema.range_(*ALL))[2]
        assert skipped() < DELETED / 2
        run(store, schema.put(b"a", b""), schema.put(b"a", b""))
        run(store, Compact(store.revision - 1, False))
        while store.compact_step(500):
            pass
        skipped()
        assert len(read(store, schema.range_(*ALL, revision=store.revision - 1))[2]) == 1
        assert skipped() < DELETED


def test_the_records_in_memory_are_limited_and_never_outdated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(records_module, "RECENT_KEYS_MAX", 3)
    with rocks_records(each=1) as records:
        for revision in range(2, 12):
            put(records, b"%d" % revision, revision)
            assert len(records._recent) <= 3
        large = (b"11", bytes(records_module.RECENT_BYTES_MAX), 11, 12, 2, 0)
        records.put(large, records.get(b"11"))
        assert records.get(b"11") == large
        assert b"11" not in records._recent
        put(records, b"a", 13)
        delete(records, b"a", 14)
        assert records.get(b"a") is None


@pytest.mark.parametrize("changes_max", [1, 50, CHANGES_PER_ROW, 1_000])
def test_changes_that_share_rows_are_read_and_compacted_from_any_place(changes_max: int) -> None:
    places = [(revision, b"%03d" % number) for revision in (2, 3, 4) for number in range(100)]
    with rocks_records(each=len(places)) as records:
        for revision, key in places:
            put(records, key, revision)
        assert [(r[3], r[0]) for r in records.changes(3, 4, skipped=40)] == places[140:]
        while not records.compact(3, changes_max)[0]:
            pass
        assert [(r[3], r[0]) for r in records.changes(0, 9)] == places[100:]
        assert sorted((r[3], r[0]) for r in records.versions()) == places[100:]
