"""Stores the linearizable reads that wait for a read index (§6.4).

One read index serves all reads that arrived before the node requested it. At most one request for a
read index is in progress. Reads that arrive meanwhile wait for the next request, because a
confirmation that started before a read arrived must not serve the read.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import field
from typing import NamedTuple

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.reading.response_budget import Kept
from metastore.node.requests.pending_proposals import Request

READ_RETRY_TICKS = 5  # then repeat the request, because a message may have been lost
READ_TIMEOUT_TICKS = 50  # then refuse the read, because no quorum replied
READS_BYTES_MAX = 64 << 20  # of all waiting reads, which can wait long without a quorum


@quick_dataclass(slots=True)
class ReadBatch:
    contexts: list[bytes]  # of all requests to the core for this batch
    requests: list[Request]
    asked_tick: int
    born_tick: int
    read_index: int | None = None


class LongRead(NamedTuple):
    """A read that takes several turns. `kept` is what the engine has read so far."""

    born_tick: int
    request: Request
    kept: Kept


@quick_dataclass(slots=True)
class PendingReads:
    """The waiting reads of one node.

    The loop calls `to_ask` after every turn, and `confirm` for each ReadState of a Ready. `asker`
    is the prefix of every context and is unique to this start of this node. A former leader can
    forward the request of another node to the new leader. The reply then goes to the former leader,
    which must not use the reply for its own reads."""

    asker: bytes
    _waiting: list[tuple[int, Request]] = field(default_factory=list)  # (tick of arrival, read)
    _batch: ReadBatch | None = None  # the node has requested its read index
    _confirmed: list[ReadBatch] = field(default_factory=list)
    _ready: deque[tuple[int, Request]] = field(default_factory=deque)  # can be served now
    # Reads that take several turns. Only the first one is continued, by one slice per turn.
    _long: deque[LongRead] = field(default_factory=deque)
    _sequence: int = 0
    size_bytes: int = 0  # of all waiting reads

    def __len__(self) -> int:
        requested = len(self._batch.requests) if self._batch else 0
        confirmed = sum(len(batch.requests) for batch in self._confirmed)
        return len(self._waiting) + requested + confirmed + len(self._ready) + len(self._long)

    def has_room(self, request: Request) -> bool:
        """Returns whether the request may wait. If not, the caller must refuse the request."""
        return self.size_bytes + len(request.data) <= READS_BYTES_MAX

    def add(self, request: Request, tick: int) -> None:
        self._waiting.append((tick, request))
        self.size_bytes += len(request.data)

    def add_ready(self, request: Request, tick: int) -> None:
        """Adds a read that needs no confirmation, but must wait until the loop has time to serve
        it."""
        self._ready.append((tick, request))
        self.size_bytes += len(request.data)

    def add_long(self, request: Request, tick: int) -> None:
        """Adds a read that takes several turns. Other reads do not wait for this one."""
        self._long.append(LongRead(tick, request, {}))
        self.size_bytes += len(request.data)

    @property
    def long_or_none(self) -> LongRead | None:
        """The read that must be continued with the next slice, if there is one."""
        return self._long[0] if self._long else None

    def end_long(self) -> None:
        """Removes the read that `long_or_none` returns, because it was answered."""
        self.size_bytes -= len(self._long.popleft().request.data)

    @property
    def has_ready(self) -> bool:
        return bool(self._ready)

    def _release(self, requests: list[Request]) -> list[Request]:
        """Returns the removed reads, after subtracting their size."""
        for request in requests:
            self.size_bytes -= len(request.data)
        return requests

    @property
    def must_ask(self) -> bool:
        """Returns whether reads wait for a request that can be made now."""
        return self._batch is None and bool(self._waiting)

    def to_ask(self, tick: int) -> bytes | None:
        """Returns the context for a new request to the core, or None if no request is needed now.

        A repeated request covers no additional reads. So a reply to any of the requests confirms
        the whole batch, even if each reply takes longer than the time between two requests."""
        if self._batch is not None:
            if tick - self._batch.asked_tick < READ_RETRY_TICKS:
                return None
            self._batch.asked_tick = tick
            self._batch.contexts.append(self._next_context())
            return self._batch.contexts[-1]
        if not self._waiting:
            return None
        batch = ReadBatch(
            [self._next_context()],
            [request for _, request in self._waiting],
            tick,
            self._waiting[0][0],
        )
        self._waiting = []
        self._batch = batch
        return batch.contexts[0]

    def hurry(self) -> None:
        """Makes the next `to_ask` repeat a request that the core has dropped without a leader."""
        if self._batch is not None:
            self._batch.asked_tick -= READ_RETRY_TICKS

    def _next_context(self) -> bytes:
        self._sequence += 1
        return self.asker + self._sequence.to_bytes(8, "big")

    def confirm(self, context: bytes, read_index: int) -> bool:
        """Returns whether reads have waited for this read index."""
        batch = self._batch
        if batch is not None and context in batch.contexts:
            batch.read_index = read_index
            self._confirmed.append(batch)
            self._batch = None
            return True
        return False

    def take_ready(self, last_applied: int) -> Iterator[tuple[int, Request]]:
        """Removes and yields the reads whose read index this node has applied, in order of arrival,
        each with the tick of its arrival.

        If the caller stops early, the remaining reads are yielded by the next call."""
        while self._confirmed and (self._confirmed[0].read_index or 0) <= last_applied:
            batch = self._confirmed.pop(0)
            self._ready.extend([(batch.born_tick, request) for request in batch.requests])
        while self._ready:
            tick, request = self._ready.popleft()
            self.size_bytes -= len(request.data)
            yield tick, request

    def take_expired(self, tick: int) -> list[Request]:
        """Removes and returns the reads that have waited for READ_TIMEOUT_TICKS.

        Either no quorum confirmed the read, or this node never applied the read index, or the loop
        had no time for the read. The second case occurs if this node loses its connections after
        the confirmation."""
        expired: list[Request] = []
        while self._ready and tick - self._ready[0][0] >= READ_TIMEOUT_TICKS:
            expired.append(self._ready.popleft()[1])
        while self._long and tick - self._long[0].born_tick >= READ_TIMEOUT_TICKS:
            expired.append(self._long.popleft().request)
        while self._confirmed and tick - self._confirmed[0].born_tick >= READ_TIMEOUT_TICKS:
            expired += self._confirmed.pop(0).requests
        if self._batch is not None and tick - self._batch.born_tick >= READ_TIMEOUT_TICKS:
            expired += self._batch.requests
            self._batch = None
        while self._waiting and tick - self._waiting[0][0] >= READ_TIMEOUT_TICKS:
            expired.append(self._waiting.pop(0)[1])
        return self._release(expired)

    def take_all(self) -> list[Request]:
        reads = [request for _, request in self._ready]
        reads += [read.request for read in self._long]
        reads += [request for batch in self._confirmed for request in batch.requests]
        self._ready.clear()
        self._long.clear()
        reads += self._batch.requests if self._batch else []
        reads += [request for _, request in self._waiting]
        self._waiting, self._batch, self._confirmed = [], None, []
        return self._release(reads)
