"""Changes the stored data of a stopped node, for tests only. All checksums stay valid, so only a
comparison of replicas can detect the change.

test_corruption.py uses this module.
"""

from collections.abc import Callable
from pathlib import Path

from integration.support.node_processes import NodeProcesses
from metastore.engines.disk.files import Files
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.encoding import decode_record, encode_record
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots.directory import find_snapshots
from metastore.engines.snapshots.snapshot_format import SnapshotHeader, write_snapshot


def alter(cluster: NodeProcesses, node_id: int, key: bytes, value: bytes) -> None:
    """Replaces the value of the key's newest version, without changing its revision."""
    alterations: dict[str, Callable[[Path, bytes, bytes], None]] = {
        "memory": _alter_snapshot,
        "rocksdb": _alter_database,
    }
    alterations[cluster.engine](cluster.data_dir(node_id), key, value)


def _alter_snapshot(data_dir: Path, key: bytes, value: bytes) -> None:
    """Rewrites the newest snapshot file. The log entries after the snapshot stay unchanged."""
    folder, files = data_dir / "snapshots", Files()
    store = MemoryStore(folder, node_id=1)
    meta, records, keys = store.applied, store._records, store._state.keys
    record = records._live[key]
    records._live[key] = (key, value, *record[2:])
    header = SnapshotHeader(meta, keys.revision, keys.compacted_revision)
    frozen = records.freeze(keys.revision)
    facts = list(store._state.snapshot_rows())
    path = find_snapshots(folder, files)[-1]
    order = frozen.order(keys.compacted_revision)
    write_snapshot(path, files, header, frozen.versions(), order, facts)
    store.close()


def _alter_database(data_dir: Path, key: bytes, value: bytes) -> None:
    store = RocksStore(data_dir / "rocksdb", node_id=1)
    family = store._generations.names.current
    stored = store._binding.get(family, key)
    assert stored is not None
    record = decode_record(stored)
    store._binding.write([(family, key, encode_record((key, value, *record[2:])))])
    store._binding.sync()
    store.close()
