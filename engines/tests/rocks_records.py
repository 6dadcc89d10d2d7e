"""Records of the RocksDB engine for tests, in a database of their own."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from metastore.engines.records import KeyValue
from metastore.engines.rocksdb.binding import Binding
from metastore.engines.rocksdb.encoding import UNKNOWN
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.records import RocksRecords, family_names


class WrittenRecords(RocksRecords):
    """Writes the batch after every `each` changes, as a store does after an apply. If `each` is 0,
    the batch is never written."""

    def __init__(self, binding: Binding, each: int) -> None:
        super().__init__(binding, family_names(1))
        self.binding = binding
        self.each = each
        self.made = 0

    def put(self, record: KeyValue, previous: KeyValue | None) -> None:
        super().put(record, previous)
        self.end_batch()

    def delete(self, deleted: Sequence[KeyValue], revision: int) -> Sequence[KeyValue]:
        tombstones = super().delete(deleted, revision)
        self.end_batch()
        return tombstones

    def compact(self, revision: int, changes_max: int) -> tuple[bool, int]:
        result = super().compact(revision, changes_max)
        self.end_batch()
        return result

    def end_batch(self) -> None:
        self.made += 1
        if self.each and self.made % self.each == 0:
            self.binding.write(self.take_writes())


class SearchingRecords(WrittenRecords):
    """Searches for a past version of a key as soon as the key has two of them."""

    versions_passed = 1


class PlainRecords(WrittenRecords):
    """Its changes have no details, as if they came with a snapshot."""

    def end_batch(self) -> None:
        self._changes.added[:] = [(*c[:3], UNKNOWN, 0, False) for c in self._changes.added]
        super().end_batch()


@contextmanager
def rocks_records(
    each: int, name: str | None = None, made: type[WrittenRecords] = WrittenRecords
) -> Iterator[WrittenRecords]:
    with tempfile.TemporaryDirectory() as directory:
        binding = open_database(Path(directory) / "database", name=name, cache_bytes=1 << 20)
        try:
            for family in family_names(1):
                binding.create_family(family)
            yield made(binding, each)
        finally:
            binding.close()
