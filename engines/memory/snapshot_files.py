"""The snapshot files of the memory engine: finds, adds and removes them.

A file gets its final name only when it is complete and durable. snapshot_format.py defines its
content. One directory contains several snapshot files. This module does not use the store.
"""

import re
from pathlib import Path
from typing import NamedTuple

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.snapshots.snapshot_format import UNFINISHED, SnapshotReader
from metastore.engines.state import State

SNAPSHOTS_KEPT = 2  # the newest one, and the previous one, which a peer may still be reading

_NAME = re.compile(r"snapshot-([0-9a-f]{16})-([0-9a-f]{16})\.state")


def snapshot_name(meta: SnapshotMeta) -> str:
    """Returns the file name of a snapshot. File names sort in the order of the log indexes."""
    return f"snapshot-{meta.index:016x}-{meta.term:016x}.state"


def find_snapshots(directory: Path, files: Files) -> list[Path]:
    """Returns the paths of the complete snapshot files, oldest first."""
    return [directory / name for name in files.names(directory) if _NAME.fullmatch(name)]


def remove_unfinished_snapshots(directory: Path, files: Files) -> None:
    """Removes incomplete files that a crash left behind. No snapshot may be written during the
    call."""
    for name in files.names(directory):
        if name.endswith(UNFINISHED) and _NAME.match(name):
            files.remove(directory / name)


def remove_old_snapshots(directory: Path, files: Files) -> None:
    """Removes all but the newest SNAPSHOTS_KEPT files. The newest file must already be durable."""
    for path in find_snapshots(directory, files)[:-SNAPSHOTS_KEPT]:
        files.remove(path)


def make_durable(files: Files, received: Path) -> None:
    """Syncs a received file, because the receiver may not have synced it. Raises OSError."""
    descriptor = files.open_append(received)
    try:
        files.sync(descriptor)
    finally:
        files.close(descriptor)


def adopt_snapshot(directory: Path, files: Files, meta: SnapshotMeta, received: Path) -> None:
    """Moves the file `received` into `directory` and gives it the name of the snapshot `meta`. The
    file must be verified, durable and on the same file system. The move is atomic and durable.
    Raises OSError."""
    files.rename(received, directory / snapshot_name(meta))
    files.sync_directory(directory)


class Loaded(NamedTuple):
    """A state in memory, its records, and the log position that the state includes."""

    meta: SnapshotMeta
    records: MemoryRecords
    state: State


def empty_state() -> Loaded:
    """Returns the state of a store without data."""
    records = MemoryRecords()
    return Loaded(SnapshotMeta(), records, State(records))


def load_state(path: Path, files: Files) -> Loaded:
    """Loads a snapshot file, on any thread. Raises OSError, and StorageDamaged with the file name
    if the file is damaged or invalid."""
    with SnapshotReader(path, files) as reader:
        try:
            return _load(reader)
        except (StorageDamaged, OSError):
            raise
        except Exception as error:
            # The checksums are correct, but the content is invalid. Another version of this program
            # must have written the file.
            raise StorageDamaged(f"{path}: {type(error).__name__}: {error}") from error


def _load(reader: SnapshotReader) -> Loaded:
    header = reader.header
    records = MemoryRecords(reader.versions(), reader.order(), header.compacted_revision)
    state = State(records, reader.meta_rows())
    keys = state.keys
    if (keys.revision, keys.compacted_revision) != (header.revision, header.compacted_revision):
        raise ValueError(f"{header} disagrees with the meta rows: revision {keys.revision}")
    # The size in the meta rows also counts versions that were compacted but not yet removed. The
    # file does not contain these versions.
    keys.size_bytes = reader.footer.version_bytes
    return Loaded(header.meta, records, state)
