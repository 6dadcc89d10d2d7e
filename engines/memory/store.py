"""The Store of the memory engine: all versions of all keys are in memory.

The log and the snapshots make the state durable. Between two snapshots, the store writes nothing to
the disk. After a restart, the node replays the log from `last_applied`. state.py defines the effect
of an entry; this module loads, replaces and saves the state. The store uses other threads only to
write a snapshot, to compute a hash, or to free a replaced state.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from threading import Lock
from typing import TypeVar

from metastore.engines.contract import (
    Applied,
    LogEntry,
    RaftNode,
    SnapshotMeta,
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.memory.snapshot_files import (
    Loaded,
    adopt_snapshot,
    empty_state,
    find_snapshots,
    load_state,
    make_durable,
    remove_old_snapshots,
    remove_unfinished_snapshots,
    snapshot_name,
)
from metastore.engines.mvcc import KeySpace
from metastore.engines.records import Sliced
from metastore.engines.snapshots.background import BackgroundWork, Work
from metastore.engines.snapshots.digests import hash_reply
from metastore.engines.snapshots.snapshot_format import SnapshotHeader, check_bytes, write_snapshot
from metastore.engines.store import Store

# The pause after each block of a slow snapshot. A block takes about a millisecond, so the writer
# leaves more than nine tenths of the time to the loop.
SLOW_PAUSE_S = 0.012

T = TypeVar("T")

_WRITER, _HASHER, _DISSOLVER = "snapshot-writer", "hasher", "dissolver"


class MemoryStore(Store):
    """Implements Store. Opening loads the newest snapshot.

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
        self._directory = Path(directory)
        self._files = files if files is not None else Files()
        _, self._records, state = empty_state()
        super().__init__(node_id, raft, state)
        self._latest: SnapshotMeta | None = None
        self._prepared: tuple[Path, Loaded] | None = None
        self._work: Work = work if work is not None else BackgroundWork()
        # The loop thread and the snapshot writer both rename and remove snapshot files.
        self._snapshots_lock = Lock()
        self._pauses_lock = Lock()  # because `compaction_pauses += 1` is not atomic
        # Records of replaced states that a background thread still reads, by id(KeySpace).
        self._abandoned: dict[int, MemoryRecords] = {}
        try:
            self._load()
        except OSError as error:
            raise StorageFailed(f"loading the snapshot in {directory}: {error}") from error

    def _apply(self, entries: Sequence[LogEntry], applied: list[Applied]) -> Sliced[None]:
        for entry in entries:
            replies = yield from self._state.apply_in_slices(entry)
            self.applied = SnapshotMeta(entry.index, entry.term, self.applied.configuration)
            applied.append(Applied(entry.index, replies))
            if self._takes_check():
                # Costs as much as the start of a snapshot: a copy of the list of keys and of the
                # tables of leases and sessions.
                versions = self._records.freeze(self.revision).versions()
                self._start_digest(self._start, versions, self._state.meta_rows())
        self._state.keys.compact_if_urgent()

    def skip(self, index: int, term: int, configuration: bytes) -> None:
        """Marks an entry as applied. Raises StorageFailed if the entry is not the next one. If
        `configuration` is empty, the configuration does not change."""
        self._check_next(index, self.applied.index)
        self.applied = SnapshotMeta(index, term, configuration or self.applied.configuration)

    def hash_at(self, revision: int, done: Callable[[bytes], None]) -> None:
        self._refuse_if_busy()
        keys = self._state.keys
        versions = self._records.freeze(keys.revision).versions()
        revisions = (revision, keys.compacted_revision, keys.revision)
        work = partial(hash_reply, versions, *revisions, self._work.is_closing, self._work.pause)
        self._start(_HASHER, work, done)

    def compact_step(self, changes_max: int) -> bool:
        return self.is_busy or self._state.keys.compact_step(changes_max)

    # Snapshots

    def save_snapshot(
        self,
        done: Callable[[Exception | None], None],
        may_be_slow: Callable[[], bool] = lambda: False,
    ) -> SnapshotMeta:
        """Starts writing a snapshot and returns its metadata. The caller's thread only copies the
        list of keys and the tables of leases and sessions. If writing fails, `done` gets the
        exception, and the store works as before. Raises ValueError if a snapshot is already being
        written."""
        self._refuse_if_busy()
        if self._work.count(_WRITER):
            raise ValueError("a snapshot is already being written")
        keys, meta = self._state.keys, self.applied
        header = SnapshotHeader(meta, keys.revision, keys.compacted_revision)
        frozen = self._records.freeze(keys.revision)
        write = partial(
            write_snapshot,
            self._directory / snapshot_name(meta),
            self._files,
            header,
            frozen.versions(),
            frozen.order(keys.compacted_revision),
            self._state.meta_rows(),
            self._work.is_closing,
            lambda seconds: self._work.pause(SLOW_PAUSE_S if may_be_slow() else seconds),
        )
        self._start(_WRITER, partial(self._write_snapshot, meta, write), done)
        return meta

    def latest_snapshot(self) -> SnapshotMeta | None:
        return self._latest

    def export_snapshot(self, meta: SnapshotMeta) -> Path:
        """Returns the path of a snapshot file that was saved or received. Raises FileNotFoundError
        if the file is missing or damaged; then `latest_snapshot` no longer returns this
        snapshot."""
        path = self._directory / snapshot_name(meta)
        try:
            check_bytes(path, self._files)
        except (StorageDamaged, OSError) as error:
            with self._snapshots_lock:
                self._latest = None if self._latest == meta else self._latest
            absent = f"no snapshot {meta.index} of term {meta.term}: {error}"
            raise FileNotFoundError(absent) from error
        return path

    def prepare_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        """Loads a received file into memory, reading it once. An earlier prepared snapshot is
        dropped if it was not installed. Raises StorageDamaged if the file is damaged or contains
        another snapshot. Raises StorageFailed if the file cannot be read or synced."""
        self._take_prepared()()
        self._prepared = (received, self._load_received(meta, received))

    def discard_prepared(self) -> None:
        if self._prepared is not None:
            self._work.start(_DISSOLVER, self._take_prepared(), lambda _: None)

    def _take_prepared(self) -> Callable[[], None]:
        """Forgets the prepared snapshot. Returns the function that frees its records."""
        prepared, self._prepared = self._prepared, None
        if prepared is None:
            return lambda: None
        # The tables of a state refer to the state, and the garbage collector may ignore both.
        prepared[1].state.let_go()
        return prepared[1].records.dissolve

    def install_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        """Replaces the state by the snapshot in `received`. Prepares the snapshot first if this has
        not been done. Raises the same errors as `prepare_snapshot`, and ValueError if the snapshot
        is older than the state."""
        self._refuse_if_busy()
        if meta.index < self.last_applied:
            raise ValueError(f"snapshot {meta.index} is behind the state at {self.last_applied}")
        path, loaded = self._prepared or (None, None)
        if loaded is None or (path, loaded.meta) != (received, meta):
            loaded = self._load_received(meta, received)
        try:
            with self._snapshots_lock:
                adopt_snapshot(self._directory, self._files, meta, received)
                self._latest = meta
                remove_old_snapshots(self._directory, self._files)
        except OSError as error:
            raise StorageFailed(f"installing the snapshot {received}: {error}") from error
        self._prepared = None
        self._replace(loaded)

    def scan(self) -> Iterator[tuple[bytes, bytes]]:
        self._refuse_if_busy()
        return iter([record[:2] for record in self._records.select(b"", None, 0)])

    def close(self) -> None:
        """Stops all background work, such as writing a snapshot, and waits for its threads."""
        self._work.close()

    def _load(self) -> None:
        self._files.make_directory(self._directory)
        remove_unfinished_snapshots(self._directory, self._files)
        found = find_snapshots(self._directory, self._files)
        if found:
            loaded = load_state(found[-1], self._files)
            if snapshot_name(loaded.meta) != found[-1].name:
                raise StorageDamaged(f"{found[-1]}: holds {loaded.meta}")
            self._latest = loaded.meta
            self._replace(loaded)

    def _load_received(self, meta: SnapshotMeta, received: Path) -> Loaded:
        try:
            make_durable(self._files, received)
            loaded = load_state(received, self._files)
        except OSError as error:
            raise StorageFailed(f"preparing the snapshot {received}: {error}") from error
        if loaded.meta != meta:
            raise StorageDamaged(f"{received}: holds {loaded.meta}, not {meta}")
        return loaded

    def _replace(self, loaded: Loaded) -> None:
        before, keys = self._records, self._state.keys
        self._records = loaded.records
        self._become(loaded.meta, loaded.state)
        if len(before):
            self._work.start(_DISSOLVER, partial(self._dissolve, before, keys), lambda _: None)

    def _dissolve(self, before: MemoryRecords, keys: KeySpace) -> None:
        """Frees the records of a replaced state. If a snapshot or a hash of this state is still
        being made, the last thread that reads the records frees them."""
        with self._pauses_lock:
            if keys.compaction_pauses:
                self._abandoned[id(keys)] = before
                return
        before.dissolve()

    def _start(self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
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
                    abandoned.dissolve()

        with self._pauses_lock:
            keys.compaction_pauses += 1
        self._work.start(name, work_without_compaction, done)

    def _write_snapshot(self, meta: SnapshotMeta, write: Callable[[], None]) -> Exception | None:
        try:
            write()
            with self._snapshots_lock:
                if self._latest is None or self._latest.index < meta.index:
                    self._latest = meta
                remove_old_snapshots(self._directory, self._files)
        except Exception as error:
            return error
        return None
