"""Linearizable reads in one round trip: the client collects the leader's quorum itself.

The client sends a read to the leader and, at the same time, asks enough followers to confirm that
leader. The leader's result is provisional until a quorum has replied with the fingerprints that the
result names. In every other case, the read is sent again and waits at the leader's read barrier.
Decision 0040 has the safety argument. Not thread-safe. No method blocks.
"""

import math
from collections.abc import Callable
from typing import Final

from metastore.client.connections.connection import (
    SILENCE_S_MAX,
    Connection,
    PendingRequest,
    Round,
)
from metastore.client.connections.pool import DIRECT_AGAIN_S, ConnectionPool
from metastore.transport.protocol import envelope

# Seconds for which a provisional result waits for its confirmations, until the next sweep.
WAIT_S_MAX: Final = 0.02
# A follower is slow if it replies later than the leader by this time and by a whole round trip.
LAG_S_MIN: Final = 0.005
BACKOFF_S_MIN: Final = 0.1
BACKOFF_S_MAX: Final = 30.0
# An application that reads for a shorter time does not open connections to followers.
DIAL_AFTER_S: Final = 0.1
# Seconds without rounds after the leader has used its barrier, as it does when it has many readers.
DECLINED_S: Final = 0.25


class QuorumReads:
    """The confirmation rounds of one client.

    A request stays in `in_flight` of the leader's connection until it is confirmed, so deadlines,
    broken connections and `close` end it like any other request."""

    def __init__(
        self,
        nodes: ConnectionPool,
        finish: Callable[[PendingRequest, envelope.ProvisionalResults], None],
        retry: Callable[[PendingRequest], None],
    ) -> None:
        """`finish` ends a request with a confirmed result. `retry` sends a request again."""
        self._nodes = nodes
        self._finish = finish
        self._retry = retry
        self._dial_at: float | None = None
        self._declined_until = -math.inf

    def begin_or_none(self, leader: Connection, now: float) -> Round | None:
        """Asks enough followers for a confirmation, which is valid only for requests that have
        already begun. Returns None, and sends nothing, if too few followers are available."""
        count = len(leader.voters) // 2
        if not count or now < self._declined_until or self._nodes.is_forwarder(leader):
            return None
        followers = {
            one.node_id: one
            for one in self._nodes.connections.values()
            if one.node_id != leader.node_id and one.node_id in leader.voters
            if one.may_confirm(now)
        }
        if len(followers) < count:
            self._dial(now)
            return None
        begun = Round(leader, now)
        for follower in sorted(followers.values(), key=lambda one: one.missed_at)[:count]:
            follower.ask_to_confirm(self._nodes.next_id(), begun)
        return begun

    def _dial(self, now: float) -> None:
        """Connects to the other nodes, but rarely, because this client may never reach them."""
        if self._dial_at is None:
            self._dial_at = now + DIAL_AFTER_S
        elif now >= self._dial_at:
            self._dial_at = now + DIRECT_AGAIN_S
            for endpoint in self._nodes.discovery.endpoints():
                self._nodes.get_or_connect(endpoint, now)

    def on_declined(self, now: float) -> None:
        """Handles a final result for a read that had a round."""
        self._declined_until = now + DECLINED_S

    def on_results(
        self, leader: Connection, reply: envelope.ProvisionalResults, now: float
    ) -> None:
        request = leader.in_flight.get(reply.request_id)
        if request is None or request.round is None:
            leader.superseded.pop(reply.request_id, None)
            return
        request.round.replied_at = request.round.replied_at or now
        self._decide(request.round, reply, now)

    def on_confirmation(
        self, follower: Connection, request_id: int, fingerprint: bytes, now: float
    ) -> None:
        """Handles the reply of a follower. `fingerprint` is b"" if it has confirmed nothing."""
        asked = follower.confirming.pop(request_id, None)
        if asked is None:
            return
        asked.awaited_count -= 1
        asked.received[fingerprint] = follower
        replied_at = asked.replied_at or now
        if not fingerprint or now - replied_at > max(LAG_S_MIN, replied_at - asked.began_at):
            _back_off(follower, asked, now)
        held, asked.held = asked.held, []
        for reply in held:
            self._decide(asked, reply, now)

    def _decide(self, asked: Round, reply: envelope.ProvisionalResults, now: float) -> None:
        """Accepts the result, holds it, or sends its request to the read barrier."""
        received = asked.received.keys()
        is_confirmed = all(len(received & one.fingerprints) >= one.size for one in reply.quorums)
        if not is_confirmed and asked.awaited_count:
            asked.held.append(reply)
            return
        request = asked.leader.in_flight.pop(reply.request_id, None)
        if request is None:
            return
        if is_confirmed:
            for follower in asked.received.values():
                if now >= follower.avoided_until:
                    follower.backoff_s = 0.0
            self._finish(request, reply)
            return
        for fingerprint, follower in asked.received.items():
            if not any(fingerprint in one.fingerprints for one in reply.quorums):
                _back_off(follower, asked, now)
        request.needs_barrier = True
        self._retry(request)

    def sweep(self, follower: Connection, now: float) -> None:
        """Stops waiting for the confirmations that are overdue on a connection."""
        for request_id, asked in list(follower.confirming.items()):
            is_late = asked.replied_at and now - asked.replied_at > WAIT_S_MAX
            if is_late or now - asked.began_at > SILENCE_S_MAX:
                self.on_confirmation(follower, request_id, b"", now)

    def on_lost(self, follower: Connection, now: float) -> None:
        for request_id in list(follower.confirming):
            self.on_confirmation(follower, request_id, b"", now)


def _back_off(follower: Connection, asked: Round, now: float) -> None:
    """Avoids a follower for a time that doubles while it keeps failing."""
    if now >= follower.avoided_until:  # failures during a backoff do not extend it
        follower.backoff_s = min(2 * follower.backoff_s or BACKOFF_S_MIN, BACKOFF_S_MAX)
        follower.missed_at, follower.avoided_until = asked.began_at, now + follower.backoff_s
