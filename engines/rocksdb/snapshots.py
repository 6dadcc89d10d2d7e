"""Creates, exports and removes the snapshots in the directory of a RocksDB store.

A snapshot is either a folder or a file. A folder contains a checkpoint of the database and a file
with the remaining data. A checkpoint consists of hard links, so it is created quickly and shares
its disk space with the database. A snapshot file has the format of snapshot_format.py. Such a file
was either received or exported from a folder on request. A snapshot with its final name is complete
and durable. Everything else is removed at the next start.

The database accepts writes while its checkpoint is created, so a checkpoint can contain more than
the snapshot. An export leaves out all versions that are newer than the snapshot. All other state
(the meta rows) is written into the folder as it was at the moment of the snapshot.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.files import Files
from metastore.engines.rocksdb.binding import Binding, OpenIterator, Row
from metastore.engines.rocksdb.records import RocksRecords
from metastore.engines.snapshots.background import Work
from metastore.engines.snapshots.snapshot_format import (
    UNFINISHED,
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
    check_bytes,
    write_snapshot,
)

FILES_KEPT = 2  # the newest file, and the previous one, which a peer may still be reading

_NAME = re.compile(r"snapshot-([0-9a-f]{16})-([0-9a-f]{16})(\.state)?")
_FILE = ".state"
_DATABASE, _FROZEN = "database", "frozen"  # names in the folder of a snapshot


class Frozen(NamedTuple):
    """The data for a new snapshot. `meta_rows` yields the meta rows as they were at the moment of
    the snapshot."""

    header: SnapshotHeader
    meta_rows: Iterator[Row]


def snapshot_name(meta: SnapshotMeta) -> str:
    return f"snapshot-{meta.index:016x}-{meta.term:016x}"


class Snapshots:
    """The snapshots in `directory`. Any thread may call any method.

    `open_records` opens a checkpoint and returns its records and a function that closes the
    checkpoint. `work` is the background work of the store."""

    def __init__(
        self,
        directory: Path,
        files: Files,
        open_records: Callable[[Path], tuple[RocksRecords, Callable[[], None]]],
        work: Work,
    ) -> None:
        self._directory = directory
        self._files = files
        self._open_records = open_records
        self._stopped = work.is_closing
        self._pause = work.pause
        self._lock = Lock()  # protects `_latest` and the removal of snapshots
        self._exporting = Lock()  # allows one export at a time; held while a checkpoint is open
        self._latest: SnapshotMeta | None = None

    @property
    def latest(self) -> SnapshotMeta | None:
        return self._latest

    def start(self, applied: int) -> None:
        """Removes unfinished snapshots and snapshots that are newer than the state at index
        `applied`. A newer snapshot was received but not installed, or the database lost its last
        writes in a power loss. Raises OSError if the directory cannot be read or changed. Raises
        StorageDamaged if the newest snapshot is damaged."""
        self._files.make_directory(self._directory)
        for path in self._entries():
            index = _index(path)
            if path.name.endswith(UNFINISHED) or (index is not None and index > applied):
                self._remove(path)
        if found := self._found():
            with SnapshotReader(_described_in(found[-1]), self._files) as reader:
                self._latest = reader.header.meta
            if not found[-1].name.startswith(snapshot_name(self._latest)):
                raise StorageDamaged(f"{found[-1]}: holds {self._latest}")

    def save(self, binding: Binding, frozen: Frozen, outdated: Callable[[], bool]) -> None:
        """Writes the folder of a snapshot under a temporary name, syncs the folder and renames it.

        `outdated` returns True if an install has replaced the data of the database. Raises
        WritingStopped in this case and when the store is closing. Raises OSError or StorageFailed
        if the snapshot cannot be written. The temporary folder is removed after any exception."""
        path = self._directory / snapshot_name(frozen.header.meta)
        aside = path.with_name(path.name + UNFINISHED)
        try:
            if not self._files.is_directory(path):
                self._fill(aside, binding, frozen, outdated)
                self._files.rename(aside, path)
            # Also for a folder that is there: the sync after its rename may have failed.
            self._files.sync_directory(self._directory)
        except BaseException:
            with suppress(OSError):
                self._files.remove_tree(aside)
            raise
        self._became_durable(frozen.header.meta)

    def export(self, meta: SnapshotMeta) -> Path:
        """Returns the path of a snapshot's file. If the file is missing or damaged, writes it
        first. Raises FileNotFoundError if there is no such snapshot. Raises StorageDamaged if the
        snapshot's folder is damaged, and StorageFailed if the file cannot be written."""
        folder = self._directory / snapshot_name(meta)
        path = folder.with_name(folder.name + _FILE)
        with self._exporting:
            try:
                check_bytes(path, self._files)
            except (StorageDamaged, OSError) as error:
                if not self._files.is_directory(folder):
                    with self._lock:
                        self._latest = None if self._latest == meta else self._latest
                    absent = f"no snapshot {meta.index} of term {meta.term}: {error}"
                    raise FileNotFoundError(absent) from error
                self._write_anew(folder, path)
        self.remove_old()
        return path

    def make_durable(self, received: Path) -> None:
        """Syncs a received file, which can take a while. Raises OSError if the sync fails."""
        descriptor = self._files.open_append(received)
        try:
            self._files.sync(descriptor)
        finally:
            self._files.close(descriptor)

    def adopt(self, meta: SnapshotMeta, received: Path) -> None:
        """Moves a verified and durable file into this directory. The file must be on the same file
        system. Raises OSError if the file cannot be moved."""
        self._files.rename(received, self._directory / (snapshot_name(meta) + _FILE))
        self._files.sync_directory(self._directory)

    def installed(self, meta: SnapshotMeta) -> None:
        """Makes an adopted snapshot the latest one, after its state was put into use. Raises
        OSError if an old snapshot cannot be removed."""
        self._became_durable(meta)

    def remove_old(self) -> None:
        """Removes all snapshots except the newest one, in both forms, and the newest FILES_KEPT
        files. Does nothing during an export. Raises OSError if a snapshot cannot be removed."""
        # A running export still reads its checkpoint. The export calls `remove_old` when the file
        # is written.
        if not self._exporting.acquire(blocking=False):
            return
        try:
            with self._lock:
                found = self._found()
                kept = [path for path in found if path.suffix == _FILE][-FILES_KEPT:]
                kept += [path for path in found if _index(path) == _index(found[-1])]
                for path in found:
                    if path not in kept:
                        self._remove(path)
        finally:
            self._exporting.release()

    def close(self) -> None:
        """Waits until a running export has stopped. The store must be closing already."""
        with self._exporting:
            pass

    def _fill(
        self, aside: Path, binding: Binding, frozen: Frozen, outdated: Callable[[], bool]
    ) -> None:
        self._files.make_directory(aside)
        described = aside / _FROZEN
        parts = ((), (), frozen.meta_rows)
        write_snapshot(described, self._files, frozen.header, *parts, self._stopped, self._pause)
        binding.checkpoint(aside / _DATABASE)
        self._files.sync_directory(aside)
        # The applied entries must be durable in the database before the node deletes them from its
        # log.
        binding.sync()
        if self._stopped() or outdated():
            raise WritingStopped(f"{aside.name} was overtaken by an install or a close")

    def _write_anew(self, folder: Path, path: Path) -> None:
        """Raises StorageFailed if the file cannot be written, and StorageDamaged if the folder is
        damaged."""
        try:
            self._write_file(folder, path)
        except (OSError, WritingStopped) as error:
            raise StorageFailed(f"writing the snapshot {path}: {error}") from error

    def _write_file(self, folder: Path, path: Path) -> None:
        records, close = self._open_records(folder / _DATABASE)
        try:
            with SnapshotReader(folder / _FROZEN, self._files) as reader:
                for part in (reader.versions(), reader.order()):
                    for _ in part:
                        raise StorageDamaged(f"{folder}: records in its meta rows")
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
                        self._pause,
                    )
        finally:
            close()

    def _became_durable(self, meta: SnapshotMeta) -> None:
        with self._lock:
            if self._latest is None or self._latest.index < meta.index:
                self._latest = meta
        self.remove_old()

    def _found(self) -> list[Path]:
        """Returns the complete snapshots in both forms, oldest first. The folder of a snapshot
        comes before its file."""
        return [path for path in self._entries() if _NAME.fullmatch(path.name)]

    def _entries(self) -> list[Path]:
        return [self._directory / name for name in self._files.entries(self._directory)]

    def _remove(self, path: Path) -> None:
        if self._files.is_directory(path):
            # The folder is renamed first, so that a partly deleted folder is never used as a
            # complete snapshot.
            aside = path
            if not path.name.endswith(UNFINISHED):
                aside = path.with_name(path.name + UNFINISHED)
                self._files.rename(path, aside)
            self._files.remove_tree(aside)
        else:
            with suppress(FileNotFoundError):
                self._files.remove(path)


def _index(path: Path) -> int | None:
    found = _NAME.fullmatch(path.name)
    return int(found[1], 16) if found else None


def _described_in(path: Path) -> Path:
    return path if path.suffix == _FILE else path / _FROZEN
