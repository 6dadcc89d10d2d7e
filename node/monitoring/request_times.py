"""Measures how long the requests of clients take, from their arrival to their reply.

The loop takes requests and applies entries in groups. So all requests of a turn have the same time
of arrival, and all writes of a log entry have the same time of reply. write_requests.py counts the
writes by `(arrival, operation)`, and this module measures each group once.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import TypeAlias

from metastore.metrics.histogram import COUNT_BOUNDS, DURATION_BOUNDS_S, Histogram
from metastore.node.requests.pending_proposals import Request, single_operation
from metastore.transport.protocol.schema import Op

Groups: TypeAlias = dict[tuple[float, int], int]
"""(time of arrival in seconds, code of the operation) -> number of requests"""

ONE = 0x91  # the first byte of a msgpack array with one element
SEVERAL = 0  # in place of the code of an operation, for requests with more than one
OTHER = "other"
_KINDS = {
    Op.PUT: "put",
    Op.DELETE_RANGE: "delete",
    Op.RANGE: "range",
    Op.FILTERED_RANGE: "range",
    Op.TXN: "txn",
    Op.EXTENDED_PUT: "put",
    Op.ADD: "put",
    Op.CLAIM: "txn",
    Op.LEASE_GRANT: "lease",
    Op.SHARED_LEASE_GRANT: "lease",
    Op.LEASE_REVOKE: "lease",
    Op.LEASE_KEEP_ALIVE: "lease",
    Op.LEASE_TIME_TO_LIVE: "lease",
    Op.LEASES: "lease",
}
KIND_OF = {SEVERAL: "batch", **{int(code): kind for code, kind in _KINDS.items()}}
# These operations name the session or the user of a request, and do not count as operations here.
HEADERS = frozenset({int(Op.SESSION), int(Op.AS), int(Op.AS_TOKEN)})


class RequestTimes:
    """`arrival_s` is the time at which the requests of this turn have arrived. The loop sets it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.arrival_s = 0.0
        self.by_kind = {kind: Histogram() for kind in (*KIND_OF.values(), OTHER)}
        self._by_code = {code: self.by_kind[kind] for code, kind in KIND_OF.items()}
        self._other = self.by_kind[OTHER]
        self.writes_per_entry = Histogram(COUNT_BOUNDS)

    # These functions change the histograms themselves, see the docstring of Histogram.

    def add_writes(self, groups: Groups) -> None:
        """Records that the writes of one log entry get their replies now."""
        now = self.clock()
        entry_count = 0
        for (arrival_s, code), count in groups.items():
            histogram, took_s = self._by_code.get(code, self._other), now - arrival_s
            histogram.counts[bisect_left(DURATION_BOUNDS_S, took_s)] += count
            histogram.total += took_s * count
            entry_count += count
        self.writes_per_entry.counts[bisect_left(COUNT_BOUNDS, entry_count)] += 1
        self.writes_per_entry.total += entry_count

    def add_reads(self, requests: Iterable[Request]) -> None:
        """Records that these reads get their replies now."""
        now = self.clock()
        for request in requests:
            data = request.data
            # The usual request is an array with one operation, whose code is the third byte.
            code = data[2] if data[0] == ONE else single_operation(data)
            histogram, took_s = self._by_code.get(code, self._other), now - request.arrival_s
            histogram.counts[bisect_left(DURATION_BOUNDS_S, took_s)] += 1
            histogram.total += took_s
