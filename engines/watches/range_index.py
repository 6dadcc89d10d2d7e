"""Finds the watched ranges that contain a key, without checking every watch.

This module does no input or output. A dict finds the watches of single keys. Equal ranges share one
entry, however many watches they have.

Other ranges are grouped by the common prefix of their two bounds. All keys of a range start with
this prefix. A key is therefore only compared with the ranges whose group is a prefix of the key.
Usually these are few, because most clients watch all keys with one prefix.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Generic, TypeAlias, TypeVar

T = TypeVar("T")
Range: TypeAlias = tuple[bytes, bytes]
"""(key, range_end), as in the RANGE operation of schema.py."""

NO_END = b"\x00"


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


class WatchedRanges(Generic[T]):
    """Stores one value per range. The caller creates the values."""

    __slots__ = ("_groups", "_keys", "_lengths")

    def __init__(self) -> None:
        self._keys: dict[bytes, T] = {}
        self._groups: dict[bytes, dict[Range, T]] = {}  # by common prefix; no group is empty
        self._lengths: Counter[int] = Counter()  # the number of groups by the length of the prefix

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
        for length in self._lengths:
            group = self._groups.get(key[:length]) if length <= len(key) else None
            if group is not None:
                found += [value for watched, value in group.items() if is_in_range(key, watched)]
        return found


def _prefix(watched: Range) -> bytes:
    """Returns the common prefix of both bounds. `watched` must have a range_end."""
    start, range_end = watched
    if range_end == NO_END:
        return b""
    differences = (place for place, byte in enumerate(start) if range_end[place] != byte)
    return start[: next(differences, len(start))]
