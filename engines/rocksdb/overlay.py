"""One column family, combined with the writes of the running batch.

The whole batch is written to the database when the batch ends. Until then, reads of the batch must
see its writes, and no other reader may see them. This module handles only bytes and does not depend
on the format of records.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice, repeat
from operator import itemgetter

from sortedcontainers import SortedDict, SortedList

from metastore.engines.rocksdb.binding import Binding, Row, Write

MANY = 100  # the minimum number of rows for which `set_all` uses a bulk update
# Maximum number of known empty ranges per column family. A scan needs a new iterator after each
# range that it skips.
TOMBSTONE_RANGES_MAX = 64

type Piece = tuple[bytes, bytes | None]
"""[start, end). If the end is None, the piece has no upper limit."""


class OverlaidFamily:
    """A column family with an overlay of unwritten changes. Reads return the changes of `set` at
    once. The database contains these changes only after the caller has written the result of
    `take`."""

    __slots__ = ("_binding", "_looked_to", "_order", "_tombstones", "_written", "name")

    def __init__(self, binding: Binding, name: str) -> None:
        self.name = name
        self._binding = binding
        self._tombstones = TombstoneRanges()
        self._looked_to = b""  # the `end` of the last range that `look_for_tombstones` examined
        self._written: dict[bytes, bytes | None] = {}
        self._order: SortedList | None = None  # the sorted keys of `_written`, built on demand

    def get(self, key: bytes) -> bytes | None:
        if key in self._written:
            return self._written[key]
        return self._binding.get(self.name, key)

    def set(self, key: bytes, value: bytes | None) -> None:
        """Sets the value of `key`, or deletes `key` if the value is None."""
        if self._order is not None and key not in self._written:
            self._order.add(key)
        self._written[key] = value
        if self._tombstones.ends:
            if value is None:
                self._tombstones.on_delete(key)
            else:
                self._tombstones.on_put(key)

    def set_all(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Has the same result as `set` for each row, but is much faster for many rows."""
        if len(rows) < MANY:
            for key, value in rows.items():
                self.set(key, value)
            return
        self._written.update(rows)
        self._order = None
        if self._tombstones.ends:
            self._tombstones.on_puts(
                sorted(key for key, value in rows.items() if value is not None)
            )

    def iter_snapshot(self, start: bytes, end: bytes | None) -> Iterator[Row]:
        """Returns the rows with start <= key < end in key order, as they are at this call. The
        caller must not call `set` while reading the rows."""
        stored, written = self._binding.iterate(self.name, start, end), [*self._changed(start, end)]
        return _laid_over(stored, written) if written else stored

    def iter_live(self, start: bytes, end: bytes | None) -> Iterator[Row]:
        """Returns the same rows as `iter_snapshot`, but skips tombstone ranges. The caller must
        finish reading before anything is written."""
        iterate, name, tombstones = self._binding.iterate, self.name, self._tombstones
        pieces = tombstones.pieces(start, end)
        stored = chain.from_iterable(iterate(name, *piece, self._on_tombstones) for piece in pieces)
        return _laid_over(stored, self._changed(start, end)) if self._written else stored

    def read(self, start: bytes, end: bytes | None, limit: int) -> list[Row]:
        """Returns the first rows of `iter_live`, at most `limit`; 0 means no limit."""
        if any(True for _ in self._written_keys(start, end)):
            return list(islice(self.iter_live(start, end), limit or None))
        found: list[Row] = []
        for piece in self._tombstones.pieces(start, end):
            left = limit - len(found) if limit else 0
            rows = self._binding.read(self.name, *piece, self._on_tombstones, left)
            found += rows
            if 0 < limit == len(found):
                break
        return found

    def last(self, start: bytes, end: bytes) -> Row | None:
        """Returns the last row with start <= key < end, or None if there is none."""
        row = self._binding.last(self.name, start, end)
        if not self._written:
            return row
        while row is not None and row[0] in self._written:
            row = self._binding.last(self.name, start, row[0])
        for key in self._written_keys(start if row is None else row[0], end, reverse=True):
            value = self._written[key]
            if value is not None:
                return key, value
        return row

    def look_for_tombstones(self, end: bytes) -> None:
        """Scans the deleted rows from the `end` of the previous call to this one, unless a batch is
        running. Work that deletes many rows in key order must call this method before each slice.
        Otherwise, the next scan would visit all these rows in one step."""
        if not self._written:
            start, self._looked_to = self._looked_to, end
            self.read(start, end, 1)

    def _on_tombstones(self, start: bytes, end: bytes) -> None:
        """The database has no row in [start, end), but the running batch may write rows there."""
        self._tombstones.add(start, end)
        for key in self._written_keys(start, end):
            if self._written[key] is not None:
                self._tombstones.on_put(key)

    def take(self) -> list[Write]:
        """Returns the batch's writes to this family and empties the overlay."""
        writes = list(zip(repeat(self.name), self._written, self._written.values()))
        self._written.clear()
        self._order = None
        return writes

    def _changed(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes | None]]:
        return ((key, self._written[key]) for key in self._written_keys(start, end))

    def _written_keys(
        self, start: bytes, end: bytes | None, *, reverse: bool = False
    ) -> Iterator[bytes]:
        if not self._written:
            return iter(())
        if self._order is None:
            self._order = SortedList(self._written)
        keys: Iterator[bytes] = self._order.irange(start, end, (True, False), reverse)
        return keys


def _laid_over(
    stored: Iterator[Row], written: Iterable[tuple[bytes, bytes | None]]
) -> Iterator[Row]:
    last: bytes | None = None
    # If a key is in both sources, `merge` returns the row of `written` first.
    for key, value in merge(written, stored, key=itemgetter(0)):
        if key != last and value is not None:
            yield key, value
        last = key


class TombstoneRanges:
    """Key ranges [start, end) that contain no rows, but in which many rows were deleted.

    RocksDB visits every deleted row again in each scan until RocksDB has merged its files. After
    one scan has crossed such a range, all later scans can skip it. If a range is
    forgotten, the only cost is one slow scan. The ranges neither overlap nor touch."""

    __slots__ = ("ends",)

    def __init__(self) -> None:
        self.ends = SortedDict()  # maps each range's start to its end

    def add(self, start: bytes, end: bytes) -> None:
        """Adds the range [start, end), which must not contain any row."""
        ends = self.ends
        position = max(0, ends.bisect_right(start) - 1)
        while position < len(ends):
            other_start, other_end = ends.peekitem(position)
            if other_start > end:
                break
            if other_end < start:
                position += 1
                continue
            start, end = min(start, other_start), max(end, other_end)
            del ends[other_start]
        if len(ends) >= TOMBSTONE_RANGES_MAX:
            ends.popitem(0)
        ends[start] = end

    def on_put(self, key: bytes) -> None:
        """Updates the ranges after a row was written at `key`."""
        ends = self.ends
        position = ends.bisect_right(key) - 1
        if position < 0:
            return
        start, end = ends.peekitem(position)
        if key < end:
            self._cut(start, key, key)

    def on_puts(self, keys: Sequence[bytes]) -> None:
        """Updates the ranges after rows were written at `keys`, which must be in ascending order.

        Each range is cut once, from its first new row to its last. A cut for each row would take
        longer than the write, and leave many tiny ranges instead of useful ones."""
        if not keys:
            return
        ends = self.ends
        first_position = max(0, ends.bisect_right(keys[0]) - 1)
        for start in list(ends.islice(first_position, ends.bisect_right(keys[-1]))):
            low, high = bisect_left(keys, start), bisect_left(keys, ends[start])
            if low < high:
                self._cut(start, keys[low], keys[high - 1])

    def _cut(self, start: bytes, first: bytes, last: bytes) -> None:
        """Removes the keys from `first` to `last` from the range that begins at `start`."""
        ends = self.ends
        end = ends.pop(start)
        behind = last + b"\0"  # the smallest key after `last`
        if behind < end:
            ends[behind] = end
        if start < first and len(ends) < TOMBSTONE_RANGES_MAX:
            ends[start] = first

    def on_delete(self, key: bytes) -> None:
        """Updates the ranges after the row at `key` was deleted. Ranges that touch `key` are
        joined."""
        ends, behind = self.ends, key + b"\0"
        position = ends.bisect_right(key) - 1
        if behind in ends or (position >= 0 and ends.peekitem(position)[1] == key):
            self.add(key, behind)

    def pieces(self, start: bytes, end: bytes | None) -> Sequence[Piece]:
        """Returns the parts of [start, end) that are outside the ranges, in key order."""
        ends = self.ends
        pieces: list[Piece] = []
        for position in range(max(0, ends.bisect_right(start) - 1), len(ends)):
            tombstones_start, tombstones_end = ends.peekitem(position)
            if end is not None and tombstones_start >= end:
                break
            if start < tombstones_start:
                pieces.append((start, tombstones_start))
            start = max(start, tombstones_end)
        if end is None or start < end:
            pieces.append((start, end))
        return pieces
