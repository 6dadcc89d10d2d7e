"""The interface through which an engine stores every version of every key.

A *record* is one version of one key, as the tuple that results.py calls Row. A *tombstone* is the
record of a deletion and has version 0. The semantics of etcd (mvcc/ and the modules that it uses)
are written once, on top of this protocol. So an engine only has to store records.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, TypeAlias

from metastore.transport.protocol import rules

type Sliced[T] = Generator[None, None, T]
"""Work that may take long. Each `next` carries out one slice. The generator returns the result,
which does not depend on the size of the slices."""

type ChangePosition = tuple[int, int]
"""A position in the list of changes: (revision, number of earlier changes of this revision)."""

KeyValue: TypeAlias = tuple[bytes, bytes, int, int, int, int]
"""(key, value, create_revision, mod_revision, version, lease)"""

KEY: Final = 0
VALUE: Final = 1
CREATE: Final = 2
MOD: Final = 3
VERSION: Final = 4
LEASE: Final = 5

NO_END = b"\x00"  # as range_end, this selects all keys from `key` on


def at_once[T](work: Sliced[T]) -> T:
    """Carries out all slices and returns the result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: T = end.value
        return result


def end_of(range_end: bytes) -> bytes | None:
    """Returns the `end` that Records expects for the `range_end` of an operation."""
    return None if range_end == NO_END else range_end


def next_page_keys(page_bytes: int) -> int:
    """Returns how many records to read after a page of this size."""
    return rules.SLICE_KEYS if page_bytes < rules.PAGE_BYTES else rules.FIRST_PAGE_KEYS


def tombstone(key: bytes, revision: int) -> KeyValue:
    return (key, b"", 0, revision, 0, 0)


def is_tombstone(record: KeyValue) -> bool:
    return record[VERSION] == 0


class OldPage(NamedTuple):
    """Records at an old revision. `rest` is the key from which the next call must continue, or None
    if the end of the range was reached. `visited` is the number of keys that were examined, and
    `loaded_bytes` the size of their versions that the engine had to load, returned or not."""

    records: list[KeyValue]
    rest: bytes | None
    visited: int
    loaded_bytes: int


def record_bytes(record: KeyValue) -> int:
    return len(record[KEY]) + len(record[VALUE]) + rules.RECORD_OVERHEAD_BYTES


def total_bytes(records: Sequence[KeyValue]) -> int:
    """Returns the sum of `record_bytes`, without a call for each record."""
    size_bytes = len(records) * rules.RECORD_OVERHEAD_BYTES
    for record in records:
        size_bytes += len(record[KEY]) + len(record[VALUE])
    return size_bytes


def mark_newest(versions: Iterable[KeyValue]) -> Iterator[tuple[KeyValue, bool]]:
    """Yields each version, and whether this version is the newest one of its key.

    `versions` must be in the order of Records.versions. Reads one version ahead."""
    before: KeyValue | None = None
    for record in versions:
        if before is not None:
            yield before, before[KEY] != record[KEY]
        before = record
    if before is not None:
        yield before, True


class Records(Protocol):
    """All versions by key, and all changes by revision.

    Only the owner thread may call a method, unless the docstring of the method allows others. A key
    is stored as long as it has at least one version, which can be a tombstone. Ranges are
    [start, end), without an upper bound if `end` is None. Methods with a `revision` return correct
    results if compacted revision <= revision <= newest revision.
    """

    def get(self, key: bytes, /) -> KeyValue | None:
        """Returns the newest version, or None if the key is deleted or absent. The hot path."""
        ...

    def __len__(self) -> int:
        """Returns the number of live keys. A key is live if its newest version is not a
        tombstone."""
        ...

    def put(self, record: KeyValue, previous: KeyValue | None) -> None:
        """Adds a new live version. `previous` must be the current result of `get` for the key.

        Changes of one revision are kept in the order of the calls."""
        ...

    def delete(self, deleted: Sequence[KeyValue], revision: int) -> Sequence[KeyValue]:
        """Adds a tombstone at `revision` for each key in `deleted`, and returns the tombstones.

        `deleted` contains at least one record, in key order, as returned by `get` or `select`."""
        ...

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Returns the newest version with mod_revision <= revision, or None if there is none.

        The returned version can be a tombstone."""
        ...

    def has_tombstone(self, key: bytes, revision: int) -> bool:
        """Returns whether `revision` has deleted the key. Unlike `get_at`, this needs no search,
        which can load a large version of another key."""
        ...

    def count(
        self,
        start: bytes,
        end: bytes | None,
        should_pause: Callable[[int], bool],
        cached_min: int = 0,
    ) -> Sliced[int]:
        """Returns the number of live keys in the range when the last slice ends. The records may
        change between slices. An engine that must read the keys passes that work (meter.py) to
        `should_pause`, and caches the count if it had to read at least `cached_min` keys."""
        ...

    def added_keys(
        self, start: bytes, end: bytes | None, first: ChangePosition, last: int, changes_max: int
    ) -> tuple[int, ChangePosition | None]:
        """Returns how many live keys the changes from `first` to the end of the revision `last`
        have added to the range. The number is negative if more keys were deleted than created.

        Examines at most `changes_max` changes, and fewer if it must load large values. Also returns
        the position from which the next call must continue, or None if no change is left."""
        ...

    def select(self, start: bytes, end: bytes | None, limit: int) -> list[KeyValue]:
        """Returns the newest versions of the live keys in the range, in key order.

        The result has at most `limit` versions. 0 means no limit."""
        ...

    def select_encoded(
        self, start: bytes, end: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]] | None:
        """Returns the key and the encoding of each record that `select` returns.

        The encoding is the one in replies. Returns None if the engine does not store it."""
        ...

    def select_at(
        self, start: bytes, end: bytes | None, revision: int, limit: int, visited_max: int = 0
    ) -> OldPage:
        """Returns the records that `select` would have returned at `revision`.

        Keys that were deleted before or created later are skipped one by one. So the call ends
        early after `visited_max` keys, unless this is 0. It may also end early if it has loaded
        many bytes."""
        ...

    def changes(self, first: int, last: int, skipped: int = 0) -> Iterator[KeyValue]:
        """Yields every version, including tombstones, with first <= mod_revision <= last.

        The versions come by ascending revision. Within a revision, the versions come in the order
        of their addition. The first `skipped` changes of the revision `first` are left out. The
        caller may stop early. The records must not change during the iteration.
        """
        ...

    def compact(self, revision: int, changes_max: int) -> tuple[bool, int]:
        """Runs one slice of the physical compaction.

        A slice processes up to `changes_max` of the oldest changes with mod_revision <= revision.
        For each change, all older versions of the same key are deleted. If the change is a
        tombstone below `revision`, the tombstone is deleted, too. Changes below `revision` are also
        removed from the list of changes. Changes at `revision` stay for watches that start there.

        Returns (whether the compaction is complete, the freed bytes as counted by record_bytes)."""
        ...

    def versions(self) -> Iterator[KeyValue]:
        """Yields all versions of all keys, in key order, and per key by ascending mod_revision.

        Versions that are compacted but not yet physically deleted are included."""
        ...


def visible(versions: Iterable[KeyValue], compacted: int, revision: int) -> Iterator[KeyValue]:
    """Yields the versions that are readable from `compacted` to `revision`.

    For each key, these are the newest version at `compacted` and all later versions up to
    `revision`. If the newest version at `compacted` is a tombstone from an earlier revision, it is
    left out. `versions` must be in the order of Records.versions. The function holds at most two
    versions in memory, because all versions of the store can belong to one key."""
    # The newest version of the current key at `compacted`, among the versions read so far.
    oldest: KeyValue | None = None
    for record in versions:
        changed = record[MOD]
        if oldest is not None and (changed > compacted or record[KEY] != oldest[KEY]):
            yield oldest
            oldest = None
        if changed > revision:
            continue
        if changed > compacted:
            yield record
        else:
            oldest = record if record[VERSION] or changed == compacted else None
    if oldest is not None:
        yield oldest
