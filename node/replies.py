"""Collects the replies to clients during a turn of the loop: results, or errors.

The loop sends the replies at the end of its turn, so each connection gets one message. An error
contains the node id of the leader, so that the client can send its request there.
"""

import time
from collections.abc import Callable, Sequence
from typing import TypeAlias

from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode

Waiter: TypeAlias = tuple[bytes, int]
"""A request that waits for its reply: (id of the client's connection, request id)."""
ANSWERED: Waiter = (b"", 0)  # takes the place of a request that got its reply early


class Replies:
    """The replies that wait for the end of the turn. `by_client` contains their frames, by
    connection. `times` measures the requests. Only the loop thread may use this object."""

    def __init__(self, core: RaftCore, clock: Callable[[], float] = time.monotonic) -> None:
        self._core = core
        from metastore.node.monitoring.request_times import RequestTimes

        self.times = RequestTimes(clock)
        self.by_client: dict[bytes, list[bytes]] = {}

    def add(self, identity: bytes, frame: bytes) -> None:
        """Adds an encoded frame for a connection."""
        self.by_client.setdefault(identity, []).append(frame)

    def answer(
        self, waiters: Sequence[Waiter], results: Sequence[bytes], applied: int | None = None
    ) -> None:
        """Adds the encoded results of each request. A read must give the index that its node has
        `applied`, because a gateway checks whether this node is behind."""
        raft, by_client = self._core.raft, self.by_client
        term, index = raft.term, raft.log.commit_index if applied is None else applied
        for (identity, request_id), result in zip(waiters, results, strict=True):
            frame = envelope.encode_results_frame(request_id, result, term, index)
            by_client.setdefault(identity, []).append(frame)
        by_client.pop(ANSWERED[0], None)  # cheaper than a check of each waiter

    def refuse(self, waiters: Sequence[Waiter], code: ErrorCode, message: str) -> None:
        leader = self._core.leader_id
        for identity, request_id in waiters:
            self.add(identity, envelope.encode_error(request_id, code, message, leader))

    def refuse_not_leader(self, waiters: Sequence[Waiter]) -> None:
        """Refuses the requests because this node is not the leader.

        The clients can safely repeat these requests, because they were not applied and will not be
        applied."""
        leader_id = self._core.leader_id
        where = f"node {leader_id} leads" if leader_id != NO_NODE else "no leader is known"
        self.refuse(waiters, ErrorCode.NOT_LEADER, f"this node does not lead; {where}")

    def flush(self, reply: Callable[[bytes, list[bytes]], object]) -> None:
        """Passes all frames of each connection to `reply`."""
        for identity, frames in self.by_client.items():
            reply(identity, frames)
        self.by_client.clear()
