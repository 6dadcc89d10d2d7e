"""Linearizable reads in one round trip: the client collects the leader's quorum itself.

The client sends a read to the leader and, at the same time, asks enough followers to confirm that
leader. The leader's result is provisional until a quorum has replied with the fingerprints that the
result names. In every other case, the read is sent again and waits at the leader's read barrier.
docs/internals/raft.md#the-client-collects-the-quorum has the safety argument. Not thread-safe. No
method blocks.
"""

import math
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from metastore.client.connections.connection import Connection
from metastore.client.connections.health import SILENCE_S_MAX
from metastore.client.connections.leader_route import DIRECT_AGAIN_S, LeaderRoute
from metastore.client.connections.pool import ConnectionPool
from metastore.client.connections.request import PendingRequest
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


class Round:
    """One round of Confirm frames, for the reads that were sent with it."""

    __slots__ = ("awaited_count", "began_at", "held", "leader", "received", "replied_at")

    def __init__(self, leader: Connection, began_at: float) -> None:
        self.leader = leader
        self.began_at = began_at
        self.replied_at = 0.0  # when the leader's result first arrived; 0 until then
        self.awaited_count = 0  # the number of followers whose reply is still outstanding
        # Confirmations, keyed by the voter's fingerprint so that each voter counts once.
        self.received: dict[bytes, Follower] = {}
        self.held: list[envelope.ProvisionalResults] = []


class Follower:
    """The confirmations that one connection has yet to deliver, and how reliable it has been."""

    __slots__ = ("_avoided_until", "_backoff_s", "confirming", "missed_at")

    def __init__(self) -> None:
        self.confirming: dict[int, Round] = {}  # keyed by the request ID of the CONFIRM frame
        # When the last missing, late or wrong confirmation was requested.
        self.missed_at = -math.inf
        self._avoided_until = -math.inf
        self._backoff_s = 0.0

    def may_confirm(self, heard_at: float, now: float) -> bool:
        """Returns whether to ask this node for a confirmation. A node that has missed one must
        first reply to something, such as the regular HELLO."""
        return now >= self._avoided_until and heard_at > self.missed_at

    def on_confirmed(self, now: float) -> None:
        if now >= self._avoided_until:
            self._backoff_s = 0.0

    def on_missed(self, asked: Round, now: float) -> None:
        """Avoids the follower for a time that doubles while it keeps failing."""
        if now >= self._avoided_until:  # failures during a backoff do not extend it
            self._backoff_s = min(2 * self._backoff_s or BACKOFF_S_MIN, BACKOFF_S_MAX)
            self.missed_at, self._avoided_until = asked.began_at, now + self._backoff_s


class QuorumReads:
    """The confirmation rounds of one client.

    A request stays in `in_flight` of the leader's connection until it is confirmed, so deadlines,
    broken connections and `close` end it like any other request."""

    def __init__(
        self,
        nodes: ConnectionPool,
        leader_route: LeaderRoute,
        finish: Callable[[PendingRequest, envelope.ProvisionalResults], None],
        retry: Callable[[PendingRequest], None],
    ) -> None:
        """`finish` ends a request with a confirmed result. `retry` sends a request again."""
        self._nodes = nodes
        self._leader_route = leader_route
        self._finish = finish
        self._retry = retry
        self._followers: defaultdict[Connection, Follower] = defaultdict(Follower)
        self._dial_at: float | None = None
        self._declined_until = -math.inf

    def begin_or_none(self, leader: Connection, now: float) -> Round | None:
        """Asks enough followers for a confirmation, which is valid only for requests that have
        already begun. Returns None, and sends nothing, if too few followers are available."""
        count = len(leader.voters) // 2
        if not count or now < self._declined_until or self._leader_route.is_forwarder(leader):
            return None
        available = {
            one.node_id: one
            for one in self._nodes.connections.values()
            if one.node_id != leader.node_id and one.node_id in leader.voters
            if one.is_ready and self._followers[one].may_confirm(one.detector.heard_at, now)
        }
        if len(available) < count:
            self._dial(now)
            return None
        begun = Round(leader, now)
        ranked = sorted(available.values(), key=lambda one: self._followers[one].missed_at)
        for connection in ranked[:count]:
            self._ask(connection, self._nodes.next_id(), begun)
        return begun

    def _ask(self, connection: Connection, request_id: int, asked: Round) -> None:
        self._followers[connection].confirming[request_id] = asked
        asked.awaited_count += 1
        connection.queue_notice(envelope.Confirm(request_id).encode())

    def awaited_on(self, connection: Connection) -> dict[int, Round]:
        """Returns the rounds that await a reply on this connection, keyed by request ID."""
        follower = self._followers.get(connection)
        return {} if follower is None else follower.confirming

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
        if request is None or not isinstance(request.round, Round):
            leader.superseded.pop(reply.request_id, None)
            return
        request.round.replied_at = request.round.replied_at or now
        self._decide(request.round, reply, now)

    def on_confirmation(
        self, connection: Connection, request_id: int, fingerprint: bytes, now: float
    ) -> None:
        """Handles the reply of a follower. `fingerprint` is b"" if it has confirmed nothing."""
        follower = self._followers.get(connection)
        if follower is None or request_id not in follower.confirming:
            return
        asked = follower.confirming.pop(request_id)
        asked.awaited_count -= 1
        asked.received[fingerprint] = follower
        replied_at = asked.replied_at or now
        if not fingerprint or now - replied_at > max(LAG_S_MIN, replied_at - asked.began_at):
            follower.on_missed(asked, now)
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
                follower.on_confirmed(now)
            self._finish(request, reply)
            return
        for fingerprint, follower in asked.received.items():
            if not any(fingerprint in one.fingerprints for one in reply.quorums):
                follower.on_missed(asked, now)
        request.needs_barrier = True
        self._retry(request)

    def sweep(self, connection: Connection, now: float) -> None:
        """Stops waiting for the confirmations that are overdue on a connection."""
        for request_id, asked in list(self.awaited_on(connection).items()):
            is_late = asked.replied_at and now - asked.replied_at > WAIT_S_MAX
            if is_late or now - asked.began_at > SILENCE_S_MAX:
                self.on_confirmation(connection, request_id, b"", now)

    def on_lost(self, connection: Connection, now: float) -> None:
        for request_id in list(self.awaited_on(connection)):
            self.on_confirmation(connection, request_id, b"", now)
        self._followers.pop(connection, None)
