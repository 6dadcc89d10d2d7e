"""Decides which messages from peers the core may process.

The transport has already checked the sender. This module checks what only a node with its state can
check.
"""

from typing import Any

from metastore.node.raft.messages import Heartbeat, Message, Propose
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.voting_rules import ELECTIONS, FormerLease, LostTail

TERM_LEAP_MAX = 1 << 32  # a cluster never has so many elections while a node is absent


class MessageFilter:
    """`malformed` contains the number of messages from each peer that no node of this version
    sends."""

    def __init__(
        self, core: RaftCore, former_lease: FormerLease, lost_tail: LostTail, logger: Any
    ) -> None:
        self._core = core
        self._former_lease = former_lease
        self._lost_tail = lost_tail
        self._log = logger
        self.malformed: dict[int, int] = {}

    def why_not(self, message: Message) -> str:
        """Returns the reason why the core must not process the message, or "" if it may."""
        raft = self._core.raft
        if message.term > raft.term + TERM_LEAP_MAX:
            # The core would store this term permanently. The next election would then have no
            # higher term left.
            self.count_malformed(message.sender, f"term {message.term} is far beyond all others")
            return "its term is more than 2^32 ahead"
        if not raft.log.last_index and isinstance(message, Heartbeat) and message.commit_index:
            # This node has started with a new disk. The sender is a former leader that has not
            # received this information yet.
            return "it is for an earlier node with this id"
        if isinstance(message, ELECTIONS):
            if not raft.log.last_index:
                # A candidate with an old member list counts this vote for the node that had this
                # id before, and that may have acknowledged entries which the candidate lacks.
                return "a node without a log does not vote"
            if self._former_lease.refuses(message):
                return "a leader may still hold a lease from before the restart of this node"
            if self._lost_tail.refuses(message):
                return "committed entries are missing in the log"
        elif isinstance(message, Propose):
            # No node forwards proposals to peers, and the content of this one was not checked.
            self.count_malformed(message.sender, "a proposal")
            return "proposals are not forwarded"
        return ""

    def count_malformed(self, sender: int, reason: str) -> None:
        """Counts a message that no node of this version sends. Logs the first such message of each
        peer."""
        if sender not in self.malformed:
            self._log.warning("message refused", sender=sender, reason=reason)
        self.malformed[sender] = self.malformed.get(sender, 0) + 1
