"""Measures how long the followers take to reply to the heartbeats of this leader."""

from collections.abc import Callable, Iterable, Mapping

from metastore.metrics.histogram import Histogram
from metastore.node.raft.messages import Heartbeat, HeartbeatReply, Message

LOST_S = 10.0  # a heartbeat that has no reply after this time counts as lost


class RoundTrips:
    """`awaited` contains the heartbeat that is measured for each follower: its term, its number and
    its time. Most heartbeats for reads are not measured, because there can be thousands per second.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.is_due = False  # True if the next outgoing heartbeat should be timed
        self.awaited: dict[int, tuple[int, int, float]] = {}
        self.by_peer: dict[int, Histogram] = {}

    def on_sending(self, by_peer: Mapping[int, Iterable[Message]]) -> None:
        """Looks for heartbeats in the messages that are sent now."""
        self.is_due = False
        now = self._clock()
        for node_id, messages in by_peer.items():
            term, _, sent_s = self.awaited.get(node_id, (0, 0, 0.0))
            for message in messages:
                is_free = term != message.term or now - sent_s > LOST_S
                # The replies to heartbeats without a number cannot be told apart.
                if type(message) is Heartbeat and message.read_sequence and is_free:
                    self.awaited[node_id] = (message.term, message.read_sequence, now)

    def on_reply(self, reply: HeartbeatReply) -> None:
        """A reply with a higher number also ends the measurement, because the awaited heartbeat was
        lost or overtaken."""
        awaited = self.awaited.get(reply.sender)
        if awaited is None:
            return
        term, sequence, sent_s = awaited
        if reply.term == term and reply.read_sequence >= sequence:
            del self.awaited[reply.sender]
            histogram = self.by_peer.get(reply.sender)
            if histogram is None:
                histogram = self.by_peer[reply.sender] = Histogram()
            histogram.add(self._clock() - sent_s)
