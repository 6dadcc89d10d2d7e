"""The directory with the snapshots of a store: finds, adds and removes them.

A snapshot is a file (snapshot_format.py). With RocksDB, it can also be a folder, which has the same
name without the suffix. A snapshot gets its final name only when it is complete and durable.
"""

import re
from contextlib import suppress
from pathlib import Path
from threading import Lock

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import UNFINISHED, Files
from metastore.engines.snapshots.snapshot_format import check_bytes

_NAME = re.compile(r"snapshot-[0-9a-f]{16}-[0-9a-f]{16}(\.state)?")


def snapshot_name(meta: SnapshotMeta) -> str:
    """Returns the file name of a snapshot. File names sort in the order of the log indexes."""
    return f"snapshot-{meta.index:016x}-{meta.term:016x}.state"


def index_of(path: Path) -> int:
    return int(path.name.split("-")[1], 16)


def find_snapshots(directory: Path, files: Files) -> list[Path]:
    """Returns the complete snapshots, oldest first. A folder comes before its file."""
    return [directory / name for name in files.entries(directory) if _NAME.fullmatch(name)]


class SnapshotDirectory:
    """The snapshots of one store. Any thread may call any method. The methods raise OSError."""

    def __init__(self, directory: Path, files: Files) -> None:
        self.latest: SnapshotMeta | None = None
        self._directory = directory
        self._files = files
        self._lock = Lock()  # protects `latest`, `_exports` and the removal of snapshots
        self._exports: list[int] = []  # the indexes of the snapshots that are being exported

    def open(self) -> list[Path]:
        """Removes the unfinished snapshots that a crash has left, and returns the others."""
        self._files.make_directory(self._directory)
        for name in self._files.entries(self._directory):
            if name.endswith(UNFINISHED) and _NAME.match(name):
                # RocksDB creates directories that only their owner can empty. A later start by that
                # user removes them.
                with suppress(PermissionError):
                    self._remove(self._directory / name)
        self._files.sync_directory(self._directory)  # a kill can leave a name that is not durable
        return find_snapshots(self._directory, self._files)

    def file_of(self, meta: SnapshotMeta) -> Path:
        return self._directory / snapshot_name(meta)

    def export(self, meta: SnapshotMeta) -> Path:
        """See Store.export_snapshot."""
        with self._lock:
            self._exports.append(meta.index)
        try:
            self._provide_file(meta)
        finally:
            with self._lock:
                self._exports.remove(meta.index)
                for path in self._obsolete():
                    # Remove only checkpoints, because the caller has yet to open the exported file.
                    if not path.suffix:
                        self._remove(path)
        return self.file_of(meta)

    def _provide_file(self, meta: SnapshotMeta) -> None:
        try:
            check_bytes(self.file_of(meta), self._files)
        except (StorageDamaged, OSError) as error:
            self._on_unusable_file(meta, error)

    def adopt(self, meta: SnapshotMeta, received: Path) -> None:
        """Durably moves a verified and synced file of the same file system into the directory."""
        self._files.rename(received, self.file_of(meta))
        self._files.sync_directory(self._directory)

    def on_durable(self, meta: SnapshotMeta) -> None:
        """Makes a saved or installed snapshot the latest one, unless there is a newer one.

        Removes the older ones, except during their export. A transfer or a backup keeps its file
        open. A file with a higher index replaces nothing yet, because it may not be durable."""
        with self._lock:
            if self.latest is None or self.latest.index <= meta.index:
                self.latest = meta
            for path in self._obsolete():
                self._remove(path)

    def _obsolete(self) -> list[Path]:
        newest = self.latest.index if self.latest else 0
        found = find_snapshots(self._directory, self._files)
        return [
            one for one in found if index_of(one) < newest and index_of(one) not in self._exports
        ]

    def _on_unusable_file(self, meta: SnapshotMeta, error: Exception) -> None:
        with self._lock:
            self.latest = None if self.latest == meta else self.latest
        raise FileNotFoundError(f"no snapshot {meta.index} of term {meta.term}: {error}") from error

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
