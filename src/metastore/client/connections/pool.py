"""Opens, checks and replaces the connections of a client.

Not thread-safe. No method blocks. All times are in seconds of the driver's `now()`.
"""

import itertools
from collections.abc import Callable, Sequence

from metastore.client.connections.client_keys import OTHER_KEY, TOO_SLOW, ClientSecurity
from metastore.client.connections.connection import Connection
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.environment import CannotConnect, ClientEnvironment
from metastore.client.connections.request import refusal_error
from metastore.client.connections.timelines import (
    Decision,
    decide_on_other_cluster,
    decide_on_timeline,
)
from metastore.client.errors import MetastoreError, WrongCluster
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode

# The minimum interval before `ask_for_leader` repeats a query that the node has answered.
LEADER_POLL_S_MIN = 0.05
REFRESH_S = 1.0  # seconds between two updates of the member list while there are no errors
LEADER_POLL_S_MAX = 3.0  # `ask_for_leader` repeats an unanswered query after this long
NEXT_ENDPOINT_S = 0.1  # seconds for an endpoint to answer before the client tries the next one


class ConnectionPool:
    """The connections of one client, at most one for each endpoint."""

    def __init__(
        self,
        environment: ClientEnvironment,
        discovery: Discovery,
        security: ClientSecurity | None,
    ) -> None:
        self.discovery = discovery
        self.connections: dict[str, Connection] = {}
        self.changes_count = 0  # incremented whenever the set of connections changes
        # Called with the connection on which the new timeline was found.
        self.on_cluster_replaced: Callable[[Connection], None] = lambda connection: None
        self._environment = environment
        self._security = security
        # Endpoints where the handshake failed during a secret rotation. The next connection to each
        # tries the old secret.
        self._with_old_key: set[str] = set()
        self._request_ids = itertools.count(1)
        self._hello_at: dict[str, float] = {}

    def next_id(self) -> int:
        return next(self._request_ids)

    def ask_everyone(self, now: float) -> None:
        """Asks every node that the client can reach for the members and a working leader."""
        other_than = self.discovery.failed_leader_id(now)
        for endpoint in self.discovery.endpoints():
            connection = self.get_or_connect(endpoint, now)
            if connection is not None and connection.is_ready:
                self.ask_for_leader(connection, other_than, now)

    def ask_for_leader(self, connection: Connection, other_than: int, now: float) -> None:
        """Asks the node to reply when it knows a leader with another ID than `other_than`."""
        pause_s = LEADER_POLL_S_MAX if connection.leader_poll_id else LEADER_POLL_S_MIN
        if other_than != connection.other_than or now - connection.asked_at >= pause_s:
            connection.ask_for_leader(self.next_id(), self.discovery.cluster_id, other_than)

    def refresh(self, now: float) -> None:
        """Sends a HELLO to the connected nodes every REFRESH_S seconds. All nodes can move to new
        addresses one after the other. The client must receive the new addresses before the last old
        one stops working."""
        for endpoint, connection in self.connections.items():
            is_due = now - self._hello_at.get(endpoint, 0.0) > REFRESH_S
            if is_due and connection.is_ready and not connection.hello_ids:
                self.send_hello(connection, now)

    def send_hello(self, connection: Connection, now: float) -> None:
        """Queues a HELLO. The client no longer waits for replies to earlier ones."""
        connection.hello_ids.clear()
        self._hello_at[connection.endpoint] = now
        connection.send_hello(self.next_id(), self.discovery.cluster_id)

    def any_or_none(self, now: float, avoided: Sequence[str] = ()) -> Connection | None:
        """Returns the connection to the first endpoint that answers and has data, in the order
        given by the application. Tries the `avoided` endpoints last, in their order. A node that
        serves no keys yet is the last choice."""
        waiting: Connection | None = None
        endpoints = list(self.discovery.endpoints())
        for endpoint in avoided:
            if endpoint in endpoints:
                endpoints.remove(endpoint)
                endpoints.append(endpoint)
        for endpoint in endpoints:
            connection = self.get_or_connect(endpoint, now)
            if connection is None or connection.is_unresponsive(now):
                continue
            if connection.is_ready:
                if connection.not_serving:
                    waiting = waiting or connection
                elif self.discovery.holds_data(endpoint, now):
                    return connection
                continue
            if now - connection.made_at < NEXT_ENDPOINT_S:
                return None  # wait a moment for this endpoint before trying the next one
        return waiting

    def why_not_serving(self, connection: Connection, now: float) -> str:
        """Returns the reason of a node that serves no keys yet, and asks it to report a change. The
        client sends it no requests for keys, because the reply could come from a timeline that it
        does not know."""
        self.ask_for_leader(connection, 0, now)
        for endpoint in self.discovery.endpoints():
            self.get_or_connect(endpoint, now)
        return f"{connection.address}: {connection.not_serving}"

    def get_or_connect(self, endpoint: str, now: float) -> Connection | None:
        """Returns the connection to the endpoint, and creates it if necessary. Returns None during
        the backoff after a failure."""
        connection = self.connections.get(endpoint)
        if connection is None and self.discovery.may_connect(endpoint, now):
            curve = self._next_curve_or_none(endpoint)
            try:
                channel = self._environment.connect(endpoint, curve)
            except CannotConnect as error:
                self.discovery.on_lost(endpoint, str(error), now)
                return None
            connection = Connection(channel, endpoint, self._environment.now, curve)
            self.send_hello(connection, now)
            self.connections[endpoint] = connection
            self.changes_count += 1
        return connection

    def _next_curve_or_none(self, endpoint: str) -> CurveClient | None:
        curves = [] if self._security is None else self._security.curves()
        if not curves:
            return None
        curve = curves[-1 if endpoint in self._with_old_key else 0]
        self._with_old_key.discard(endpoint)
        return curve

    def _has_another_key(self, connection: Connection) -> bool:
        """Returns whether the node has refused the handshake, and an older key is left to try."""
        if self._security is None or connection.refusal not in (OTHER_KEY, TOO_SLOW):
            return False
        return connection.curve in self._security.curves()[:-1]

    def on_welcome(self, connection: Connection, welcome: envelope.Welcome) -> None:
        connection.hello_ids.discard(welcome.request_id)
        if self.discovery.cluster_id in (0, welcome.cluster_id):
            connection.refusal = self._follow_timeline(connection, welcome)
            if connection.refusal:
                connection.is_broken, connection.is_ready = True, False
                return
        connection.not_serving = welcome.refusal
        connection.node_id, connection.voters = welcome.node_id, welcome.voters
        self.discovery.limits[connection.endpoint] = welcome.request_limits
        try:
            self.discovery.on_welcome(
                connection.endpoint,
                welcome.cluster_id,
                welcome.node_id,
                welcome.leader_id,
                welcome.members,
            )
        except WrongCluster as error:
            self._on_other_cluster(connection, error)
            return
        connection.is_ready = True
        self.discovery.on_reached(connection.endpoint)
        if welcome.request_id == connection.leader_poll_id:
            connection.leader_poll_id = 0
            if welcome.leader_id not in (0, connection.other_than):
                self.discovery.backoff.cancel()  # a new leader is known

    def _follow_timeline(self, connection: Connection, welcome: envelope.Welcome) -> str:
        """Moves the client to the timeline of this node if that has replaced the known one. Returns
        why the client must not use the node, or ""."""
        if welcome.refusal:
            # The leader of a store that waits must not hide the leader of one that serves.
            is_leader = welcome.leader_id == welcome.node_id
            return welcome.refusal if is_leader and self._is_served_beside(connection) else ""
        decision, reason = decide_on_timeline(
            self.discovery.timeline,
            welcome.timeline,
            is_given=connection.endpoint in self.discovery.given,
            have_others_failed=self.discovery.have_others_failed(connection.endpoint),
        )
        if decision is Decision.SKIP_NODE:
            return reason
        if decision is Decision.SWITCH:
            self._switch_to(connection)
        self.discovery.timeline = welcome.timeline
        return ""

    def _switch_to(self, connection: Connection) -> None:
        self.discovery.forget_cluster()
        self.on_cluster_replaced(connection)

    def _is_served_beside(self, connection: Connection) -> bool:
        others = (other for other in self.connections.values() if other is not connection)
        return any(other.is_ready and not other.not_serving for other in others)

    def on_hello_failed(self, connection: Connection, failure: envelope.Error) -> None:
        connection.hello_ids.discard(failure.request_id)
        text = f"{connection.address}: {failure.message or failure.code}"
        if failure.code == ErrorCode.WRONG_CLUSTER:
            self._on_other_cluster(connection, refusal_error(failure.code, text))
        elif failure.code in (ErrorCode.WRONG_VERSION, ErrorCode.PERMISSION_DENIED):
            self.on_refused(connection, refusal_error(failure.code, text))
        elif not connection.is_ready:
            # The handshake succeeded, but the node refuses this client for now. It has too many
            # clients, or cannot confirm the client's token.
            connection.refuse(failure.message or failure.code)

    def on_refused(self, connection: Connection, error: MetastoreError) -> None:
        """Handles a node's permanent refusal of this client. It ends all requests, unless it comes
        from a new connection while another node serves the client."""
        if connection.is_ready or not self._is_served_beside(connection):
            self.discovery.refusal = error
        else:
            connection.refuse(str(error))

    def _on_other_cluster(self, connection: Connection, error: MetastoreError) -> None:
        """Processes the reply of a node that belongs to another cluster. If a cluster restored from
        a backup has replaced the old one, the client continues with the restored cluster."""
        now = self._environment.now()
        if connection.hello_cluster_id != self.discovery.cluster_id:
            # Retry, because the last HELLO carried the old cluster's ID.
            self.send_hello(connection, now)
            return
        is_old_alive = any(
            other.is_ready and not other.check_broken() and not other.is_unresponsive(now)
            for other in self.connections.values()
            if other is not connection
        )
        decision = decide_on_other_cluster(
            is_given=connection.endpoint in self.discovery.given,
            was_member=self.discovery.was_member(connection.endpoint),
            is_old_alive=is_old_alive,
        )
        if decision is Decision.SWITCH:
            self._switch_to(connection)
            self.send_hello(connection, now)
        elif decision is Decision.FAIL_CLIENT:
            self.discovery.refusal = error
        else:
            connection.refuse(str(error))

    def disconnect(self, connection: Connection, reason: str, now: float) -> None:
        """Closes a connection. The caller must handle the requests that were in flight on it."""
        if self.connections.get(connection.endpoint) is connection:
            del self.connections[connection.endpoint]
            self._hello_at.pop(connection.endpoint, None)
        self.changes_count += 1
        self.discovery.diagnosis.on_disconnected(connection.refusal)
        has_another_key = self._has_another_key(connection)
        if has_another_key:
            self._with_old_key.add(connection.endpoint)
        self.discovery.on_lost(
            connection.endpoint,
            reason,
            now,
            is_refusal=bool(connection.refusal),
            backs_off=not has_another_key,
        )
        connection.close()

    def close(self) -> None:
        for connection in self.connections.values():
            connection.close()
        self.connections.clear()
        self.changes_count += 1
