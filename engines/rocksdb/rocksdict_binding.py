"""The default binding, for the package rocksdict, which the extra `rocksdb` installs.

The unusual code in this module works around several quirks of that package.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import Any
from weakref import WeakSet

from rocksdict import (
    AccessType,
    BlockBasedIndexType,
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    Checkpoint,
    CompactOptions,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    Rdict,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from metastore.base import system
from metastore.engines.disk.files import with_descriptor
from metastore.engines.rocksdb import binding
from metastore.engines.rocksdb.binding import (
    DEFAULT_FAMILY,
    WAL_LIMITS,
    FailStop,
    OnTombstones,
    Row,
    Write,
    end_iterators,
    translated,
)

WEAK_FSYNC = "a power loss during a RocksDB compaction can damage the database on macOS"
FEW_ROWS = 8  # how many rows a scan reads one by one before it switches to a bulk iterator
# A scan calls `on_tombstones` if it meets more consecutive deleted rows than this.
SKIPPED_MAX = 250
# Maximum number of deleted rows that `last` skips before it falls back to a forward scan.
LAST_SKIPPED_MAX = 100
# The end passed to `on_tombstones` if an unbounded scan finds no further row.
FAR_END = b"\xff" * 16
GAVE_UP = "Result incomplete"
# RocksDB holds back the flush that would create a family's 20th level-0 file. A checkpoint flushes
# twice, and a full write buffer can add another file meanwhile.
LEVEL_0_FILES_MAX = 16


class RocksdictBinding(FailStop):
    """Implements Binding. Raises the exceptions of Rdict if the database cannot be opened."""

    limits: Sequence[str] = (*WAL_LIMITS, WEAK_FSYNC) if system.HAS_WEAK_FSYNC else WAL_LIMITS

    def __init__(
        self, path: Path, read_only: bool, cache_bytes: int, write_buffer_bytes: int
    ) -> None:
        super().__init__(path)
        self._options = _options(Cache(cache_bytes), write_buffer_bytes)
        # The callers must order their operations on families and iterators. This lock protects only
        # the set of open iterators.
        self._lock = Lock()
        self._iterators: WeakSet[Any] = WeakSet()
        names = Rdict.list_cf(str(path)) if (path / "CURRENT").exists() else []
        families = {name: self._options for name in names if name != DEFAULT_FAMILY}
        access = AccessType.read_only(False) if read_only else AccessType.read_write()
        self._database = Rdict(str(path), self._options, families, access)
        self._tables = {name: self._database.get_column_family(name) for name in families}
        self._handles = {name: self._database.get_column_family_handle(name) for name in families}
        self._with_wal = WriteOptions()
        without_wal: Any = WriteOptions()
        without_wal.disable_wal = True  # the type stubs wrongly declare this as a method
        self._without_wal = without_wal
        if not read_only:
            self._merge_small_files()

    def _merge_small_files(self) -> None:
        options = CompactOptions()
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        for table in self._tables.values():
            if binding.is_fragmented(self.path, table.property_value):
                table.compact_range(None, None, options)

    def get(self, family: str, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._tables[family].get(key)
        except Exception as error:
            raise self._not_read(family, error) from error
        return value

    def iterate(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
    ) -> Iterator[Row]:
        if end is not None and end <= start:
            return iter(())
        try:
            scan = _Scan(self._tables[family], end, on_tombstones)
            rows = _rows(scan.iterator(), scan, start, self.path)
        except Exception as error:
            raise self._not_read(family, error) from error
        with self._lock:
            self._iterators.add(rows)
        return rows

    def read(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
        limit: int = 0,
    ) -> list[Row]:
        if end is not None and end <= start:
            return []
        found: list[Row] = []
        position: bytes | None = start
        try:
            scan = _Scan(self._tables[family], end, on_tombstones)
            while position is not None and not 0 < limit <= len(found):
                rows, position = scan.read_on(position, limit - len(found) if limit else 0)
                found += rows
        except Exception as error:
            raise self._not_read(family, error) from error
        return found

    def last(self, family: str, start: bytes, end: bytes) -> Row | None:
        if end <= start:
            return None
        try:
            table = self._tables[family]
            # rocksdict has no working lower bound. Without a limit, this search would visit the
            # deleted rows of all keys before `start`.
            options = _read_options(end, LAST_SKIPPED_MAX)
            iterator = table.iter(options)
            iterator.seek_to_last()
            if iterator.valid():
                key = iterator.key()
                return (key, iterator.value()) if key >= start else None
            if not _has_given_up(iterator):
                return None
        except Exception as error:
            raise self._not_read(family, error) from error
        return super().last(family, start, end)

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        self._refuse_if_failed()
        try:
            handles, together = self._handles, WriteBatch(raw_mode=True)
            for family, key, value in batch:
                if value is None:
                    together.delete(key, handles[family])
                else:
                    together.put(key, value, handles[family])
            # WriteOptions.sync is never used, because it holds the GIL during the fdatasync.
            self._database.write(together, self._with_wal if wal else self._without_wal)
        except Exception as error:
            raise self._failed("writing to", error) from error

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        with self._changing("writing to"):
            self._tables[family].delete_range(start, end)

    def sync(self) -> None:
        self._refuse_if_failed()
        try:
            self._database.flush_wal(True)
            self._complete_syncs()
        except Exception as error:
            raise self._failed("syncing", error) from error

    def flush(self, families: Sequence[str]) -> None:
        with self._changing("flushing"):
            for family in families:
                self._tables[family].flush(True)
            self._complete_syncs()

    def families(self) -> Sequence[str]:
        return sorted(self._tables)

    def create_family(self, name: str) -> None:
        with self._changing(f"creating column family {name} of"):
            self._tables[name] = self._database.create_column_family(name, self._options)
            self._handles[name] = self._database.get_column_family_handle(name)

    def drop_family(self, name: str) -> None:
        with self._changing(f"dropping column family {name} of"):
            # RocksDB deletes the files as soon as no reference to the family remains.
            del self._tables[name], self._handles[name]
            self._database.drop_column_family(name)

    def checkpoint(self, path: Path) -> None:
        self._refuse_if_failed()
        try:
            # rocksdict does not release Python's lock while it creates a checkpoint, so the node
            # would stand still during a flush. `flush` releases the lock.
            for table in list(self._tables.values()):
                # If the flush fails, the column family was dropped meanwhile, or the checkpoint
                # below fails too.
                with suppress(Exception):
                    table.flush(True)
            Checkpoint(self._database).create_checkpoint(str(path))
            self._complete_syncs()
        except Exception as error:
            raise translated(f"creating the checkpoint {path}", error) from error

    def is_compaction_behind(self) -> bool:
        """Returns False if no compaction runs, for example because the disk is full."""
        try:
            if not self._database.property_int_value("rocksdb.num-running-compactions"):
                return False
            return any(
                int(table.property_value("rocksdb.num-files-at-level0") or 0) > LEVEL_0_FILES_MAX
                for table in list(self._tables.values())
            )
        except Exception as error:
            raise self._not_read("the properties", error) from error

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        failure, self._failure = self._failure, self._failure or f"{self.path} is closed"
        # An open iterator or handle would keep the database locked in this process.
        with self._lock:
            rows = list(self._iterators)
        end_iterators(rows)
        self._tables.clear()
        self._handles.clear()
        self._end(self._database.close, failure)

    def _complete_syncs(self) -> None:
        """Makes RocksDB's syncs durable on macOS, where rocksdict is built to call only fsync
        (rust-rocksdb#1105)."""
        if system.HAS_WEAK_FSYNC:
            with_descriptor(system.sync_path, self.path)


class _Scan:
    """One scan up to `end`. Keeps references to the family and to the options, which must exist as
    long as the iterator. Without the family, the first seek after the family was dropped would
    crash the process. The options contain the upper bound."""

    def __init__(self, table: Any, end: bytes | None, on_tombstones: OnTombstones | None) -> None:
        self._table = table
        self._end = end
        self._on_tombstones = on_tombstones
        self._options = _read_options(end, SKIPPED_MAX if on_tombstones is not None else 0)

    def iterator(self) -> Any:
        return self._table.iter(self._options)

    def position_after_tombstones(self, start: bytes) -> bytes | None:
        """Returns the key of the next row after an iterator has given up at `start`, or None if
        there is no such row. Reports the tombstone range, so that later scans do not visit its
        deleted rows."""
        options = _read_options(self._end)
        iterator = self._table.iter(options)
        iterator.seek(start)
        found: bytes | None = iterator.key() if iterator.valid() else None
        iterator.status()
        tombstones_end = found or self._end or FAR_END
        if self._on_tombstones is not None and start < tombstones_end:
            self._on_tombstones(start, tombstones_end)
        return found

    # `keys` and `items` are faster than `iter`, but end at a damaged block as if no row followed.
    # `_position_after` detects such a block.

    def read_on(self, start: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        """Reads the rows from `start` to the next tombstone range, at most `limit`; 0 means no
        limit. Also returns the position from which to read on, or None if no row is left."""
        iterator = self.iterator()
        iterator.seek(start)
        rows: list[Row] = []
        while iterator.valid():
            if 0 < limit == len(rows):
                return rows, iterator.key()
            if len(rows) == FEW_ROWS:
                break
            rows.append((iterator.key(), iterator.value()))
            iterator.next()
        else:
            return rows, self._position_after_end(iterator, rows[-1][0] if rows else None, start)
        items = self._table.items(from_key=iterator.key(), read_opt=self._options)
        rows += islice(items, limit - FEW_ROWS if limit else None)
        if 0 < limit == len(rows):
            return rows, rows[-1][0] + b"\0"
        return rows, self._position_after(rows[-1][0], start)

    def _position_after(self, last: bytes | None, start: bytes) -> bytes | None:
        """Returns the key from which to continue a scan that has ended, or None if no row is left.
        `last` is the last row of the scan, or None if there was none after `start`."""
        iterator = self.iterator()
        iterator.seek(start if last is None else last)
        if last is not None and iterator.valid():
            iterator.next()
        if iterator.valid():
            # RocksDB has flushed since, so this iterator passes deleted rows where the scan gave
            # up.
            found: bytes = iterator.key()
            return found
        return self._position_after_end(iterator, last, start)

    def _position_after_end(self, iterator: Any, last: bytes | None, start: bytes) -> bytes | None:
        """Does the same as `_position_after`. `iterator` is no longer valid."""
        if _has_given_up(iterator):
            return self.position_after_tombstones(start if last is None else last + b"\0")
        return None


def _rows(iterator: Any, scan: _Scan, start: bytes, path: Path) -> Iterator[Row]:
    key: bytes | None = None
    position: bytes | None = start
    try:
        while position is not None:
            iterator.seek(position)
            while iterator.valid():
                key = iterator.key()
                yield key, iterator.value()
                iterator.next()
            if not _has_given_up(iterator):
                break
            position = scan.position_after_tombstones(
                position if key is None or key < position else key + b"\0"
            )
    except Exception as error:
        raise translated(f"reading {path}", error) from error
    finally:
        del iterator, scan  # a traceback could otherwise keep the iterator alive after `close`


def _read_options(end: bytes | None, skipped_max: int = 0) -> ReadOptions:
    """Returns the options of an iterator. The iterator gives up after visiting `skipped_max`
    deleted rows in one step; 0 means no limit. rocksdict has no working lower bound."""
    options = ReadOptions()
    if end is not None:
        options.set_iterate_upper_bound(end)
    if skipped_max:
        options.set_max_skippable_internal_keys(skipped_max)
    return options


def _has_given_up(iterator: Any) -> bool:
    """Returns True if an invalid iterator has stopped at its limit of deleted rows, and False if no
    row is left. Raises any other error of the iterator, such as a damaged block."""
    try:
        iterator.status()
    except Exception as error:
        if GAVE_UP not in str(error):
            raise
        return True
    finally:
        del iterator  # a traceback could otherwise keep the iterator alive after `close`
    return False


def _options(cache: Any, write_buffer_bytes: int) -> Any:
    """Returns the options for all families. The families share one cache, so that memory is limited
    for any number of families."""
    options = Options(raw_mode=True)
    if write_buffer_bytes < binding.WRITE_BUFFER_BYTES:
        options.set_level_zero_file_num_compaction_trigger(binding.EAGER_COMPACTION_FILES)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    # The default mode treats damage in the middle of the WAL as the end of the WAL.
    options.set_wal_recovery_mode(DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_write_buffer_size(write_buffer_bytes)
    options.set_max_write_buffer_number(2)
    options.set_db_write_buffer_size(binding.WRITE_BUFFERS_MAX * write_buffer_bytes)
    options.set_max_total_wal_size(2 * binding.WRITE_BUFFERS_MAX * write_buffer_bytes)
    options.set_target_file_size_base(binding.BUFFERS_PER_FILE * write_buffer_bytes)
    options.set_max_bytes_for_level_base(binding.BUFFERS_PER_BASE_LEVEL * write_buffer_bytes)
    options.set_max_manifest_file_size(binding.MANIFEST_BYTES_MAX)
    options.set_manifest_preallocation_size(0)
    options.set_max_open_files(binding.OPEN_FILES_MAX)
    options.set_max_background_jobs(binding.BACKGROUND_JOBS_MAX)
    options.set_max_file_opening_threads(1)
    # The files and buffers of dropped families and ended iterators are deleted in the background.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_bytes_per_sync(binding.BYTES_PER_SYNC)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_bottommost_compression_type(DBCompressionType.zstd())
    options.set_block_based_table_factory(_table_options(cache))
    options.set_keep_log_file_num(binding.INFO_LOGS_KEPT)
    options.set_max_log_file_size(binding.INFO_LOG_BYTES_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def _table_options(cache: Any) -> Any:
    table = BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_cache_index_and_filter_blocks(True)  # limits the memory of indexes and filters
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_bloom_filter(binding.BLOOM_BITS_PER_KEY, False)
    # The whole filter of a file with a million keys does not fit one shard of the cache, and every
    # look-up would read it again.
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_block_size(binding.BLOCK_BYTES)
    table.set_format_version(5)
    return table
