"""Three reasons for which a node must not vote or start an election yet, although Raft allows it.

message_filter.py checks the first two for each message from a peer. The loop checks the last two
before it passes a tick to the core.
"""

from metastore.node.raft.messages import Message, RequestPreVote, RequestVote, TimeoutNow
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.ticks import Ticks
from metastore.node.storage.identity_errors import IdentityRefused

ELECTIONS = (RequestVote, RequestPreVote, TimeoutNow)


class FormerLease:
    """Refuses vote requests after a restart, until any leader lease granted before has expired.

    A leader can serve reads by its lease, because every node that replied to it ignores candidates
    for one election timeout (§6.4.1 of the dissertation). A restarted node has no record of a
    leader. Without this delay, its vote could elect another leader too early."""

    def __init__(self, ticks: Ticks, election_timeout_ticks: int, is_restart: bool) -> None:
        self._ticks = ticks
        self._ends_at = election_timeout_ticks if is_restart else 0

    @property
    def is_running(self) -> bool:
        return self._ticks.count < self._ends_at

    def refuses(self, message: Message) -> bool:
        """Returns whether this node must ignore the message.

        A forced request is accepted, as in the core, because the leader itself transfers its
        leadership."""
        return (
            self.is_running
            and isinstance(message, RequestVote | RequestPreVote)
            and not message.forced
        )


class LostTail:
    """Prevents votes of a node whose log ends before an index that the node had stored as
    committed.

    A reliable disk never loses synced data, so the log is damaged. Entries that the node
    acknowledged may be missing, and its vote could elect a leader without these entries. The node
    takes no part in elections until a leader has sent the missing entries. A sole voter has no
    leader to follow, so it continues with the remaining entries.

    `committed_once` is the highest commit index that was ever durable on this node."""

    def __init__(self, core: RaftCore, committed_once: int) -> None:
        self._core = core
        self.committed_once = committed_once

    @property
    def is_missing(self) -> bool:
        """Returns whether committed entries are missing. Always False for a sole voter.

        The result becomes False permanently when the core has committed the entries that a leader
        sent."""
        core = self._core
        if core.commit_index >= self.committed_once:
            return False
        return core.raft.configuration.all_voters != {core.id}

    def refuses(self, message: Message) -> bool:
        """Returns whether the message must be ignored, because it would make this node vote or
        start an election."""
        return isinstance(message, ELECTIONS) and self.is_missing

    def tick(self) -> None:
        """Passes one tick to the core, unless entries are missing. A follower's ticks only lead to
        an election."""
        if not self.is_missing:
            self._core.tick()


class LoneVoter:
    """Delays the election of a sole voter if its settings name other members. This node first asks
    these members whether they have a cluster.

    If a node is started without its member list by mistake, it bootstraps a cluster of its own.
    After a restart with the correct list, clients can find this node. The writes that the node then
    acknowledges would later be lost.

    `has_unknown_members` is True if the settings name members that are not in this node's member
    list."""

    def __init__(self, core: RaftCore, has_unknown_members: bool) -> None:
        self._core = core
        self._must_ask_members = has_unknown_members

    @property
    def is_alone(self) -> bool:
        """Returns whether this node is the only voter."""
        return self._core.raft.configuration.all_voters == {self._core.id}

    @property
    def is_waiting(self) -> bool:
        """Returns whether this node must not start an election yet."""
        return self._must_ask_members and self.is_alone

    def begin(self) -> None:
        """Starts an election now if this node is the only voter and does not have to ask other
        members.

        Without this call, such a node would be unavailable for one more election timeout."""
        if self.is_alone and not self._must_ask_members:
            self._core.campaign()

    def on_asked(self, refusal: IdentityRefused | None) -> None:
        """Starts the delayed election after the other members were asked.

        `refusal` comes from the leader of another cluster with the same name, or is None. Raises
        `refusal` if this node is the only voter of its cluster."""
        if refusal is not None and self.is_alone:
            raise refusal
        if self._must_ask_members:
            self._must_ask_members = False
            self.begin()
