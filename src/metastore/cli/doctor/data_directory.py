"""Runs quick checks on a stopped node's data directory, and on the newest backup in a folder."""

import shlex
import time
from collections.abc import Iterator
from pathlib import Path

from metastore.base.atomic_files import UNFINISHED
from metastore.base.trusted_paths import open_to_read
from metastore.engines.contract import FromLaterRelease
from metastore.engines.snapshots.snapshot_format import is_snapshot
from metastore.health.findings import ERROR, NOTE, WARNING, Finding, duration
from metastore.node.opening import check_secret
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.storage.identity import IDENTITY_FILE, DataDirectoryForeign, DataDirectoryLocked
from metastore.offline.directory import OPEN_ERRORS, error_message, identity_of
from metastore.offline.etcd.bolt import is_etcd_snapshot
from metastore.offline.verify import Integrity, verify_directory, verify_file

_ADVICE = {
    Integrity.WARNING: "no action is needed: the node repairs this when it starts",
    Integrity.UNREADABLE: (
        "check the permissions and the disk, then run `metastore inspect --verify {quoted}`"
    ),
    Integrity.NEWER: "install the release that last ran in {path}",
    Integrity.DAMAGED: (
        "keep the directory, and run `metastore inspect --verify {quoted}`; if the other nodes "
        "have a majority, start the node with a new data_dir"
    ),
}
_NO_NODE = "check the path; for a folder with backups, use `metastore doctor --backups DIR`"

CLOCK_SLACK_S = 600  # tolerance for file timestamps, because a file server's clock can be ahead
SECTOR_BYTES = 512


def is_used(path: Path) -> bool:
    """Returns whether the directory contains the data of a node."""
    return (path / IDENTITY_FILE).is_file()


def check_directory(path: Path, settings: Settings | None = None) -> Iterator[Finding]:
    """Yields the problems of the directory. With `settings`, also checks that the directory belongs
    to this node."""
    if settings is not None:
        yield from _check_owner(path, settings)
    try:
        for verdict, part, message in verify_directory(path, _no_progress, is_quick=True):
            if verdict is not Integrity.OK:
                advice = _ADVICE[verdict] if is_used(path) else _NO_NODE
                advice = advice.format(path=path, quoted=shlex.quote(str(path)))
                severity = NOTE if verdict is Integrity.WARNING else ERROR
                yield Finding(severity, f"{part} in {path}: {message}", advice)
    except DataDirectoryLocked:
        advice = "check the running node with `metastore doctor`, without arguments"
        yield Finding(NOTE, f"a node is running in {path}, so its files were not checked", advice)
    except (*OPEN_ERRORS, OSError) as error:
        text = f"{path} could not be checked: {error_message(error)}"
        yield Finding(
            ERROR, text, "specify a node's data_dir, and run the command as the node's user"
        )


def _check_owner(path: Path, settings: Settings) -> Iterator[Finding]:
    try:
        identity = identity_of(path)
    except DataDirectoryForeign, FromLaterRelease, OSError:
        return  # verify_directory reports these errors
    for name, expected in (
        ("cluster_id", settings.cluster_id),
        ("node_id", settings.configured_node_id),
    ):
        stored = getattr(identity, name)
        if stored and expected and stored != expected:  # the cluster can choose the node's ID
            yield Finding(
                ERROR,
                f"{path} belongs to {name} {stored}, but the settings specify {expected}",
                f"correct {name}, or choose another data_dir",
            )
    try:
        check_secret(settings, identity)
    except NodeSettingsInvalid as error:
        yield Finding(ERROR, str(error))


def _no_progress(_: str, __: int, ___: int) -> None:
    pass


def check_backups(folder: Path, age_s_max: float) -> Iterator[Finding]:
    """Yields a finding if the newest backup in the folder is damaged or too old, or if there is
    none. Reads the whole backup."""
    try:
        latest_s = time.time() + CLOCK_SLACK_S
        files = _files(folder)
        future = next((path for at_s, path in files if at_s > latest_s and _is_backup(path)), None)
        # A wrong date must not hide the backups that were made since.
        files.sort(key=lambda file: file[0] > latest_s)
        newest = next((file for file in files if _is_backup(file[1])), None)
    except OSError as error:
        text = f"{error.filename or folder} cannot be read: {error.strerror}"
        yield Finding(WARNING, text, "run the command as a user who can read the backups")
        return
    if future is not None:
        text = f"the backup {future} is dated in the future, so its age is unknown"
        yield Finding(WARNING, text, "check the clocks, and correct the date with `touch`")
    if newest is None:
        text = f"there is no backup in {folder}"
        yield Finding(WARNING, text, "create one with `metastore backup FILE`")
        return
    changed_s, path = newest
    if (age_s := time.time() - changed_s) > age_s_max:
        text = f"the newest backup, {path}, is {duration(age_s)} old"
        advice = "run `metastore backup FILE`, and check the job that creates the backups"
        yield Finding(WARNING, text, advice)
    try:
        ((verdict, _, message),) = verify_file(path, _no_progress)
    except OPEN_ERRORS as error:
        verdict, message = Integrity.UNREADABLE, error_message(error)
    if verdict is Integrity.DAMAGED:
        advice = "run `metastore backup FILE`, and check the disk and whatever copies the backups"
        yield Finding(WARNING, f"the newest backup, {path}, is damaged: {message}", advice)
    elif verdict is not Integrity.OK:
        text = f"the newest backup, {path}, could not be verified: {message}"
        command = shlex.join(["metastore", "inspect", str(path)])
        yield Finding(WARNING, text, f"fix the cause, and run `{command}`")


def _files(folder: Path) -> list[tuple[float, Path]]:
    """Returns the time of the last change and the path of each file, the newest first. Ignores
    those of a backup command that still runs or was killed. Raises OSError."""
    finished = (path for path in folder.iterdir() if path.suffix != UNFINISHED and path.is_file())
    return sorted(((path.stat().st_mtime, path) for path in finished), reverse=True)


def _is_backup(path: Path) -> bool:
    with open_to_read(path) as file:
        start = file.read(SECTOR_BYTES)
    # `COMMAND > FILE` leaves an empty file if the command fails, and a crash can leave zeros.
    if not any(start):
        return not path.name.startswith(".")
    return is_snapshot(path) or is_etcd_snapshot(path)
