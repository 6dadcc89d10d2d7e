"""Decides whether the end of the connection to the leader means that the leader is down.

When a process ends, the kernel closes its connections at once. But a firewall or a proxy can also
close one, so the core only holds a pre-vote, which the other followers ignore while they hear the
leader (node/raft/succession.py, decision 0027).
"""

from collections.abc import Callable, Collection

from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.voting_rules import FormerLease

# The last messages of the leader use another connection, and can arrive after the end of this one.
LAST_MESSAGES_S = 0.05
FLAPPING_TIMEOUTS = 10  # election timeouts after an end, in which another end proves nothing


class Failover:
    """The loop reports closed connections and restarted peers. `clock` returns seconds."""

    def __init__(
        self, core: RaftCore, former_lease: FormerLease, clock: Callable[[], float]
    ) -> None:
        self._core = core
        self._former_lease = former_lease
        self._clock = clock
        self._flapping_until: dict[int, int] = {}  # a tick, by the id of a leader
        self.lost_id = NO_NODE  # the leader that this node gave up last
        self._lost_s = 0.0

    def on_closed(self, peers: Collection[int]) -> None:
        """Gives up the leader if it is among the `peers` whose connection has ended."""
        raft = self._core.raft
        leader_id = raft.leader_id
        if leader_id not in peers:
            return
        is_flapping = raft.ticks < self._flapping_until.get(leader_id, 0)
        flapping_ticks = FLAPPING_TIMEOUTS * raft.config.election_timeout_ticks
        self._flapping_until[leader_id] = raft.ticks + flapping_ticks
        if is_flapping or self._former_lease.is_running:
            return
        if self._core.lose_leader():
            self.lost_id, self._lost_s = leader_id, self._clock()

    def on_restarted(self, peer: int) -> None:
        """Records that the connection to this peer had ended for a good reason."""
        self._flapping_until.pop(peer, None)

    def ignores_lost_leader(self) -> bool:
        """Returns whether a message of `lost_id` is probably one of its last. Such a message would
        make this node follow a dead leader for another election timeout."""
        if self._clock() - self._lost_s >= LAST_MESSAGES_S:
            self.lost_id = NO_NODE
        return self.lost_id != NO_NODE
