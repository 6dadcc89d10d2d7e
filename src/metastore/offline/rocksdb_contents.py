"""Reads the data directory of the RocksDB engine without changing it.

RocksDB writes files next to a database even when it opens the database for reading: an info log,
and the options of the binding. The database is therefore opened in a temporary folder that contains
links to its files.
"""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from metastore.base.private_files import temporary_folder
from metastore.base.system import link_target
from metastore.engines.contract import RecoveredLog, SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.disk.files import UNFINISHED
from metastore.engines.rocksdb.binding import Binding, OnTombstones, Row, Write
from metastore.engines.rocksdb.loading import META, Generations, open_state, stored_generation
from metastore.engines.rocksdb.log import RocksLog
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.records import RocksRecords, family_names
from metastore.engines.rocksdb.write_chain import check_chains
from metastore.engines.snapshots.directory import snapshot_name
from metastore.engines.snapshots.snapshot_format import SnapshotHeader
from metastore.engines.snapshots.verification import verify
from metastore.engines.state import State
from metastore.offline.contents import KeptSnapshot, Progress, ReadingFiles, StoredState

_BUFFERS_BYTES = 8 << 20
_LINKED_SUFFIXES = (".sst", ".log")
_COPIED = ("CURRENT", "IDENTITY", "rocksdict-config.json")

type Shown = tuple[str, str]
"""(the folder in which the database was opened, the real folder of the database)"""

_NO_FILE = "No such file or directory"


@contextmanager
def real_names(folders: Shown) -> Iterator[None]:
    """Replaces the folder of links by the real folder in error messages. Reports a file that
    RocksDB misses as damage, because all existing files were linked."""
    try:
        yield
    except (StorageDamaged, StorageFailed) as error:
        text = str(error).replace(*folders)
        kind = StorageDamaged if _NO_FILE in text else type(error)
        raise kind(text) from error


class ReadOnlyBinding(Binding):
    """A Binding for recovery code that also repairs the database. Deleted ranges are hidden from
    later reads, and other repairs do nothing. So recovery has the same result as with repairs."""

    def __init__(self, binding: Binding, folders: Shown) -> None:
        self._binding = binding
        self._folders = folders
        self._hidden: list[tuple[str, bytes, bytes]] = []
        self.limits = binding.limits

    def get(self, family: str, key: bytes) -> bytes | None:
        if self._is_hidden(family, key) or family not in self.families():
            return None
        with real_names(self._folders):
            return self._binding.get(family, key)

    def iterate(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
    ) -> Iterator[Row]:
        if family not in self.families():
            return
        with real_names(self._folders):
            for row in self._binding.iterate(family, start, end):
                if not self._is_hidden(family, row[0]):
                    yield row

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        raise StorageFailed("this file system is read-only")

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        self._hidden.append((family, start, end))

    def sync(self) -> None:
        pass

    def flush(self, families: Sequence[str]) -> None:
        pass

    def families(self) -> Sequence[str]:
        return self._binding.families()

    def create_family(self, name: str) -> None:
        pass

    def drop_family(self, name: str) -> None:
        pass

    def checkpoint(self, path: Path) -> None:
        raise StorageFailed("this file system is read-only")

    def open_checkpoint(self, path: Path) -> Binding:
        return self._binding.open_checkpoint(path)

    def close(self) -> None:
        self._binding.close()

    def _is_hidden(self, family: str, key: bytes) -> bool:
        return any(name == family and start <= key < end for name, start, end in self._hidden)


@contextmanager
def open_rocksdb(path: Path, progress: Progress) -> Iterator[RocksContents]:
    with _open_copy(path / "database") as binding:
        yield RocksContents(path, binding, progress)


class RocksContents:
    """Implements Contents."""

    def __init__(self, path: Path, binding: ReadOnlyBinding, progress: Progress) -> None:
        self._snapshots = path / "snapshots"
        self._binding = binding
        self._files = ReadingFiles(progress)

    def log(self) -> RecoveredLog:
        return RocksLog(self._binding).recover()

    def stored(self) -> StoredState:
        return _read_state(self._binding)

    def snapshots(self) -> Iterator[KeptSnapshot]:
        paths = self._snapshots.iterdir() if self._snapshots.is_dir() else ()
        for path in sorted(paths):
            if path.name.startswith("snapshot-") and not path.name.endswith(UNFINISHED):
                yield KeptSnapshot(path, partial(self._check, path))

    def _check(self, path: Path) -> SnapshotHeader:
        # A snapshot folder contains a database, and a file with all other data of the snapshot.
        is_folder = path.is_dir()
        header = verify(path / "frozen" if is_folder else path, self._files)
        if path.with_suffix(".state").name != snapshot_name(header.meta):
            index = header.meta.index
            raise StorageDamaged(
                f"{path}: is misnamed; it contains snapshot {index} of term {header.meta.term}"
            )
        if is_folder:
            with _open_copy(path / "database") as binding:
                for _ in _read_state(binding).state.keys.records.versions():
                    pass
        return header


def _read_state(binding: ReadOnlyBinding) -> StoredState:
    number = stored_generation(binding) if META in binding.families() else None
    if number is None:  # the node's first start was interrupted, so the store counts as empty
        return StoredState(SnapshotMeta(), State(RocksRecords(binding, family_names(1))))
    meta = Generations(binding).meta()
    state = open_state(binding, family_names(number), meta.live_keys, may_write=False).state
    return StoredState(meta.applied, state)


@contextmanager
def _open_copy(database: Path) -> Iterator[ReadOnlyBinding]:
    if not database.is_dir():
        raise StorageDamaged(f"{database} is missing")
    parent = temporary_folder(database.parent)
    with TemporaryDirectory(prefix="metastore-", dir=parent) as folder:
        _link(database, Path(folder))
        folders = (folder, str(database))
        with real_names(folders):
            binding = open_database(
                Path(folder),
                read_only=True,
                cache_bytes=_BUFFERS_BYTES,
                write_buffer_bytes=_BUFFERS_BYTES,
            )
        with closing(ReadOnlyBinding(binding, folders)) as read_only:
            check_chains(read_only, database)
            yield read_only


def _link(database: Path, folder: Path) -> None:
    """Links the files that RocksDB only reads, and copies the files that it may change or replace.
    Leaves out the info log and the lock file."""
    for file in sorted(database.iterdir()):
        if file.suffix in _LINKED_SUFFIXES or file.name.startswith("MANIFEST-"):
            (folder / file.name).symlink_to(link_target(file))
        elif file.name in _COPIED or file.name.startswith("OPTIONS-"):
            shutil.copyfile(file, folder / file.name)
