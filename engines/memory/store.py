"""The Store of the memory engine: all versions of all keys are in memory.

The log and the snapshots make the state durable. Between two snapshots, the store writes nothing to
the disk. After a restart, the node replays the log from `last_applied`. state.py defines the effect
of an entry; this module loads, replaces and saves the state. The store uses other threads only to
write a snapshot, to compute a hash, or to free a replaced state.
"""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from metastore.engines.contract import (
    RaftNode,
    SnapshotMeta,
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.disk.costs import SnapshotSize
from metastore.engines.disk.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.records import KeyValue
from metastore.engines.snapshots.background import THROTTLE_S, BackgroundWork, Pace, Work
from metastore.engines.snapshots.directory import SnapshotDirectory, snapshot_name
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
    write_snapshot,
)
from metastore.engines.snapshots.verification import (
    check_revisions,
    reporting_invalid_content,
    verify,
)
from metastore.engines.state import State
from metastore.engines.store import Store
from metastore.transport.protocol.rules import RECORD_OVERHEAD_BYTES


class SnapshotRejected(Exception):
    """A new snapshot could not have been loaded, and was discarded. Unlike StorageDamaged, this
    does not stop the node, because its log and its previous snapshot are intact."""


class Loaded(NamedTuple):
    """A state in memory, its records, and the log position that the state includes."""

    meta: SnapshotMeta
    records: MemoryRecords
    state: State


class _Prepared(NamedTuple):
    """A received snapshot that is synced and verified."""

    meta: SnapshotMeta
    received: Path
    # None if the received state does not fit in memory beside the current one.
    loaded: Loaded | None


def empty_state() -> Loaded:
    """Returns the state of a store without data."""
    records = MemoryRecords()
    return Loaded(SnapshotMeta(), records, State(records))


def load_state(path: Path, files: Files) -> Loaded:
    """Loads a snapshot file, on any thread. Raises OSError, and StorageDamaged with the file name
    if the file is damaged or invalid."""
    with SnapshotReader(path, files) as reader, reporting_invalid_content(path):
        return _load(reader)


def _load(reader: SnapshotReader) -> Loaded:
    header = reader.header
    records = MemoryRecords(reader.versions(), reader.order(), header.compacted_revision)
    state = State(records, reader.meta_rows(), attached=records.loaded_keys_by_lease())
    check_revisions(header, state.keys.revision, state.keys.compacted_revision)
    # The size in the meta rows also counts versions that were compacted but not yet removed. The
    # file does not contain these versions.
    state.keys.size_bytes = reader.footer.version_bytes
    return Loaded(header.meta, records, state)


_RECLAIMER = "reclaimer"


class MemoryStore(Store):
    """A store in memory. Opening loads the newest snapshot.

    Raises StorageDamaged if the newest snapshot is damaged. An older one cannot replace it, because
    the log entries between the two may have been removed. Raises StorageFailed if the directory
    cannot be read or written."""

    def __init__(
        self,
        directory: Path,
        *,
        node_id: int,
        raft: RaftNode | None = None,
        files: Files | None = None,
        work: Work | None = None,
    ) -> None:
        self._files = files if files is not None else Files()
        _, self._records, state = empty_state()
        super().__init__(node_id, raft, state)
        self._snapshots = SnapshotDirectory(Path(directory), self._files)
        self._prepared: _Prepared | None = None
        self._work: Work = work if work is not None else BackgroundWork()
        self._pauses_lock = Lock()  # guards `compaction_pauses`, which several threads update
        # Records of replaced states that a background thread still reads, by id(KeySpace).
        self._abandoned: dict[int, MemoryRecords] = {}
        try:
            self._load()
        except OSError as error:
            raise StorageFailed(f"cannot load the snapshot in {directory}: {error}") from error

    def _frozen_versions(self) -> Iterator[KeyValue]:
        return self._records.freeze(self.revision).versions()

    def snapshot_size(self) -> SnapshotSize:
        tables, history_bytes = self._tables_size(), self.size_bytes - self.live_bytes
        # A change leaves about one old version, unless it has created a key that still exists.
        old_versions = min(self._records.change_count, history_bytes // RECORD_OVERHEAD_BYTES)
        return SnapshotSize(
            self.key_count + old_versions + tables.records, self.size_bytes + tables.size_bytes
        )

    def _snapshot_writer(
        self, header: SnapshotHeader, pace: Callable[[], Pace]
    ) -> Callable[[], None]:
        """Copies only the list of keys and the tables of leases and sessions."""
        frozen = self._records.freeze(header.revision)

        def pause() -> None:
            if self._work.is_closing():
                raise WritingStopped("saving the snapshot was canceled")
            match pace():
                case Pace.THROTTLED:
                    self._work.pause(THROTTLE_S)
                case Pace.NORMAL:
                    self._work.give_way()

        def check(path: Path) -> None:
            # Once this file has its name, it replaces the log and the previous snapshot.
            try:
                verify(path, self._files, pause)
            except StorageDamaged as error:
                raise SnapshotRejected(
                    f"the new snapshot failed verification, so the log is kept: {error}"
                ) from error

        return partial(
            write_snapshot,
            self._snapshots.file_of(header.meta),
            self._files,
            header,
            frozen.versions(),
            frozen.order(header.compacted_revision),
            self._state.snapshot_rows(),
            self._work.is_closing,
            pause,
            check,
        )

    def prepare_snapshot(self, meta: SnapshotMeta, received: Path, has_room: bool = True) -> None:
        self._take_prepared()()
        self._prepared = self._prepare(meta, received, has_room)

    def discard_prepared(self) -> None:
        if self._prepared is not None:
            self._work.start(_RECLAIMER, self._take_prepared(), lambda _: None)

    def _take_prepared(self) -> Callable[[], None]:
        """Forgets the prepared snapshot. Returns the function that frees its records."""
        prepared, self._prepared = self._prepared, None
        if prepared is None or prepared.loaded is None:
            return lambda: None
        # The tables of a state refer to the state, and the garbage collector may ignore both.
        prepared.loaded.state.dispose()
        return prepared.loaded.records.free_incrementally

    def _install(self, meta: SnapshotMeta, received: Path) -> None:
        prepared = self._prepared
        if prepared is None or (prepared.meta, prepared.received) != (meta, received):
            prepared = self._prepare(meta, received, has_room=True)
        try:
            self._snapshots.adopt(meta, received)
            self._snapshots.on_durable(meta)
            loaded = prepared.loaded or self._load_in_place(meta)
        except OSError as error:
            raise StorageFailed(f"cannot install the snapshot {received}: {error}") from error
        self._prepared = None
        self._replace(loaded)

    def _load_in_place(self, meta: SnapshotMeta) -> Loaded:
        """Frees the current records, unless a thread still reads them, and loads the newest file.
        If the memory runs out nevertheless, the next start loads only this file."""
        if not self._state.keys.compaction_pauses:
            self._records.free_incrementally()
        return load_state(self._snapshots.file_of(meta), self._files)

    def close(self) -> None:
        self._work.close()

    def _load(self) -> None:
        if found := self._snapshots.open():
            loaded = load_state(found[-1], self._files)
            if snapshot_name(loaded.meta) != found[-1].name:
                raise StorageDamaged(f"{found[-1]}: is misnamed; it contains {loaded.meta}")
            self._snapshots.latest = loaded.meta
            self._replace(loaded)

    def _prepare(self, meta: SnapshotMeta, received: Path, has_room: bool) -> _Prepared:
        try:
            self._files.sync_file(received)
            loaded = load_state(received, self._files) if has_room else None
            found = (loaded or verify(received, self._files)).meta
        except OSError as error:
            raise StorageFailed(f"cannot prepare the snapshot {received}: {error}") from error
        if found != meta:
            raise StorageDamaged(f"{received}: contains {found}, expected {meta}")
        return _Prepared(meta, received, loaded)

    def _replace(self, loaded: Loaded) -> None:
        before, keys = self._records, self._state.keys
        self._records = loaded.records
        self._replace_state(loaded.meta, loaded.state)
        if len(before):
            self._work.start(
                _RECLAIMER, partial(self._free_incrementally, before, keys), lambda _: None
            )

    def _free_incrementally(self, before: MemoryRecords, keys: KeySpace) -> None:
        """Frees the records of a replaced state. If a snapshot or a hash of this state is still
        being made, the last thread that reads the records frees them."""
        with self._pauses_lock:
            if keys.compaction_pauses:
                self._abandoned[id(keys)] = before
                return
        before.free_incrementally()

    def _start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Starts background work on records that have just been frozen. Pauses compaction until the
        work ends, because compacted versions would be missing from the frozen records."""
        keys = self._state.keys

        def work_without_compaction() -> T:
            try:
                return work()
            finally:
                with self._pauses_lock:
                    keys.compaction_pauses -= 1
                    is_last = not keys.compaction_pauses
                    abandoned = self._abandoned.pop(id(keys), None) if is_last else None
                if abandoned is not None:
                    abandoned.free_incrementally()

        with self._pauses_lock:
            keys.compaction_pauses += 1
        self._work.start(name, work_without_compaction, done)
