"""The files in a folder. None of them ever names an executable.

Processes of different releases share a folder, so each JSON file has a "format" version. Readers
ignore unknown keys, and a release raises the version only for a change that earlier releases must
not ignore.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from metastore.embedded import permissions
from metastore.embedded.messages import LaterRelease, json_or_none
from metastore.embedded.permissions import Access
from metastore.transport.addresses import FOLDER_ALIVE, FOLDER_SOCKET, FOLDER_STATUS

# The version of the folder layout and of the LAST_START and REFUSAL files.
FOLDER_FORMAT_VERSION = 1

SOCKET, STATUS = FOLDER_SOCKET, FOLDER_STATUS
# Users lock ranges of this empty file. Their processes must open it only with base/record_locks.py.
ALIVE = FOLDER_ALIVE
DATA = "node"  # the data directory
# Records that the cluster has refused this node. The file is in the data directory, so that
# deleting the data also clears the refusal.
REFUSAL = "node/refused.json"
SECRET = "secret"  # the default secret file; created only if the node has a network address
LAST_START = "last-start.json"
LOG, OLD_LOG = "node.log", "node.log.1"
IGNORE = ".gitignore"
LOADING = "loading"  # the file through which a starting node reports progress; see progress.py
# The folder's persistent files and directories, except for the secret file.
STORED = (DATA, LAST_START, LOG, OLD_LOG, IGNORE, ALIVE)
READ_BYTES_MAX = 1 << 20


class LastStart(msgspec.Struct, frozen=True):
    """The last successful start.

    address, secret_file: "" if the node has none. A secret inside the folder is stored by name,
        because the folder may be renamed or mounted at several paths.
    others: the addresses of the other nodes named in the settings.
    former: the settings before the last change to `members` or `join`.
    forgotten: the settings that the cluster rejected.
    folder: the folder's path, as the node saw it.
    config: the contents of the `config` file, which other containers may not have.
    """

    settings: dict[str, str]
    address: str
    secret_file: str
    others: list[str]
    former: dict[str, str] | None = None
    forgotten: dict[str, str] | None = None
    folder: str = ""
    config: dict[str, Any] | None = None


class Refusal(msgspec.Struct, frozen=True):
    """The settings with which the cluster has refused the data, and the reason."""

    settings: dict[str, str]
    text: str


def secret_in(folder: Path, secret_file: str) -> str:
    """Returns the path of the secret file that a node reported, or "". A folder's owner must not be
    able to make root use another cluster's secret."""
    with suppress(OSError):
        if secret_file and permissions.can_node_read(folder, folder / secret_file):
            return str(folder / secret_file)
    return ""


def read_end(path: Path) -> bytes:
    """Returns at most the last READ_BYTES_MAX bytes of a file of a folder. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | permissions.UNTRUSTED_FLAGS)
    try:
        start = max(0, os.fstat(descriptor).st_size - READ_BYTES_MAX)
        return os.pread(descriptor, READ_BYTES_MAX, start)
    finally:
        os.close(descriptor)


def read_json[T](path: Path, kind: type[T]) -> T:
    """Reads a file from `write_json`. Raises OSError, LaterRelease, or another ValueError if the
    file is corrupt."""
    match json_or_none(read_end(path)):
        case {"format": int(version)} if version > FOLDER_FORMAT_VERSION:
            raise LaterRelease(
                f"{path.name} was written by a later release of MetaStore (format {version}, but "
                f"this release reads format {FOLDER_FORMAT_VERSION}); use that release to open "
                "the folder"
            )
        case {"format": version, **fields} if version == FOLDER_FORMAT_VERSION:
            with suppress(ValueError):
                return msgspec.convert(fields, kind)
    raise ValueError(
        f"{path.name} is corrupt, but it contains none of the store's data; repair it, or rename "
        "it and specify all settings again"
    )


def write_json(folder: Path, name: str, content: object) -> None:
    """Replaces a file of the folder atomically. Raises OSError."""
    text = json.dumps({"format": FOLDER_FORMAT_VERSION, **msgspec.to_builtins(content)}, indent=2)
    Access.of(folder).write(folder / name, text.encode())


def read_last_start(folder: Path) -> LastStart:
    """Returns empty values before the first start. Raises the errors of `read_json`."""
    try:
        last = read_json(folder / LAST_START, LastStart)
    except FileNotFoundError:
        return LastStart({}, "", "", [])
    return replace(last, secret_file=secret_in(folder, last.secret_file))


def write_last_start(folder: Path, last: LastStart) -> None:
    """Records a successful start. Raises OSError."""
    if last.secret_file == str(folder / SECRET):
        last = replace(last, secret_file=SECRET)
    write_json(folder, LAST_START, last)


def prepare_files(folder: Path) -> None:
    """Makes the files safe to use for the process that has the lock of the folder. Raises
    UnsafeFolder or another OSError."""
    permissions.check_entries(folder, (*STORED, SECRET))
    permissions.take_over_files(folder, DATA)
    correct_modes(folder)


def create_alive(folder: Path) -> None:
    """Creates the file in which users mark their leases, unless it exists. Raises OSError."""
    if not os.path.lexists(folder / ALIVE):
        Access.of(folder).write(folder / ALIVE, b"")


def correct_modes(folder: Path) -> None:
    """Sets the files' permissions to match the folder's. Raises OSError."""
    Access.of(folder).apply_to_all(folder, STORED)
    Access.of_secret(folder).apply_to_all(folder, [SECRET])
