"""The Store of the RocksDB engine: the state machine over records in a database.

The changes of applied entries and the new applied index go to the database in one atomic write.
After a crash, the database contains either the whole write or nothing of it. No entry is therefore
applied twice or left out. The store does not sync this write. The Raft log syncs the same
write-ahead log before any other part depends on the write. Only the tables, such as leases and
sessions, and the records of the last puts are kept in memory. The keys of a lease are read from the
database unless they are few (leases/leased_keys.py).

A large delete does not fit one write. Its slices are written without the applied index, and the
next start undoes them if the last write is missing.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Lock

from metastore.engines.contract import (
    Applied,
    Event,
    LogEntry,
    RaftNode,
    SnapshotMeta,
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.disk.costs import SnapshotSize
from metastore.engines.disk.files import Files
from metastore.engines.meta_rows import MetaRow
from metastore.engines.records import KeyValue, Sliced
from metastore.engines.rocksdb.binding import (
    CACHE_BYTES,
    WRITE_BUFFER_BYTES,
    Binding,
    OpenIterators,
)
from metastore.engines.rocksdb.encoding import StoreMeta
from metastore.engines.rocksdb.loading import (
    UNFINISHED_ROW,
    Generations,
    Prepared,
    load_snapshot,
    open_state,
    rows_of_tables,
)
from metastore.engines.rocksdb.log import RocksLog
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.snapshots import Checkpoints
from metastore.engines.rocksdb.write_chain import STORE_CHAIN, WriteChain, check_chains
from metastore.engines.snapshots.background import BackgroundWork, Pace, Work
from metastore.engines.snapshots.digests import UNREADABLE, FrozenState, digest_of
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
)
from metastore.engines.store import WRITER, Store

_DATABASE, _SNAPSHOTS = "database", "snapshots"  # subdirectories of the store's directory


class RocksStore(Store):
    """A store on disk. The time to open a store depends on the number of leases and
    sessions, but not on the amount of other data.

    `raft_log` uses the same database and must not be used after the store is closed. Tests can pass
    an open `binding`, which the store also closes. Raises StorageDamaged if stored data is damaged,
    and StorageFailed if the database cannot be opened. Raises EngineMissing if the binding to
    RocksDB is not available."""

    def __init__(
        self,
        directory: Path,
        *,
        node_id: int,
        raft: RaftNode | None = None,
        binding: Binding | None = None,
        binding_name: str | None = None,
        files: Files | None = None,
        work: Work | None = None,
        cache_bytes: int = CACHE_BYTES,
        write_buffer_bytes: int = WRITE_BUFFER_BYTES,
    ) -> None:
        self._directory = Path(directory)
        self._files = files if files is not None else Files()
        self._work: Work = work if work is not None else BackgroundWork()
        self._iterators = OpenIterators()
        self._loading = Lock()  # held while a received snapshot is loaded or discarded
        self._prepared: Prepared | None = None
        # Counts snapshot installations, so that a snapshot writer can detect that one has begun.
        self._installs = 0
        self._failure: str | None = None
        self._has_slices = False  # True while a batch is only partly written (see UNFINISHED_ROW)
        try:
            if binding is None:
                # RocksDB would create a directory that only its owner can write.
                self._files.make_directory(self._directory / _DATABASE)
                binding = open_database(
                    self._directory / _DATABASE,
                    name=binding_name,
                    cache_bytes=cache_bytes,
                    write_buffer_bytes=write_buffer_bytes,
                )
            self._load(binding, node_id, raft)
        except BaseException as error:
            if binding is not None:
                binding.close()
            if isinstance(error, OSError):
                raise StorageFailed(f"cannot open the store in {directory}: {error}") from error
            raise

    def _load(self, binding: Binding, node_id: int, raft: RaftNode | None) -> None:
        self._binding = binding
        check_chains(binding, self._directory / _DATABASE)
        self._chain = WriteChain(binding, STORE_CHAIN)
        self.limits = binding.limits
        self.raft_log = RocksLog(binding)
        self._generations = Generations(binding)
        stored = self._generations.meta()
        self._opened = open_state(binding, self._generations.names, stored.live_keys)
        super().__init__(node_id, raft, self._opened.state)
        self.applied = stored.applied
        directory = self._directory / _SNAPSHOTS
        self._snapshots: Checkpoints = Checkpoints(directory, self._files, binding, self._work)
        self._snapshots.start(stored.applied.index)

    def _apply(self, entries: Sequence[LogEntry], applied: list[Applied]) -> Sliced[None]:
        """After a failure, the state in memory may be ahead of the database. The store then refuses
        all further work."""
        self._refuse_if_failed()
        if not entries:
            return
        state = self._state
        try:
            for _ in self._apply_in_memory(entries, applied):
                self._write_slice()
                yield
            # Compaction pauses while a checkpoint is created. Otherwise the deleted versions would
            # be missing from the checkpoint.
            state.keys.compaction_pauses = self._work.count(WRITER)
            state.keys.compact_if_urgent()
            self._write_as_of(entries[len(applied) - 1])
        except Exception as error:
            raise self._failed(error) from error

    def _apply_in_memory(self, entries: Sequence[LogEntry], applied: list[Applied]) -> Sliced[None]:
        for entry in self._affordable(entries, applied):
            replies = yield from self._state.apply_in_slices(entry)
            applied.append(Applied(entry.index, replies))
            if self._take_digest_request():
                self._write_as_of(entry)
                self._start_digest()

    def skip(self, index: int, term: int, configuration: bytes) -> None:
        self._refuse_if_failed()
        self._check_next(index, self.applied.index)
        try:
            self._write(SnapshotMeta(index, term, configuration or self.applied.configuration))
        except Exception as error:
            raise self._failed(error) from error

    def _refuse_if_unreadable(self) -> None:
        self._refuse_if_failed()
        self._refuse_if_busy()

    def _frozen_versions(self) -> Iterator[KeyValue]:
        return self._iterators.start(self._opened.records.versions())

    def _frozen_rows(self) -> Iterator[MetaRow]:
        """Reads the database instead of the memory, so that a digest also reveals errors there."""
        return self._iterators.start(
            self._binding.iterate(self._generations.names.meta_rows, b"", None)
        )

    def history(self, first: int, last: int, skipped: int = 0) -> Iterator[Event]:
        return self._iterators.start(super().history(first, last, skipped))

    def compact_step(self, changes_max: int) -> bool:
        self._refuse_if_failed()
        if self.is_applying:
            return True
        keys = self._state.keys
        keys.compaction_pauses = self._work.count(WRITER)
        try:
            has_more = keys.compact_step(changes_max)
            self._write(self.applied)
        except Exception as error:
            raise self._failed(error) from error
        return has_more

    # Snapshots

    def snapshot_size(self) -> SnapshotSize:
        """A checkpoint writes only the tables, and links the files of the database."""
        return self._tables_size()

    def _snapshot_writer(
        self, header: SnapshotHeader, pace: Callable[[], Pace]
    ) -> Callable[[], None]:
        """A checkpoint takes little work, so `pace` has no effect."""
        installs = self._installs
        rows = self._iterators.start(rows_of_tables(self._opened.meta_rows))
        return partial(self._snapshots.save, header, rows, lambda: self._installs != installs)

    def prepare_snapshot(self, meta: SnapshotMeta, received: Path, has_room: bool = True) -> None:
        self.discard_prepared()
        with self._loading:
            generation = self._generations.new()
            try:
                self._files.sync_file(received)
                self._prepared = load_snapshot(
                    self._binding, generation, meta, received, self._files, self._work.is_closing
                )
            except BaseException as error:
                with suppress(StorageFailed):
                    self._generations.drop(generation)
                if isinstance(error, OSError | WritingStopped):
                    raise StorageFailed(
                        f"cannot prepare the snapshot {received}: {error}"
                    ) from error
                raise

    def discard_prepared(self) -> None:
        with self._loading:
            before, self._prepared = self._prepared, None
            if before is not None:
                self._generations.drop(before.generation)

    def _install(self, meta: SnapshotMeta, received: Path) -> None:
        self._refuse_if_failed()
        prepared = self._prepared
        if prepared is None or (prepared.meta, prepared.received) != (meta, received):
            self.prepare_snapshot(meta, received)
            prepared = self._prepared
        if prepared is None:
            raise StorageFailed(
                f"{received} was prepared, but immediately superseded by another snapshot"
            )
        self._installs += 1
        replaced = self._generations.current
        try:
            self._snapshots.adopt(meta, received)
            self._activate(prepared)
            self._generations.drop(replaced)
            self._snapshots.on_durable(meta)
        except (OSError, StorageFailed) as error:
            raise self._failed(error) from error

    def import_snapshot(self, path: Path) -> None:
        """Durably fills a new store from a snapshot file, which stays where it is. Raises OSError,
        StorageDamaged or StorageFailed, after which the store must be discarded."""
        with SnapshotReader(path, self._files) as reader:
            meta = reader.header.meta
        generation, stopped = self._generations.new(), self._work.is_closing
        self._activate(load_snapshot(self._binding, generation, meta, path, self._files, stopped))

    def equals_snapshot(self, path: Path) -> bool:
        """Reads the whole database, and returns whether it has the same digest as a snapshot file.
        Raises OSError or StorageDamaged."""

        def rows() -> Iterator[MetaRow]:
            deque(reader.order(), maxlen=0)  # skip the blocks that precede the metadata rows
            yield from reader.meta_rows()

        digest = partial(digest_of, stopped=self._work.is_closing)
        own = digest(self._frozen(self._iterators.start(rows_of_tables(self._opened.meta_rows))))
        with SnapshotReader(path, self._files) as reader:
            header = reader.header
            saved = FrozenState(
                header.meta, reader.versions(), rows(), header.compacted_revision, header.revision
            )
            return own is not None and own.value != UNREADABLE and own == digest(saved)

    def close(self) -> None:
        self._work.close()
        with self._loading:
            self._snapshots.close()
        self._iterators.close()
        self._binding.close()

    def _activate(self, prepared: Prepared) -> None:
        """Replaces the state with the prepared one in one atomic write. A crash before this write
        leaves the old state, and a crash after it leaves the new state."""
        opened = prepared.opened
        writes = opened.take_writes(opened.state.take_changed_rows())
        meta = StoreMeta(prepared.meta, len(opened.records))
        self._chain.write([*writes, *self._generations.activate(prepared.generation, meta)])
        self._binding.sync()
        self._generations.current = prepared.generation
        self._opened = opened
        self._prepared = None
        self._replace_state(prepared.meta, opened.state)

    def _write_as_of(self, entry: LogEntry) -> None:
        self._write(SnapshotMeta(entry.index, entry.term, self.applied.configuration))

    def _write(self, applied: SnapshotMeta) -> None:
        """Writes one batch: all changes since the last batch, and the applied index after them."""
        meta_rows = self._state.take_changed_rows()
        if self._has_slices:
            meta_rows[UNFINISHED_ROW], self._has_slices = None, False
        writes = self._opened.take_writes(meta_rows)
        writes.append(self._generations.applied(StoreMeta(applied, len(self._opened.records))))
        self._chain.write(writes)
        self.applied = applied

    def _write_slice(self) -> None:
        """Writes the changes that `open_state` can undo: the records and the rows of leased keys.
        All others wait for `_write`."""
        rows = {} if self._has_slices else {UNFINISHED_ROW: b"%d" % self._state.stored_revision}
        self._has_slices = True
        self._chain.write(self._opened.take_writes(rows))

    def _refuse_if_failed(self) -> None:
        if self._failure is not None:
            raise StorageFailed(self._failure)

    def _failed(self, error: Exception) -> StorageFailed | StorageDamaged:
        """Makes the store refuse all further work, because the state in memory may be ahead of the
        database. Returns the exception for the caller to raise."""
        if isinstance(error, StorageDamaged):
            failure: StorageFailed | StorageDamaged = error
        else:
            failure = StorageFailed(f"{self._directory}: {type(error).__name__}: {error}")
        self._failure = str(failure)
        return failure
