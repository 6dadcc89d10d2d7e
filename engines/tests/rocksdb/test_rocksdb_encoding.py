"""The encoded keys have the same order as the records that are read with them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.engines.contract import StorageDamaged
from metastore.engines.rocksdb.encoding import (
    change_key,
    decode_record,
    decode_store_meta,
    past_key,
    past_start,
    split_past_key,
)

# Bytes that are changed by escaping, and their neighbours.
KEYS = st.lists(st.sampled_from([0, 1, 0xFE, 0xFF]), max_size=5).map(bytes)
REVISIONS = st.one_of(st.integers(0, 3), st.sampled_from([255, 256, (1 << 63) - 1]))
VERSIONS = st.tuples(KEYS, REVISIONS)


@given(VERSIONS, VERSIONS)
def test_versions_are_ordered_by_key_and_then_by_revision(
    one: tuple[bytes, int], other: tuple[bytes, int]
) -> None:
    assert (past_key(*one) < past_key(*other)) == (one < other)


@given(VERSIONS, KEYS)
def test_past_start_sorts_before_the_versions_of_a_key_and_after_smaller_keys(
    version: tuple[bytes, int], key: bytes
) -> None:
    assert (past_key(*version) < past_start(key)) == (version[0] < key)


@given(VERSIONS)
def test_the_key_and_revision_of_a_stored_version_can_be_decoded(
    version: tuple[bytes, int],
) -> None:
    assert split_past_key(past_key(*version)) == version


def test_changes_are_ordered_by_revision_and_then_by_place() -> None:
    places = [(2, 0), (2, 1), (2, 256), (3, 0), (256, 0)]
    assert sorted(change_key(*place) for place in places) == [change_key(*p) for p in places]


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x93\x01\x02\x03", b"\x05"])
def test_decoding_a_malformed_record_or_applied_index_raises_storage_damaged(data: bytes) -> None:
    for decode in (decode_record, decode_store_meta):
        with pytest.raises(StorageDamaged):
            decode(data)
