"""Detects that this node no longer gets the changes of its cluster, so that its watches can move.

The usual cause is a missing leader. But heartbeats prove too little: the leader may not receive the
replies, or the disk of this node may hang. So a node with watches requests a read index once per
election timeout, as a linearizable read does, and must apply it in time.
"""

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.node.services.watch_service import WatchService

NO_LEADER = "this node has no leader; is a majority of the nodes running and connected?"
BEHIND = "this node does not keep up with its leader; check its network and its disk"
# Election timeouts for which an applied read index is valid. The node makes the next request after
# the first one, so a normal election fits into the rest.
VALID_TIMEOUTS = 3


class Staleness:
    """The loop calls `on_tick` once per tick, and `confirm` for each read index."""

    def __init__(
        self, core: RaftCore, store: Store, watches: WatchService, context_prefix: bytes
    ) -> None:
        """`context_prefix` is unique to this start of this node, and to this user of read
        indexes."""
        self._core = core
        self._store = store
        self._watches = watches
        self._is_stale = False
        self._context_prefix = context_prefix
        self._timeout_ticks = core.raft.config.election_timeout_ticks
        self._valid_ticks = VALID_TIMEOUTS * self._timeout_ticks
        self._tick = self._asked_at = 0
        self._stale_at = self._valid_ticks  # a tick
        # The read indexes that are not applied yet, by the tick of their request.
        self._unapplied: dict[int, int] = {}

    def on_tick(self) -> None:
        hears_leader = self._core.hears_leader
        if hears_leader and self._store.is_busy:
            return  # all other nodes carry out the same delete
        self._tick += 1
        if self._unapplied:
            self._take_applied()
        if not hears_leader:
            self._stale_at = min(self._stale_at, self._tick + self._timeout_ticks)
        elif not (self._watches.table.count or self._is_stale):
            self._stale_at = self._tick + self._valid_ticks  # an idle node needs no proof
        elif self._stale_at - self._tick <= self._valid_ticks - self._timeout_ticks:
            self._ask()
        was_stale, self._is_stale = self._is_stale, self._tick >= self._stale_at
        if self._is_stale:
            self._watches.set_stale(BEHIND if hears_leader else NO_LEADER)
        elif was_stale:
            self._watches.set_stale("")

    def _ask(self) -> None:
        """Requests a read index, at most once per heartbeat."""
        if self._tick - self._asked_at >= self._core.raft.config.heartbeat_ticks:
            self._asked_at = self._tick
            self._core.read_index(self._context_prefix + b"%d" % self._tick)

    def confirm(self, context: bytes, read_index: int) -> None:
        """Handles a read index that is not for the reads of clients."""
        if context.startswith(self._context_prefix):
            self._unapplied[int(context.removeprefix(self._context_prefix))] = read_index
            self._take_applied()

    def _take_applied(self) -> None:
        for asked_at, read_index in list(self._unapplied.items()):
            valid_until = asked_at + self._valid_ticks
            if read_index <= self._store.last_applied:
                self._stale_at = max(self._stale_at, valid_until)
            if valid_until <= max(self._stale_at, self._tick):
                del self._unapplied[asked_at]
