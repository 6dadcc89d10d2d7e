"""One column family of a simulated RocksDB: sorted rows, and scans that see a fixed state of them.

rocks_database.py uses this module. A scan reads rows lazily. Before the family changes, open scans
copy their remaining rows. Most scans have ended long before, so they copy nothing.
"""

from collections.abc import Callable, Iterator
from weakref import ref

from sortedcontainers import SortedDict

from metastore.engines.contract import StorageDamaged
from metastore.engines.rocksdb.binding import Row

SCANS_MAX = 64  # the number of registered scans at which scans that no longer exist are removed


class Family:
    """`data` may be read directly. Call `keep_scans` before changing `data`."""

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

    def scan(self, start: bytes, end: bytes | None) -> "Scan":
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

    def _for_scans(self, act: Callable[["Scan"], None]) -> None:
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
