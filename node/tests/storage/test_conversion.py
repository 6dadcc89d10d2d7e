"""A conversion to RocksDB keeps everything that a restart keeps, wherever it is interrupted."""

import errno
import itertools
import os
import random
import shutil
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from queue import Queue
from typing import Any

import pytest
from msgspec import structs

from integration.simulator.machine.disk import PowerLost, SimulatedDisk
from integration.simulator.machine.rocks import SimulatedBinding
from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord, StorageDamaged, StorageFailed
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.disk.files import UNFINISHED
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.engines.tests.rocksdb_files import binding_params
from metastore.node import logs, opening
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.raft.model import NO_LIMIT
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.settings.sources import load
from metastore.node.storage import conversion, identity
from metastore.node.storage.identity import (
    DataDirectory,
    DataDirectoryWiped,
    Identity,
    read_identity,
    remove_leftovers,
)
from metastore.node.storage.recovery import recover
from metastore.node.tests.bootstrap import initial_members
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    CONTENTS,
    LAST_INDEX,
    NODE_ID,
    TERM,
    damage,
    damages,
    entries,
    make_directory,
)
from metastore.offline.restore import opened_engine
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol import schema

PATH = Path("data")
FOLDERS = {"memory": {"wal", "snapshots"}, "rocksdb": {"rocksdb"}}


def take_snapshot(store: Store, log: DurableLog) -> None:
    saved: Queue[Exception | None] = Queue()
    meta = store.save_snapshot(saved.put, lambda: 0)
    assert saved.get(timeout=30) is None
    log.compact(meta)


class Machine(DataDirectory):
    """A data directory on a simulated disk. Its identity file contains only the engine."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, seed: int = 0) -> None:
        super().__init__(PATH, -1, Identity(CLUSTER_ID, NODE_ID, "memory", has_log=True))
        self.disk = SimulatedDisk(random.Random(seed))
        self.files = self.disk.files
        self.disk.write_file(PATH / "identity", b"memory")
        monkeypatch.setattr(identity, "stored_engine", lambda _: self.engine)
        monkeypatch.setattr(conversion, "LOAD_BYTES", 100)  # several batches of entries
        monkeypatch.setattr("gc.collect", lambda: 0)  # it would take most of the time

    @property
    def engine(self) -> str:
        return self.disk.read_file(PATH / "identity").decode()

    def note_engine(self, engine: str) -> None:
        self.files.write_atomically(PATH / "identity", [engine.encode()])

    def folders(self) -> set[str]:
        return {*self.files.entries(PATH)} - {*self.files.names(PATH)}

    def open_database(self) -> RocksStore:
        binding = self.disk.binding(PATH / "rocksdb/database")
        self.disk.write_file(PATH / "rocksdb/database/CURRENT", b"")  # it has no visible files
        return RocksStore(PATH / "rocksdb", node_id=NODE_ID, binding=binding, files=self.files)

    @contextmanager
    def opened(self) -> Iterator[tuple[Store, DurableLog]]:
        if self.engine == "rocksdb":
            with closing(self.open_database()) as database:
                yield database, database.raft_log
        else:
            store = MemoryStore(PATH / "snapshots", node_id=NODE_ID, files=self.files)
            with closing(store), closing(WriteAheadLog(PATH / "wal", files=self.files)) as log:
                yield store, log

    def fill(self, snapshots: tuple[int, ...] = (4, 8), commit: int = LAST_INDEX - 1) -> object:
        """Writes a log with a vote, and snapshots at these indexes. Returns `restart()`."""
        with self.opened() as (store, log):
            recover(log, store, initial_members([1, 2, 3]))
            log.append(entries(), (TERM + 1, 3, commit), None)
            log.sync()
            for entry in entries():
                store.apply([entry])
                if entry.index in snapshots:
                    take_snapshot(store, log)
        return self.restart()

    def restart(self) -> object:
        """Returns what a node would know after its start."""
        with self.opened() as (store, log):
            found = recover(log, store, None if self.identity.joined else (), has_log=True)
            in_memory_log = found.in_memory_log
            tail = in_memory_log.entries(
                found.last_applied + 1, in_memory_log.last_index() + 1, NO_LIMIT
            )
            state = store.applied, [*store.history(1, store.revision)], [*store._state.meta_rows()]
            return state, in_memory_log.initial_state(), found.durable_commit_index, [*tail]

    def convert(self) -> None:
        logger = logs.get_logger(node_id=NODE_ID)
        conversion.Conversion(self, self.open_database, self.files, logger).run()


@pytest.mark.parametrize("snapshots", [(), (4, 8)])
@pytest.mark.parametrize("ending", ["loses all", "loses some", "kill first"])
def test_a_power_cut_at_any_step_leaves_one_complete_store(
    monkeypatch: pytest.MonkeyPatch, snapshots: tuple[int, ...], ending: str
) -> None:
    engines, is_finished = [], False
    for step in itertools.count():
        machine = Machine(monkeypatch, seed=step)
        before = machine.fill(snapshots)
        machine.disk.cut_power_after(step)
        with suppress(PowerLost):
            machine.convert()
            is_finished = True
        if ending == "kill first":  # the next start sees names that are not durable yet
            machine.disk.kill()
            remove_leftovers(PATH, machine.files)
            if machine.engine == "rocksdb":
                machine.disk.lose_power(keeps_nothing=True)
                assert machine.engine == "rocksdb", "the old data was removed too early"
        machine.disk.lose_power(keeps_nothing=ending == "loses all")
        engines.append(machine.engine)
        assert machine.restart() == before, step
        if machine.engine == "memory":
            machine.convert()
        remove_leftovers(PATH, machine.files)
        assert (machine.restart(), machine.folders()) == (before, FOLDERS["rocksdb"]), step
        if is_finished:
            break
    assert engines.count("memory") > 20
    assert engines[-3:] == ["rocksdb"] * 3


def test_older_snapshots_are_removed_only_when_the_name_of_the_newest_is_durable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = Machine(monkeypatch)
    machine.fill(snapshots=(8,))
    (newest,) = (path for path in machine.disk.paths() if path.suffix == ".state")
    machine.disk.write_file(newest.with_name(f"snapshot-{2:016x}-{TERM:016x}.state"), b"")
    # The node was killed just after it had renamed the newest snapshot.
    machine.files.rename(newest, unfinished := newest.with_suffix(UNFINISHED))
    machine.files.sync_directory(newest.parent)
    machine.files.rename(unfinished, newest)

    machine.disk.fail_next("remove", OSError(errno.EIO, "EIO"))
    with pytest.raises(StorageFailed, match="EIO"):
        machine.convert()
    machine.disk.lose_power(keeps_nothing=True)
    assert machine.disk.exists(newest)


def test_a_disk_that_fills_at_any_point_leaves_only_the_old_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for free_bytes in itertools.count(0, 50):
        machine = Machine(monkeypatch)
        before = machine.fill(snapshots=(8,))
        machine.disk.free_bytes = free_bytes
        try:
            machine.convert()
            break
        except StorageFailed as error:
            code, text = describe(error)
        assert (code, "it is intact" in text) == (NodeExitCode.DISK_FULL, True)
        assert (machine.restart(), machine.folders()) == (before, FOLDERS["memory"])
    assert free_bytes > 500


def test_a_node_still_knows_that_it_has_lost_committed_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = Machine(monkeypatch)
    before = machine.fill(commit=LAST_INDEX + 5)
    machine.convert()
    assert machine.restart() == before


def test_a_joining_node_without_entries_keeps_its_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(monkeypatch)
    machine.identity = structs.replace(machine.identity, joined=BootstrapId(1, 1))
    with machine.opened() as (_, log):
        log.recover()
        log.append((), (7, 2, 0), None)
    before = machine.restart()
    machine.convert()
    assert (machine.engine, machine.restart()) == ("rocksdb", before)


@pytest.mark.parametrize("family", ["past", "log"])
def test_a_database_that_drops_rows_is_not_used(
    monkeypatch: pytest.MonkeyPatch, family: str
) -> None:
    machine, write = Machine(monkeypatch), SimulatedBinding.write
    before = machine.fill()

    def drop(binding: SimulatedBinding, batch: Any, **options: bool) -> None:
        write(binding, [row for row in batch if not row[0].startswith(family)], **options)

    monkeypatch.setattr(SimulatedBinding, "write", drop)
    with pytest.raises(StorageFailed, match="differs"):
        machine.convert()
    assert (machine.restart(), machine.folders()) == (before, FOLDERS["memory"])


# Real files


def settings_of(path: Path, *flags: str) -> Settings:
    given = load([f"--data-dir={path}", f"--cluster-id={CLUSTER_ID}", *flags], {})
    return opening.with_stored_engine(given)


def convert(path: Path, binding: str = "rocksdict") -> Settings:
    settings = settings_of(path, "--engine=rocksdb", f"--rocksdb-binding={binding}")
    opening.check_start(settings)
    with opening.open_directory(settings) as directory:
        opening._convert(settings, directory)
    return settings


def folders_of(path: Path) -> set[str]:
    return {entry.name for entry in path.iterdir() if entry.is_dir()}


@pytest.mark.rocksdb
@pytest.mark.parametrize("binding", binding_params())
@pytest.mark.parametrize("snapshot_after", [0, 7, 9])
def test_each_binding_keeps_the_identity_and_the_data(
    tmp_path: Path, binding: str, snapshot_after: int
) -> None:
    make_directory(tmp_path, "memory", snapshot_after=snapshot_after)
    before = read_identity(tmp_path / "identity")
    settings = convert(tmp_path, binding)
    assert (damages(tmp_path), folders_of(tmp_path)) == ([], FOLDERS["rocksdb"])
    with opening.open_directory(settings) as directory:
        assert structs.replace(directory.identity, engine="memory", incarnation=1) == before
        store, log = opening.open_engine(settings, directory)
        with closing(store):
            store.apply([one for one in log.recover().entries if one.index > store.last_applied])
            assert dict(items_of(store)) == CONTENTS


@pytest.mark.rocksdb
@pytest.mark.extended
def test_the_keys_do_not_have_to_fit_in_memory(tmp_path: Path) -> None:
    make_directory(tmp_path, "memory", snapshot_after=9)
    with opened_engine(tmp_path, read_identity(tmp_path / "identity")) as (store, log):
        log.recover()
        for index in range(LAST_INDEX + 1, LAST_INDEX + 400):
            request = schema.encode_request([schema.put(b"%d" % index, bytes(100_000))])
            store.apply([LogRecord(TERM, index, 0, schema.encode_batch([request]))])
        take_snapshot(store, log)
        size_bytes = store.size_bytes
    tracemalloc.start()
    try:
        convert(tmp_path)
        assert tracemalloc.get_traced_memory()[1] < size_bytes / 4
    finally:
        tracemalloc.stop()


def test_rocksdb_data_overrides_the_default_engine_and_refuses_memory(tmp_path: Path) -> None:
    make_directory(tmp_path, "rocksdb")
    assert settings_of(tmp_path).engine == "rocksdb"
    with pytest.raises(NodeSettingsInvalid, match="cannot be converted back"):
        opening.check_start(settings_of(tmp_path, "--engine=memory"))


@pytest.mark.rocksdb
@pytest.mark.parametrize(("engine", "other"), [*itertools.permutations(FOLDERS)])
def test_offline_tools_ignore_leftovers_and_a_start_removes_them(
    tmp_path: Path, engine: str, other: str
) -> None:
    copy = make_directory(tmp_path / "copy", other, snapshot_after=3)
    shutil.copytree(make_directory(tmp_path / "data", engine), copy, dirs_exist_ok=True)
    assert damages(copy) == []
    with opening.open_directory(settings_of(copy)):
        assert folders_of(copy) == FOLDERS[engine]


def test_an_identity_file_from_before_the_conversion_does_not_delete_the_rocksdb_data(
    tmp_path: Path,
) -> None:
    file = make_directory(tmp_path, "memory") / "identity"
    old = file.read_bytes()
    convert(tmp_path)
    file.write_bytes(old)
    with pytest.raises(DataDirectoryWiped):
        convert(tmp_path)
    assert folders_of(tmp_path) == FOLDERS["rocksdb"]


@pytest.mark.rocksdb
def test_a_damaged_snapshot_is_reported_and_no_snapshot_is_removed(tmp_path: Path) -> None:
    (newest,) = make_directory(tmp_path, "memory", snapshot_after=7).glob("snapshots/*")
    (older := newest.with_name(f"snapshot-{2:016x}-{TERM:016x}.state")).touch()
    damage(newest, -20)
    with pytest.raises(StorageDamaged, match=newest.name):
        convert(tmp_path)
    assert {*tmp_path.glob("snapshots/*")} == {older, newest}
    assert folders_of(tmp_path) == FOLDERS["memory"]


@pytest.mark.rocksdb
def test_a_lack_of_space_is_reported_while_the_old_node_still_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = settings_of(make_directory(tmp_path, "memory", snapshot_after=7))
    os.truncate(next(tmp_path.glob("snapshots/*")), 5 << 20)
    usage = shutil.disk_usage(tmp_path)._replace(free=2 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with opening.open_directory(settings), pytest.raises(StorageFailed, match="4 MiB more"):
        opening.check_start(settings_of(tmp_path, "--engine=rocksdb"))
