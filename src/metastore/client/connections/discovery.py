"""Finds the nodes of the cluster and its leader, and keeps the connections to them.

Discovery records what the nodes report, and sends nothing. ConnectionPool opens, checks and
replaces the connections, and chooses one for each request. Not thread-safe. No method blocks. All
times are in seconds of the driver's `now()`.
"""

import itertools
import logging
from collections.abc import Callable, Sequence

from metastore.client.connections.client_keys import OTHER_KEY, TOO_SLOW, ClientSecurity
from metastore.client.connections.connection import Connection, refusal_error
from metastore.client.connections.environment import CannotConnect, ClientEnvironment
from metastore.client.errors import MetastoreError, WrongCluster
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, HistoryId, MemberAddresses

LOG = logging.getLogger("metastore.client")

PAUSE_S_MIN = 0.02  # seconds of the first pause after a failure
PAUSE_S_MAX = 0.5  # seconds; the pause doubles up to this value
NO_LEADER = "the nodes know no leader; is a majority of them running?"
OLDER_HISTORY = (
    "this node has the store from before a restore, and this client has used the restored one. "
    "Stop the node; if the restore was undone, restart the program"
)
OTHER_STORE = "this node belongs to another store than the nodes that this client has used"
FENCED_S = 5.0  # seconds until the client tries a fenced replica again
ELECTION_S = 1.0  # seconds in which a new leader is expected after the loss of the old one
# Redirects followed in a row before a pause. Two nodes can redirect to each other for a while.
REDIRECTS_MAX = 2

QUESTION_S_MIN = 0.05  # seconds between two equal questions about the leader to one node
REFRESH_S = 1.0  # seconds between two updates of the member list while there are no errors
QUESTION_S_MAX = 3.0  # seconds after which the client repeats a question without a reply
NEXT_ENDPOINT_S = 0.1  # seconds for an endpoint to answer before the client tries the next one
DETOUR_S = 0.3  # seconds for the leader to answer before another node is asked to forward
DIRECT_AGAIN_S = 5.0  # seconds between two attempts to reach the leader while another node forwards


class Pause:
    """A pause that doubles with every failure. The first success resets the pause."""

    __slots__ = ("_length_s", "until")

    def __init__(self) -> None:
        self._length_s = PAUSE_S_MIN
        self.until = 0.0

    def extend(self, now: float) -> None:
        """Starts the next pause. Does nothing during a pause, so that several failures at the same
        time count as one."""
        if now < self.until:
            return
        self.until = now + self._length_s
        self._length_s = min(self._length_s * 2, PAUSE_S_MAX)

    def forget(self) -> None:
        self._length_s = PAUSE_S_MIN
        self.until = 0.0


class Discovery:
    """The members and the leader, as far as this client has received them. With `is_pinned`, the
    client uses only the given endpoints."""

    def __init__(self, endpoints: Sequence[str], is_pinned: bool) -> None:
        self.given = tuple(dict.fromkeys(endpoints))
        self.is_pinned = is_pinned
        self.cluster_id = 0  # 0: no node has reported it yet
        self.history: HistoryId | None = None  # of the store; None until a node has reported it
        self.on_new_history: Callable[[], None] = lambda: None  # must not block
        self.leader_id = 0  # 0: no leader was reported
        self.known_revision = 0  # the highest revision in any reply so far
        self.members: dict[int, MemberAddresses] = {}
        self._members_source_id = 0  # the node that reported `members`
        self.reason = "no node has been reached yet"  # why there is no leader to send requests to
        self.pause = Pause()  # for all requests that need the leader
        self._node_of: dict[str, int] = {}  # endpoint -> id of the node that answered there
        self._pauses: dict[str, Pause] = {}  # endpoint -> pause after failures to reach it
        self._redirects_count = 0
        self._answered: set[str] = set()  # endpoints where a node of the cluster has answered
        self._logged_leader_id = 0
        self._failed_leader = (0, 0.0)  # its id, and until when a new leader is expected
        self._lost_at: dict[str, float] = {}  # endpoint -> when a working connection broke
        # True while the client cannot reach the leader, and another node forwards requests to it.
        self.is_detouring = False
        self._fenced: dict[str, float] = {}  # endpoint -> time until which the client avoids it
        self._refusing: set[str] = set()  # endpoints that refused this client at the last attempt
        self._silent_leaders: set[str] = set()  # endpoints of leaders that stopped answering

    @property
    def addresses(self) -> str:
        """The addresses of the given endpoints as text, with commas."""
        return ",".join(map(address_for_client, self.given))

    def endpoints(self) -> tuple[str, ...]:
        """Returns all endpoints that the client can try: first the given ones, then those that
        nodes have reported."""
        if self.is_pinned:
            return self.given
        reached = {self._node_of[endpoint] for endpoint in self.given if endpoint in self._node_of}
        unreached = (member for member in self.members.values() if member.node_id not in reached)
        reported = (member.client for member in unreached if member.client)
        # Include every endpoint that answers, even if the latest member list does not contain it
        # yet.
        return tuple(dict.fromkeys((*self.given, *reported, *self._node_of)))

    def on_welcome(
        self,
        endpoint: str,
        cluster_id: int,
        node_id: int,
        leader_id: int,
        members: Sequence[MemberAddresses],
    ) -> None:
        """Processes the WELCOME of a node. Raises WrongCluster if the node belongs to another
        cluster than the nodes before."""
        if self.cluster_id and cluster_id != self.cluster_id:
            raise WrongCluster(
                f"{address_for_client(endpoint)} belongs to another cluster ({cluster_id:x}) than "
                f"the other endpoints ({self.cluster_id:x}); correct the endpoints"
            )
        self.cluster_id = cluster_id
        self._node_of[endpoint] = node_id
        self._answered.add(endpoint)
        self._silent_leaders.discard(endpoint)
        # A node that is behind can still report removed members and old addresses.
        if leader_id == node_id or not self.leader_id or self._members_source_id != self.leader_id:
            self.members = {member.node_id: member for member in members}
            self._members_source_id = node_id
        if leader_id == node_id:
            self._forget_unlisted(endpoint)
        # Only the new or the old leader can replace the current leader id, because the report of a
        # follower can be outdated. An exception is a leader that the client cannot reach.
        if node_id in (leader_id, self.leader_id) or not self.leader_id or self.is_detouring:
            self.leader_id = leader_id
        if not self.leader_id:
            self.reason = NO_LEADER
        elif self.leader_id != self._logged_leader_id:
            found = self.leader_endpoint_or_none()
            # A follower can still report a leader that has failed.
            if leader_id == node_id or not (found in self._pauses or found in self._silent_leaders):
                self._logged_leader_id = self.leader_id
                address = found and address_for_client(found)
                LOG.info("leader found: node=%d endpoint=%s", self.leader_id, address)

    def is_given_member(self, endpoint: str) -> bool:
        """Returns whether the program gave this endpoint and a node of the cluster has used it. If
        another cluster answers there now, it has replaced the old one. An endpoint that was only
        reported by nodes proves nothing, because its address may now belong to another machine."""
        places = self._answered | {member.client for member in self.members.values()}
        return endpoint in self.given and endpoint in places

    def have_others_failed(self, endpoint: str) -> bool:
        """Returns whether the last attempt to reach each other endpoint has failed."""
        return all(other in self._pauses for other in self.endpoints() if other != endpoint)

    def forget_cluster(self) -> None:
        """Removes all information about a cluster that was replaced by another one."""
        LOG.warning(
            "the store was restored, recovered or replaced: this client has lost its locks and "
            "leases, its watches end, and it continues with the new history"
        )
        self.history = None
        self.on_new_history()
        self.cluster_id = self.leader_id = self._logged_leader_id = self._members_source_id = 0
        self.known_revision = 0
        self.members.clear()
        self._node_of.clear()
        self._answered.clear()
        self._fenced.clear()
        self.is_detouring = False

    def on_redirect(self, endpoint: str, leader_id: int, now: float) -> None:
        """Processes the reply of a node that does not lead. `leader_id` is the leader that this
        node reports, or 0 if it has none."""
        if self.leader_id and endpoint != self.leader_endpoint_or_none():
            # A late reply to a group of requests; the first reply has already changed the leader.
            return
        if leader_id == self._node_of.get(endpoint):
            leader_id = 0
        self.leader_id = leader_id
        self._redirects_count += 1
        if not leader_id or self._redirects_count > REDIRECTS_MAX:
            self.leader_id = 0
            self.reason = "the nodes reached do not agree on a leader yet"
            self.pause.extend(now)

    def on_unavailable(self, now: float) -> None:
        self.pause.extend(now)

    def on_fenced(self, endpoint: str, reason: str, now: float) -> None:
        """Avoids a fenced replica for FENCED_S seconds. Such a replica serves no clients until it
        is replaced."""
        self._fenced[endpoint] = now + FENCED_S
        self.reason = reason
        if endpoint == self.leader_endpoint_or_none():
            self.leader_id = 0  # the node transfers its leadership, or has already done so
            self.pause.extend(now)

    def on_served(self) -> None:
        self.pause.forget()
        self._redirects_count = 0

    def on_lost(
        self,
        endpoint: str,
        reason: str,
        now: float,
        *,
        is_refusal: bool = False,
        pauses: bool = True,
    ) -> None:
        """Processes the end of a connection or a failed attempt to connect.

        is_refusal: the node runs, but refuses this client.
        pauses: the client waits before the next attempt to connect.
        """
        if is_refusal:
            self._refusing.add(endpoint)
        else:
            self._refusing.discard(endpoint)
        # Keep the reason that an operator must fix: a refusal or a missing leader. The reason of a
        # node that is only down must not replace it.
        self._silent_leaders.discard(endpoint)
        lacks_leader = self.reason == NO_LEADER and self._node_of.keys() - {endpoint}
        if is_refusal or not (self._refusing or lacks_leader):
            self.reason = f"{address_for_client(endpoint)}: {reason}"
        if endpoint in self._node_of:
            self._lost_at[endpoint] = now
            self.suspect_leader(endpoint, now)
        if pauses:
            if endpoint not in self._pauses:  # once for each outage, not for each attempt
                LOG.warning(
                    "node lost: endpoint=%s reason=%s", address_for_client(endpoint), reason
                )
            self._pauses.setdefault(endpoint, Pause()).extend(now)
        if endpoint == self.leader_endpoint_or_none() and not self.is_detouring:
            self.leader_id = self._logged_leader_id = 0
        self._node_of.pop(endpoint, None)  # another node may answer there next

    def on_reached(self, endpoint: str) -> None:
        self._pauses.pop(endpoint, None)
        self._lost_at.pop(endpoint, None)
        self._refusing.discard(endpoint)

    def on_silent(self, endpoint: str, reason: str) -> None:
        """Processes the silence of a node. The node may be stopped, and another node may lead by
        now."""
        is_leader = endpoint == self.leader_endpoint_or_none()
        if self.leader_id or self.reason != NO_LEADER:  # otherwise, this node is not the cause
            self.reason = f"{address_for_client(endpoint)}: {reason}"
        if is_leader:
            if endpoint not in self._silent_leaders:  # once, although other nodes still report it
                LOG.warning("leader does not answer: endpoint=%s", address_for_client(endpoint))
                self._silent_leaders.add(endpoint)
            self.leader_id = self._logged_leader_id = 0

    def suspect_leader(self, endpoint: str, now: float) -> bool:
        """Records that the node at this endpoint may have failed. Returns whether it is the
        leader."""
        is_leader = endpoint == self.leader_endpoint_or_none()
        if is_leader:
            self._failed_leader = (self.leader_id, now + ELECTION_S)
        return is_leader

    def failed_leader_id(self, now: float) -> int:
        """Returns the leader that has just failed, which other nodes may still report, or 0."""
        node_id, until = self._failed_leader
        return node_id if now < until else 0

    def is_out_of_reach(self, endpoint: str, now: float) -> bool:
        """Returns whether the client fails to connect to the endpoint. Returns False during the
        first second after a working connection broke."""
        is_failing = endpoint in self._pauses
        return is_failing and now - self._lost_at.get(endpoint, -ELECTION_S) >= ELECTION_S

    def may_connect(self, endpoint: str, now: float) -> bool:
        pause = self._pauses.get(endpoint)
        return pause is None or now >= pause.until

    def leader_endpoint_or_none(self) -> str | None:
        """Returns the endpoint of the leader, or None. Prefers an endpoint at which the leader has
        already answered, because the address that a node advertises may not work from this
        machine."""
        if not self.leader_id:
            return None
        for endpoint, node_id in self._node_of.items():
            if node_id == self.leader_id and (not self.is_pinned or endpoint in self.given):
                return endpoint
        member = self.members.get(self.leader_id)
        if member is None:
            return None
        if self.is_pinned and member.client not in self.given:
            return None
        return member.client or None

    def holds_data(self, endpoint: str, now: float) -> bool:
        """Returns whether the node at this endpoint can serve reads and watches. A fenced replica
        cannot. For a pinned client the result is True, so that the program receives the error of
        the node."""
        return self.is_pinned or now >= self._fenced.get(endpoint, now)

    def _forget_unlisted(self, endpoint: str) -> None:
        """Removes all endpoints that are neither in the new member list of the leader nor given by
        the program. Keeps `endpoint`, at which the leader has answered, even if the leader
        advertises another address."""
        places = {member.client for member in self.members.values()} | {*self.given, endpoint}
        for by_endpoint in (self._node_of, self._pauses, self._lost_at):
            for unlisted in by_endpoint.keys() - places:
                del by_endpoint[unlisted]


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
        # The error of a node that refused this client permanently.
        self.refusal: MetastoreError | None = None
        self.changes_count = 0  # grows when the set of connections changes
        # Called with the connection on which the new history was found.
        self.on_cluster_replaced: Callable[[Connection], None] = lambda connection: None
        self._environment = environment
        self._security = security
        self._with_old_key: set[str] = set()  # endpoints whose next connection uses the old secret
        self._request_ids = itertools.count(1)
        self._greeted_at: dict[str, float] = {}
        self._detour: Connection | None = None  # to the node that forwards to the leader
        self._avoided = ""  # the endpoint of the last node that could not forward
        # The endpoint of a leader that could not be reached, and when to try it again.
        self._unreached_leader = ""
        self._next_dial_at = 0.0

    def next_id(self) -> int:
        return next(self._request_ids)

    def ask_everyone(self, now: float) -> None:
        """Asks every node that the client can reach for the members and a working leader."""
        other_than = self.discovery.failed_leader_id(now)
        for endpoint in self.discovery.endpoints():
            connection = self.connection_or_none(endpoint, now)
            if connection is not None and connection.is_ready:
                self.ask_for_leader(connection, other_than, now)

    def ask_for_leader(self, connection: Connection, other_than: int, now: float) -> None:
        """Asks the node to reply when it knows a leader with another id than `other_than`."""
        pause_s = QUESTION_S_MAX if connection.question_id else QUESTION_S_MIN
        if other_than != connection.other_than or now - connection.asked_at >= pause_s:
            connection.ask_for_leader(self.next_id(), self.discovery.cluster_id, other_than)

    def refresh(self, now: float) -> None:
        """Sends a HELLO to the connected nodes every REFRESH_S seconds. All nodes can move to new
        addresses one after the other. The client must receive the new addresses before the last old
        one stops working."""
        for endpoint, connection in self.connections.items():
            is_due = now - self._greeted_at.get(endpoint, 0.0) > REFRESH_S
            if is_due and connection.is_ready and not connection.greeting_ids:
                self.greet(connection, now)

    def greet(self, connection: Connection, now: float) -> None:
        """Queues a HELLO. The client no longer waits for replies to earlier ones."""
        connection.greeting_ids.clear()
        self._greeted_at[connection.endpoint] = now
        connection.greet(self.next_id(), self.discovery.cluster_id)

    def leader_or_none(self, now: float) -> Connection | None:
        """Returns the connection for requests that need the leader, or None. If the client cannot
        reach the leader, returns the connection to a node that forwards requests; see
        `is_detour`."""
        if now < self.discovery.pause.until:
            if not self.discovery.leader_id:
                self.ask_everyone(now)
            return None
        endpoint = self.discovery.leader_endpoint_or_none()
        direct = None if endpoint is None else self._direct_or_none(endpoint, now)
        if direct is not None and direct.is_ready and not direct.is_silent(now):
            # New requests must not overtake those that are still being forwarded.
            if self._detour is not None and self._detour.has_forwarded():
                return None
            self._end_detour()
            return direct
        if self._is_leader_out_of_reach(endpoint, direct, now):
            return self._detour_or_none(now)
        if direct is None or direct.is_silent(now):
            self.discovery.leader_id = 0
            self.ask_everyone(now)
        return None

    def farewell_connection_or_none(self) -> Connection | None:
        """Returns the existing connection to the leader, or to the node that forwards to it.
        Returns None if there is none."""
        endpoint = self.discovery.leader_endpoint_or_none()
        return self._detour or self.connections.get(endpoint or "")

    def is_detour(self, connection: Connection) -> bool:
        """Returns whether the node of this connection forwards requests to the leader."""
        return connection is self._detour

    def _direct_or_none(self, endpoint: str, now: float) -> Connection | None:
        """Returns the connection to the leader itself. While another node forwards, the client
        tries to reach the leader only every DIRECT_AGAIN_S seconds. Otherwise a host name that
        cannot be resolved could delay all connections."""
        if self._detour is not None and endpoint not in self.connections:
            if endpoint == self._unreached_leader and now < self._next_dial_at:
                return None
            self._unreached_leader, self._next_dial_at = endpoint, now + DIRECT_AGAIN_S
        return self.connection_or_none(endpoint, now)

    def _is_leader_out_of_reach(
        self, endpoint: str | None, direct: Connection | None, now: float
    ) -> bool:
        if endpoint is None:
            return self.discovery.is_pinned
        if self.discovery.is_out_of_reach(endpoint, now):
            return True
        if direct is None:
            return False
        if not direct.is_ready:
            return now - direct.made_at > DETOUR_S
        return direct.is_silent(now - ELECTION_S)  # after a crash, another node would lead by now

    def _detour_or_none(self, now: float) -> Connection | None:
        detour = self._detour
        if detour is None or detour.is_silent(now):
            detour = self.any_or_none(now, [self._avoided])
        if detour is None:
            self.discovery.leader_id = 0
            self.ask_everyone(now)
            return None
        self._detour, self.discovery.is_detouring = detour, True
        return detour

    def on_detour_failed(self, connection: Connection) -> None:
        """Chooses another node to forward, because this one could not. Does nothing while this node
        still forwards other requests, because new requests must not overtake them."""
        if connection is self._detour and not connection.has_forwarded():
            self._avoided, self._detour = connection.endpoint, None

    def _end_detour(self) -> None:
        self._detour = None
        self._avoided = ""
        self.discovery.is_detouring = False

    def any_or_none(self, now: float, avoided: Sequence[str] = ()) -> Connection | None:
        """Returns the connection to the first endpoint that answers and has data, in the order
        given by the program. Tries the `avoided` endpoints last, in their order. A node that
        serves no keys yet is the last choice."""
        waiting: Connection | None = None
        endpoints = list(self.discovery.endpoints())
        for endpoint in avoided:
            if endpoint in endpoints:
                endpoints.remove(endpoint)
                endpoints.append(endpoint)
        for endpoint in endpoints:
            connection = self.connection_or_none(endpoint, now)
            if connection is None or connection.is_silent(now):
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
        """Returns the reason of a node that serves no keys yet, and asks for news. The client sends
        it no such request, because the reply could come from a history that it does not know."""
        self.ask_for_leader(connection, 0, now)
        for endpoint in self.discovery.endpoints():
            self.connection_or_none(endpoint, now)
        return f"{connection.address}: {connection.not_serving}"

    def connection_or_none(self, endpoint: str, now: float) -> Connection | None:
        """Returns the connection to the endpoint, and creates it if necessary. Returns None during
        the pause after a failure."""
        connection = self.connections.get(endpoint)
        if connection is None and self.discovery.may_connect(endpoint, now):
            curve = self._next_curve_or_none(endpoint)
            try:
                channel = self._environment.connect(endpoint, curve)
            except CannotConnect as error:
                self.discovery.on_lost(endpoint, str(error), now)
                return None
            connection = Connection(channel, endpoint, self._environment.now, curve)
            self.greet(connection, now)
            self.connections[endpoint] = connection
            self.changes_count += 1
        return connection

    def _next_curve_or_none(self, endpoint: str) -> CurveClient | None:
        if self._security is None:
            return None
        curve = self._security.curves()[-1 if endpoint in self._with_old_key else 0]
        self._with_old_key.discard(endpoint)
        return curve

    def _has_another_key(self, connection: Connection) -> bool:
        """Returns whether the node has refused the handshake, and an older key is left to try."""
        if self._security is None or connection.refusal not in (OTHER_KEY, TOO_SLOW):
            return False
        return connection.curve in self._security.curves()[:-1]

    def on_welcome(self, connection: Connection, welcome: envelope.Welcome) -> None:
        connection.greeting_ids.discard(welcome.request_id)
        if self.discovery.cluster_id in (0, welcome.cluster_id):
            connection.refusal = self._follow_history(connection, welcome)
            if connection.refusal:
                connection.is_broken, connection.is_ready = True, False
                return
        connection.not_serving = welcome.refusal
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
        if welcome.request_id == connection.question_id:
            connection.question_id = 0
            if welcome.leader_id not in (0, connection.other_than):
                self.discovery.pause.until = 0.0  # the client has waited for this

    def _follow_history(self, connection: Connection, welcome: envelope.Welcome) -> str:
        """Moves the client to the history of this node if that has replaced the known one. Returns
        why the client must not use the node, or ""."""
        known, found = self.discovery.history, welcome.history
        if welcome.refusal:
            # The leader of a store that waits must not hide the leader of one that serves.
            is_leader = welcome.leader_id == welcome.node_id
            return welcome.refusal if is_leader and self._is_served_beside(connection) else ""
        if known is not None and found != known:
            if found.lineage != known.lineage:
                if not self._has_replaced_all(connection):
                    return OTHER_STORE
            elif found.began_us < known.began_us:
                return OLDER_HISTORY
            self.discovery.forget_cluster()
            self.on_cluster_replaced(connection)
        self.discovery.history = found
        return ""

    def _has_replaced_all(self, connection: Connection) -> bool:
        """Returns whether an unrelated store is all that is left at the addresses of the client."""
        endpoint = connection.endpoint
        return endpoint in self.discovery.given and self.discovery.have_others_failed(endpoint)

    def _is_served_beside(self, connection: Connection) -> bool:
        others = (other for other in self.connections.values() if other is not connection)
        return any(other.is_ready and not other.not_serving for other in others)

    def on_greeting_failed(self, connection: Connection, failure: envelope.Error) -> None:
        connection.greeting_ids.discard(failure.request_id)
        text = f"{connection.address}: {failure.message or failure.code}"
        if failure.code == ErrorCode.WRONG_CLUSTER:
            self._on_other_cluster(connection, refusal_error(failure.code, text))
        elif failure.code in (ErrorCode.WRONG_VERSION, ErrorCode.PERMISSION_DENIED):
            self.refusal = refusal_error(failure.code, text)
        elif not connection.is_ready:
            # The handshake succeeded, but the node refuses this client for now. It has too many
            # clients, or cannot confirm the client's token.
            connection.refusal = failure.message or failure.code
            connection.is_broken = True

    def _on_other_cluster(self, connection: Connection, error: MetastoreError) -> None:
        """Processes the reply of a node that belongs to another cluster. If a cluster restored from
        a backup has replaced the old one, the client continues with the restored cluster."""
        now = self._environment.now()
        if connection.greeted_cluster_id != self.discovery.cluster_id:
            self.greet(connection, now)  # the HELLO had the id of the replaced cluster
            return
        is_old_cluster_alive = any(
            other.is_ready and not other.check_broken() and not other.is_silent(now)
            for other in self.connections.values()
            if other is not connection
        )
        if self.discovery.is_given_member(connection.endpoint) and not is_old_cluster_alive:
            self.discovery.forget_cluster()
            self.on_cluster_replaced(connection)
            self.greet(connection, now)
        elif connection.endpoint in self.discovery.given:
            self.refusal = error
        else:  # an address reported by a node, which leads to another cluster from this machine
            connection.refusal = str(error)
            connection.is_broken = True

    def forget(self, connection: Connection, reason: str, now: float) -> None:
        """Closes a connection. The caller must handle the calls that were in flight on it."""
        if self.connections.get(connection.endpoint) is connection:
            del self.connections[connection.endpoint]
            self._greeted_at.pop(connection.endpoint, None)
        self.changes_count += 1
        if connection is self._detour:
            self._detour = None
        has_another_key = self._has_another_key(connection)
        if has_another_key:
            self._with_old_key.add(connection.endpoint)
        self.discovery.on_lost(
            connection.endpoint,
            reason,
            now,
            is_refusal=bool(connection.refusal),
            pauses=not has_another_key,
        )
        connection.close()

    def close(self) -> None:
        for connection in self.connections.values():
            connection.close()
        self.connections.clear()
        self.changes_count += 1
