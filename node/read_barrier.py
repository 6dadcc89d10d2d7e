"""Determines when this node has applied everything that was committed at a given moment (§6.4).

Linearizable reads wait at this barrier, as do the checks that a node is ready, that its watches are
current, and that its permissions are up to date. All of them share read index requests.
"""

from collections import deque

from msgspec import Struct

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.node.ticks import Ticks

RETRY_TICKS = 5  # ticks to wait before resending an unanswered read index request
# Without a quorum, each repetition can leave one ticket open. A ticket that is dropped never
# passes, but its holders have reached their own time limits long before.
OPEN_TICKETS_MAX = 256


class Ticket(Struct):
    """A ticket shared by all callers that entered the barrier between two read index requests."""

    first_request: int  # only read index requests with this number or higher can serve the ticket
    read_index: int | None = None


class ReadBarrier:
    """A caller takes a ticket with `enter`, and checks it with `has_passed`. Without a quorum, the
    ticket does not pass, so each caller needs a time limit.

    A read index counts only for tickets that were taken before it was requested. While a request is
    in progress, newer tickets wait for the next one.

    The loop calls `flush` in each turn, and `confirm` for each read index of the core."""

    def __init__(self, core: RaftCore, store: Store, ticks: Ticks, context_prefix: bytes) -> None:
        """`context_prefix` must be unique to this start of this node. A former leader can forward
        the request of another node to the new leader. The reply then goes to the former leader,
        which must not use it for its own tickets."""
        self._core = core
        self._store = store
        self._ticks = ticks
        self._context_prefix = context_prefix
        # Tickets that have no read index yet.
        self._open: deque[Ticket] = deque(maxlen=OPEN_TICKETS_MAX)
        self._request_count = 0
        self._retry_tick = 0

    def enter(self) -> Ticket:
        """Returns a ticket that passes when this node has applied all that is committed now."""
        if not self._open or self._was_requested(self._open[-1]):
            self._open.append(Ticket(first_request=self._request_count + 1))
        return self._open[-1]

    def has_passed(self, ticket: Ticket) -> bool:
        return ticket.read_index is not None and ticket.read_index <= self._store.last_applied

    def flush(self) -> bool:
        """Requests a read index if a ticket needs one now. Returns whether it made a request."""
        if not self._open:
            return False
        if self._was_requested(self._open[0]) and self._ticks.count < self._retry_tick:
            return False
        self._request_count += 1
        self._retry_tick = self._ticks.count + RETRY_TICKS
        self._core.read_index(self._context_prefix + self._request_count.to_bytes(8, "big"))
        return True

    def on_new_leader(self) -> None:
        """Makes the next `flush` repeat a request that the core has dropped without a leader."""
        self._retry_tick = 0

    def confirm(self, context: bytes, read_index: int) -> None:
        """Handles the reply to a request. The reply still counts after a repetition, because each
        reply may take longer than RETRY_TICKS."""
        if not context.startswith(self._context_prefix):
            return
        request = int.from_bytes(context.removeprefix(self._context_prefix), "big")
        if request > self._request_count:
            return  # this node has made no such request
        while self._open and self._open[0].first_request <= request:
            self._open.popleft().read_index = read_index

    def _was_requested(self, ticket: Ticket) -> bool:
        return ticket.first_request <= self._request_count
