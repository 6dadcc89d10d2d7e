"""Tests the data that a RocksDB store keeps besides the keys: over a restart, and after the
installation of a snapshot.
"""

from pathlib import Path

import pytest

from metastore.engines.contract import StorageDamaged
from metastore.engines.records import record_bytes
from metastore.engines.rocksdb.records import family_names
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.engines_under_test import export, install, run, run_each, save
from metastore.engines.tests.rocks_crashes import Power, open_cut_store
from metastore.transport.protocol.schema import Op, put


def fill(store: RocksStore) -> None:
    run(store, (int(Op.LEASE_GRANT), 5, 60))
    run_each(store, *(put(b"k", b"%d" % place, lease=5) for place in range(6)), put(b"l", b""))


def versions_bytes(store: RocksStore) -> int:
    return sum(map(record_bytes, store._records.versions()))


def test_an_installed_snapshot_contains_no_compacted_versions(tmp_path: Path) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    fill(source)
    run(source, (int(Op.COMPACT), source.revision, False))
    store = RocksStore(tmp_path / "data", node_id=7)
    install(source, store, tmp_path / "received")
    assert store.size_bytes == versions_bytes(store) < source.size_bytes
    assert [change[2] for change in store._records._changes.between((0, 0), 99)] == [b"l"]
    again = RocksStore(tmp_path / "again", node_id=7)
    install(store, again, tmp_path / "received")
    assert again.size_bytes == store.size_bytes
    for opened in (source, store, again):
        opened.close()


def test_a_damaged_snapshot_leaves_no_data_in_the_database(tmp_path: Path) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    fill(source)
    meta = save(source)
    received = export(source, meta, tmp_path / "received")
    received.write_bytes(received.read_bytes()[:-1])
    store = RocksStore(tmp_path / "data", node_id=7)
    with pytest.raises(StorageDamaged):
        store.prepare_snapshot(meta, received)
    data = [name for name in store._binding.families() if "." in name]
    assert data == sorted(family_names(1))
    store.close()
    source.close()


def test_a_snapshot_gets_its_final_name_after_the_database_is_synced(tmp_path: Path) -> None:
    power = Power(tmp_path / "data", tmp_path / "left")
    store, _ = open_cut_store(power)
    fill(store)
    power.steps.clear()
    save(store)
    made = power.steps.index("checkpoint")
    named = ["sync_directory", "sync", "rename", "sync_directory"]
    assert power.steps[made + 1 :] == named
    store.close()
