"""Queues the reads that cannot be served at once, and limits their total size and their age.

A read waits at the read barrier if it is linearizable, and is then ready until the loop has time
for it. If it does not finish in its first turn, it becomes a long read.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from msgspec import Struct

from metastore.engines.records import Sliced
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.node.replies import DecodedRequest

# Long reads take turns, so that none starves the others. Each one can hold a large reply.
LONG_READS_MAX: Final = 4
READ_TIMEOUT_TICKS = 50  # a read is refused if it is still waiting after this many ticks
# The node does not learn that a client has given up. So a running read of this age, twice the
# default timeout of a client, gives way to a read that waits for its place.
RUNNING_TICKS_MAX = 100
# Even the oldest read ends at this age. The work that writes add during its pauses has no budget.
OLDEST_TICKS_MAX = 600
READS_BYTES_MAX = 64 << 20  # maximum total size of waiting reads; they pile up if quorum is lost


class ReadBatch(Struct, frozen=True):
    """The reads that share a ticket of the read barrier."""

    ticket: Ticket
    arrival_tick: int
    requests: list[DecodedRequest]


class LongRead(NamedTuple):
    """A read that has paused. `slices` returns whether it has replied; see ReadRequests._read."""

    arrival_tick: int
    request: DecodedRequest
    slices: Sliced[bool]


class LongReads:
    """The reads that need several turns. Other reads do not wait for them.

    At most LONG_READS_MAX are `running`, and keep their partial results. The others are `waiting`
    for a slot, and then start from the beginning."""

    def __init__(self) -> None:
        self.running: deque[LongRead] = deque()
        self.waiting: deque[tuple[int, DecodedRequest]] = deque()  # (tick of arrival, request)
        self.waiting_bytes = 0

    def __len__(self) -> int:
        return len(self.waiting) + len(self.running)

    def add_paused(self, read: LongRead) -> None:
        """Adds a read that has paused. Without a free slot, it loses its partial result."""
        if len(self.running) < LONG_READS_MAX:
            self.running.append(read)
        else:
            self.add_waiting(read.request, read.arrival_tick)

    def add_waiting(self, request: DecodedRequest, tick: int) -> None:
        self.waiting.append((tick, request))
        self.waiting_bytes += len(request.data)

    def _take_waiting(self) -> tuple[int, DecodedRequest]:
        tick, request = self.waiting.popleft()
        self.waiting_bytes -= len(request.data)
        return tick, request

    def take_next(self, start: Callable[[DecodedRequest], Sliced[bool]]) -> LongRead:
        """Starts a waiting read if a slot is free, and removes the read whose turn it is. There
        must be a long read."""
        if self.waiting and len(self.running) < LONG_READS_MAX:
            tick, request = self._take_waiting()
            self.running.append(LongRead(tick, request, start(request)))
        return self.running.popleft()

    def take_running(self) -> list[DecodedRequest]:
        requests = [read.request for read in self.running]
        self.running.clear()
        return requests

    def take_expired(self, tick: float) -> list[DecodedRequest]:
        """Removes and returns the waiting reads that have reached READ_TIMEOUT_TICKS."""
        expired = []
        while self.waiting and tick - self.waiting[0][0] >= READ_TIMEOUT_TICKS:
            expired.append(self._take_waiting()[1])
        return expired

    def evict(self, tick: float) -> list[DecodedRequest]:
        """Removes and returns the running reads that are too old."""
        evicted = []
        # The oldest read does not give way. Otherwise, clients that retry could displace each other
        # forever, and none of their reads would end.
        for rank, read in enumerate(sorted(self.running, key=lambda read: read.arrival_tick)):
            gives_way = rank > 0 and len(self) > LONG_READS_MAX
            if tick - read.arrival_tick >= (RUNNING_TICKS_MAX if gives_way else OLDEST_TICKS_MAX):
                self.running.remove(read)
                evicted.append(read.request)
        return evicted


class PendingReads:
    """The reads of one node that wait at the read barrier, or until the loop has time for them."""

    def __init__(self, barrier: ReadBarrier) -> None:
        self._barrier = barrier
        self._batches: deque[ReadBatch] = deque()
        self._ready: deque[tuple[int, DecodedRequest]] = deque()  # (tick of arrival, request)
        self._size_bytes = 0  # the total size of the reads in these two queues
        self.long = LongReads()

    def __len__(self) -> int:
        at_barrier = sum(len(batch.requests) for batch in self._batches)
        return at_barrier + len(self._ready) + len(self.long)

    def has_capacity(self, request: DecodedRequest) -> bool:
        """Returns whether the request may wait. If not, the caller must refuse the request."""
        return self._size_bytes + self.long.waiting_bytes + len(request.data) <= READS_BYTES_MAX

    def add(self, request: DecodedRequest, tick: int) -> None:
        """Adds a read that must pass the barrier."""
        ticket = self._barrier.enter()
        if not self._batches or self._batches[-1].ticket is not ticket:
            self._batches.append(ReadBatch(ticket, tick, []))
        self._batches[-1].requests.append(request)
        self._size_bytes += len(request.data)

    def add_ready(self, request: DecodedRequest, tick: int) -> None:
        """Adds a read that needs no confirmation, but must wait until the loop has time to serve
        it."""
        self._ready.append((tick, request))
        self._size_bytes += len(request.data)

    @property
    def is_empty(self) -> bool:
        return not (self._batches or self._ready or self.long.waiting or self.long.running)

    @property
    def has_long(self) -> bool:
        return bool(self.long.waiting or self.long.running)

    @property
    def has_ready(self) -> bool:
        return bool(self._ready)

    def take_ready(self) -> Iterator[tuple[int, DecodedRequest]]:
        """Removes and yields the reads that can be served now, in order of arrival, each with the
        tick of its arrival.

        If the caller stops early, the remaining reads are yielded by the next call."""
        while self._batches and self._barrier.has_passed(self._batches[0].ticket):
            batch = self._batches.popleft()
            self._ready.extend([(batch.arrival_tick, request) for request in batch.requests])
        while self._ready:
            tick, request = self._ready.popleft()
            self._size_bytes -= len(request.data)
            yield tick, request

    def take_expired(self, tick: float) -> list[DecodedRequest]:
        """Removes and returns the reads that have waited for READ_TIMEOUT_TICKS.

        Either no quorum confirmed the read, or this node never applied the read index, or the loop
        had no time for the read. The second case occurs if this node loses its connections after
        the confirmation. Also removes running reads that are too old."""
        ready: list[DecodedRequest] = []
        while self._ready and tick - self._ready[0][0] >= READ_TIMEOUT_TICKS:
            ready.append(self._ready.popleft()[1])
        at_barrier: list[DecodedRequest] = []
        while self._batches and tick - self._batches[0].arrival_tick >= READ_TIMEOUT_TICKS:
            at_barrier += self._batches.popleft().requests
        for request in ready + at_barrier:
            self._size_bytes -= len(request.data)
        # This precedes the eviction, so that no running read gives way to an expired one.
        without_slot = self.long.take_expired(tick)
        return ready + without_slot + at_barrier + self.long.evict(tick)
