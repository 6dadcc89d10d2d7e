"""The gateway's connection to its node, and through that node to the cluster.

Writes and linearizable reads go to the leader. Every write belongs to a session, so a retried write
is applied only once. Other reads go to the local node (see LocalReads). Everything here runs with
the gateway's own permissions; node_client.py adds the requests that are made for a caller.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import zmq

from metastore.base import clock
from metastore.client import errors
from metastore.client.aio.bridge import Bridge
from metastore.client.cluster.status_client import REFUSED_S, ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.driver import Driver
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.sessions import HEADER_BYTES_MAX
from metastore.client.connections.watch_state import WatchState
from metastore.client.core.system_environment import SocketEnvironment
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TIMED_OUT, TOO_LARGE, translated
from metastore.etcd.followed_watch import FollowedWatch
from metastore.etcd.own_node import HighWaterMarks, LocalReads, OwnNode
from metastore.transport.limits import DEFAULT_LIMITS, RequestLimits
from metastore.transport.protocol.detailed_status import DetailedStatus, StatusError, parse_status
from metastore.transport.protocol.envelope import MemberAddresses, ReadLevel
from metastore.transport.protocol.operations import (
    DeleteRange,
    Hash,
    LeaseRevoke,
    Operation,
    Returning,
    Txn,
)
from metastore.transport.protocol.results import Failure, Ok, Result
from metastore.transport.protocol.schema import range_

REQUEST_TIMEOUT_S = 7.0  # as in etcd: 5 s plus twice the election timeout
# The timeout for requests that can hash or delete many keys. If the cluster has no leader, the
# normal request timeout applies instead.
LONG_TIMEOUT_S = 600.0
# The seconds before the first log line about an unreachable node. Normally a node recovers faster.
FIRST_REPORT_S = 5.0
LISTED_S = 5.0  # how long to wait for this node's client URLs to appear in the member list
LISTED_POLL_S = 0.05
CATCH_UP_S = 1.0  # how long `current_status` waits for the node to apply acknowledged writes
CATCH_UP_POLL_S = 0.02
POLL_INTERVAL_S = 1.0  # how often to check whether the local node is reachable again
_log = logging.getLogger("metastore.etcd")
_PROBE = range_(b"\0")  # a cheap read, sent only to get a reply from the node


class NodeConnection:
    """A gateway's connection to its node, for one event loop. `node_id` and `cluster_id` are 0
    until the node is first reached (see `start`)."""

    def __init__(
        self,
        client_address: str,
        status_address: str,
        *,
        security: ClientSecurity | None = None,
        private_id: bytes = b"",
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        """With `private_id`, the gateway talks only to the local node, which forwards its
        writes."""
        self.private_id = private_id
        self.client_address = client_address
        self.status_address = status_address
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.security = security
        self._timeout_s = timeout_s
        self._discovery = OwnNode(client_address, is_pinned=bool(private_id))
        self._marks = HighWaterMarks(self._discovery)
        self._local_reads = LocalReads(self._send, self._marks)
        environment = SocketEnvironment(self.context, private_id)
        self._bridge = Bridge(Driver(environment, self._discovery, security))
        self._status_requests: set[asyncio.Future[dict[str, dict[str, Any]]]] = set()
        # The cluster ID, node ID and term from which `_header` was built.
        self._header_values: tuple[int, ...] = ()
        self._header: Any = None  # cached ResponseHeader that `fill_header` copies into responses
        # The earliest time to probe the local node again, as a `clock.now()` timestamp.
        self._next_look_at = 0.0

    @property
    def limits(self) -> RequestLimits:
        """The limits that the local node last reported."""
        return self._discovery.limits.get(self.client_address, DEFAULT_LIMITS)

    async def start(self, timeout_s: float) -> None:
        """Waits until the local node has sent its identity.

        Raises ApiError with the reason after `timeout_s` seconds. The gateway's port stays closed
        until then, so the reason for the delay is logged, with exponential backoff.
        """
        node, passed_s, step_s = self._discovery, 0.0, FIRST_REPORT_S
        while passed_s < timeout_s:
            wait_s = min(step_s, timeout_s - passed_s)
            try:
                if await self._bridge.wait(lambda: node.is_reached, wait_s, probe_nodes=True):
                    return
            except errors.MetastoreError as error:
                raise translated(error) from None
            passed_s, step_s = passed_s + wait_s, step_s * 2
            if passed_s < timeout_s:
                _log.warning(
                    "cannot serve etcd clients: the node is not responding",
                    extra={"node": node.own_address, "reason": node.reason, "waited_s": passed_s},
                )
        text = f"could not reach the node at {self.client_address} within {timeout_s:g} s"
        raise ApiError(Status.UNAVAILABLE, f"{text}: {node.reason}")

    async def close(self) -> None:
        await self._bridge.close()
        await asyncio.gather(*self._status_requests, return_exceptions=True)
        self.context.term()

    # What the replies so far say about the cluster

    @property
    def node_id(self) -> int:
        """The ID of the local node, even while that node is unreachable."""
        return self._discovery.own_id

    @property
    def cluster_id(self) -> int:
        return self._discovery.cluster_id

    @property
    def revision(self) -> int:
        """The highest revision in any reply from the current cluster, or 0 if there has been no
        reply since the cluster was replaced."""
        return self._marks.revision if self._marks.are_current else 0

    @property
    def compact_revision(self) -> int:
        """The highest revision that was compacted through this gateway, or 0."""
        return self._marks.compact_revision if self.revision else 0

    @property
    def leader_id(self) -> int:
        """The leader according to the latest replies, or 0 if no leader is known."""
        return self._discovery.leader_id

    def known_members(self) -> Sequence[MemberAddresses]:
        return tuple(self._discovery.members.values())

    def header(self, revision: int = 0, term: int = 0) -> dict[str, int]:
        """Returns the fields of the header, for the constructor of a response from this node. A
        `revision` of 0 leaves the field empty."""
        return {
            "cluster_id": self.cluster_id,
            "member_id": self.node_id,
            "revision": revision,
            "raft_term": term or self._marks.term,
        }

    def fill_header(self, header: Any, revision: int) -> None:
        """Fills the header of an existing message. This is a hot path."""
        node = self._discovery
        values = (node.cluster_id, node.own_id, self._marks.term)
        if values != self._header_values:
            self._header_values = values
            self._header = type(header)(**self.header())
        header.CopyFrom(self._header)
        header.revision = revision

    # Operations

    async def execute_unchecked[Success: Ok](
        self,
        operation: Returning[Success],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Success:
        """Performs one operation without a user, and returns its result. Used for the gateway
        itself, or after the gateway has checked the caller. Raises ApiError."""
        results = await self._perform(as_request(operation), level, timeout_s)
        return success_of(results[-1], operation.result_type)

    async def execute_on_own_node[Success: Ok](
        self, operation: Returning[Success], *, timeout_s: float | None = None
    ) -> Success:
        """Like `execute_unchecked`, but reads from the local node, even if it is lagging."""
        request = await self._send(as_request(operation), ReadLevel.LOCAL, timeout_s)
        return success_of(request.results[-1], operation.result_type)

    async def read_own_revision(self) -> None:
        """Updates the revision and the term from the local node, if it replies."""
        with suppress(ApiError):
            await self.execute_unchecked(_PROBE, level=ReadLevel.LOCAL)

    # Status sockets, which reply even without a leader

    async def status(self, timeout_s: float | None = None, address: str = "") -> DetailedStatus:
        """Returns the status of the local node, or of the node whose status socket is at `address`.
        Raises ApiError if no valid reply arrives."""
        address = address or self.status_address
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        reply = (await self.statuses((address,), limit_s))[address]
        status = parse_status(reply)
        if isinstance(status, StatusError):
            raise ApiError(Status.UNAVAILABLE, TIMED_OUT)
        return status

    async def current_status(self, timeout_s: float | None = None) -> DetailedStatus:
        """Returns the local node's status once it has applied every write that the gateway has
        acknowledged. Returns early if the node has no leader, or after CATCH_UP_S. Raises
        ApiError."""
        index, revision = self._marks.index, self.revision
        give_up_at = clock.now() + CATCH_UP_S
        while True:
            status = await self.status(timeout_s)
            is_current = status.applied >= index and status.store.revision >= revision
            if is_current or not status.leader_id or clock.now() > give_up_at:
                return status
            await asyncio.sleep(CATCH_UP_POLL_S)

    async def wait_until_listed(self, client_urls: str) -> None:
        """Waits until the member list shows these URLs for the local node, so that the gateway's
        first response includes them. The wait is bounded, because a node cannot register without a
        leader."""
        give_up_at = clock.now() + LISTED_S
        while clock.now() < give_up_at:
            with suppress(ApiError):
                members = (await self.status(LISTED_S)).members
                if (self.node_id, client_urls) in [
                    (member.node_id, member.client_urls) for member in members
                ]:
                    return
            await asyncio.sleep(LISTED_POLL_S)
        _log.warning("the member list does not include this gateway's URLs yet")

    async def statuses(
        self, addresses: Iterable[str], timeout_s: float, method: str = "status"
    ) -> Mapping[str, dict[str, Any]]:
        """Returns the replies of several status sockets by address. If a node does not reply in
        time, its value is {"error": …}."""
        request = asyncio.ensure_future(
            asyncio.to_thread(
                ask_statuses,
                self.context,
                tuple(addresses),
                timeout_s,
                self.security,
                method,
                refused_s=REFUSED_S,
            )
        )
        # A thread that waits for a status cannot be cancelled. `close` waits for the thread,
        # because its open sockets would block the end of the ZeroMQ context.
        self._status_requests.add(request)
        request.add_done_callback(self._status_requests.discard)
        return await asyncio.shield(request)

    # Watches: raw batches, each with whole revisions, in order

    def follow_watch(
        self,
        key: bytes,
        range_end: bytes,
        start_revision: int,
        flags: int,
        on_update: Callable[[], None],
    ) -> FollowedWatch:
        """Opens a watch that calls `on_update` when it has updates, so that no task has to wait on
        it. `flags` is a combination of WatchFlag values. Raises ApiError."""
        if len(key) + len(range_end) > self.limits.size_bytes:
            raise ApiError(Status.INVALID_ARGUMENT, TOO_LARGE)
        watch_state = WatchState(key, range_end, start_revision, flags)
        try:
            return FollowedWatch(self._bridge, watch_state, on_update)
        except errors.MetastoreError as error:
            raise translated(error) from None

    def ask_progress(self, watches: Iterable[FollowedWatch]) -> None:
        """Requests one progress report from each watch. The report arrives after all events that
        the node has already sent."""
        with suppress(errors.MetastoreError):  # each watch reports the failure to its own reader
            self._bridge.ask_progress(*(watch.watch_state for watch in watches))

    def close_watches(self, watches: Iterable[FollowedWatch]) -> None:
        """Closes all these watches at once. They do not call `on_update` again."""
        self._bridge.close_watch(*(watch.watch_state for watch in watches))

    # Sending requests

    async def _perform(
        self, operations: Sequence[Operation], level: ReadLevel, timeout_s: float | None
    ) -> Sequence[Result]:
        if level is ReadLevel.LOCAL:
            return (await self._local_reads.read(operations, timeout_s)).results
        return (await self._send(operations, level, timeout_s)).results

    async def _send(
        self, operations: Sequence[Operation], level: ReadLevel, timeout_s: float | None
    ) -> PendingRequest:
        now = clock.now()
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        may_take_long = timeout_s is None and _may_take_long(operations[-1])
        deadline = now + (LONG_TIMEOUT_S if may_take_long else limit_s)
        request = PendingRequest(operations, level, deadline, use_sessions=True)
        if len(request.encoded) > self.limits.encoded_bytes - HEADER_BYTES_MAX:
            raise ApiError(Status.INVALID_ARGUMENT, TOO_LARGE)
        if not self._discovery.is_reached and now >= self._next_look_at:
            self._look_for_own_node(now)
        try:
            await (self._perform_while_led if may_take_long else self._bridge.perform)(request)
        except errors.MetastoreError as error:
            raise translated(error) from None
        if request.error is not None:
            raise translated(request.error)
        self._marks.observe(request, operations[-1])
        return request

    async def _perform_while_led(self, request: PendingRequest) -> None:
        """Waits for a call that may take long. Without a leader, the usual time limit applies.

        A client that gets an error for a delete that is still running may send it again."""
        performing = asyncio.ensure_future(self._bridge.perform(request))
        try:
            while not (await asyncio.wait((performing,), timeout=self._timeout_s))[0]:
                replies = await self.statuses((self.status_address,), POLL_INTERVAL_S)
                status = parse_status(replies[self.status_address])
                has_leader = isinstance(status, DetailedStatus) and status.leader_id
                if not (has_leader or performing.done()):
                    raise ApiError(Status.UNAVAILABLE, TIMED_OUT)
            await performing
        finally:
            performing.cancel()

    def _look_for_own_node(self, now: float) -> None:
        """Sends a read to the own node while it is not reachable. Calls can succeed without this
        node. But only its own reply shows that the node is back, perhaps with another id."""
        self._next_look_at = now + POLL_INTERVAL_S
        # `_send` gets the same error for the client's request, and raises it.
        with suppress(errors.MetastoreError):
            self._bridge.send(PendingRequest((_PROBE,), ReadLevel.LOCAL, now + POLL_INTERVAL_S))


def as_request(operation: Returning[Ok]) -> Sequence[Operation]:
    return (cast(Operation, operation),)


def success_of[Success: Ok](result: Result, _: type[Success]) -> Success:
    """Returns the result as the class to which it was decoded. Raises ApiError for a Failure."""
    if isinstance(result, Failure):
        raise ApiError(Status(result.code), result.message, result.reason)
    return cast(Success, result)


def _may_take_long(operation: Operation) -> bool:
    if isinstance(operation, Txn):
        return any(map(_may_take_long, operation.steps))
    if isinstance(operation, DeleteRange):
        return bool(operation.range_end)
    return isinstance(operation, Hash | LeaseRevoke)
