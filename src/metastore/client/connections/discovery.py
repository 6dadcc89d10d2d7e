"""Records what the nodes report: the members, the leader and the timeline of the store.

Discovery sends nothing; pool.py has the connections. Not thread-safe. No method blocks. All times
are in seconds of the driver's `now()`.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from metastore.client.connections.diagnosis import Diagnosis
from metastore.client.errors import MetastoreError, WrongCluster
from metastore.client.process.log import DeferredLog
from metastore.transport.addresses import address_for_client, folder_or_none, folder_status
from metastore.transport.limits import RequestLimits
from metastore.transport.protocol.envelope import MemberAddresses, TimelineId

BACKOFF_S_MIN = 0.02  # the delay after the first failure
BACKOFF_S_MAX = 0.5  # the delay doubles after each failure, up to this value
QUARANTINED_S = 5.0  # seconds until the client tries a quarantined replica again
ELECTION_S = 1.0  # how long an election is expected to take after the leader is lost
# Redirects followed in a row before a backoff. Two nodes can redirect to each other for a while.
REDIRECTS_MAX = 2


class Backoff:
    """A backoff that doubles with every failure. The first success resets the backoff."""

    __slots__ = ("_length_s", "until")

    def __init__(self) -> None:
        self._length_s = BACKOFF_S_MIN
        self.until = 0.0

    def extend(self, now: float) -> None:
        """Starts the next backoff. Does nothing during a backoff, so that several failures at the
        same time count as one."""
        if now < self.until:
            return
        self.until = now + self._length_s
        self._length_s = min(self._length_s * 2, BACKOFF_S_MAX)

    def cancel(self) -> None:
        """Ends the current backoff. The next one is still longer."""
        self.until = 0.0

    def reset(self) -> None:
        self._length_s = BACKOFF_S_MIN
        self.until = 0.0


@dataclass(slots=True)
class Endpoint:
    """The state of an endpoint that is kept from one connection to the next."""

    backoff: Backoff | None = None  # None unless the last attempt to reach it has failed
    lost_at: float = -math.inf  # when a working connection broke
    has_answered: bool = False  # whether a node of the current cluster has ever answered there
    quarantined_until: float = -math.inf

    @property
    def is_failing(self) -> bool:
        return self.backoff is not None

    def forget_outage(self) -> None:
        self.backoff, self.lost_at = None, -math.inf

    def forget_cluster(self) -> None:
        self.has_answered, self.quarantined_until = False, -math.inf


class Discovery:
    """The members and the leader, as far as this client has received them. With `is_pinned`, the
    client uses only the given endpoints."""

    def __init__(self, endpoints: Sequence[str], is_pinned: bool) -> None:
        self.given = tuple(dict.fromkeys(endpoints))
        self.is_pinned = is_pinned
        self.log = DeferredLog()  # shared by all parts of the driver
        self._logger = self.log.logger()
        self.diagnosis = Diagnosis(self.log)
        # The error of a node that refused this client permanently.
        self.refusal: MetastoreError | None = None

        # The store
        self.cluster_id = 0  # 0 until a node has reported the ID
        # Identifies the store's history, and changes when the store is restored or recovered. None
        # until a node has reported it.
        self.timeline: TimelineId | None = None
        # Called when the client finds that the store was restored, recovered or replaced. Must not
        # block, because the driver's lock is held.
        self.on_new_timeline: Callable[[], None] = lambda: None
        self.known_revision = 0  # the highest revision in any reply so far

        # The members
        self.members: dict[int, MemberAddresses] = {}
        self._members_source_id = 0  # the node that reported `members`
        self._of_folder: MemberAddresses | None = None  # the local node, if an endpoint is a folder
        self.status_source_id = 0  # `get_raft_status()` asks this node first; 0 if none is chosen

        # The endpoints
        self._endpoints: defaultdict[str, Endpoint] = defaultdict(Endpoint)
        # Connected endpoint -> node ID. The client prefers them in the order of their first reply.
        self._node_of: dict[str, int] = {}
        self.limits: dict[str, RequestLimits] = {}  # endpoint -> the node's request limits

        # The leader
        self.leader_id = 0  # 0 if the leader is unknown
        self.backoff = Backoff()  # shared by all requests that need the leader
        self._redirects_count = 0
        self._failed_leader = (0, 0.0)  # (ID of the failed leader, expected end of the election)
        self._is_forwarding = False

    @property
    def addresses(self) -> str:
        """The addresses of the given endpoints as text, with commas."""
        return ",".join(map(address_for_client, self.given))

    @property
    def is_refused(self) -> bool:
        """Whether a node keeps refusing the client's secret, and no other node has accepted it."""
        return self.diagnosis.is_secret_refused and not self._node_of

    @property
    def reason(self) -> str:
        """Why there is no leader to send requests to."""
        return self.diagnosis.reason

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

    def status_sockets(self, node_id: int | None) -> list[str]:
        """Returns the status sockets that `get_raft_status(node_id)` may ask, beginning with the
        node that replied last. Any thread may call this method."""
        members = list(self.members.values())
        if node_id is not None:
            return [member.status for member in members if member.node_id == node_id]
        if (folder := folder_or_none(self.given[0])) is not None:
            return [folder_status(folder)]
        if self.is_pinned:
            pinned = {self._node_of.get(endpoint) for endpoint in self.given}
            members = [member for member in members if member.node_id in pinned]
        first_id = self.status_source_id or self._members_source_id
        return [one.status for one in sorted(members, key=lambda one: one.node_id != first_id)]

    def explain(self, reason: str) -> str:
        """Returns the text for a request that has timed out for this reason. If the node of the
        client's folder is failing, the text begins with that failure."""
        failure = self.diagnosis.local_failure()
        if not failure or failure in reason:
            return reason
        is_consequence = not self.leader_id and len(self.endpoints()) == 1
        return failure if is_consequence else f"{failure}; {reason}"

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
        self._endpoints[endpoint].has_answered = True
        self.diagnosis.forget_silence(endpoint)
        self._update_members(endpoint, node_id, leader_id, members)
        if leader_id == node_id:
            self._forget_unlisted(endpoint)
        # Only the new or the old leader can replace the current leader ID, because the report of a
        # follower can be outdated. An exception is a leader that the client cannot reach.
        if node_id in (leader_id, self.leader_id) or not self.leader_id or self._is_forwarding:
            self.leader_id = leader_id
        if not self.leader_id:
            self.diagnosis.on_no_leader()
            return
        found = self.leader_endpoint_or_none()
        is_failing = found is not None and self._endpoints[found].is_failing
        self.diagnosis.on_leader(
            self.leader_id, found, is_own_report=leader_id == node_id, is_failing=is_failing
        )

    def _update_members(
        self, endpoint: str, node_id: int, leader_id: int, members: Sequence[MemberAddresses]
    ) -> None:
        if (folder := folder_or_none(endpoint)) is not None:
            self._of_folder = MemberAddresses(node_id, endpoint, folder_status(folder))
        if (own := self._of_folder) is not None:
            # That node may have no address, or one that leads elsewhere from this container.
            members = [own if member.node_id == own.node_id else member for member in members]
        # A node that is behind can still report removed members and old addresses.
        if leader_id == node_id or not self.leader_id or self._members_source_id != self.leader_id:
            self.members = {member.node_id: member for member in members}
            self._members_source_id = node_id
            self.diagnosis.on_members(len(self.members))

    def was_member(self, endpoint: str) -> bool:
        """Returns whether a node of the known cluster has used this endpoint."""
        is_listed = any(member.client == endpoint for member in self.members.values())
        return is_listed or self._endpoints[endpoint].has_answered

    def have_others_failed(self, endpoint: str) -> bool:
        """Returns whether the last attempt to reach each other endpoint has failed."""
        others = (other for other in self.endpoints() if other != endpoint)
        return all(self._endpoints[other].is_failing for other in others)

    def forget_cluster(self) -> None:
        """Removes all information about a cluster that was replaced by another one."""
        self._logger.warning(
            "the store was restored, recovered or replaced: this client has lost its locks, "
            "leases and watches, and continues on the new timeline"
        )
        self.timeline = None
        self.on_new_timeline()
        self.cluster_id = self.leader_id = self._members_source_id = 0
        self.known_revision = 0
        self.members.clear()
        self._node_of.clear()
        for record in self._endpoints.values():
            record.forget_cluster()
        self._is_forwarding = False
        self.diagnosis.on_leader_lost()
        self.diagnosis.on_members(0)

    def forget_leader(self) -> None:
        self.leader_id = 0

    def set_forwarding(self, is_forwarding: bool) -> None:
        """Records whether requests reach the leader through another node. If so, the reports of
        followers say who leads, and a failure to connect to the leader does not."""
        self._is_forwarding = is_forwarding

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
            self.diagnosis.set_reason("the reachable nodes do not agree on a leader yet")
            self.backoff.extend(now)

    def on_unavailable(self, reason: str, now: float) -> None:
        self.diagnosis.set_reason(reason)  # reported by requests that time out during the backoff
        self.backoff.extend(now)

    def on_quarantined(self, endpoint: str, reason: str, now: float) -> None:
        """Avoids a quarantined replica for QUARANTINED_S seconds. Such a replica serves no clients
        until it is replaced."""
        self._endpoints[endpoint].quarantined_until = now + QUARANTINED_S
        self.diagnosis.set_reason(reason)
        if endpoint == self.leader_endpoint_or_none():
            self.leader_id = 0  # a quarantined node gives up its leadership
            self.backoff.extend(now)

    def on_served(self) -> None:
        self.backoff.reset()
        self._redirects_count = 0

    def on_lost(
        self,
        endpoint: str,
        reason: str,
        now: float,
        *,
        is_refusal: bool = False,
        backs_off: bool = True,
    ) -> None:
        """Processes the end of a connection or a failed attempt to connect.

        is_refusal: the node runs, but refuses this client.
        backs_off: the client waits before the next attempt. False if it has another key to try.
        """
        record = self._endpoints[endpoint]
        if is_refusal:
            self.diagnosis.on_refused(endpoint, reason, now, is_last_key=backs_off)
        else:
            reaches_others = bool(self._node_of.keys() - {endpoint})
            self.diagnosis.on_down(endpoint, reason, reaches_others=reaches_others)
        self.diagnosis.forget_silence(endpoint)
        if endpoint in self._node_of:
            record.lost_at = now
            self.suspect_leader(endpoint, now)
        if backs_off:
            if record.backoff is None:  # log once per outage, not once per attempt
                address = address_for_client(endpoint)
                self._logger.info("node lost: endpoint=%s reason=%s", address, reason)
                record.backoff = Backoff()
            record.backoff.extend(now)
        if endpoint == self.leader_endpoint_or_none() and not self._is_forwarding:
            self.leader_id = 0
            self.diagnosis.on_leader_lost()
        self._node_of.pop(endpoint, None)  # a different node may take over this endpoint

    def on_reached(self, endpoint: str) -> None:
        self._endpoints[endpoint].forget_outage()
        self.diagnosis.forget_refusal(endpoint)

    def on_unresponsive(self, endpoint: str, reason: str, *, is_lasting: bool = False) -> None:
        """Processes the silence of a node. The node may be stopped, and another node may lead by
        now. If the silence `is_lasting`, and other nodes still name this leader, they can forward
        requests to it, so it is no longer forgotten."""
        self.diagnosis.on_unresponsive(endpoint, reason, knows_leader=bool(self.leader_id))
        if endpoint == self.leader_endpoint_or_none():
            self.diagnosis.on_leader_unresponsive(endpoint)
            if not is_lasting:
                self.leader_id = 0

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
        record = self._endpoints[endpoint]
        return record.is_failing and now - record.lost_at >= ELECTION_S

    def may_connect(self, endpoint: str, now: float) -> bool:
        backoff = self._endpoints[endpoint].backoff
        return backoff is None or now >= backoff.until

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
        """Returns whether the node at this endpoint can serve reads and watches. A quarantined
        replica cannot. For a pinned client the result is True, so that the application receives the
        error of the node."""
        return self.is_pinned or now >= self._endpoints[endpoint].quarantined_until

    def _forget_unlisted(self, endpoint: str) -> None:
        """Removes all endpoints that are neither in the new member list of the leader nor given by
        the application. Keeps `endpoint`, at which the leader has answered, even if the leader
        advertises another address."""
        known = {member.client for member in self.members.values()} | {*self.given, endpoint}
        for unlisted in self._endpoints.keys() - known:
            self._node_of.pop(unlisted, None)
            self._endpoints[unlisted].forget_outage()
            self.diagnosis.forget_refusal(unlisted)
