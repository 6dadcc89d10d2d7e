"""Detects that this node no longer receives its cluster's changes, so that watches can move.

The usual cause is a missing leader. Heartbeats alone are not sufficient evidence, because the
leader may not be receiving the replies, or this node's disk may hang. A node with watches therefore
enters the read barrier once per election timeout, like a linearizable read, and must pass it in
time.
"""

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.node.services.watch_service import WatchService

NO_LEADER = "this node has no leader; is a majority of the nodes running and connected?"
BEHIND = "this node is not keeping up with its leader; check its network and its disk"
ALONE = "this node is still loading its data, or its disk is hanging"
# Election timeouts for which a ticket that has passed is valid. The node takes the next ticket
# after the first one, so a normal election fits into the rest.
VALID_TIMEOUTS = 3


class Staleness:
    """Detects a stale node. The loop calls `on_tick` once per tick."""

    def __init__(
        self, core: RaftCore, store: Store, barrier: ReadBarrier, watches: WatchService
    ) -> None:
        self._core = core
        self._store = store
        self._barrier = barrier
        self._watches = watches
        self._is_stale = False
        self._timeout_ticks = core.config.election_timeout_ticks
        self._valid_ticks = VALID_TIMEOUTS * self._timeout_ticks
        self._tick = self._entered_at = 0
        self._stale_at = self._valid_ticks  # the tick from which this node counts as stale
        # Read barrier tickets, keyed by the tick at which each ticket was taken.
        self._tickets: dict[int, Ticket] = {}

    def on_tick(self) -> None:
        hears_leader = self._core.hears_leader
        if hears_leader and self._store.is_applying:
            return  # a large delete delays all nodes alike, so this one is not falling behind
        self._tick += 1
        self._check_tickets()
        if not hears_leader:
            self._stale_at = min(self._stale_at, self._tick + self._timeout_ticks)
        elif not (self._watches.table.count or self._is_stale):
            # Staleness only affects watches, and there are none.
            self._stale_at = self._tick + self._valid_ticks
        elif self._stale_at - self._tick <= self._valid_ticks - self._timeout_ticks:
            self._enter_barrier()
        was_stale, self._is_stale = self._is_stale, self._tick >= self._stale_at
        if self._is_stale:
            reason = BEHIND if hears_leader else NO_LEADER
            self._watches.set_stale(ALONE if self._core.is_sole_voter else reason)
        elif was_stale:
            self._watches.set_stale("")

    def _enter_barrier(self) -> None:
        """Takes a ticket, at most once per heartbeat."""
        if self._tick - self._entered_at >= self._core.config.heartbeat_ticks:
            self._entered_at = self._tick
            self._tickets[self._tick] = self._barrier.enter()

    def _check_tickets(self) -> None:
        for entered_at, ticket in list(self._tickets.items()):
            valid_until = entered_at + self._valid_ticks
            if self._barrier.has_passed(ticket):
                self._stale_at = max(self._stale_at, valid_until)
            if valid_until <= max(self._stale_at, self._tick):
                del self._tickets[entered_at]
