"""Range requests return the same as etcd 3.5: old revisions, counts, limits, order and filters."""

import pytest

from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.tests.key_spaces import empty_keys, range_of
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Compact, Operation, SortOrder, SortTarget
from metastore.transport.protocol.results import RangeOk
from metastore.transport.protocol.schema import filtered_range, put, range_

EVERYTHING = (b"\x00", b"\x00")


@pytest.fixture
def keys() -> KeySpace:
    """Returns the keys a, b, c, created at revisions 2, 3, 4 with the values 3, 2, 1. Key a was
    written again at revisions 5 and 6, and key b at revision 7."""
    keys: KeySpace = empty_keys()
    for key, value in ((b"a", b"3"), (b"b", b"2"), (b"c", b"1")):
        keys.put(put(key, value))
    for key, value in ((b"a", b"3"), (b"a", b"3"), (b"b", b"2")):
        keys.put(put(key, value))
    return keys


def read(keys: KeySpace, operation: Operation) -> tuple[list[bytes], bool, int]:
    """Returns the found keys, whether there are more, and the count."""
    result = range_of(keys, operation)
    assert isinstance(result, RangeOk)
    assert result.revision == keys.revision
    return [record[0] for record in result.rows], result.more, result.count


def test_the_end_of_a_range_is_exclusive_and_a_zero_byte_means_no_end(keys: KeySpace) -> None:
    assert read(keys, range_(b"a", b"c")) == ([b"a", b"b"], False, 2)
    assert read(keys, range_(b"b", b"\x00")) == ([b"b", b"c"], False, 2)
    assert read(keys, range_(*EVERYTHING)) == ([b"a", b"b", b"c"], False, 3)
    assert read(keys, range_(b"c", b"a")) == ([], False, 0)


def test_the_count_ignores_the_limit(keys: KeySpace) -> None:
    assert read(keys, range_(*EVERYTHING, limit=2)) == ([b"a", b"b"], True, 3)
    assert read(keys, range_(*EVERYTHING, limit=3)) == ([b"a", b"b", b"c"], False, 3)
    assert read(keys, range_(*EVERYTHING, limit=-1)) == ([b"a", b"b", b"c"], False, 3)
    assert read(keys, range_(b"a", limit=1)) == ([b"a"], False, 1)
    assert read(keys, range_(*EVERYTHING, limit=1, revision=3)) == ([b"a"], True, 2)


def test_with_no_count_a_limited_range_counts_only_the_returned_keys(keys: KeySpace) -> None:
    assert read(keys, range_(*EVERYTHING, limit=2, no_count=True)) == ([b"a", b"b"], True, 2)
    assert read(keys, range_(*EVERYTHING, limit=3, no_count=True))[1:] == (False, 3)
    assert read(keys, range_(*EVERYTHING, count_only=True, no_count=True)) == ([], False, 3)


def test_count_only_returns_the_count_without_keys(keys: KeySpace) -> None:
    assert read(keys, range_(*EVERYTHING, count_only=True, limit=1)) == ([], False, 3)
    assert read(keys, range_(*EVERYTHING, count_only=True, revision=3)) == ([], False, 2)
    assert read(keys, range_(b"a", count_only=True)) == ([], False, 1)
    assert read(keys, range_(b"missing", count_only=True)) == ([], False, 0)


def test_keys_only_returns_records_without_their_values(keys: KeySpace) -> None:
    assert range_of(keys, range_(b"a", keys_only=True)).rows == [(b"a", b"", 2, 6, 3, 0)]
    assert keys.records.get(b"a") == (b"a", b"3", 2, 6, 3, 0)


# Old revisions


def test_a_future_revision_is_refused_even_for_an_empty_range(keys: KeySpace) -> None:
    refused = Reason.FUTURE_REVISION.failure
    assert range_of(keys, range_(b"a", revision=8)) == refused
    assert range_of(keys, range_(b"z", b"a", revision=8)) == refused
    assert read(keys, range_(b"a", revision=7)) == ([b"a"], False, 1)


def test_the_compacted_revision_is_the_oldest_that_can_be_read(keys: KeySpace) -> None:
    keys.compact(Compact(4, False))
    assert range_of(keys, range_(b"a", revision=3)) == Reason.COMPACTED.failure
    assert read(keys, range_(*EVERYTHING, revision=4)) == ([b"a", b"b", b"c"], False, 3)


def test_a_negative_revision_reads_the_current_revision(keys: KeySpace) -> None:
    keys.compact(Compact(4, False))
    assert read(keys, range_(b"a", revision=-3)) == ([b"a"], False, 1)


# Order


@pytest.mark.parametrize(
    ("target", "ascending"),
    [
        (SortTarget.KEY, b"abc"),
        (SortTarget.VERSION, b"cba"),
        (SortTarget.CREATE, b"abc"),
        (SortTarget.MOD, b"cab"),
        (SortTarget.VALUE, b"cba"),
    ],
)
def test_a_range_is_sorted_by_its_sort_target(
    keys: KeySpace, target: SortTarget, ascending: bytes
) -> None:
    for order in (SortOrder.NONE, SortOrder.ASCEND, SortOrder.DESCEND):
        plain = range_(*EVERYTHING)
        found = read(keys, filtered_range(plain, sort_order=order, sort_target=target))[0]
        assert b"".join(found) == (ascending[::-1] if order == SortOrder.DESCEND else ascending)


def test_the_limit_is_applied_after_the_sort(keys: KeySpace) -> None:
    plain = range_(*EVERYTHING, limit=1)
    by_value = filtered_range(plain, sort_order=SortOrder.ASCEND, sort_target=SortTarget.VALUE)
    assert read(keys, by_value) == ([b"c"], True, 3)
    last = filtered_range(plain, sort_order=SortOrder.DESCEND)
    assert read(keys, last) == ([b"c"], True, 3)


def test_a_sort_target_without_a_sort_order_sorts_only_limit_plus_one_keys(keys: KeySpace) -> None:
    """etcd reads one key more than the limit, sorts these keys, and then applies the limit. So the
    result is b, not c."""
    plain = range_(*EVERYTHING, limit=1)
    assert read(keys, filtered_range(plain, sort_target=SortTarget.VALUE)) == ([b"b"], True, 3)


# Filters


@pytest.mark.parametrize(
    ("bounds", "expected"),
    [
        ({"min_mod_revision": 6}, [b"a", b"b"]),
        ({"max_mod_revision": 6}, [b"a", b"c"]),
        ({"min_create_revision": 3}, [b"b", b"c"]),
        ({"max_create_revision": 3}, [b"a", b"b"]),
        ({"min_mod_revision": 5, "max_create_revision": 2}, [b"a"]),
        ({"min_mod_revision": 8}, []),
        ({"max_mod_revision": -3}, []),
    ],
)
def test_revision_filters_are_inclusive_and_do_not_change_the_count(
    keys: KeySpace, bounds: dict[str, int], expected: list[bytes]
) -> None:
    assert read(keys, filtered_range(range_(*EVERYTHING), **bounds)) == (expected, False, 3)


def test_the_limit_is_applied_after_the_filters(keys: KeySpace) -> None:
    plain = range_(*EVERYTHING, limit=1)
    assert read(keys, filtered_range(plain, max_mod_revision=4)) == ([b"c"], False, 3)
    assert read(keys, filtered_range(plain, min_create_revision=3)) == ([b"b"], True, 3)


def test_revision_filters_apply_to_a_range_of_one_key(keys: KeySpace) -> None:
    assert read(keys, filtered_range(range_(b"c"), min_mod_revision=5)) == ([], False, 1)
