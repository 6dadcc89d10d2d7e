"""The data of a simulated RocksDB on its disk: column families, and a log of writes that may be
lost.

This module is between files.py and rocks.py. The data survives the processes that open it. The
families contain the rows that a reader sees now. For each write that is not durable yet, the
replaced values are stored. A lost write is undone with these values, so no write needs a copy of
the data.

- When the process ends, writes without the log that were not flushed are lost.
- When the power fails, the last unsynced writes are lost: whole batches, from the end of the log,
  in all families alike.
"""

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from weakref import ref

from sortedcontainers import SortedDict

from metastore.engines.contract import StorageDamaged
from metastore.engines.rocksdb.binding import Row

SCANS_MAX = 64  # the number of registered scans at which scans that no longer exist are removed


class Family:
    """One column family. Scans read `data` lazily. Call `keep_scans` before a change, so that open
    scans copy their remaining rows."""

    __slots__ = ("_scans", "data", "name", "rotten")

    def __init__(self, name: str, rows: dict[bytes, bytes] | None = None) -> None:
        self.name = name
        self.data: dict[bytes, bytes] = SortedDict(rows or {})
        self.rotten: set[bytes] = set()  # the keys whose blocks are damaged
        self._scans: list[ref[Scan]] = []

    def get(self, key: bytes) -> bytes | None:
        if self.rotten and key in self.rotten:
            raise StorageDamaged(f"Corruption: a block of the family {self.name} is damaged")
        return self.data.get(key)

    def select(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[bytes]:
        keys: Iterator[bytes] = self.data.irange(  # type: ignore[attr-defined]  # sorted
            start, end, (True, False), reverse
        )
        return keys

    def last(self, start: bytes, end: bytes) -> Row | None:
        for key in self.select(start, end, reverse=True):
            value = self.get(key)
            return None if value is None else (key, value)
        return None

    def scan(self, start: bytes, end: bytes | None) -> Scan:
        found = Scan(self.select(start, end), self.get)
        if len(self._scans) >= SCANS_MAX:
            self._scans = [scan for scan in self._scans if scan() is not None]
        self._scans.append(ref(found))
        return found

    def keep_scans(self) -> None:
        if self._scans:
            self._for_scans(Scan.keep)

    def end_scans(self) -> None:
        """Ends all scans without an error, because the database is being closed."""
        self._for_scans(Scan.end)

    def _for_scans(self, act: Callable[[Scan], None]) -> None:
        for reference in self._scans:
            scan = reference()
            if scan is not None:
                act(scan)
        self._scans.clear()


class Scan(Iterator[Row]):
    __slots__ = ("__weakref__", "_get", "_kept", "_keys")

    def __init__(self, keys: Iterator[bytes], get: Callable[[bytes], bytes | None]) -> None:
        self._keys = keys
        self._get = get
        self._kept: Iterator[Row] | None = None

    def __next__(self) -> Row:
        if self._kept is not None:
            return next(self._kept)
        key = next(self._keys)
        value = self._get(key)
        if value is None:
            raise RuntimeError(f"the row {key!r} went away under a scan of it")
        return key, value

    def keep(self) -> None:
        """Copies the remaining rows."""
        rows: list[Row] = []
        problem: StorageDamaged | None = None
        try:
            rows += self
        except StorageDamaged as error:
            problem = error
        self._kept = _rows_then_error(rows, problem)

    def end(self) -> None:
        self._kept = iter(())


def _rows_then_error(rows: list[Row], problem: StorageDamaged | None) -> Iterator[Row]:
    yield from rows
    if problem is not None:
        raise problem


type Change = tuple[Family, bytes, bytes | None]
"""(family, key, value). The value is None if the key is deleted."""

ROW_BYTES = 24  # about the space in bytes that RocksDB needs for a row besides its key and value


class _Batch:
    """`undo` contains the changes that revert `changes`. `unkept` contains the families whose part
    of the batch is lost when the process ends. If `is_synced` is set, the rest of the batch
    survives a loss of power."""

    __slots__ = ("changes", "is_synced", "undo", "unkept")

    def __init__(self, changes: list[Change], undo: list[Change]) -> None:
        self.changes = changes
        self.undo = undo
        self.unkept: set[Family] = set()
        self.is_synced = False


class RocksDatabase:
    def __init__(self) -> None:
        self.families: dict[str, Family] = {}
        self.is_open = False  # only one process can open the database for writing
        self.damage = ""  # describes damage in the log; a damaged database cannot be opened
        self.size_bytes = 0
        # The batches that are not completely durable, oldest first.
        self._batches: list[_Batch] = []

    # Writing

    def write(self, changes: list[Change], *, wal: bool) -> None:
        for family in {family for family, _, _ in changes}:
            family.keep_scans()
        undo: list[Change] = []
        for family, key, value in changes:
            undo.append((family, key, family.data.get(key)))
            self._put(family, key, value)
        batch = _Batch(changes, undo)
        if not wal:
            batch.unkept = {family for family, _, _ in changes}
        self._batches.append(batch)

    def delete_range(self, family: Family, start: bytes, end: bytes) -> None:
        """Deletes all keys in the range. This includes keys that are hidden now, but would reappear
        if the process lost the writes that hide them."""
        keys = set(family.select(start, end))
        for batch in self._batches:
            if family in batch.unkept:
                keys |= {key for f, key, _ in batch.changes if f is family}
        chosen = sorted(key for key in keys if start <= key < end)
        self.write([(family, key, None) for key in chosen], wal=True)

    def sync(self) -> None:
        for batch in self._batches:
            batch.is_synced = True
        self._forget_durable()

    @property
    def is_synced(self) -> bool:
        return all(batch.is_synced for batch in self._batches)

    def lose_log_buffer(self) -> None:
        """Handles a failed sync. The running process still sees the unsynced data, but the data is
        lost when the process ends."""
        for batch in self._batches:
            if not batch.is_synced:
                batch.unkept = {family for family, _, _ in batch.changes}

    def unflushed_bytes(self, families: Iterable[Family]) -> int:
        """Returns the size in bytes of the changes that were written without the log and not
        flushed."""
        chosen = set(families)
        return sum(
            change_bytes(change)
            for batch in self._batches
            for change in batch.changes
            if change[0] in batch.unkept and change[0] in chosen
        )

    def flush(self, families: Iterable[Family]) -> None:
        """Makes these families durable. A flush also syncs the log, because the log must be able to
        bring all families to the same state."""
        flushed = set(families)
        for batch in self._batches:
            batch.unkept -= flushed
        self.sync()

    def create_family(self, name: str) -> None:
        """Creates a family. The change is durable at once."""
        if name in self.families:
            raise ValueError(f"the family {name} exists already")
        self.families[name] = Family(name)

    def drop_family(self, name: str) -> None:
        """Removes a family. The change is durable at once. Open scans of the family continue, and
        changes of the family in the log have no effect."""
        family = self.families.pop(name)
        self.size_bytes -= sum(change_bytes((family, *row)) for row in family.data.items())

    def copy(self) -> RocksDatabase:
        """Returns a durable copy of all visible data, for a checkpoint."""
        duplicate = RocksDatabase()
        for name, family in self.families.items():
            duplicate.families[name] = Family(name, dict(family.data))
            duplicate.families[name].rotten = set(family.rotten)
        duplicate.size_bytes = self.size_bytes
        return duplicate

    def check_log(self) -> None:
        """Checks the log when the database is opened. Raises StorageDamaged if the log is
        damaged."""
        if self.damage:
            raise StorageDamaged(f"Corruption: {self.damage}")

    # Losing

    def kill(self) -> None:
        """Handles the end of the process that had opened the database."""
        self.is_open = False
        if any(batch.unkept for batch in self._batches):
            self._reapply(self._batches)

    def lose_power(self, rng: random.Random | None) -> None:
        """Simulates a loss of power. `rng` decides how many unsynced batches survive. Without
        `rng`, all unsynced batches are lost."""
        self.kill()
        synced = sum(batch.is_synced for batch in self._batches)
        kept = synced
        if rng is not None:
            kept = rng.choice((synced, len(self._batches), self._random_count(rng, synced)))
        for batch in self._batches[kept:]:
            batch.unkept = {family for family, _, _ in batch.changes}
        self._reapply(self._batches)
        self.sync()

    def rot(self, rng: random.Random) -> str:
        """Damages the log, or the block of one row. Returns which."""
        families = [family for family in self.families.values() if family.data]
        if not families or rng.random() < 0.5:
            self.damage = "a record in the middle of the log has a wrong checksum"
            return "log"
        family = rng.choice(families)
        family.rotten.add(rng.choice(list(family.data)))
        return family.name

    def _random_count(self, rng: random.Random, synced: int) -> int:
        return rng.randint(synced, len(self._batches))

    def _reapply(self, batches: Sequence[_Batch]) -> None:
        for batch in reversed(batches):
            for change in reversed(batch.undo):
                self._put(*change)
        for batch in batches:
            batch.changes = [c for c in batch.changes if c[0] not in batch.unkept]
            batch.undo = []
            for family, key, value in batch.changes:
                batch.undo.append((family, key, family.data.get(key)))
                self._put(family, key, value)
            batch.unkept = set()
        self._forget_durable()

    def _forget_durable(self) -> None:
        """Removes batches that are completely durable. Nothing is removed while a batch may still
        be undone, because undoing it must also undo all later batches, durable or not."""
        if not any(batch.unkept for batch in self._batches):
            self._batches = [batch for batch in self._batches if not batch.is_synced]

    def _put(self, family: Family, key: bytes, value: bytes | None) -> None:
        data = family.data
        old = data.get(key)
        if old is not None:
            self.size_bytes -= len(key) + len(old) + ROW_BYTES
        if value is None:
            if old is not None:
                del data[key]
        else:
            data[key] = value
            self.size_bytes += len(key) + len(value) + ROW_BYTES


def change_bytes(change: Change) -> int:
    """Returns the size in bytes of one change in the log."""
    _, key, value = change
    return len(key) + (len(value) if value is not None else 0) + ROW_BYTES
