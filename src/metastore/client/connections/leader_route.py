"""Chooses the connection for requests that need the leader.

Requests go directly to the leader. While the client cannot reach it, they go to one other node,
which forwards them (docs/internals/raft.md#redirects-and-forwarding). Not thread-safe. No method
blocks.
"""

from metastore.client.connections.connection import Connection
from metastore.client.connections.discovery import ELECTION_S
from metastore.client.connections.pool import ConnectionPool

FORWARD_AFTER_S = 0.3  # if connecting to the leader takes longer, send requests via another node
DIRECT_AGAIN_S = 5.0  # how often to try reconnecting to the leader while requests are forwarded


class LeaderRoute:
    """The route of one client to the leader: direct, or through a forwarder."""

    def __init__(self, nodes: ConnectionPool) -> None:
        self._nodes = nodes
        self._discovery = nodes.discovery
        # The connection to the node that forwards requests to the leader.
        self._forwarder: Connection | None = None
        self._avoided = ""  # the endpoint that most recently failed to forward a request
        # The endpoint of a leader that could not be reached, and when to try it again.
        self._unreached_leader = ""
        self._next_dial_at = 0.0

    def leader_or_none(self, now: float) -> Connection | None:
        """Returns the connection for requests that need the leader, or None. If the client cannot
        reach the leader, returns the connection to a node that forwards requests; see
        `is_forwarder`."""
        if now < self._discovery.backoff.until:
            if not self._discovery.leader_id:
                self._nodes.ask_everyone(now)
            return None
        endpoint = self._discovery.leader_endpoint_or_none()
        direct = None if endpoint is None else self._direct_or_none(endpoint, now)
        if direct is not None and direct.is_ready and not direct.is_unresponsive(now):
            # New requests must not overtake those that are still being forwarded.
            if self._forwarder is not None and self._forwarder.has_forwarded():
                return None
            self._forwarder, self._avoided = None, ""
            self._discovery.set_forwarding(False)
            return direct
        if self._is_leader_out_of_reach(endpoint, direct, now):
            return self._forwarder_or_none(now)
        if direct is None or direct.is_unresponsive(now):
            self._discovery.forget_leader()
            self._nodes.ask_everyone(now)
        return None

    def connected_leader_or_none(self) -> Connection | None:
        """Returns the existing connection to the leader, or to the node that forwards to it.
        Returns None if there is none."""
        endpoint = self._discovery.leader_endpoint_or_none()
        return self._forwarder or self._nodes.connections.get(endpoint or "")

    def is_forwarder(self, connection: Connection) -> bool:
        """Returns whether the node of this connection forwards requests to the leader."""
        return connection is self._forwarder

    def _direct_or_none(self, endpoint: str, now: float) -> Connection | None:
        """Returns the connection to the leader itself. While another node forwards, the client
        tries to reach the leader only every DIRECT_AGAIN_S seconds. Otherwise a host name that
        cannot be resolved could delay all connections."""
        if self._forwarder is not None and endpoint not in self._nodes.connections:
            if endpoint == self._unreached_leader and now < self._next_dial_at:
                return None
            self._unreached_leader, self._next_dial_at = endpoint, now + DIRECT_AGAIN_S
        return self._nodes.get_or_connect(endpoint, now)

    def _is_leader_out_of_reach(
        self, endpoint: str | None, direct: Connection | None, now: float
    ) -> bool:
        if endpoint is None:
            return self._discovery.is_pinned
        if self._discovery.is_out_of_reach(endpoint, now):
            return True
        if direct is None:
            return False
        if not direct.is_ready:
            return now - direct.made_at > FORWARD_AFTER_S
        # If the leader had crashed, a successor would have been elected by now.
        return direct.is_unresponsive(now - ELECTION_S)

    def _forwarder_or_none(self, now: float) -> Connection | None:
        forwarder = self._forwarder
        if forwarder is None or forwarder.is_unresponsive(now):
            forwarder = self._nodes.any_or_none(now, [self._avoided])
        if forwarder is None:
            self._discovery.forget_leader()
            self._nodes.ask_everyone(now)
            return None
        self._forwarder = forwarder
        self._discovery.set_forwarding(True)
        return forwarder

    def on_forwarding_failed(self, connection: Connection) -> None:
        """Chooses another node to forward, because this one could not. Does nothing while this node
        still forwards other requests, because new requests must not overtake them."""
        if connection is self._forwarder and not connection.has_forwarded():
            self._avoided, self._forwarder = connection.endpoint, None

    def on_lost(self, connection: Connection) -> None:
        if connection is self._forwarder:
            self._forwarder = None
