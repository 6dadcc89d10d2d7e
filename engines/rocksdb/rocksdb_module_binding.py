"""The binding for the module `rocksdb` (python-rocksdb, faust-streaming-rocksdb and similar).

This binding is for users who already have such a package. `limits` lists what the binding cannot
guarantee. If the module is called after its database was closed, the process crashes. Even the
release of an iterator is such a call. The binding therefore counts its running calls, and begins no
new call after `close`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from threading import Condition
from typing import Any
from weakref import WeakSet

import rocksdb

from metastore.engines.contract import StorageFailed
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

if not hasattr(rocksdb, "DB"):
    raise ImportError(f"{rocksdb.__file__} is not the python-rocksdb module")

LIMITS = (
    *WAL_LIMITS,
    "corruption in the middle of the RocksDB WAL silently truncates it",
    "each sync requires an extra write, because the module has no sync call",
    "loading a snapshot writes through the RocksDB WAL",
    "scans revisit deleted rows until RocksDB has compacted its files",
)
NO_CHECKPOINT = "this module does not support checkpoints, so snapshots cannot be created"
DELETED_AT_ONCE = 10_000
SYNC_KEY = b"synced"  # a dummy key in the default column family, written to force a WAL sync


class RocksdbModuleBinding(FailStop):
    """Implements binding.Binding. Raises the exceptions of rocksdb.DB if the database cannot be
    opened."""

    limits: Sequence[str] = LIMITS

    def __init__(
        self, path: Path, read_only: bool, cache_bytes: int, write_buffer_bytes: int
    ) -> None:
        super().__init__(path)
        if not hasattr(rocksdb, "Checkpoint"):
            self.limits = (*LIMITS, NO_CHECKPOINT)
        self._tables = rocksdb.BlockBasedTableFactory(
            block_cache=rocksdb.LRUCache(cache_bytes),
            cache_index_and_filter_blocks=True,  # limits the memory of indexes and filters
            filter_policy=rocksdb.BloomFilterPolicy(binding.BLOOM_BITS_PER_KEY),
            block_size=binding.BLOCK_BYTES,
        )
        self._write_buffer_bytes = write_buffer_bytes
        self._calls = 0
        self._no_calls = Condition()
        self._iterators: WeakSet[Any] = WeakSet()
        options = self._database_options()
        names = []
        if (path / "CURRENT").exists():
            names = [bytes(name) for name in rocksdb.list_column_families(str(path), options)]
        families = {
            name: self._family_options() for name in names if name != DEFAULT_FAMILY.encode()
        }
        self._database = rocksdb.DB(str(path), options, families, read_only=read_only)
        self._handles = {name.decode(): self._database.get_column_family(name) for name in families}
        if not read_only:
            self._merge_small_files()

    def _merge_small_files(self) -> None:
        database = self._database

        def property_of(handle: Any, name: str) -> Any:
            return database.get_property(name.encode(), handle)

        for handle in self._handles.values():
            if binding.is_fragmented(self.path, partial(property_of, handle)):
                database.compact_range(column_family=handle, bottommost_level_compaction="force")

    def get(self, family: str, key: bytes) -> bytes | None:
        with self._call():
            try:
                value: bytes | None = self._database.get((self._handles[family], key))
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
        with self._call():
            try:
                # The binding checks the bounds, because the module leaks the bounds that it is
                # given.
                iterator = self._database.iteritems(self._handles[family])
                rows = self._rows([iterator], start, end)
            except Exception as error:
                raise self._not_read(family, error) from error
            self._iterators.add(rows)
        return rows

    def last(self, family: str, start: bytes, end: bytes) -> Row | None:
        """Also visits the deleted rows before `start` if the range contains no rows; see LIMITS."""
        with self._call():
            try:
                rows = self._database.iteritems(self._handles[family])
                rows.seek_for_prev(end)  # positions on the last key <= `end`
                for (_, key), value in reversed(rows):
                    if key < end:
                        return (key, value) if key >= start else None
            except Exception as error:
                raise self._not_read(family, error) from error
        return None

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        """Always uses the WAL, because this module could not make the batch durable without the
        WAL."""
        with self._changing("writing to"), self._call():
            handles, together = self._handles, rocksdb.WriteBatch()
            for family, key, value in batch:
                if value is None:
                    together.delete((handles[family], key))
                else:
                    together.put((handles[family], key), value)
            self._database.write(together)

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        """Deletes the keys in batches of at most DELETED_AT_ONCE keys. The deletion is therefore
        not atomic."""
        batch: list[Write] = []
        for key, _ in self.iterate(family, start, end):
            batch.append((family, key, None))
            if len(batch) == DELETED_AT_ONCE:
                self.write(batch)
                batch.clear()
        self.write(batch)

    def sync(self) -> None:
        with self._changing("syncing"), self._call():
            # Syncing one write also syncs everything before it in the WAL.
            self._database.put(SYNC_KEY, b"", sync=True)

    def flush(self, families: Sequence[str]) -> None:
        self.sync()

    def families(self) -> Sequence[str]:
        return sorted(self._handles)

    def create_family(self, name: str) -> None:
        with self._changing(f"creating column family {name} of"), self._call():
            made = self._database.create_column_family(name.encode(), self._family_options())
            self._handles[name] = made

    def drop_family(self, name: str) -> None:
        with self._changing(f"dropping column family {name} of"), self._call():
            self._database.drop_column_family(self._handles.pop(name))

    def checkpoint(self, path: Path) -> None:
        self._refuse_if_failed()
        if not hasattr(rocksdb, "Checkpoint"):
            raise StorageFailed(NO_CHECKPOINT)
        with self._call():
            try:
                rocksdb.Checkpoint(self._database).create_checkpoint(str(path))
            except Exception as error:
                raise translated(f"creating the checkpoint {path}", error) from error

    def close(self) -> None:
        with self._no_calls:
            if self._is_closed:
                return
            self._is_closed = True
            failure, self._failure = self._failure, self._failure or f"{self.path} is closed"
            self._no_calls.wait_for(lambda: self._calls == 0)
        end_iterators(list(self._iterators))
        self._handles.clear()
        self._end(self._database.close, failure)

    @contextmanager
    def _call(self) -> Iterator[None]:
        """Surrounds each call to the module. `close` waits until all these calls have ended. Raises
        StorageFailed if the binding is closed."""
        with self._no_calls:
            if self._is_closed:
                raise StorageFailed(f"{self.path} is closed")
            self._calls += 1
        try:
            yield
        finally:
            with self._no_calls:
                self._calls -= 1
                self._no_calls.notify_all()

    def _rows(self, holder: list[Any], start: bytes, end: bytes | None) -> Iterator[Row]:
        """Yields the rows from `start` up to `end`. `holder` contains the only reference to the
        iterator, which must be released before the database is closed. The module checks the
        iterator's status at every step."""
        rows = holder.pop()
        try:
            with self._call():
                rows.seek(start)
            while True:
                with self._call():
                    row = next(rows, None)
                if row is None:
                    return
                (_, key), value = row
                if end is not None and key >= end:
                    return
                yield key, value
        except StorageFailed:
            raise
        except Exception as error:
            raise translated(f"reading {self.path}", error) from error
        finally:
            del rows  # a traceback could otherwise keep the iterator alive after `close`

    def _database_options(self) -> Any:
        options = rocksdb.Options()
        self._limit_family(options)
        options.create_if_missing = True
        options.db_write_buffer_size = binding.WRITE_BUFFERS_MAX * self._write_buffer_bytes
        options.max_total_wal_size = 2 * binding.WRITE_BUFFERS_MAX * self._write_buffer_bytes
        options.max_manifest_file_size = binding.MANIFEST_BYTES_MAX
        options.manifest_preallocation_size = 0
        options.max_open_files = binding.OPEN_FILES_MAX
        options.max_background_jobs = binding.BACKGROUND_JOBS_MAX
        options.bytes_per_sync = binding.BYTES_PER_SYNC
        options.keep_log_file_num = binding.INFO_LOGS_KEPT
        options.max_log_file_size = binding.INFO_LOG_BYTES_MAX
        options.stats_dump_period_sec = 0
        return options

    def _family_options(self) -> Any:
        """Returns new options for one family. The module requires separate options for every
        family."""
        options = rocksdb.ColumnFamilyOptions()
        self._limit_family(options)
        return options

    def _limit_family(self, options: Any) -> None:
        options.table_factory = self._tables
        options.write_buffer_size = self._write_buffer_bytes
        options.target_file_size_base = binding.BUFFERS_PER_FILE * self._write_buffer_bytes
        options.max_bytes_for_level_base = binding.BUFFERS_PER_BASE_LEVEL * self._write_buffer_bytes
        if self._write_buffer_bytes < binding.WRITE_BUFFER_BYTES:
            options.level0_file_num_compaction_trigger = binding.EAGER_COMPACTION_FILES
        options.max_write_buffer_number = 2
        options.compression = rocksdb.CompressionType.lz4_compression
