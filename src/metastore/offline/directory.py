"""Opens the data directory of a stopped node: reads its identity, and keeps nodes from starting.

These functions do not repair or remove anything. A tool that only reads takes a shared lock: no
node can start meanwhile, but a second tool can read as well. A tool that changes the directory
takes an exclusive lock.
"""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from metastore.base import file_locks
from metastore.base.trusted_paths import open_path
from metastore.engines.contract import FromLaterRelease, StorageDamaged, StorageFailed
from metastore.engines.rocksdb.binding import EngineMissing
from metastore.node.storage.identity import (
    IDENTITY_FILE,
    LOCK_FILE,
    LOGS,
    DataDirectoryForeign,
    DataDirectoryLocked,
    DataDirectoryUnusable,
    Identity,
    read_identity,
)
from metastore.offline.contents import Contents, MemoryContents, Progress
from metastore.offline.rocksdb_contents import open_rocksdb


class ProtobufMissing(Exception):
    """Raised if an etcd snapshot must be read or written, but protobuf is not installed."""


LOG_FOLDERS = {"memory": "wal", "rocksdb": "rocksdb"}
# Raised before any data are read.
OPEN_ERRORS = (DataDirectoryLocked, DataDirectoryUnusable, EngineMissing, ProtobufMissing)
DATA_ERRORS = (DataDirectoryForeign, StorageDamaged, StorageFailed, OSError, MemoryError)


@contextmanager
def locked(path: Path, *, exclusive: bool = False) -> Iterator[None]:
    """Locks the data directory inside the block. Raises DataDirectoryUnusable if `path` cannot be
    used as a data directory, and DataDirectoryLocked while a node runs in it."""
    if not path.is_dir():
        raise DataDirectoryUnusable(f"{path} is not a directory")
    descriptor = _open_lock_or_none(path, create=exclusive)
    if descriptor is None:  # there is no lock file, so no node is running here
        yield
        return
    try:
        if not file_locks.try_lock(descriptor, shared=not exclusive):
            holder = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
            raise DataDirectoryLocked(
                f"{path} is in use by process {holder}, so its files can change at any time; stop "
                "that node first, or use `metastore backup` to copy the data of a running node"
            )
        yield
    finally:
        os.close(descriptor)


def log_of(path: Path, identity: Identity) -> Path:
    """Returns the folder of the log, which does not exist before the first start has written it."""
    return path / LOGS[identity.engine]


def identity_of(path: Path) -> Identity:
    """Returns the identity that is stored in the directory. Raises DataDirectoryForeign if the
    identity is missing or damaged, or if the log of its engine is missing."""
    file = path / IDENTITY_FILE
    if not file.is_file():
        raise DataDirectoryForeign(f"{path} has no file {IDENTITY_FILE!r}: not a data directory")
    identity = read_identity(file)
    if identity.engine not in LOG_FOLDERS:
        raise DataDirectoryForeign(f"{file}: unknown engine {identity.engine!r}")
    log = log_of(path, identity)
    if identity.has_log and not (log.is_dir() and any(log.iterdir())):
        raise DataDirectoryForeign(f"{file} records a Raft log, but {log} is missing or empty")
    return identity


def _open_lock_or_none(path: Path, *, create: bool) -> int | None:
    flags = (os.O_CREAT if create else 0) | os.O_RDONLY | os.O_CLOEXEC
    try:
        return open_path(path / LOCK_FILE, flags, 0o600)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DataDirectoryUnusable(f"{path}: {error.strerror or error}") from None


def open_contents(path: Path, engine: str, progress: Progress) -> AbstractContextManager[Contents]:
    """Opens the contents of a data directory that no node uses. Raises what the methods of Contents
    raise, and EngineMissing if the binding for RocksDB is not installed."""
    if engine == "rocksdb":
        return open_rocksdb(path / "rocksdb", progress)
    return nullcontext(MemoryContents(path, progress))


def check_protobuf() -> None:
    """Raises ProtobufMissing unless the modules that convert etcd's snapshots can be imported."""
    try:
        import google.protobuf  # noqa: F401
    except ImportError:
        raise ProtobufMissing(
            "etcd snapshots require the protobuf package: run pip install 'metastore-raft[etcd]'"
        ) from None


def is_damage(error: BaseException) -> bool:
    """Returns whether the data are damaged or incomplete. Other causes return False: missing
    permissions, a failing disk, a full temporary folder, too little memory, or a later release."""
    if isinstance(error, FromLaterRelease):
        return False
    # Check the context, because the engines report a MemoryError as damaged storage.
    if isinstance(error.__context__, MemoryError):
        return False
    return isinstance(error, StorageDamaged | DataDirectoryForeign | FileNotFoundError)


def error_message(error: BaseException) -> str:
    """Returns what went wrong, with the name of the file."""
    if isinstance(error, OSError) and error.strerror and error.filename:
        return f"{error.filename}: {error.strerror}"
    return str(error) or type(error).__name__
