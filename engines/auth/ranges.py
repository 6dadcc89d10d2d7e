"""Combines the permissions of several roles and checks whether they cover a range of keys.

In the reading order, this module is beside tables.py. As in etcd, adjacent and overlapping
permissions are merged. So several permissions together can cover one range. A single key is treated
as the range that contains only this key.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence

from metastore.engines.reading.ranges import NO_END


class KeySet:
    """The union of several ranges (key, range_end). `range_end` is that of a RANGE (schema.py)."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []  # exclusive; None if there is no upper bound
        for key, range_end in sorted(ranges):
            self._add(key, _end(key, range_end))

    def __bool__(self) -> bool:
        return bool(self._starts)

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the set contains the whole range.

        For an empty range, returns whether the set contains `key`."""
        place = bisect_right(self._starts, key or b"\0") - 1  # no key is empty
        if place < 0:
            return False
        has_end = self._ends[place]
        if has_end is None:
            return True
        if key >= has_end:
            return False
        end = _end(key, range_end)
        return end is not None and end <= has_end

    def covers_all(self, keys: Sequence[bytes]) -> bool:
        """Returns whether the set contains every key in `keys`, which must be in ascending order.

        The cost depends on the number of ranges in the set, and hardly on the number of keys."""
        place = 0
        while place < len(keys):
            if not self.covers(keys[place]):
                return False
            end = self._ends[bisect_right(self._starts, keys[place]) - 1]
            place = len(keys) if end is None else bisect_left(keys, end, place)
        return True

    def _add(self, key: bytes, end: bytes | None) -> None:
        """Adds the range [key, end). The calls must be in ascending order of `key`."""
        if self._ends:
            last = self._ends[-1]
            if last is None:
                return
            if key <= last:
                self._ends[-1] = None if end is None else max(last, end)
                return
        self._starts.append(key)
        self._ends.append(end)


def _end(key: bytes, range_end: bytes) -> bytes | None:
    if range_end == NO_END:
        return None
    return range_end or key + b"\x00"
