"""Finds the watched ranges that contain a key."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from metastore.engines.records import NO_END

type Range = tuple[bytes, bytes]
"""(key, range_end), as in the operation Range."""

PREFIX_BYTES_MAX: Final = 256  # maximum length of an indexed prefix; bounds the lookups per key


def normal_range_or_none(key: bytes, range_end: bytes) -> Range | None:
    """Returns the range in its normal form, or None if no key can be in it. An empty key is
    replaced by the smallest key."""
    key = key or b"\x00"
    if range_end and range_end != NO_END and range_end <= key:
        return None
    return (key, range_end)


def is_in_range(key: bytes, watched: Range) -> bool:
    start, range_end = watched
    if not range_end:
        return key == start
    return start <= key and (range_end == NO_END or key < range_end)


def overlaps(watched: Range, first: bytes, last: bytes) -> bool:
    """Returns whether the range contains a key from `first` to `last`, both included."""
    return first <= watched[0] <= last or is_in_range(first, watched)


class WatchedRanges[T]:
    """Stores one value per range, and finds the ranges with a key without checking all of them.

    A dict finds single keys. Other ranges are grouped by the common prefix of their two bounds. A
    key is only compared with the groups that are a prefix of it, which are usually few.
    `comparisons` counts the prefixes and ranges that `find` has examined."""

    __slots__ = ("_groups", "_keys", "_lengths", "comparisons")

    def __init__(self) -> None:
        self._keys: dict[bytes, T] = {}
        # Ranges, grouped by the common prefix of their bounds. No group is empty.
        self._groups: dict[bytes, dict[Range, T]] = {}
        self._lengths: Counter[int] = Counter()  # prefix length -> number of such prefixes
        self.comparisons = 0

    def __iter__(self) -> Iterator[T]:
        yield from self._keys.values()
        for group in self._groups.values():
            yield from group.values()

    def get(self, watched: Range) -> T | None:
        if not watched[1]:
            return self._keys.get(watched[0])
        return self._groups.get(_prefix(watched), {}).get(watched)

    def put(self, watched: Range, value: T) -> None:
        if not watched[1]:
            self._keys[watched[0]] = value
            return
        prefix = _prefix(watched)
        if prefix not in self._groups:
            self._groups[prefix] = {}
            self._lengths[len(prefix)] += 1
        self._groups[prefix][watched] = value

    def remove(self, watched: Range) -> None:
        if not watched[1]:
            del self._keys[watched[0]]
            return
        prefix = _prefix(watched)
        group = self._groups[prefix]
        del group[watched]
        if not group:
            del self._groups[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def find(self, key: bytes) -> Sequence[T]:
        """Returns the values of all ranges that contain the key."""
        found = [self._keys[key]] if key in self._keys else []
        self.comparisons += len(self._lengths)
        for length in self._lengths:
            group = self._groups.get(key[:length]) if length <= len(key) else None
            if group is not None:
                self.comparisons += len(group)
                found += [value for watched, value in group.items() if is_in_range(key, watched)]
        return found


def _prefix(watched: Range) -> bytes:
    """Returns the common prefix of both bounds, up to PREFIX_BYTES_MAX. `watched` must have a
    range_end."""
    start, range_end = watched[0][:PREFIX_BYTES_MAX], watched[1]
    if range_end == NO_END:
        return b""
    differences = (index for index, byte in enumerate(start) if range_end[index] != byte)
    return start[: next(differences, len(start))]
