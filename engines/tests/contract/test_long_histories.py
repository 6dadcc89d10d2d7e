"""The RocksDB engine reads the history of a key as a stream.

One key can have all versions of the store. Together, they can be larger than the memory.
"""

import shutil
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.engines_under_test import digest_of, hash_of, run_each, save
from metastore.transport.protocol.schema import put

VERSIONS, VALUE_BYTES = 200, 60_000
# More than one piece of a digest and its copy need, and much less than all versions.
HELD_BYTES_MAX = VERSIONS * VALUE_BYTES // 3


@pytest.fixture
def store(tmp_path: Path) -> Iterator[RocksStore]:
    opened = RocksStore(tmp_path / "data", node_id=7)
    run_each(opened, *(put(b"k", bytes(VALUE_BYTES)) for _ in range(VERSIONS)))
    yield opened
    opened.close()


def peak_bytes(work: Callable[[], object]) -> int:
    """Returns how many bytes of Python objects `work` holds at most at the same time."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("read", [hash_of, digest_of])
@pytest.mark.rocksdb
def test_hashes_and_digests_are_computed_without_holding_all_versions_of_a_key(
    store: RocksStore, read: Callable[[RocksStore], object]
) -> None:
    assert peak_bytes(partial(read, store)) < HELD_BYTES_MAX


@pytest.mark.rocksdb
def test_a_snapshot_is_exported_and_installed_without_holding_all_versions_of_a_key(
    store: RocksStore, tmp_path: Path
) -> None:
    meta, received = save(store), tmp_path / "received"
    assert peak_bytes(partial(store.export_snapshot, meta)) < HELD_BYTES_MAX
    shutil.copyfile(store.export_snapshot(meta), received)
    target = RocksStore(tmp_path / "target", node_id=8)
    assert peak_bytes(partial(target.install_snapshot, meta, received)) < HELD_BYTES_MAX
    assert hash_of(target) == hash_of(store)
    target.close()
