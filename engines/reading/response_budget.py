"""Limits how much one request reads, so that its reply fits a frame and does not block the node.

For requests that go through the log, see write_costs.py.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from msgspec import structs

from metastore.engines.records import KEY, VALUE, KeyValue, OldPage
from metastore.transport.protocol import rules
from metastore.transport.protocol.results import Result, TimeToLiveOk
from metastore.transport.protocol.schema import encode_results

# A request may count this many ranges over several turns. It counts all others in one turn, because
# it would have to count the first ones again when their counts are replaced by later ones.
SLICED_RANGES_MAX: Final = 8
COUNTED_AT_ONCE: Final = 10_000  # keys or changes; takes about 10 ms
VISITED_AT_ONCE: Final = 4_000  # keys of an old revision; takes up to 30 ms


class BudgetExceeded(Exception):
    """Raised when a request reads more than its ResponseBudget allows."""


class ReadTooSlow(BudgetExceeded):
    """Raised when the operations of a read-only request together take too long."""


class ReadUnfinished(Exception):
    """Raised when a request has to count or visit more keys than one turn of the node's loop
    allows.

    The caller must repeat the request later, with the same `kept`. The read then continues where it
    stopped."""


Kept: TypeAlias = dict[tuple[object, ...], tuple[list[KeyValue], bytes | None]]
"""The pages of old revisions that an unfinished request has read: their records, and the key from
which to continue, or None. They stay valid, because old revisions do not change."""


class ResponseBudget:
    """The bytes and keys that one request may still read, over all its operations.

    The methods `take...` raise BudgetExceeded. Without `kept`, the request is never interrupted.

    `is_overdue` limits the work that no reply shows, such as counting keys or loading values that
    are not returned. It reads a clock, so a request in the log must never have it."""

    __slots__ = (
        "_is_overdue",
        "_ranges_counted",
        "_visits_left",
        "bytes_left",
        "kept",
        "keys_left",
    )

    def __init__(
        self,
        bytes_max: int,
        keys_max: int,
        kept: Kept | None = None,
        is_overdue: Callable[[], bool] | None = None,
    ) -> None:
        self._is_overdue = is_overdue
        self.bytes_left = bytes_max
        self.keys_left = keys_max
        self._ranges_counted = 0
        self._visits_left = VISITED_AT_ONCE
        self.kept = kept

    def reduce_to(self, other: "ResponseBudget") -> None:
        """Keeps the smaller limits of the two."""
        self.bytes_left = min(self.bytes_left, other.bytes_left)
        self.keys_left = min(self.keys_left, other.keys_left)

    def check_time(self) -> None:
        """Raises ReadTooSlow if the request may not begin more work."""
        if self._is_overdue is not None and self._is_overdue():
            raise ReadTooSlow

    def count_in_slices(self, count: Callable[[int], int], found: int) -> int:
        """Returns the count of the next range. Raises ReadUnfinished or ReadTooSlow.

        `count(at_once)` raises ReadUnfinished after so many keys, and its next call continues.
        `found` is the number of records that were already read for this range. They are read again
        after each interruption, so more keys must then be counted."""
        self._ranges_counted += 1
        if self.kept is None:
            return count(0)
        if self._ranges_counted <= SLICED_RANGES_MAX:
            return count(max(COUNTED_AT_ONCE, min(10 * found, 10 * COUNTED_AT_ONCE)))
        while True:
            try:
                return count(COUNTED_AT_ONCE)
            except ReadUnfinished:
                self.check_time()

    @property
    def must_pause(self) -> bool:
        """Whether ReadUnfinished must be raised before more keys of an old revision are visited."""
        return self.kept is not None and self._visits_left <= 0

    def take_page(self, page: OldPage) -> None:
        """Counts the records and the visited keys. If the request cannot be interrupted, the
        visited keys count like records."""
        self.take(page.records)
        self._visits_left -= page.visited
        if self.kept is None:
            self._spend(page.visited - len(page.records), 0)

    def check(self) -> None:
        """Raises BudgetExceeded if an earlier operation has exceeded the budget."""
        self._spend(0, 0)

    def take_bytes(self, data: bytes) -> None:
        self._spend(0, len(data))

    def take_one(self, record: KeyValue) -> None:
        """Counts one record.

        Most reads return one record. For these, this method takes half the time of `take`."""
        self.keys_left -= 1
        self.bytes_left -= len(record[KEY]) + len(record[VALUE]) + rules.FRAMING_BYTES
        if self.keys_left < 0 or self.bytes_left < 0:
            raise BudgetExceeded

    def take(self, records: Sequence[KeyValue]) -> None:
        held = sum([len(record[KEY]) + len(record[VALUE]) for record in records])
        self._spend(len(records), held + len(records) * rules.FRAMING_BYTES)

    def take_encoded(self, records: Sequence[bytes]) -> None:
        """Counts records in the encoding of a reply, and the fields around them."""
        self._spend(len(records), sum(map(len, records)) + rules.FRAMING_BYTES)

    def take_lists(self, result: Result) -> None:
        """Counts a result that lists leases, users, roles or the keys of a lease. Only the bytes
        are limited, because a cluster can have more leases than one request may read keys."""
        listed = sum(
            [len(field) for field in structs.astuple(result) if isinstance(field, list | tuple)]
        )
        if type(result) is TimeToLiveOk and (size := sum(map(len, result.keys))) > self.bytes_left:
            self._spend(0, size)  # raises before gigabytes of keys are encoded
        self._spend(0, len(encode_results((result,))) + listed * rules.FRAMING_BYTES)

    def _spend(self, keys: int, size_bytes: int) -> None:
        self.keys_left -= keys
        self.bytes_left -= size_bytes
        if self.keys_left < 0 or self.bytes_left < 0:
            raise BudgetExceeded
