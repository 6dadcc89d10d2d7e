"""The list of all changes in the order of their revisions, stored with many changes in one row.

Each row costs RocksDB and its binding much more than its bytes do. So the changes of a batch share
their rows. The key of a row is the place of its last change. The first row at or after a place
therefore contains the first change at or after this place.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile

from metastore.engines.records import Place
from metastore.engines.rocksdb.binding import Binding, Row, Write
from metastore.engines.rocksdb.encoding import (
    Change,
    change_key,
    decode_changes,
    encode_changes,
)
from metastore.engines.rocksdb.overlay import OverlaidFamily

CHANGES_PER_ROW = 128  # a reader of one change decodes its whole row


class ChangeList:
    """The changes of one generation. The caller appends new changes to `added`, in order."""

    def __init__(self, driver: Binding, name: str) -> None:
        self._family = OverlaidFamily(driver, name)
        self.added: list[Change] = []

    def take(self) -> list[Write]:
        """Returns the writes of the batch, as OverlaidFamily.take does."""
        self._make_rows()
        return self._family.take()

    def between(self, first: Place, last_revision: int) -> Iterator[Change]:
        """Returns the changes from the place `first` to the end of `last_revision`, as they are at
        this call."""
        changes = (change for _, row in self._rows(first) for change in decode_changes(row))
        wanted = (change for change in changes if change[:2] >= first)
        return takewhile(lambda change: change[0] <= last_revision, wanted)

    def compact(self, processed: Sequence[Change], revision: int) -> None:
        """Removes adjacent changes, except those of `revision`. These are kept for watches that
        start there, but their keys have no older version any more."""
        first, last = processed[0][:2], processed[-1][:2]
        kept = {c[:2]: (*c[:3], 0, 0, c[5]) for c in processed if c[0] == revision}
        rewritten: dict[bytes, bytes | None] = {}
        for stored, row in self._rows(first):
            left = [
                kept.get(change[:2], change)
                for change in decode_changes(row)
                if change[0] == revision or not first <= change[:2] <= last
            ]
            rewritten[stored] = encode_changes(left) if left else None
            if stored >= change_key(*last):
                break
        self._family.set_all(rewritten)

    def remove_after(self, revision: int) -> Iterator[Change]:
        """Yields the changes after `revision`. A row is removed when all its changes were yielded.
        A batch must have ended with `revision`, so that no row has changes on both sides of it."""
        for stored, row in self._rows((revision + 1, 0)):
            yield from decode_changes(row)
            self._family.set(stored, None)

    def _rows(self, first: Place) -> Iterable[Row]:
        self._make_rows()
        return self._family.rows(change_key(*first), None)

    def _make_rows(self) -> None:
        added = self.added
        for start in range(0, len(added), CHANGES_PER_ROW):
            changes = added[start : start + CHANGES_PER_ROW]
            self._family.set(change_key(*changes[-1][:2]), encode_changes(changes))
        added.clear()
