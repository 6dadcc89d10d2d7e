"""Counts the work of a request, so that it neither exhausts a node's memory nor blocks its loop.

Work is measured in bytes: reading a record costs its size, and everything else is priced as the
number of bytes that RocksDB reads in the same time. reading/metered.py charges each access to the
records. The meter answers two independent questions:

* **May the request continue?** Its *budget* limits the work, and the keys and bytes that it holds
  in memory for its reply. In the log, the answer is part of the replicated state, so the prices are
  in rules.py, and nothing that differs between replicas may be charged with `charge_budget` or
  `reserve_*`.
* **Should it pause?** All work also counts against the current *slice*. Long operations are
  generators (records.Sliced) that run `if meter.should_pause(): yield`. A pause changes no result,
  so `charge_slice` can count anything.
"""

import math
from collections.abc import Sequence

from msgspec import structs

from metastore.engines.records import KeyValue, total_bytes
from metastore.transport.protocol import rules
from metastore.transport.protocol.results import Result
from metastore.transport.protocol.schema import encode_results

DELETED_AT_ONCE = 500  # keys deleted between pauses: about 2 ms in memory, 10 ms with RocksDB
DELETE_PACE = 32 << 10  # the cost of deleting one key, used only to decide when to pause
LOOKUP_PACE = 4 << 10
# The fixed cost of one operation. It is low enough that the largest batch of plain puts runs
# without a pause.
OPERATION_PACE = 3 << 10
# The work that a seek counts towards the next pause. It is high because RocksDB loads the next
# value even for an empty range.
SEARCH_PACE = 192 << 10


class BudgetExceeded(Exception):
    """Raised when a request needs more than its budget. The operation has changed nothing."""


class Meter:
    """The rest of a request's budget, and of the current slice. A slice is as long as the deletion
    of `slice_keys` keys. Operations and requests share it, so that many small ones are interrupted
    like a large one."""

    __slots__ = ("_bytes_left", "_keys_left", "slice_keys", "slice_left", "work_left")

    def __init__(
        self,
        bytes_max: float = math.inf,
        keys_max: float = math.inf,
        work_max: float = math.inf,
        slice_keys: int = DELETED_AT_ONCE,
    ) -> None:
        self._bytes_left, self._keys_left, self.work_left = bytes_max, keys_max, work_max
        self.slice_keys, self.slice_left = slice_keys, slice_keys * DELETE_PACE

    # The budget

    def begin_request(self) -> None:
        """Resets the budget for the next request in the log."""
        self._bytes_left, self._keys_left = rules.READ_BYTES_MAX, rules.READ_KEYS_MAX
        self.work_left = rules.WORK_MAX

    @property
    def is_exhausted(self) -> bool:
        return self.work_left < 0 or self._bytes_left < 0 or self._keys_left < 0

    def check(self) -> None:
        """Raises BudgetExceeded if the budget is exhausted. Like the methods that reserve memory,
        it may be called only before the first change of an operation."""
        if self.work_left < 0 or self._bytes_left < 0 or self._keys_left < 0:
            raise BudgetExceeded

    def charge_budget(self, work: int) -> None:
        """Counts work against the budget and the slice. Never raises."""
        self.work_left -= work
        self.slice_left -= work

    def charge_lookup(self, size_bytes: int) -> None:
        """Counts the read of one key. The size of a request limits the number of lookups."""
        self.work_left -= size_bytes
        self.slice_left -= size_bytes + LOOKUP_PACE

    def reserve_bytes(self, size_bytes: int, keys: int = 0) -> None:
        """Counts data that stays in memory until the reply is sent. Raises BudgetExceeded."""
        self._bytes_left -= size_bytes
        self._keys_left -= keys
        if self._bytes_left < 0 or self._keys_left < 0:
            raise BudgetExceeded

    def reserve_records(self, records: Sequence[KeyValue]) -> None:
        framing = rules.FRAMING_BYTES - rules.RECORD_OVERHEAD_BYTES
        self.reserve_bytes(total_bytes(records) + len(records) * framing, len(records))

    def reserve_list(self, result: Result) -> None:
        """Counts a result that lists leases, users, roles or the keys of a lease. Only the bytes
        are limited, because a cluster can have more leases than one request may read keys."""
        lists = [field for field in structs.astuple(result) if isinstance(field, list | tuple)]
        size = len(encode_results((result,))) + sum(map(len, lists)) * rules.FRAMING_BYTES
        self.reserve_bytes(size)
        self.charge_slice(size)

    def check_fits(self, size_bytes: int) -> None:
        """Exhausts the budget and raises BudgetExceeded if the bytes could not be reserved."""
        if size_bytes > self._bytes_left:
            self.reserve_bytes(size_bytes)

    def try_reserve(self, size_bytes: int) -> bool:
        """Counts the bytes only if they fit, and returns whether they did."""
        fits = size_bytes <= self._bytes_left
        if fits:
            self._bytes_left -= size_bytes
        return fits

    # The slice

    def begin_slice(self, slice_keys: int) -> None:
        self.slice_keys, self.slice_left = slice_keys, slice_keys * DELETE_PACE

    def charge_slice(self, work: int) -> None:
        """Counts work against the slice only."""
        self.slice_left -= work

    def should_pause(self, work: int = 0) -> bool:
        """Charges `work` to the slice. If the slice is over, begins the next and returns True."""
        self.slice_left -= work
        if self.slice_left > 0:
            return False
        self.slice_left = self.slice_keys * DELETE_PACE
        return True
