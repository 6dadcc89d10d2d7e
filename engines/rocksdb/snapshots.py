"""The snapshots of a RocksDB store: saves them as folders, and exports them as files on request.

A folder contains a checkpoint of the database, and a file with the meta rows as of the snapshot. A
checkpoint consists of hard links, so it is created quickly and shares its disk space. Like every
snapshot file, that file has no rows for leased keys.

The database accepts writes while its checkpoint is created, so a checkpoint can contain more than
the snapshot. An export leaves out all versions that are newer than the snapshot.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from threading import Lock

from metastore.base.private_files import share_directory
from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.disk.files import UNFINISHED, Files
from metastore.engines.rocksdb.binding import Binding, OpenIterator, Row
from metastore.engines.rocksdb.loading import stored_generation
from metastore.engines.rocksdb.records import RocksRecords, family_names
from metastore.engines.snapshots.background import Work
from metastore.engines.snapshots.directory import SnapshotDirectory, index_of
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
    write_snapshot,
)

# The names of the RocksDB checkpoint and the metadata file within a snapshot's folder.
_DATABASE, _FROZEN = "database", "frozen"
COMPACTION_POLL_S = 0.05


class Checkpoints(SnapshotDirectory):
    """The snapshots of the database `binding`. `work` is the background work of the store."""

    def __init__(self, directory: Path, files: Files, binding: Binding, work: Work) -> None:
        super().__init__(directory, files)
        self._binding = binding
        self._stopped = work.is_closing
        self._pause, self._give_way = work.pause, work.give_way
        self._exporting = Lock()  # allows one export at a time; held while a checkpoint is open

    def start(self, applied: int) -> None:
        """Finds the latest snapshot, and raises StorageDamaged if it is damaged.

        Removes snapshots that are newer than the state at the index `applied`. Such a snapshot was
        received but not installed, or the database lost its last writes in a power loss."""
        found = self.open()
        while found and index_of(found[-1]) > applied:
            self._remove(found.pop())
            self._files.sync_directory(self._directory)  # it must not return after a power loss
        if found:
            path = found[-1]
            with SnapshotReader(path if path.suffix else path / _FROZEN, self._files) as reader:
                self.latest = reader.header.meta
            if path.stem != self.file_of(self.latest).stem:
                raise StorageDamaged(f"{path}: is misnamed; it contains {self.latest}")

    def save(
        self, header: SnapshotHeader, meta_rows: Iterator[Row], outdated: Callable[[], bool]
    ) -> None:
        """Writes the folder of a snapshot under a temporary name, syncs the folder and renames it.

        `outdated` returns True if an install has replaced the data of the database. Raises
        WritingStopped in this case and when the store is closing. Raises OSError or StorageFailed
        if the snapshot cannot be written. The temporary folder is removed after any exception."""
        path = self.file_of(header.meta).with_suffix("")
        aside = path.with_suffix(UNFINISHED)
        try:
            if not self._files.is_directory(path):
                self._fill(aside, header, meta_rows)
                if self._stopped() or outdated():
                    raise WritingStopped(
                        f"{aside.name} was superseded by another snapshot, or the store was closed"
                    )
                self._files.rename(aside, path)
            # Also for a folder that is there: the sync after its rename may have failed.
            self._files.sync_directory(self._directory)
        except BaseException:
            with suppress(OSError):
                self._files.remove_tree(aside)
            raise

    def _provide_file(self, meta: SnapshotMeta) -> None:
        """Writes the file first if it is missing or damaged. Raises StorageDamaged if the folder is
        damaged, and StorageFailed if the file cannot be written."""
        with self._exporting:
            super()._provide_file(meta)

    def close(self) -> None:
        """Waits until a running export has stopped. The store must be closing already."""
        with self._exporting:
            pass

    def _fill(self, aside: Path, header: SnapshotHeader, meta_rows: Iterator[Row]) -> None:
        self._files.make_directory(aside)
        write_snapshot(
            aside / _FROZEN, self._files, header, (), (), meta_rows, self._stopped, self._give_way
        )
        self._wait_for_compaction()
        self._binding.checkpoint(aside / _DATABASE)
        share_directory(aside / _DATABASE)
        self._files.sync_directory(aside)
        # The applied entries must be durable in the database before the node deletes them from its
        # log.
        self._binding.sync()

    def _wait_for_compaction(self) -> None:
        """Raises WritingStopped when the store is closing, because a compaction can take long."""
        while self._binding.is_compaction_behind():
            if self._stopped():
                raise WritingStopped("the store was closed while a snapshot waited for RocksDB")
            self._pause(COMPACTION_POLL_S)

    def _on_unusable_file(self, meta: SnapshotMeta, error: Exception) -> None:
        path = self.file_of(meta)
        folder = path.with_suffix("")
        if not self._files.is_directory(folder):
            super()._on_unusable_file(meta, error)
        try:
            with closing(self._binding.open_checkpoint(folder / _DATABASE)) as checkpoint:
                self._write_file(folder, checkpoint, path)
        except (OSError, WritingStopped) as failure:
            raise StorageFailed(f"cannot write the snapshot {path}: {failure}") from failure

    def _write_file(self, folder: Path, checkpoint: Binding, path: Path) -> None:
        generation = stored_generation(checkpoint)
        if generation is None:
            raise StorageDamaged(f"{folder} does not contain a store checkpoint")
        records = RocksRecords(checkpoint, family_names(generation))
        with SnapshotReader(folder / _FROZEN, self._files) as reader:
            header = reader.header
            order = records.shared_revisions(header.compacted_revision, header.revision)
            with (
                closing(OpenIterator(records.versions())) as versions,
                closing(OpenIterator(order)) as shared,
            ):
                write_snapshot(
                    path,
                    self._files,
                    header,
                    versions,
                    shared,
                    reader.meta_rows(),
                    self._stopped,
                    self._give_way,
                )
