"""A node that has lost its log refuses to start. Otherwise, it could begin a second cluster with
the same id. The node does not change its remaining data."""

import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from integration.support.hardware.open_directories import copy_open_directory
from metastore.engines.contract import LogRecord, StorageDamaged
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.store import RocksStore
from metastore.node import logs, opening
from metastore.node.raft.model import EntryType
from metastore.node.runtime.node import Node
from metastore.node.runtime.system_environment import SystemEnvironment
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import DataDirectoryWiped, open_data_directory, read_identity
from metastore.node.storage.recovery import recover
from metastore.node.tests.bootstrap import initial_members
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    ENGINES,
    LAST_INDEX,
    NODE_ID,
    REVISION,
    TERM,
    damages,
    entries,
    findings,
    make_directory,
)
from metastore.offline.restore import opened_engine
from metastore.offline.verify import Integrity
from metastore.transport.peers.peer_header import BootstrapId

DATABASE = "rocksdb/database"
SYNCED = LogRecord(TERM, LAST_INDEX + 1, EntryType.NORMAL, b"")

engines = pytest.mark.parametrize("engine", ENGINES)


class Started(Exception):
    pass


class Deaf(SystemEnvironment):
    def bind_sockets(self, *_: Any) -> Any:
        raise Started


def start(settings: Settings, path: Path, engine: str) -> None:
    """Starts a node. Raises Started when the node is about to open its sockets."""
    settings = replace(settings, data_dir=path, cluster_id=CLUSTER_ID, engine=engine)
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, engine)
    try:
        store, log = opening.open_engine(settings, directory)
        try:
            Node(
                settings,
                directory.identity,
                store,
                log,
                None,
                logs.get_logger(),
                Deaf(),
                note_confirmed=directory.note_confirmed,
            )
        finally:
            log.close()
            store.close()
    finally:
        directory.close()


def make_with_data_in_files(path: Path) -> tuple[Path, int]:
    """Makes the data directory of a node that crashed after its first start. Returns the folder of
    the database, and the size of the manifest before the manifest named the data files."""
    pytest.importorskip("rocksdict")
    directory = open_data_directory(path / "first", CLUSTER_ID, NODE_ID, "rocksdb")
    with opened_engine(directory.path, directory.identity) as (store, log):
        recover(log, store, initial_members([NODE_ID]))
        directory.note_log()
        log.append(entries(), (2, NODE_ID, 1), None)
        store.apply(entries())
        (manifest,) = directory.path.glob("rocksdb/database/MANIFEST-*")
        size_bytes = manifest.stat().st_size
        driver = store._binding  # type: ignore[attr-defined]
        driver.flush(driver.families())
        copy_open_directory(directory.path, path / "data")
    directory.close()
    return path / "data" / "rocksdb" / "database", size_bytes


@engines
def test_an_initial_member_with_an_empty_log_is_refused(
    settings: Settings, tmp_path: Path, engine: str
) -> None:
    path = make_directory(tmp_path / "data", engine)
    identity = read_identity(path / "identity")
    shutil.rmtree(path / ("wal" if engine == "memory" else "rocksdb"))
    with opened_engine(path, identity) as (_, log):
        log.recover()
        log.append((), (1, 0, 0), None)
        log.sync()
    for _ in range(2):  # a refusal writes nothing that a second start would take for a log
        with pytest.raises(StorageDamaged, match="its votes"):
            start(settings, path, engine)
    ((part, message),) = damages(path)
    assert part == "consistency"
    assert "its votes" in message


@engines
def test_a_joining_node_can_start_with_an_empty_log(
    settings: Settings, tmp_path: Path, engine: str
) -> None:
    path = tmp_path / "data"
    settings = replace(settings, join=("tcp://127.0.0.1:1",))
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, engine)
    directory.note_enrollment(NODE_ID, joins=BootstrapId(5, 6))
    with opened_engine(path, directory.identity) as (store, log):
        recover(log, store, None)
        directory.note_log()
    directory.close()
    with pytest.raises(Started):
        start(settings, path, engine)
    assert {finding.verdict for finding in findings(path)} == {Integrity.OK}


def test_a_node_with_snapshots_but_without_its_database_is_refused(
    settings: Settings, tmp_path: Path
) -> None:
    path = make_directory(tmp_path / "data", "rocksdb", snapshot_after=4)
    shutil.rmtree(path / "rocksdb" / "database")
    with pytest.raises(DataDirectoryWiped, match="has lost its log"):
        start(settings, path, "rocksdb")
    ((part, message),) = damages(path)
    assert part == "identity"
    assert "is missing or empty" in message


@pytest.mark.parametrize("names_families", [False, True])
def test_files_that_a_cut_manifest_does_not_name_are_not_deleted(
    settings: Settings, tmp_path: Path, names_families: bool
) -> None:
    database, size_bytes = make_with_data_in_files(tmp_path)
    (manifest,) = database.glob("MANIFEST-*")
    data = manifest.read_bytes()
    manifest.write_bytes(data[: size_bytes if names_families else data.index(b"meta")])
    files = sorted(database.glob("*.sst"))
    assert files
    with pytest.raises(StorageDamaged, match="its votes"):
        start(settings, tmp_path / "data", "rocksdb")
    assert sorted(database.glob("*.sst")) == files
    assert damages(tmp_path / "data")


def make_with_gap(path: Path, writer: str, later_files: int = 1) -> Path:
    """Returns a data directory after a power loss that kept RocksDB's later log files, but not the
    unsynced end of the first one. The last synced record is the entry SYNCED."""
    pytest.importorskip("rocksdict")
    live, image = path / "live", path / "image"
    make_directory(live, "rocksdb")
    with closing(open_data_directory(live, CLUSTER_ID, NODE_ID, "rocksdb")) as directory:
        directory.note_log()
    binding = open_database(live / DATABASE)
    with closing(RocksStore(live / "rocksdb", node_id=NODE_ID, binding=binding)) as store:
        hard_state = store.raft_log.recover().hard_state

        def write() -> None:
            if writer == "store":
                store.compact_step(1)
            else:
                store.raft_log.append((), hard_state, None)

        store.raft_log.append([SYNCED], None, None)
        store.raft_log.sync()
        copy_open_directory(live, image)
        write()
        for _ in range(later_files):
            binding.flush(["meta"])  # begins a new file, as a full write buffer does
            write()
            shutil.copy(max((live / DATABASE).glob("*.log")), image / DATABASE)
    return image


@pytest.mark.parametrize("writer", ["store", "log"])
def test_a_new_log_file_without_the_unsynced_end_of_the_old_one_is_refused(
    settings: Settings, tmp_path: Path, writer: str
) -> None:
    path = make_with_gap(tmp_path, writer)
    with pytest.raises(StorageDamaged, match=r"has a gap.*rocksdb-log-gap\.md") as refusal:
        start(settings, path, "rocksdb")
    assert str(path / DATABASE) in str(refusal.value)
    assert [message for _, message in damages(path)] == [str(refusal.value)]
    with pytest.raises(StorageDamaged, match="has a gap"):
        RocksStore(path / "rocksdb", node_id=NODE_ID)


@pytest.mark.parametrize("later_files", [1, 2])
def test_removing_the_log_files_after_a_gap_keeps_every_synced_record(
    settings: Settings, tmp_path: Path, later_files: int
) -> None:
    """Follows docs/operations/runbooks/rocksdb-log-gap.md."""
    path = make_with_gap(tmp_path, "log", later_files)
    with pytest.raises(StorageDamaged, match="has a gap"):
        start(settings, path, "rocksdb")
    for _ in range(later_files):
        assert damages(path)
        max((path / DATABASE).glob("*.log")).unlink()
    assert not damages(path)
    with pytest.raises(Started):
        start(settings, path, "rocksdb")
    with closing(RocksStore(path / "rocksdb", node_id=NODE_ID)) as store:
        assert store.raft_log.recover().entries[-1] == SYNCED
        assert store.revision == REVISION
