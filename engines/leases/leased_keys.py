"""The keys that are attached to a lease, in memory or in the database of an engine.

Each attachment is a meta row with an empty value. An engine with a database passes these rows as
`LeasedRows`. Only leases with few keys then keep them in memory as well, so that the start and the
memory of a node do not grow with the number of leased keys.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Protocol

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

type KeyList = list[bytes] | SortedList
"""Keys in ascending order. A plain list needs less memory, but an insertion moves all later
keys."""

type Attached = Iterable[tuple[int, list[bytes]]]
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


class LeasedKeys[Handle](Protocol):
    """Stores the keys of all leases.

    The table of leases keeps a *handle* with each lease, which only these methods interpret. The
    handle of a new lease is an empty list. `attach` and `detach` may modify the handle, and return
    the handle that replaces it. Keys are always in ascending order."""

    def read(self, lease: int, handle: Handle, start: bytes, limit: int, /) -> list[bytes]:
        """Returns the keys from `start` on, at most `limit`; 0 means no limit."""

    def is_empty(self, lease: int, handle: Handle, /) -> bool: ...

    def attach(self, lease: int, handle: Handle, key: bytes, /) -> Handle: ...

    def detach(self, lease: int, handle: Handle, keys: Sequence[bytes], /) -> Handle: ...

    def copy(self, handle: Handle, /) -> Handle: ...

    def first_rows(self) -> Iterable[MetaRow]:
        """Returns the rows that the table must load in addition to the rows that it is given."""

    def handle_for(self, loaded: list[bytes], /) -> Handle:
        """Returns the handle of a lease for which the table has loaded these keys."""

    def meta_rows(self, handles: Iterable[tuple[int, Handle]], /) -> Iterator[MetaRow]:
        """Returns all rows as they are at this call. Another thread may read the result. `handles`
        has all leases in the order of their rows, with handles that no longer change."""


class KeysInMemory:
    """LeasedKeys for an engine without a database. The handle is the list of all keys."""

    def read(self, lease: int, keys: KeyList, start: bytes, limit: int) -> list[bytes]:
        return _keys_from(keys, start, limit)

    def is_empty(self, lease: int, keys: KeyList) -> bool:
        return not keys

    def attach(self, lease: int, keys: KeyList, key: bytes) -> KeyList:
        return _with_key(keys, key)

    def detach(self, lease: int, keys: KeyList, removed: Sequence[bytes]) -> KeyList:
        return _without_keys(keys, removed)

    def copy(self, keys: KeyList) -> KeyList:
        return keys.copy()

    def first_rows(self) -> Iterable[MetaRow]:
        return ()

    def handle_for(self, loaded: list[bytes]) -> KeyList:
        return loaded

    def meta_rows(self, handles: Iterable[tuple[int, KeyList]]) -> Iterator[MetaRow]:
        for lease, keys in handles:
            prefix = leased_row(lease)
            for key in keys:
                yield prefix + key, b""


class KeysInDatabase:
    """LeasedKeys that writes each change to `rows`. The handle is a cache of all keys of the lease,
    or None once the lease has had more than CACHED_KEYS_MAX keys."""

    def __init__(self, rows: LeasedRows) -> None:
        self._rows = rows

    def read(self, lease: int, cache: KeyList | None, start: bytes, limit: int) -> list[bytes]:
        if cache is not None:
            return _keys_from(cache, start, limit)
        prefix = leased_row(lease)
        rows = self._rows.read(prefix + start, prefix_end(prefix), limit)
        return [name[KEY_OFFSET:] for name, _ in rows]

    def is_empty(self, lease: int, cache: KeyList | None) -> bool:
        return not (self.read(lease, None, b"", 1) if cache is None else cache)

    def attach(self, lease: int, cache: KeyList | None, key: bytes) -> KeyList | None:
        self._rows.set(leased_row(lease, key), b"")
        return None if cache is None else self.handle_for(_with_key(cache, key))

    def detach(self, lease: int, cache: KeyList | None, keys: Sequence[bytes]) -> KeyList | None:
        prefix = leased_row(lease)
        if len(keys) > CACHED_KEYS_MAX:  # probably part of a large delete, so delete in bulk
            self._rows.look_for_tombstones(prefix + keys[0])
            self._rows.set_all(dict.fromkeys(prefix + key for key in keys))
        else:
            for key in keys:
                self._rows.set(prefix + key, None)
        return None if cache is None else _without_keys(cache, keys)

    def copy(self, cache: KeyList | None) -> KeyList | None:
        return None if cache is None else cache.copy()

    def first_rows(self) -> Iterator[MetaRow]:
        """Yields all rows of each lease with at most CACHED_KEYS_MAX keys. Of any other lease,
        yields more than this number and skips the rest."""
        start, many = LEASED_ROW, CACHED_KEYS_MAX + 1
        limit = many
        while page := self._rows.read(start, LEASED_ROWS_END, limit):
            yield from page
            last, _ = page[-1]
            prefix = last[:KEY_OFFSET]
            if len(page) >= many and page[-many][0].startswith(prefix):
                # Skip this lease's other keys. Keep the page small, because the next lease probably
                # has many keys too.
                start, limit = prefix_end(prefix), many
            else:
                start, limit = last + b"\0", LOADED_AT_ONCE

    def handle_for(self, keys: KeyList) -> KeyList | None:
        return keys if len(keys) <= CACHED_KEYS_MAX else None

    def meta_rows(self, handles: object) -> Iterator[MetaRow]:
        return self._rows.iter_snapshot(LEASED_ROW, LEASED_ROWS_END)


def _keys_from(keys: KeyList, start: bytes, limit: int) -> list[bytes]:
    first, _ = _find(keys, start)
    return keys[first : first + limit if limit else None]


def _find(keys: KeyList, key: bytes) -> tuple[int, bool]:
    """Returns the position of `key` in `keys`, and whether the key is there."""
    position: int = bisect_left(keys, key) if isinstance(keys, list) else keys.bisect_left(key)
    return position, position < len(keys) and keys[position] == key


def _with_key(keys: KeyList, key: bytes) -> KeyList:
    """Adds the key. Returns `keys`, or the list that replaces it."""
    position, is_there = _find(keys, key)
    if is_there:
        return keys
    if not isinstance(keys, list):
        keys.add(key)
        return keys
    keys.insert(position, key)
    return keys if len(keys) <= LISTED_KEYS_MAX else SortedList(keys)


def _without_keys(keys: KeyList, removed: Sequence[bytes]) -> KeyList:
    """Removes keys, which must be in ascending order. Returns `keys`, or the list that replaces
    it."""
    if len(keys) > LISTED_KEYS_MAX and isinstance(keys, list):
        keys = SortedList(keys)
    # One by one, a list would move all later keys for each key.
    first, _ = _find(keys, removed[0])
    if keys[first : first + len(removed)] == list(removed):
        del keys[first : first + len(removed)]
    else:
        for key in removed:
            position, is_there = _find(keys, key)
            del keys[position : position + is_there]
    return keys
