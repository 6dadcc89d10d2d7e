"""Reports that followers send to the leader outside of the Raft protocol.

A BACKLOG report says that the node still has many committed entries to apply. After a restart, a
node with the memory engine applies its log again, which can take seconds. Its log soon matches the
leader's log, so the leader cannot see the backlog. If such a node became the leader, all reads and
writes would wait for it. A stopping node must not lead either, nor one that standstills.py finds
unfit, so they send the same report.

A SLOW_DISK report says that the node has recently had a slow sync. It can still succeed the leader,
but ranks last, whatever its priority.

A WATCHES report says that clients watch keys on this node, so the node needs each new commit index
at once. All other nodes get a new commit index together with the next entries or heartbeat. This
saves almost half of the messages between the nodes.
"""

from collections.abc import Callable, Collection

from metastore.engines.store import Store
from metastore.node.codec import HasBacklog, HasSlowDisk, HasWatches, encode_notice
from metastore.node.raft.model import NO_NODE, RaftRole
from metastore.node.raft.node import RaftCore

BACKLOG = encode_notice(HasBacklog())
SLOW_DISK = encode_notice(HasSlowDisk())
WATCHES = encode_notice(HasWatches())
# A follower reports a backlog if more committed entries than this are waiting to be applied.
# Applying this many takes up to 0.1 s.
BACKLOG_ENTRIES = 1_000


class FollowerReports:
    """`send` sends a payload to the node with an id. `has_watches` returns whether clients watch
    keys on this node."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        has_watches: Callable[[], bool],
        send: Callable[[int, bytes], object],
        election_timeout_ticks: int,
    ) -> None:
        self._core = core
        self._store = store
        self._has_watches = has_watches
        self._send = send
        self._timeout_ticks = election_timeout_ticks
        self._tick = 0
        # By kind of report: the tick of the last report of each node.
        self._reported: dict[bytes, dict[int, int]] = {BACKLOG: {}, SLOW_DISK: {}, WATCHES: {}}
        core.set_commit_listeners(frozenset())

    def on_tick(self, *, is_unfit: bool = False, has_slow_disk: bool = False) -> None:
        self._tick += 1
        core = self._core
        is_behind = core.commit_index - self._store.last_applied > BACKLOG_ENTRIES
        if core.role is RaftRole.LEADER:
            self._set_listeners()
        elif core.leader_id:
            if is_behind or is_unfit:
                self._send(core.leader_id, BACKLOG)
            if has_slow_disk:
                self._send(core.leader_id, SLOW_DISK)
        self.report_watches()

    def report_watches(self) -> None:
        """Reports the watches of this node, if it has any. A new leader must get this at once."""
        if self._has_watches():
            self.on_watch()

    def on_watch(self) -> None:
        """Reports that clients watch keys on this node. Must also be called for the first watch,
        which would otherwise get its first events late."""
        if self._core.leader_id not in (NO_NODE, self._core.id):
            self._send(self._core.leader_id, WATCHES)

    def on_report(self, sender: int, kind: bytes) -> None:
        """Records a report. `kind` is BACKLOG, SLOW_DISK or WATCHES."""
        self._reported[kind][sender] = self._tick
        if kind == WATCHES:
            self._set_listeners()

    def _set_listeners(self) -> None:
        """Sets which nodes the leader informs of each new commit index at once.

        Quarantined nodes are included. When a quarantine is lifted, the node must know this before
        it can become leader."""
        quarantined_ids = [node_id for node_id, _ in self._store.quarantined]
        self._core.set_commit_listeners(self._recent(WATCHES).union(quarantined_ids))

    def nodes_with_backlog(self) -> Collection[int]:
        """Returns the nodes that have reported a backlog within the last election timeout."""
        return self._recent(BACKLOG)

    def nodes_with_slow_disk(self) -> Collection[int]:
        """Returns the nodes that have reported a slow disk within the last election timeout."""
        return self._recent(SLOW_DISK)

    def _recent(self, kind: bytes) -> frozenset[int]:
        oldest = self._tick - self._timeout_ticks
        reported = self._reported[kind]
        return frozenset([node_id for node_id, tick in reported.items() if tick > oldest])
