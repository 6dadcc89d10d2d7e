"""The gateway's local node: its ID, and reads from it that are never older than earlier replies.

See node_connection.py. The client library treats all nodes alike, but a gateway belongs to
one node, and its responses must carry that node's ID.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from metastore.client.connections.discovery import Discovery
from metastore.client.connections.request import PendingRequest
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.transport.protocol.envelope import MemberAddresses, ReadLevel, TimelineId
from metastore.transport.protocol.operations import Compact, Operation
from metastore.transport.protocol.results import Ok, StoreOk

LEADER_WAIT_S = 3.0  # timeout for reading from the leader when the local node is lagging

type Send = Callable[[Sequence[Operation], ReadLevel, float | None], Awaitable[PendingRequest]]


class OwnNode(Discovery):
    """Extends the client library's discovery with the state of the local node.

    The driver thread writes the fields, and the event loop reads them. Each field is a single
    number that is replaced atomically.
    """

    def __init__(self, address: str, *, is_pinned: bool = False) -> None:
        super().__init__((address,), is_pinned)
        self.own_address = address
        self.own_id = 0  # the local node's last known ID; 0 if it was never reached
        self.is_reached = False

    @property
    def store(self) -> tuple[int, TimelineId | None]:
        """Changes when the revisions and indexes of earlier replies lose their meaning."""
        return self.cluster_id, self.timeline

    def on_welcome(
        self,
        endpoint: str,
        cluster_id: int,
        node_id: int,
        leader_id: int,
        members: Sequence[MemberAddresses],
    ) -> None:
        """Stores the ID of the local node. Raises WrongCluster."""
        super().on_welcome(endpoint, cluster_id, node_id, leader_id, members)
        if endpoint == self.own_address:
            # The id can change: a node that lost its disk returns with another id.
            self.own_id, self.is_reached = node_id, True

    def on_lost(
        self,
        endpoint: str,
        reason: str,
        now: float,
        *,
        is_refusal: bool = False,
        backs_off: bool = True,
    ) -> None:
        super().on_lost(endpoint, reason, now, is_refusal=is_refusal, backs_off=backs_off)
        if endpoint == self.own_address:
            self.is_reached = False


class HighWaterMarks:
    """The highest term, log index and revisions in any reply so far.

    A lagging node replies with older values, which never lower the marks. The marks start again
    when the cluster is replaced or restored, because all its values may then be lower.
    """

    def __init__(self, own_node: OwnNode) -> None:
        self.term = 0
        self.index = 0
        self.revision = 0
        self.compact_revision = 0  # counts only the compactions made through this gateway
        self.leader_replies_count = 0
        self._own_node = own_node
        self._store: tuple[int, TimelineId | None] = (0, None)  # `OwnNode.store` at the last reply

    @property
    def are_current(self) -> bool:
        """False from the replacement of the cluster until the first reply of the new cluster."""
        return self._store == self._own_node.store

    def observe(self, request: PendingRequest, last_operation: Operation) -> None:
        """Raises the marks to the values in the reply to `request`."""
        if self._store != self._own_node.store:
            previous_cluster_id, _ = self._store
            if previous_cluster_id:
                self.term = self.index = self.revision = self.compact_revision = 0
            self._store = self._own_node.store
        if request.term > self.term:
            self.term = request.term
        self.index = max(self.index, request.index)
        self.leader_replies_count += request.level is not ReadLevel.LOCAL
        if isinstance(last_operation, Compact) and isinstance(request.results[-1], Ok):
            self.compact_revision = max(self.compact_revision, last_operation.revision)
        # Find the last success, because a batch of calls can end with an error.
        for result in reversed(request.results):
            if isinstance(result, StoreOk):
                self.revision = max(self.revision, result.revision)
                break

    def reset_index(self) -> None:
        self.index = 0


class LocalReads:
    """Serves reads that need no leader, and guarantees that they see every acknowledged write.

    An etcd member applies a write before it responds. A gateway relays the leader's reply at once,
    when the local node may still be lagging. The read is therefore repeated on the leader if the
    local node has not applied the highest log index in any reply. Writes never wait.
    """

    def __init__(self, send: Send, marks: HighWaterMarks) -> None:
        """`send` performs a request within a time limit in seconds, and raises ApiError."""
        self._send = send
        self._marks = marks

    async def read(
        self, operations: Sequence[Operation], timeout_s: float | None
    ) -> PendingRequest:
        """Returns the finished request. Raises ApiError."""
        needed = self._marks.index
        request = await self._send(operations, ReadLevel.LOCAL, timeout_s)
        if request.index >= needed:
            return request
        # Shielded, so that clients with short deadlines also find out that there is no leader.
        if repeated := await asyncio.shield(self._from_leader_or_none(operations)):
            return repeated
        request = await self._send(operations, ReadLevel.LOCAL, timeout_s)
        if request.index < min(needed, self._marks.index):
            raise ApiError(Status.UNAVAILABLE, TIMED_OUT)
        return request

    async def _from_leader_or_none(self, operations: Sequence[Operation]) -> PendingRequest | None:
        replies_count = self._marks.leader_replies_count
        try:
            return await self._send(operations, ReadLevel.LINEARIZABLE, LEADER_WAIT_S)
        except ApiError as error:
            if error.code != Status.UNAVAILABLE:
                raise
        if self._marks.leader_replies_count == replies_count:
            # Without a majority, the own node may never get the last writes. These reads must work
            # especially then, so the data of this node count from now on.
            self._marks.reset_index()
        return None
