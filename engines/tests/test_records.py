"""Compares the Records of every engine with a plain list of all versions.

To test another engine, add it to MAKERS."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from metastore.engines.memory.records import MemoryRecords
from metastore.engines.records import (
    ChangePosition,
    KeyValue,
    Records,
    at_once,
    record_bytes,
    tombstone,
)
from metastore.engines.rocksdb.encoding import encode_record
from metastore.engines.tests.record_changes import delete, put, versions
from metastore.engines.tests.rocks_records import PlainRecords, SearchingRecords, rocks_records

type Maker = Callable[[], AbstractContextManager[Records]]

MAKERS: dict[str, Maker] = {"memory": lambda: nullcontext(MemoryRecords())}
# 0: no change is written to the database. 1: every change is written. 3: some changes are written.
for each in (0, 1, 3):
    MAKERS[f"rocksdb-{each}"] = partial(rocks_records, each)
MAKERS["rocksdb-plain"] = partial(rocks_records, 1, made=PlainRecords)
MAKERS["rocksdb-searching"] = partial(rocks_records, 3, made=SearchingRecords)

KEYS = [b"a", b"a\x00", b"b", b"bb", b"\xff"]
BOUNDS = [b"", b"a", b"a\x00", b"b", b"c", b"\xff\xff"]


@pytest.fixture(params=list(MAKERS))
def make_records(request: pytest.FixtureRequest) -> Maker:
    return MAKERS[request.param]


@pytest.fixture
def records(make_records: Maker) -> Iterator[Records]:
    with make_records() as made:
        yield made


class Model:
    """All versions in the order of their creation, and the compacted revision."""

    def __init__(self) -> None:
        self.made: list[KeyValue] = []
        self.compacted = 0

    def of_key(self, key: bytes) -> list[KeyValue]:
        """Returns the versions of a key that remain after a complete compaction."""
        made = [record for record in self.made if record[0] == key]
        old = [record for record in made if record[3] <= self.compacted]
        kept = [r for r in old[-1:] if r[4] or r[3] == self.compacted]
        return kept + made[len(old) :]

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        found = [record for record in self.of_key(key) if record[3] <= revision]
        return found[-1] if found else None

    def live_at(self, start: bytes, end: bytes | None, revision: int) -> list[KeyValue]:
        found = [self.get_at(key, revision) for key in sorted({r[0] for r in self.made})]
        return [r for r in found if r and r[4] and r[0] >= start and (end is None or r[0] < end)]

    def changes(self, first: int, last: int) -> list[KeyValue]:
        first = max(first, self.compacted)
        return [record for record in self.made if first <= record[3] <= last]


def check_reads(records: Records, model: Model, newest: int, start: bytes, end: bytes) -> None:
    for until in (end, None):
        now = model.live_at(start, until, newest)
        assert at_once(records.count(start, until, lambda _: True)) == len(now)
        assert records.select(start, until, 0) == now
        assert records.select(start, until, 2) == now[:2]
        encoded = records.select_encoded(start, until, 2)
        assert encoded is None or encoded == [(one[0], encode_record(one)) for one in now[:2]]
        for revision in range(max(1, model.compacted), newest + 1):
            then = model.live_at(start, until, revision)
            assert records.select_at(start, until, revision, 0).records == then
            assert records.select_at(start, until, revision, 1).records == then[:1]
            check_added_keys(records, len(now) - len(then), start, until, revision)
    assert len(records) == len(model.live_at(b"", None, newest))
    for key in KEYS:
        for revision in range(max(1, model.compacted), newest + 1):
            found, expected = records.get_at(key, revision), model.get_at(key, revision)
            # A tombstone below the compacted revision can be there until compaction removes it.
            assert found == expected or (expected is None and found is not None and not found[4])
    first = max(1, model.compacted)
    assert list(records.changes(first, newest)) == model.changes(first, newest)
    assert list(records.changes(first + 1, newest - 1)) == model.changes(first + 1, newest - 1)


def check_added_keys(
    records: Records, added: int, start: bytes, end: bytes | None, revision: int
) -> None:
    """The sum must be the same in one call and in slices of one change, even within a revision."""
    assert records.added_keys(start, end, (revision + 1, 0), 1 << 40, 1_000) == (added, None)
    total = 0
    rest: ChangePosition | None = (revision + 1, 0)
    while rest is not None:
        part, rest = records.added_keys(start, end, rest, 1 << 40, 1)
        assert abs(part) <= 1
        total += part
    assert total == added


STEPS = st.one_of(
    st.tuples(st.just("put"), st.lists(st.sampled_from(KEYS), min_size=1, unique=True)),
    st.tuples(st.just("delete"), st.lists(st.sampled_from(KEYS), min_size=1, unique=True)),
    st.tuples(st.just("compact"), st.tuples(st.integers(0, 9), st.integers(1, 4))),
    st.tuples(st.just("slice"), st.integers(1, 3)),
)


@pytest.mark.long
@settings(deadline=None, derandomize=True, max_examples=60)
@given(
    steps=st.lists(STEPS, max_size=25),
    start=st.sampled_from(BOUNDS),
    end=st.sampled_from(BOUNDS),
)
@pytest.mark.parametrize("name", list(MAKERS))
def test_records_return_the_same_results_as_a_list_of_all_versions(
    name: str, steps: list[tuple[str, Any]], start: bytes, end: bytes
) -> None:
    model, newest = Model(), 1
    with MAKERS[name]() as records:
        for step, argument in steps:
            if step == "compact":
                back, changes_max = argument
                model.compacted = max(model.compacted, newest - back)
                records.compact(model.compacted, changes_max)
            elif step == "slice":
                records.compact(model.compacted, argument)
            else:
                newest += 1
                for key in argument:
                    if step == "put":
                        model.made.append(put(records, key, newest))
                    elif records.get(key) is not None:
                        model.made.append(delete(records, key, newest))
            check_reads(records, model, newest, start, end)
        while not records.compact(model.compacted, 1)[0]:
            pass
        check_reads(records, model, newest, start, end)
        assert versions(records) == [record for key in KEYS for record in model.of_key(key)]


def test_a_recreated_key_is_missing_at_the_revision_of_its_deletion(records: Records) -> None:
    first = put(records, b"k", 2)
    grave = delete(records, b"k", 3)
    second = put(records, b"k", 4)
    assert [records.get_at(b"k", revision) for revision in (1, 2, 3, 4)] == [
        None,
        first,
        grave,
        second,
    ]
    assert records.select_at(b"", None, 3, 0).records == []
    assert records.select_at(b"", None, 2, 0).records == [first]
    assert versions(records) == [first, grave, second]


def test_compaction_removes_versions_that_are_hidden_at_the_compacted_revision(
    records: Records,
) -> None:
    old = put(records, b"k", 2)
    newer = put(records, b"k", 3)
    newest = put(records, b"k", 4)
    assert records.compact(3, 100) == (True, record_bytes(old))
    assert versions(records) == [newer, newest]


def test_compaction_keeps_a_tombstone_of_the_compacted_revision_for_watches(
    records: Records,
) -> None:
    put(records, b"k", 2)
    grave = delete(records, b"k", 3)
    records.compact(3, 100)
    assert versions(records) == [grave]
    assert list(records.changes(3, 3)) == [grave]
    put(records, b"other", 4)
    assert records.compact(4, 100) == (True, record_bytes(grave))
    assert [record[0] for record in records.versions()] == [b"other"]


def test_compaction_slices_process_at_most_the_given_number_of_changes(records: Records) -> None:
    for revision in range(2, 7):
        put(records, b"k", revision)
    one = record_bytes((b"k", b"v", 0, 0, 0, 0))
    freed = [records.compact(6, 2) for _ in range(3)]
    # The first change of a key hides nothing.
    assert freed == [(False, one), (False, 2 * one), (True, one)]


def test_compaction_finishes_if_a_revision_has_more_changes_than_a_slice(records: Records) -> None:
    for key in KEYS:
        put(records, key, 2)
    for key in KEYS:
        delete(records, key, 3)
    done = [records.compact(3, 2)[0] for _ in range(5)]
    assert done == [False, False, False, False, True]
    graves = [tombstone(key, 3) for key in KEYS]
    assert versions(records) == graves
    assert list(records.changes(3, 3)) == graves


def test_compacting_twice_frees_nothing_more(records: Records) -> None:
    put(records, b"k", 2)
    put(records, b"k", 3)
    assert records.compact(3, 100)[1] > 0
    assert records.compact(3, 100) == (True, 0)
