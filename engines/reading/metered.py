"""Wraps the records of an engine, and charges each access to a meter (meter.py).

This is the base class of local.py, which serves a read-only request on one node, and replicated.py,
which serves the requests in the log. They differ in how they count keys and read old revisions: a
local read takes the engine's fastest way, whereas the log must charge the same on every replica,
whatever its engine, its caches and the progress of its compaction.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Protocol

from metastore.engines.meter import LOOKUP_PACE, SEARCH_PACE, Meter
from metastore.engines.records import (
    MOD,
    VALUE,
    VERSION,
    KeyValue,
    Records,
    Sliced,
    end_of,
    record_bytes,
    total_bytes,
)
from metastore.transport.protocol import rules

type Pages = Iterator[list[KeyValue]]
"""Records in key order. The caller should pause between pages, which can be empty."""


class Revisions(Protocol):
    """The part of mvcc.KeySpace that is read here."""

    records: Records
    revision: int
    put_count: int


class MeteredRecords(ABC):
    """The reads that both kinds of requests share. Ranges are given as in an operation, and the
    revision 0 stands for `revision`."""

    __slots__ = ("_keys", "_pinned", "_records", "meter")

    def __init__(self, keys: Revisions, meter: Meter) -> None:
        self.meter = meter
        self._keys = keys
        self._records = keys.records
        self._pinned = 0  # the revision at which a local read began; 0 follows the newest revision

    @property
    def revision(self) -> int:
        """The newest revision that the request sees."""
        return self._pinned or self._keys.revision

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Returns the live record of a key. Never raises."""
        record, revision = self._records.get(key), revision or self._pinned
        if revision and revision != self._keys.revision:
            # Count the seek towards the next pause, because RocksDB may load a large value of
            # another key.
            self.meter.charge_slice(SEARCH_PACE)
            record = self._version_at(key, record, revision)
        self.meter.charge_lookup(0 if record is None else len(key) + len(record[VALUE]))
        return record

    def get_checked(self, key: bytes) -> KeyValue | None:
        """Does the same as `get`, but raises BudgetExceeded if the budget is exhausted."""
        self.meter.check()
        return self.get(key)

    def get_and_reserve(self, key: bytes) -> KeyValue | None:
        """Gets a record that the request returns or copies, and reserves memory for it. Raises
        BudgetExceeded. A read-only request may call this method only before its first pause."""
        self.meter.check()
        if (record := self._records.get(key)) is not None:
            self.meter.reserve_bytes(len(key) + len(record[VALUE]) + rules.FRAMING_BYTES, 1)
        return record

    def pages(
        self, key: bytes, range_end: bytes, revision: int = 0, wanted: int = rules.LIMIT_MAX
    ) -> Pages:
        """Yields the first `wanted` records, so that a large range is never in memory as a whole.
        May raise BudgetExceeded."""
        if not range_end:
            record = self.get(key, revision)
            return iter(() if record is None else ([record],))
        self.meter.charge_slice(SEARCH_PACE)
        return self._pages(key, end_of(range_end), revision or self.revision, wanted)

    def encoded_or_none(self, key: bytes, range_end: bytes, wanted: int) -> list[bytes] | None:
        """Returns the records of `pages` in the encoding of a reply, if that is faster, and
        reserves memory for them. Raises BudgetExceeded."""
        return None

    @abstractmethod
    def count(self, key: bytes, range_end: bytes, revision: int, *, is_paging: bool) -> Sliced[int]:
        """Returns the number of keys in a range with an end. `is_paging` says that the client will
        probably request the rest of the range next. May raise BudgetExceeded."""

    @abstractmethod
    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages: ...

    @abstractmethod
    def _charge_history(self, work: int, changed_at: int | None = None) -> None:
        """Counts work that is needed because the state has changed since the revision of a read.
        `changed_at` is the revision of the change that causes the work, if it is known."""

    def _charge(self, page: Sequence[KeyValue]) -> int:
        """Counts a page as work, and returns its size."""
        size_bytes = total_bytes(page)
        self.meter.charge_budget(size_bytes + len(page) * rules.KEY_WORK)
        return size_bytes

    def _version_at(self, key: bytes, newest: KeyValue | None, revision: int) -> KeyValue | None:
        if newest is not None and newest[MOD] <= revision:
            return newest
        if newest is None:
            self._charge_history(rules.KEY_WORK)
        else:
            self._charge_history(rules.KEY_WORK + record_bytes(newest), newest[MOD])
        self.meter.charge_slice(LOOKUP_PACE)
        record = self._records.get_at(key, revision)
        return record if record is not None and record[VERSION] else None
