"""The keys that are attached to a lease, in memory or in the database of an engine.

Each attachment is a meta row with an empty value. An engine with a database passes these rows as
`LeasedRows`. Only leases with few keys then keep them in memory as well, so that the start and the
memory of a node do not grow with the number of leased keys.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Protocol, TypeAlias

from sortedcontainers import SortedList

from metastore.engines.meta_rows import MetaRow
from metastore.transport.protocol.operations import prefix_end

LEASED_ROW = b"leased/"
LEASED_ROWS_END = prefix_end(LEASED_ROW)
LEASE_ID = struct.Struct(">q")
KEY_OFFSET = len(LEASED_ROW) + LEASE_ID.size  # where the attached key starts in a row's name

# Above this many keys, a lease's plain list of keys becomes a SortedList.
LISTED_KEYS_MAX = 20_000
# Locks and keys with a TTL have leases with few keys, and end often. They need no search.
CACHED_KEYS_MAX = 8
LOADED_AT_ONCE = 64  # the page size that `first_rows` uses for leases with few keys

KeyList: TypeAlias = list[bytes] | SortedList
"""Keys in ascending order. A plain list needs less memory, but an insertion moves all later
keys."""

Attached: TypeAlias = Iterable[tuple[int, list[bytes]]]
"""Leases with their keys in ascending order, as found in the records of a snapshot."""


class LeasedRows(Protocol):
    """The meta rows in a database. Reads return earlier changes at once. See
    rocksdb.overlay.OverlaidFamily."""

    def set(self, name: bytes, value: bytes | None, /) -> None: ...

    def set_all(self, rows: Mapping[bytes, bytes | None], /) -> None: ...

    def read(self, start: bytes, end: bytes | None, limit: int, /) -> list[MetaRow]: ...

    def iter_snapshot(self, start: bytes, end: bytes | None, /) -> Iterator[MetaRow]: ...

    def look_for_tombstones(self, end: bytes, /) -> None: ...


def leased_row(lease: int, key: bytes = b"") -> bytes:
    """Returns the name of the meta row that attaches the key to the lease."""
    return LEASED_ROW + LEASE_ID.pack(lease) + key


def read_keys(rows: LeasedRows, lease: int, start: bytes, limit: int) -> list[bytes]:
    """Returns the first keys of the lease from `start` on, at most `limit`; 0 means no limit."""
    prefix = leased_row(lease)
    return [name[KEY_OFFSET:] for name, _ in rows.read(prefix + start, prefix_end(prefix), limit)]


def delete_rows(rows: LeasedRows, lease: int, keys: Sequence[bytes]) -> None:
    prefix = leased_row(lease)
    if len(keys) > CACHED_KEYS_MAX:  # probably part of a large delete, so delete in bulk
        rows.look_for_tombstones(prefix + keys[0])
        rows.set_all(dict.fromkeys(prefix + key for key in keys))
    else:
        for key in keys:
            rows.set(prefix + key, None)


def first_rows(rows: LeasedRows) -> Iterator[MetaRow]:
    """Yields all rows of each lease with at most CACHED_KEYS_MAX keys. Of any other lease, yields
    more than this number and skips the rest."""
    start, many = LEASED_ROW, CACHED_KEYS_MAX + 1
    limit = many
    while page := rows.read(start, LEASED_ROWS_END, limit):
        yield from page
        last, _ = page[-1]
        prefix = last[:KEY_OFFSET]
        if len(page) >= many and page[-many][0].startswith(prefix):
            # Skip this lease's other keys. Keep the page small, because the next lease probably has
            # many keys too.
            start, limit = prefix_end(prefix), many
        else:
            start, limit = last + b"\0", LOADED_AT_ONCE


def find(keys: KeyList, key: bytes) -> tuple[int, bool]:
    """Returns the position of `key` in `keys`, and whether the key is there."""
    position: int = (
        keys.bisect_left(key) if isinstance(keys, SortedList) else bisect_left(keys, key)
    )
    return position, position < len(keys) and keys[position] == key


def with_key(keys: KeyList, key: bytes) -> KeyList:
    """Adds the key. Returns `keys`, or the list that replaces it."""
    position, is_there = find(keys, key)
    if is_there:
        return keys
    if isinstance(keys, SortedList):
        keys.add(key)
        return keys
    keys.insert(position, key)
    return keys if len(keys) <= LISTED_KEYS_MAX else SortedList(keys)


def without_keys(keys: KeyList, removed: Sequence[bytes]) -> KeyList:
    """Removes keys, which must be in ascending order. Returns `keys`, or the list that replaces
    it."""
    if len(keys) > LISTED_KEYS_MAX and isinstance(keys, list):
        keys = SortedList(keys)
    # One by one, a list would move all later keys for each key.
    first, _ = find(keys, removed[0])
    if keys[first : first + len(removed)] == list(removed):
        del keys[first : first + len(removed)]
    else:
        for key in removed:
            position, is_there = find(keys, key)
            del keys[position : position + is_there]
    return keys
