"""Explains why the cluster does not serve the client, in error texts and in the log.

Discovery reports the events. Nothing here affects where a request is sent. Only the thread that
holds the driver's lock may report events, but any thread may read the explanations.
"""

import math
from collections.abc import Callable
from enum import Enum, auto

from metastore.client.connections.client_keys import NO_HANDSHAKE, OTHER_KEY
from metastore.client.process.log import DeferredLog
from metastore.transport.addresses import address_for_client

# Seconds for which a node must refuse the client before a warning. Short refusals are normal while
# a node starts, waits for an election, or changes its key at the end of a rotation.
REFUSAL_WARNING_S = 2.0
_WARNED = math.inf  # replaces the time of a warning that has been logged
_SECRET_REFUSALS = (OTHER_KEY, NO_HANDSHAKE)


class Cause(Enum):
    NO_MAJORITY = auto()  # a cluster of several nodes has no leader
    NOT_READY = auto()  # the only node does not lead
    OTHER = auto()


_ADVICE = {
    Cause.NO_MAJORITY: "check that a majority of the nodes is running",
    Cause.NOT_READY: (
        "the node may be loading its data, overloaded or paused; see `metastore status`"
    ),
}


class Diagnosis:
    """`reason` says why there is no leader to send requests to. It is the latest failure, but a
    node that is only down does not hide what an operator must fix: a refusal or a missing leader.
    """

    def __init__(self, log: DeferredLog) -> None:
        self._logger = log.logger()
        self.reason = "no node has been reached yet"
        # Returns why the folder's local node is failing, or "".
        self.local_failure: Callable[[], str] = str
        self._cause = Cause.OTHER  # what `reason` describes
        self._no_leader_cause = Cause.NO_MAJORITY  # depends on the number of members
        self._last_refusal = ""
        self._refusing: dict[str, float] = {}  # endpoint that refused last time -> when to warn
        # What has been logged, so that each event is logged once.
        self._logged_leader_id = 0
        self._unresponsive_leaders: set[str] = set()

    @property
    def advice(self) -> str:
        """The advice for a store that does not answer."""
        return _ADVICE[self._no_leader_cause]

    @property
    def is_secret_refused(self) -> bool:
        """Whether a node keeps refusing the client's secret. Other refusals are temporary, such as
        that of a token which a node cannot confirm yet."""
        is_lasting = _WARNED in list(self._refusing.values())
        return is_lasting and self._last_refusal in _SECRET_REFUSALS

    # The reason

    def set_reason(self, reason: str, cause: Cause = Cause.OTHER) -> None:
        self.reason, self._cause = reason, cause

    def on_members(self, count: int) -> None:
        self._no_leader_cause = Cause.NOT_READY if count == 1 else Cause.NO_MAJORITY

    def on_no_leader(self) -> None:
        self.set_reason(f"the cluster has no leader; {self.advice}", self._no_leader_cause)

    def on_unresponsive(self, endpoint: str, reason: str, *, knows_leader: bool) -> None:
        if knows_leader or self._cause is not self._no_leader_cause:
            self.set_reason(f"{address_for_client(endpoint)}: {reason}")

    def on_down(self, endpoint: str, reason: str, *, reaches_others: bool) -> None:
        self.forget_refusal(endpoint)
        others_lack_leader = reaches_others and self._cause is self._no_leader_cause
        if not (self._refusing or others_lack_leader):
            self.set_reason(f"{address_for_client(endpoint)}: {reason}")

    def on_refused(self, endpoint: str, reason: str, now: float, *, is_last_key: bool) -> None:
        if is_last_key and now >= self._refusing.setdefault(endpoint, now + REFUSAL_WARNING_S):
            self._refusing[endpoint] = _WARNED
            text = "node keeps refusing this client: endpoint=%s reason=%s"
            self._logger.warning(text, address_for_client(endpoint), reason)
        self.set_reason(f"{address_for_client(endpoint)}: {reason}")

    def on_disconnected(self, refusal: str) -> None:
        """Records the refusal that ended a connection, which is "" if there was none."""
        self._last_refusal = refusal or self._last_refusal

    def forget_refusal(self, endpoint: str) -> None:
        self._refusing.pop(endpoint, None)

    # The leader in the log

    def on_leader(
        self, leader_id: int, endpoint: str | None, *, is_own_report: bool, is_failing: bool
    ) -> None:
        """Logs a new leader, unless it has failed and only a follower still reports it."""
        has_failed = is_failing or endpoint in self._unresponsive_leaders
        if leader_id != self._logged_leader_id and (is_own_report or not has_failed):
            self._logged_leader_id = leader_id
            address = endpoint and address_for_client(endpoint)
            self._logger.info("leader found: node=%d endpoint=%s", leader_id, address)

    def on_leader_lost(self) -> None:
        self._logged_leader_id = 0

    def on_leader_unresponsive(self, endpoint: str) -> None:
        """Logs the silence once, even if other nodes keep reporting this node as the leader."""
        if endpoint not in self._unresponsive_leaders:
            self._logger.info("leader not responding: endpoint=%s", address_for_client(endpoint))
            self._unresponsive_leaders.add(endpoint)
        self._logged_leader_id = 0

    def forget_silence(self, endpoint: str) -> None:
        self._unresponsive_leaders.discard(endpoint)
