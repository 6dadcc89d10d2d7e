"""The database binding for a simulated RocksDB. Fulfils the contract of engines/rocksdb/binding.py.

Uses rocks_database.py. Each opening of a database creates one binding. After a failed write the
binding refuses all further writes, by the same code as the real bindings. The binding has no
threads and no locks, and never waits.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from integration.simulator.machine.files import DiskFaults, disk_full
from integration.simulator.machine.rocks_database import (
    Change,
    Family,
    RocksDatabase,
    change_bytes,
)
from metastore.engines.contract import StorageFailed
from metastore.engines.rocksdb.binding import (
    Binding,
    FailStop,
    OnTombstones,
    Row,
    Write,
    translated,
)

LIMITS = ("this is a simulated disk",)


class SimulatedBinding(FailStop):
    """Implements Binding. `open_other` and `place` open and store databases on the same
    disk."""

    limits: Sequence[str] = LIMITS

    def __init__(
        self,
        path: Path,
        database: RocksDatabase,
        faults: DiskFaults,
        open_other: Callable[[Path], Binding],
        place: Callable[[Path, RocksDatabase], None],
        *,
        read_only: bool = False,
    ) -> None:
        super().__init__(path)
        database.check_log()
        if not read_only and database.is_open:
            raise StorageFailed(f"opening {path}: its lock is held")
        self._database = database
        self._faults = faults
        self._open_other = open_other
        self._place = place
        self._is_read_only = read_only
        database.is_open |= not read_only

    # Reading

    def get(self, family: str, key: bytes) -> bytes | None:
        return self._family(family).get(key)

    def iterate(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
    ) -> Iterator[Row]:
        if end is not None and end <= start:
            return iter(())
        return self._family(family).scan(start, end)

    def last(self, family: str, start: bytes, end: bytes) -> Row | None:
        return self._family(family).last(start, end) if start < end else None

    def families(self) -> Sequence[str]:
        return sorted(self._database.families)

    # Writing

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        database = self._database
        self._refuse_if_failed()
        try:
            families = database.families
            changes = [(families[family], key, value) for family, key, value in batch]
            if not self._faults.is_quiet:
                self._faults.before("write")
                if wal:
                    self._take_space(changes)
            self._refuse_if_read_only()
            database.write(changes, wal=wal)
        except Exception as error:
            raise self._failed("writing to", error) from error

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        def delete() -> None:
            found = self._database.families[family]
            if start < end:
                self._database.delete_range(found, start, end)

        self._change("delete_range", "writing to", delete)

    def sync(self) -> None:
        self._refuse_if_failed()
        try:
            self._faults.before("sync")
        except Exception as error:
            self._database.lose_log_buffer()
            raise self._failed("syncing", error) from error
        if not self._faults.lies:
            self._database.sync()

    def flush(self, families: Sequence[str]) -> None:
        def flush() -> None:
            chosen = [self._database.families[family] for family in families]
            needed = self._database.unflushed_bytes(chosen)
            if self._faults.take_space(needed) < needed:
                raise disk_full()
            if not self._faults.lies:
                self._database.flush(chosen)

        self._change("flush", "flushing", flush)

    def create_family(self, name: str) -> None:
        create = self._database.create_family
        self._change("create_family", f"creating column family {name} of", lambda: create(name))

    def drop_family(self, name: str) -> None:
        drop = self._database.drop_family
        self._change("drop_family", f"dropping column family {name} of", lambda: drop(name))

    def checkpoint(self, path: Path) -> None:
        """Creates a checkpoint. If this fails, only the caller gets an error, and the binding stays
        usable."""
        self._refuse_if_failed()
        try:
            self._faults.before("checkpoint")
            database = self._database
            self._place(path, database.copy())
            if not self._faults.lies:
                database.flush(database.families.values())
        except Exception as error:
            raise translated(f"creating the checkpoint {path}", error) from error

    def open_checkpoint(self, path: Path) -> Binding:
        return self._open_other(path)

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        """Closes the database without a sync. Data that only the process had in memory is lost."""
        if self._is_closed:
            return
        self._is_closed = True
        self._failure = self._failure or f"{self.path} is closed"
        if not self._is_read_only:
            self._database.kill()
        for family in self._database.families.values():
            family.end_scans()

    def _family(self, name: str) -> Family:
        if self._is_closed:
            raise StorageFailed(f"{self.path} is closed")
        try:
            return self._database.families[name]
        except KeyError as error:
            raise self._not_read(name, error) from error

    def _change(self, operation: str, doing: str, work: Callable[[], None]) -> None:
        self._refuse_if_failed()
        try:
            self._faults.before(operation)
            self._refuse_if_read_only()
            work()
        except Exception as error:
            raise self._failed(doing, error) from error

    def _take_space(self, changes: Sequence[Change]) -> None:
        needed = sum(map(change_bytes, changes))
        if self._faults.take_space(needed) < needed:
            raise disk_full()

    def _refuse_if_read_only(self) -> None:
        if self._is_read_only:
            raise PermissionError("it was opened for reading only")
