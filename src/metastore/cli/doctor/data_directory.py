"""Checks the data directory of a stopped node, and a folder of backups, quickly."""

import time
from collections.abc import Iterator
from pathlib import Path

from metastore.engines.contract import StorageDamaged
from metastore.engines.snapshots.snapshot_format import SnapshotReader
from metastore.health.findings import ERROR, NOTE, WARNING, Finding, duration
from metastore.node.offline.contents import ReadingFiles
from metastore.node.offline.directory import NOT_READ, identity_of, text_of
from metastore.node.offline.etcd.bolt import is_etcd_snapshot
from metastore.node.offline.verify import Integrity, verify_directory
from metastore.node.opening import check_secret
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.storage.identity import IDENTITY_FILE, DataDirectoryForeign, DataDirectoryLocked

_SEVERITIES = {Integrity.WARNING: NOTE, Integrity.UNREAD: ERROR, Integrity.DAMAGED: ERROR}
_ADVICE = {
    Integrity.WARNING: "there is nothing to do: the node repairs this when it starts",
    Integrity.UNREAD: (
        "check the permissions and the disk, then run `metastore inspect --verify {path}`"
    ),
    Integrity.DAMAGED: (
        "keep the directory, and run `metastore inspect --verify {path}`; if the other nodes have "
        "a majority, start the node with an empty data_dir"
    ),
}
_NO_NODE = "check the path; for a folder with backups, use `metastore doctor --backups DIR`"


def is_used(path: Path) -> bool:
    """Returns whether the directory contains the data of a node."""
    return (path / IDENTITY_FILE).is_file()


def check_directory(path: Path, settings: Settings | None = None) -> Iterator[Finding]:
    """Yields the problems of the directory. With `settings`, also checks that the directory belongs
    to this node."""
    if settings is not None:
        yield from _check_owner(path, settings)
    try:
        for verdict, part, sentence in verify_directory(path, _no_progress, is_quick=True):
            if verdict is not Integrity.SOUND:
                advice = _ADVICE[verdict].format(path=path) if is_used(path) else _NO_NODE
                yield Finding(_SEVERITIES[verdict], f"{part} in {path}: {sentence}", advice)
    except DataDirectoryLocked:
        advice = "check the running node with `metastore doctor`, without arguments"
        yield Finding(NOTE, f"a node runs in {path}, so its files were not checked", advice)
    except (*NOT_READ, OSError) as error:
        text = f"{path} could not be checked: {text_of(error)}"
        yield Finding(ERROR, text, "name the data_dir of a node, and run the command as its user")


def _check_owner(path: Path, settings: Settings) -> Iterator[Finding]:
    try:
        identity = identity_of(path)
    except (DataDirectoryForeign, OSError):
        return  # verify_directory reports this
    for name in ("cluster_id", "node_id", "engine"):
        stored, expected = getattr(identity, name), getattr(settings, name)
        if stored != expected:
            yield Finding(
                ERROR,
                f"{path} belongs to {name} {stored}, but the settings have {expected}",
                f"correct {name}, or choose another data_dir",
            )
    try:
        check_secret(settings, identity)
    except NodeSettingsInvalid as error:
        yield Finding(ERROR, str(error))


def _no_progress(_: str, __: int, ___: int) -> None:
    pass


def check_backups(folder: Path, age_s_max: float) -> Iterator[Finding]:
    """Yields a finding if the newest backup in the folder is too old, or if there is none. Reads
    only the beginning of a file; `metastore inspect --verify` reads all of it."""
    try:
        files = [(path.stat().st_mtime, path) for path in folder.iterdir() if path.is_file()]
    except OSError as error:
        text = f"the folder {folder} cannot be read: {error.strerror}"
        yield Finding(WARNING, text, "run the command as a user who may read it")
        return
    for changed_s, path in sorted(files, reverse=True):
        if _is_backup(path):
            if (age_s := time.time() - changed_s) > age_s_max:
                text = f"the newest backup, {path}, is {duration(age_s)} old"
                advice = "run `metastore backup FILE`, and check the job that makes the backups"
                yield Finding(WARNING, text, advice)
            return
    text = f"there is no backup in {folder}"
    yield Finding(WARNING, text, "make one with `metastore backup FILE`")


def _is_backup(path: Path) -> bool:
    try:
        if is_etcd_snapshot(path):
            return True
        with SnapshotReader(path, ReadingFiles(_no_progress)):
            return True
    except (StorageDamaged, OSError):
        return False
