"""Finds the newest backup in a folder."""

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from metastore.engines.contract import StorageDamaged
from metastore.engines.snapshots.snapshot_format import SnapshotReader
from metastore.node.offline.contents import ReadingFiles
from metastore.node.offline.etcd.snapshot_file import is_etcd_snapshot


class FoundBackup(NamedTuple):
    path: Path
    time: datetime  # of the last change of the file


def newest_backup_or_none(folder: Path) -> FoundBackup | None:
    """Returns the newest file that begins like a backup or like an etcd snapshot. Does not read the
    whole file; for this, there is `metastore verify`. Raises OSError if the folder cannot be
    read."""
    files = [(path.stat().st_mtime, path) for path in folder.iterdir() if path.is_file()]
    for changed_s, path in sorted(files, reverse=True):
        if _is_backup(path):
            return FoundBackup(path, datetime.fromtimestamp(changed_s, UTC))
    return None


def _is_backup(path: Path) -> bool:
    try:
        if is_etcd_snapshot(path):
            return True
        with SnapshotReader(path, ReadingFiles(lambda _, __, ___: None)):
            return True
    except (StorageDamaged, OSError):
        return False
