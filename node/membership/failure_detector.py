"""Tracks which members are participating in the cluster, as far as this node can tell.

A node that receives nothing may still be able to send. It then keeps requesting votes but stores no
entries, so a leader does not count vote requests as a sign that a member is working.
"""

from metastore.node.member_record import Membership
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore

# An empty node may replace a member that has been silent for this many election timeouts.
GONE_TIMEOUTS = 3


class FailureDetector:
    """Records which members send messages to this node, and how long the others have been silent.

    The caller calls `heard` for every message of a peer, and `on_tick` once per tick."""

    def __init__(self, core: RaftCore, election_timeout_ticks: int) -> None:
        self._core = core
        self._timeout_ticks = election_timeout_ticks
        self._tick = 0
        self._last_message_ticks: dict[int, int] = {}  # node ID -> tick of its last message
        # Like `_last_message_ticks`, but ignores vote requests that arrive while this node leads.
        self._last_work_ticks: dict[int, int] = {}
        # Since when this node expects messages: tick and data directory, by node id.
        self._expected_since: dict[int, tuple[int, int]] = {}

    def heard(self, node_id: int, *, is_campaign: bool = False) -> None:
        self._last_message_ticks[node_id] = self._tick
        if not is_campaign or self._core.role is not RaftRole.LEADER:
            self._last_work_ticks[node_id] = self._tick

    def on_tick(self, membership: Membership) -> None:
        self._tick += 1
        expected = {}
        for node_id in self._expected_senders(membership):
            member = membership.get(node_id)
            directory_id = member.directory_id if member is not None else 0
            since, known_id = self._expected_since.get(node_id, (self._tick, directory_id))
            # The count begins again when a replaced node registers with its new directory.
            expected[node_id] = (since if known_id == directory_id else self._tick, directory_id)
        self._expected_since = expected

    def alive(self) -> set[int]:
        """Returns this node and all nodes that have taken part within an election timeout."""
        since = self._tick - self._timeout_ticks
        recent = {node_id for node_id, tick in self._last_work_ticks.items() if tick >= since}
        return recent | {self._core.id}

    def ticks_since(self, node_id: int) -> int | None:
        """Returns the ticks since the last message of a peer, or None after an election timeout."""
        tick = self._last_message_ticks.get(node_id)
        return (
            None if tick is None or self._tick - tick > self._timeout_ticks else self._tick - tick
        )

    def unheard_ticks(self, node_id: int) -> int:
        """Returns the ticks since a peer last took part, or since the start."""
        return self._tick - self._last_work_ticks.get(node_id, 0)

    def silence(self) -> dict[int, int]:
        """Returns the ticks since the last message, for each member from which this node expects
        messages. The count starts when this node begins to expect messages. So the real silence may
        be longer."""
        return self._ticks_after(self._last_work_ticks)

    def gone(self) -> list[int]:
        """Returns the members that have sent nothing at all for GONE_TIMEOUTS."""
        least = GONE_TIMEOUTS * self._timeout_ticks
        silence = self._ticks_after(self._last_message_ticks)
        return [node_id for node_id, ticks in silence.items() if ticks >= least]

    def _ticks_after(self, last_ticks: dict[int, int]) -> dict[int, int]:
        return {
            node_id: self._tick - max(since, last_ticks.get(node_id, 0))
            for node_id, (since, _) in self._expected_since.items()
        }

    def _expected_senders(self, membership: Membership) -> frozenset[int]:
        """Returns the members from which this node expects messages. The leader expects messages
        from all other members. A node without a leader expects messages from the other voters. A
        follower gets messages only from its leader, so the result is empty."""
        if self._core.role is RaftRole.LEADER:
            return membership.active_ids - {self._core.id}
        if self._core.hears_leader:
            return frozenset()
        return membership.voter_ids - {self._core.id}
