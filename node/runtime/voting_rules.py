"""The rules about elections and messages that a node adds to those of the Raft core.

LostTail is a reason not to vote or campaign yet, although Raft allows it. MessageFilter checks it
for each message from a peer, and the node passes it on to `RaftCore.set_may_lead`. Failover starts
an election early.
"""

from collections.abc import Callable, Collection

from metastore.node.logs import Logger
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.raft.messages import (
    Message,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
)
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.directory_fence import DirectoryFence

ELECTIONS = (RequestVote, RequestPreVote, TimeoutNow)
TERM_LEAP_MAX = 1 << 32  # a larger jump in the term cannot result from real elections
# The last messages of the leader use another connection, and can arrive after the end of this one.
LAST_MESSAGES_S = 0.05
# If the connection to a leader closes twice within this many election timeouts, the connection is
# flapping, and the leader is not assumed to be down.
FLAPPING_TIMEOUTS = 10


class LostTail:
    """Prevents votes of a node whose log ends before an index that the node had stored as
    committed.

    A reliable disk never loses synced data, so the log is damaged. Entries that the node
    acknowledged may be missing, and its vote could elect a leader without these entries. The node
    takes no part in elections until a leader has sent the missing entries. A sole voter has no
    leader to follow, so it continues with the remaining entries.

    `durable_commit_index` is the highest commit index that was ever durable on this node."""

    def __init__(self, core: RaftCore, own: OwnMembership, durable_commit_index: int) -> None:
        self._core = core
        self._own = own
        self.durable_commit_index = durable_commit_index

    @property
    def is_missing(self) -> bool:
        """Returns whether committed entries are missing. Always False for a sole voter.

        The result becomes False permanently when the core has committed the entries that a leader
        sent."""
        core = self._core
        if core.commit_index >= self.durable_commit_index:
            return False
        return not self._own.is_sole_voter

    def refuses(self, message: Message) -> bool:
        """Returns whether the message must be ignored, because it would make this node vote or
        start an election."""
        return isinstance(message, ELECTIONS) and self.is_missing


class MessageFilter:
    """Decides which messages from peers the core may process. The transport has checked the sender.

    `malformed` counts the messages of each peer that no node of this version sends."""

    def __init__(
        self, core: RaftCore, fence: DirectoryFence, lost_tail: LostTail, logger: Logger
    ) -> None:
        self._core = core
        self._fence = fence
        self._lost_tail = lost_tail
        self._log = logger
        self.malformed: dict[int, int] = {}

    def why_not(self, message: Message) -> str:
        """Returns the reason why the core must not process the message, or "" if it may."""
        core = self._core
        if message.term > core.term + TERM_LEAP_MAX:
            # The core would store this term permanently. The next election would then have no
            # higher term left.
            self.count_malformed(message.sender, f"term {message.term} is implausibly high")
            return "its term is more than 2^32 ahead"
        if not self._fence.may_receive(message):
            return "its data directory is not the one in the configuration"
        if isinstance(message, ELECTIONS):
            if not core.last_index:
                # A second defence, for a voter that has lost its log but kept its identity file.
                return "a node without a log does not vote"
            if self._lost_tail.refuses(message):
                return "committed entries are missing from the log"
        return ""

    def count_malformed(self, sender: int, reason: str) -> None:
        """Counts a message that no node of this version sends. Logs the first such message of each
        peer."""
        if sender not in self.malformed:
            self._log.warning("message refused", sender=sender, reason=reason)
        self.malformed[sender] = self.malformed.get(sender, 0) + 1


class Failover:
    """Decides whether a closed connection to the leader means that the leader is down.

    When a process exits, the kernel closes its connections at once. But a firewall or a proxy can
    also close one. So the core only holds a pre-vote, which the other followers ignore while they
    receive heartbeats (docs/internals/raft.md#when-the-leader-fails). `clock` returns seconds."""

    def __init__(self, core: RaftCore, clock: Callable[[], float]) -> None:
        self._core = core
        self._clock = clock
        # Maps a leader's ID to the tick until which another disconnect counts as flapping.
        self._flapping_until: dict[int, int] = {}
        self.lost_id = NO_NODE  # a leader presumed down, whose messages are briefly ignored
        self._lost_s = 0.0

    def on_closed(self, peers: Collection[int]) -> None:
        """Forgets the leader if it is among the `peers` whose connection was closed."""
        core = self._core
        leader_id = core.leader_id
        if leader_id not in peers:
            return
        is_flapping = core.ticks < self._flapping_until.get(leader_id, 0)
        flapping_ticks = FLAPPING_TIMEOUTS * core.config.election_timeout_ticks
        self._flapping_until[leader_id] = core.ticks + flapping_ticks
        if is_flapping:
            return
        if self._core.lose_leader():
            self.lost_id, self._lost_s = leader_id, self._clock()

    def on_restarted(self, peer: int) -> None:
        """Records that the connection to this peer was closed because the peer restarted."""
        self._flapping_until.pop(peer, None)

    def ignores_lost_leader(self) -> bool:
        """Returns whether a message of `lost_id` is probably one of its last. Such a message would
        make this node follow a dead leader for another election timeout."""
        if self._clock() - self._lost_s >= LAST_MESSAGES_S:
            self.lost_id = NO_NODE
        return self.lost_id != NO_NODE
