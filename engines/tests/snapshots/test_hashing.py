"""The hash of all versions: replicas with the same contents have the same hash."""

from metastore.engines.records import KeyValue, tombstone, visible
from metastore.engines.snapshots.digests import hash_versions


def test_the_hash_depends_on_every_field_of_a_version() -> None:
    record: KeyValue = (b"k", b"v", 2, 3, 4, 5)
    others = [
        (b"l", *record[1:]),
        (b"k", b"w", *record[2:]),
        (b"k", b"v", 1, 3, 4, 5),
        (b"k", b"v", 2, 4, 4, 5),
        (b"k", b"v", 2, 3, 5, 5),
        (b"k", b"v", 2, 3, 4, 6),
    ]
    hashes = {hash_versions([kv], 0, 9) for kv in [record, *others]}
    assert len(hashes) == 7


def test_the_hash_distinguishes_the_end_of_a_key_from_the_start_of_its_value() -> None:
    one = hash_versions([(b"ab", b"c", 2, 2, 1, 0)], 0, 9)
    assert one != hash_versions([(b"a", b"bc", 2, 2, 1, 0)], 0, 9)


def test_visible_returns_only_versions_that_can_still_be_read() -> None:
    two, three, five = (b"k", b"", 2, 2, 1, 0), (b"k", b"", 2, 3, 2, 0), (b"k", b"", 2, 5, 3, 0)
    grave = tombstone(b"k", 6)
    versions = [two, three, five, grave]
    assert list(visible(versions, 0, 9)) == versions
    assert list(visible(versions, 4, 5)) == [three, five]
    assert list(visible(versions, 5, 6)) == [five, grave]
    assert list(visible(versions, 6, 6)) == [grave]
    assert list(visible(versions, 7, 7)) == []
    assert list(visible(versions, 0, 1)) == []
