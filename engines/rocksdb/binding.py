"""The interface between the RocksDB engine and the Python packages for RocksDB.

These packages behave differently, so the engine uses only the protocol `Binding`. Each *binding*
implements it with one package, and converts the exceptions to StorageDamaged or StorageFailed.
opening.py selects a binding and opens a database. "WAL" is RocksDB's write-ahead log.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from threading import Lock
from time import sleep
from typing import Protocol, cast
from weakref import WeakSet

from metastore.base.system import free_disk_bytes
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.rocksdb.wal_check import find_lost_record_or_none

type Row = tuple[bytes, bytes]
type Write = tuple[str, bytes, bytes | None]
"""(family, key, value). The key is deleted if the value is None."""
type OnTombstones = Callable[[bytes, bytes], None]
"""Receives (start, end) of a key range without rows in which many rows were deleted. RocksDB visits
each deleted row again in every scan until RocksDB has merged its files. A binding is allowed to
report no tombstone ranges."""

BINDINGS = ("rocksdict", "rocksdb")
CACHE_BYTES = 64 << 20  # the cache for blocks, indexes and filters of all column families
WRITE_BUFFER_BYTES = 16 << 20  # RocksDB flushes a column family's buffer at this size
CHECKPOINT_BUFFERS_BYTES = 8 << 20  # the cache size and the write buffer size of a checkpoint
# Limits for RocksDB's use of memory, processor and disk. The values suit small keys and values that
# are read by key or in short ranges. Most of the processor time and memory remains for the node.
WRITE_BUFFERS_MAX = 4  # the memory limit for all column families, counted in write buffers
# Deleted data stays until its file is compacted, so a small disk needs small files and levels. With
# the default write buffer, these multiples give RocksDB's default sizes.
BUFFERS_PER_FILE, BUFFERS_PER_BASE_LEVEL = 4, 16
# If the write buffer is smaller than the default, this many level-0 files start a compaction.
EAGER_COMPACTION_FILES = 2
# Limits the manifest file, which each flush extends and each checkpoint copies.
MANIFEST_BYTES_MAX = 1 << 20
BLOOM_BITS_PER_KEY = 10  # about 1 in 100 look-ups of a missing key reads a block
BLOCK_BYTES = 8 << 10
OPEN_FILES_MAX = 256
BACKGROUND_JOBS_MAX = 2
INFO_LOG_BYTES_MAX = 1 << 20
INFO_LOGS_KEPT = 2
BYTES_PER_SYNC = 1 << 20  # a file is synced in steps of this size, so its final sync is short
# A column family counts as fragmented if it has more files than FAMILY_FILES_MAX plus one file per
# BYTES_PER_EXTRA_FILE of data.
FAMILY_FILES_MAX, BYTES_PER_EXTRA_FILE = 16, 1 << 20
LEVELS = 7  # the number of levels in the LSM tree (RocksDB's default)
# RocksDB's log does not record how much of it was synced.
WAL_LIMITS = (
    "corruption of the last write in the RocksDB WAL cannot be distinguished from an interrupted "
    "write",
    "the loss of an entire RocksDB WAL file is not detected",
)
ITERATOR_WAIT_S = 0.001
DEFAULT_FAMILY = "default"  # every RocksDB database has this column family; it holds no user data


class EngineMissing(Exception):
    """Raised if no binding to RocksDB is installed, or if the requested binding is not available.
    The message explains how to solve the problem."""


class Binding(Protocol):
    """One open RocksDB database. Any thread may call any method except `close`, which must be the
    last call. After a write, sync or flush has failed, every later one raises StorageFailed."""

    limits: Sequence[str]
    """One sentence for each guarantee that this binding cannot give. The status of the node shows
    these sentences."""

    def get(self, family: str, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None if the key does not exist. Raises StorageDamaged if a
        block is damaged, and StorageFailed after any other error."""
        ...

    def iterate(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
    ) -> Iterator[Row]:
        """Returns the rows with start <= key < end, as they are at this call. If `end` is None, the
        range has no upper limit. Raises StorageDamaged if a block is damaged, and never ends early
        instead. Pass `on_tombstones` only if the caller finishes reading before the next write."""
        ...

    def read(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
        limit: int = 0,
    ) -> list[Row]:
        """Returns the rows of `iterate` at once, at most `limit`; 0 means no limit. May be faster
        than `iterate`. Raises StorageDamaged if a block is damaged."""
        return list(islice(self.iterate(family, start, end), limit or None))

    def last(self, family: str, start: bytes, end: bytes) -> Row | None:
        """Returns the last row with start <= key < end, or None if there is none. Deleted rows
        before `start` do not make the call slower, unless `limits` mentions such rows."""
        found = deque(self.iterate(family, start, end), maxlen=1)
        return found[0] if found else None

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        """Writes the whole batch, over all its families, or nothing. Batches with the WAL become
        durable at the next `sync`, in the order of the writes. Batches without the WAL become
        durable at the next `flush`. Raises StorageFailed if the write fails."""
        ...

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        """Deletes every key with start <= key < end. The deletion becomes durable like a `write`
        with the WAL."""
        ...

    def sync(self) -> None:
        """Makes everything durable that was written with the WAL before this call. Durable data
        survives a power loss."""
        ...

    def flush(self, families: Sequence[str]) -> None:
        """Makes all data in these families durable, whether written with or without the WAL."""
        ...

    def families(self) -> Sequence[str]:
        """Returns the sorted names of all families except RocksDB's own default family."""
        ...

    def create_family(self, name: str) -> None: ...

    def drop_family(self, name: str) -> None:
        """Deletes the family and all its rows."""
        ...

    def is_compaction_behind(self) -> bool:
        """Returns whether `checkpoint` would now block all threads until a running compaction of
        RocksDB has ended. The caller should then wait first."""
        return False

    def checkpoint(self, path: Path) -> None:
        """Creates a separate, durable database at `path`, which must not exist. The new database
        contains everything written before this call. A checkpoint is cheap, because its files are
        hard links."""
        ...

    def open_checkpoint(self, path: Path) -> Binding:
        """Opens a checkpoint for reading only. The caller must close the returned binding. Raises
        the same exceptions as `open_database`."""
        ...

    def close(self) -> None:
        """Ends all open iterators and closes the database. Repeated calls are allowed. `close` does
        not guarantee a sync, although some bindings do one."""
        ...


def translated(doing: str, error: Exception) -> StorageDamaged | StorageFailed:
    """Returns the exception to raise instead of a binding's exception. Only RocksDB's message shows
    whether data is damaged, because the exception types of the bindings do not."""
    text = f"{doing}: {error}"
    return StorageDamaged(text) if "Corruption" in str(error) else StorageFailed(text)


type Opener = Callable[[Path, bool, int, int], Binding]
"""(path, read_only, cache_bytes, write_buffer_bytes)."""


def open_with(
    opener: Opener, path: Path, read_only: bool, cache_bytes: int, write_buffer_bytes: int
) -> Binding:
    """Opens a database with one binding. Raises StorageDamaged or StorageFailed.

    Before that, checks for damage that RocksDB would not report."""
    if path.is_dir():
        _check_current_file(path)
        _check_wals(path)
    try:
        return opener(path, read_only, cache_bytes, write_buffer_bytes)
    except StorageDamaged, StorageFailed:
        raise
    except Exception as error:
        raise translated(f"opening {path}", error) from error


def _check_current_file(path: Path) -> None:
    """Raises StorageDamaged if the directory contains data files but no CURRENT file. CURRENT
    identifies the files of the database. Without CURRENT, RocksDB would silently create an empty
    database there and delete the old files."""
    if not (path / "CURRENT").exists():
        left = sorted(file.name for file in path.iterdir() if file.suffix in (".sst", ".log"))
        if left:
            raise StorageDamaged(f"{path}: CURRENT is missing, but {left[0]} exists")


def _check_wals(path: Path) -> None:
    """Raises StorageDamaged if a WAL contains a valid record after its apparent end. Raises
    StorageFailed if a WAL cannot be read."""
    for wal in sorted(path.glob("*.log")):
        try:
            lost = find_lost_record_or_none(wal)
        except OSError as error:
            raise StorageFailed(f"cannot read {wal}: {error}") from error
        if lost is not None:
            raise StorageDamaged(
                f"{wal} is damaged at byte {lost[0]}: a valid record follows at byte {lost[1]}"
            )


def is_fragmented(path: Path, property_of: Callable[[str], str | bytes | None]) -> bool:
    """Returns whether a family has too many files for its size, and the disk has space to merge
    them. `property_of` reads a RocksDB property of the family.

    Each start writes the previous WAL to small files. RocksDB merges only files that overlap, so
    with ascending keys, such as log indexes, their number would grow with every start."""
    count = sum(int(property_of(f"rocksdb.num-files-at-level{n}") or 0) for n in range(LEVELS))
    size_bytes = int(property_of("rocksdb.total-sst-files-size") or 0)
    has_too_many = count > FAMILY_FILES_MAX + size_bytes // BYTES_PER_EXTRA_FILE
    return has_too_many and free_disk_bytes(path) > 2 * size_bytes + BYTES_PER_EXTRA_FILE


class FailStop(Binding):
    """The base class of the bindings. After the first failed write, every later write raises the
    same failure. The content of the disk is unknown after a failure. A second attempt could succeed
    although earlier data is missing."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._is_closed = False
        self._failure: str | None = None

    def open_checkpoint(self, path: Path) -> Binding:
        opener = cast("Opener", type(self))  # every binding's constructor matches Opener
        return open_with(opener, path, True, CHECKPOINT_BUFFERS_BYTES, CHECKPOINT_BUFFERS_BYTES)

    def _refuse_if_failed(self) -> None:
        if self._failure is not None:
            raise StorageFailed(self._failure)

    def _failed(self, doing: str, error: Exception) -> StorageDamaged | StorageFailed:
        failure = translated(f"{doing} {self.path}", error)
        self._failure = self._failure or str(failure)
        return failure

    @contextmanager
    def _changing(self, doing: str) -> Iterator[None]:
        """Surrounds a change of the database, and treats any exception as a failed write."""
        self._refuse_if_failed()
        try:
            yield
        except Exception as error:
            raise self._failed(doing, error) from error

    def _end(self, close: Callable[[], None], failure: str | None) -> None:
        """Calls `close`, the last step of closing a binding. `failure` is the first earlier
        failure, or None."""
        try:
            close()
        except Exception as error:
            # Closing also writes the rest of the WAL's buffer. On a full disk this write fails
            # again, and its error would hide why the node stops. The lost data was never reported
            # as durable.
            if failure is None:
                raise translated(f"closing {self.path}", error) from error

    def _not_read(self, what: str, error: Exception) -> StorageDamaged | StorageFailed:
        if self._is_closed:
            return StorageFailed(f"{self.path} is closed")
        return translated(f"reading {what} of {self.path}", error)


def end_iterators(iterators: Sequence[Generator[Row]]) -> None:
    """Closes all iterators before their database is closed. If another thread is inside an
    iterator, waits until that thread has received its next row or an error."""
    for iterator in iterators:
        while True:
            try:
                iterator.close()
                break
            except ValueError:  # another thread is inside the generator ("already executing")
                sleep(ITERATOR_WAIT_S)


class OpenIterator[T](Iterator[T]):
    """Yields the items of `source`. Releases `source` at its end, after an error, or when the
    iterator is closed."""

    def __init__(self, source: Iterator[T]) -> None:
        self._source: Iterator[T] | None = source
        self._is_at_end = False
        self._lock = Lock()

    def __next__(self) -> T:
        """Raises StorageFailed if the iterator was closed. Exceptions of the source are passed
        on."""
        with self._lock:
            if self._source is None:
                if self._is_at_end:
                    raise StopIteration
                raise StorageFailed("the store was closed while it was being read")
            try:
                return next(self._source)
            except BaseException as error:
                self._source = None
                self._is_at_end = isinstance(error, StopIteration)
                raise

    def close(self) -> None:
        """Releases the source. If another thread is reading an item, waits until that thread has
        finished."""
        with self._lock:
            self._source = None


class OpenIterators:
    """The iterators that are still in use. The store ends them before it closes the database, which
    would otherwise stay locked in this process."""

    def __init__(self) -> None:
        self._open: WeakSet[OpenIterator[object]] = WeakSet()

    def start[T](self, source: Iterator[T]) -> OpenIterator[T]:
        iterator = OpenIterator(source)
        self._open.add(iterator)
        return iterator

    def close(self) -> None:
        for iterator in list(self._open):
            iterator.close()
