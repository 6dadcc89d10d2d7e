"""`verify` reports damaged and missing files of RocksDB by name."""

import resource
from pathlib import Path

from metastore.engines.contract import LogRecord
from metastore.node.storage.identity import open_data_directory
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    CONTENTS,
    NODE_ID,
    REQUESTS,
    TERM,
    damage,
    damages,
    findings,
    fingerprint,
    make_directory,
    quiet,
)
from metastore.offline.restore import opened_engine
from metastore.offline.rocksdb_contents import open_rocksdb
from metastore.offline.verify import Integrity
from metastore.transport.protocol import schema


def flushed(path: Path) -> Path:
    """Makes a data directory in which RocksDB has written all data to files. Returns the folder of
    the database."""
    make_directory(path, "rocksdb")
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, "rocksdb")
    with opened_engine(path, directory.identity) as (store, log):
        log.recover()
        driver = store._binding  # type: ignore[attr-defined]
        driver.flush(driver.families())
    directory.close()
    return path / "rocksdb" / "database"


def test_the_slices_of_an_interrupted_delete_are_no_damage_and_are_not_shown(
    tmp_path: Path,
) -> None:
    path = make_directory(tmp_path / "data", "rocksdb")
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, "rocksdb")
    with opened_engine(path, directory.identity) as (store, _):
        request = schema.encode_request([schema.delete_range(b"\0", b"\0")])
        entry = LogRecord(TERM, store.last_applied + 1, 0, schema.encode_batch([request]))
        next(store.apply_in_slices([entry], len(CONTENTS)))
    directory.close()
    assert not damages(path)
    with open_rocksdb(path / "rocksdb", quiet) as contents:
        records = contents.stored().state.keys.records.select(b"", None, 0)
    assert dict(record[:2] for record in records) == CONTENTS


def test_a_damaged_file_of_rocksdb_is_found_by_its_name(tmp_path: Path) -> None:
    database = flushed(tmp_path / "data")
    for file in sorted(database.glob("*.sst")):
        damage(file, 10)
    before = fingerprint(tmp_path / "data")
    found = damages(tmp_path / "data")
    assert found
    assert any(str(database) in message and ".sst" in message for _, message in found)
    assert fingerprint(tmp_path / "data") == before


def test_a_missing_file_of_rocksdb_is_found_by_its_name(tmp_path: Path) -> None:
    database = flushed(tmp_path / "data")
    file = min(database.glob("*.sst"))
    file.unlink()
    ((part, message),) = damages(tmp_path / "data")
    assert part == "database"
    assert file.name.lstrip("0") in message


def test_a_missing_manifest_is_damage(tmp_path: Path) -> None:
    database = flushed(tmp_path / "data")
    (manifest,) = database.glob("MANIFEST-*")
    manifest.unlink()
    ((part, message),) = damages(tmp_path / "data")
    assert part == "database"
    assert str(manifest) in message


def test_no_room_for_temporary_files_is_no_damage(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "rocksdb")
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
    try:
        found = findings(path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert [finding.verdict for finding in found] == [Integrity.OK, Integrity.UNREADABLE]
    assert "File too large" in found[1].message


def test_a_damaged_manifest_is_found(tmp_path: Path) -> None:
    database = flushed(tmp_path / "data")
    (manifest,) = database.glob("MANIFEST-*")
    damage(manifest, 20)
    ((part, message),) = damages(tmp_path / "data")
    assert part == "database"
    assert str(database) in message
    assert "Corruption" in message


def test_a_flipped_byte_in_the_middle_of_rocksdbs_log_is_found(tmp_path: Path) -> None:
    path = tmp_path / "crashed"
    make_directory(tmp_path / "data", "rocksdb", crashed=path)
    assert not damages(path)
    wal = max((path / "rocksdb" / "database").glob("*.log"), key=lambda file: file.stat().st_size)
    damage(wal, wal.stat().st_size // 3)
    before = fingerprint(path)
    found = damages(path)
    assert found
    assert str(path / "rocksdb" / "database") in found[0][1]
    assert fingerprint(path) == before


def test_a_damaged_checkpoint_is_found(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "rocksdb", snapshot_after=4)
    (frozen,) = (path / "rocksdb" / "snapshots").glob("*/frozen")
    damage(frozen, 40)
    ((part, message),) = damages(path)
    assert part == "snapshot"
    assert message.startswith(f"{frozen}: before byte ")


def test_a_checkpoint_without_its_database_is_found(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "rocksdb", snapshot_after=4)
    (database,) = (path / "rocksdb" / "snapshots").glob("*/database")
    database.rename(tmp_path / "elsewhere")
    assert damages(path) == [("snapshot", f"{database} is missing")]


def test_a_changed_log_entry_in_rocksdb_is_reported(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "rocksdb")
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, "rocksdb")
    with opened_engine(path, directory.identity) as (store, log):
        log.recover()
        driver = store._binding  # type: ignore[attr-defined]
        driver.write([("log", (5).to_bytes(8, "big"), b"not what was promised")])
        driver.sync()
    directory.close()
    assert damages(path) == [("log", "checksum mismatch in the entry after 4")]


def test_entries_that_a_crash_left_below_the_snapshot_are_no_damage(tmp_path: Path) -> None:
    """The log deletes these entries in a second step. The next start repeats this step."""
    path = make_directory(tmp_path / "data", "rocksdb", snapshot_after=len(REQUESTS))
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, "rocksdb")
    with opened_engine(path, directory.identity) as (store, log):
        log.recover()
        store._binding.delete_range = lambda *_: None  # type: ignore[attr-defined]
        meta = store.latest_snapshot()
        assert meta is not None
        log.compact(meta)
    directory.close()
    assert not damages(path)
