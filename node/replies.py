"""Collects the replies to clients during a turn of the loop: results, or errors.

The loop sends the replies at the end of its turn, so each connection gets one message. An error
contains the node id of the leader, so that the client can send its request there.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Protocol

from msgspec import Struct

from metastore.metrics.histogram import COUNT_BOUNDS, DURATION_BOUNDS_S, Histogram
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import Operation

type Waiter = tuple[bytes, int]
"""A request that waits for its reply: (id of the client's connection, request id)."""
ANSWERED: Waiter = (b"", 0)  # the placeholder for a request that was already answered
# The start of the identity of another node's client. Only libzmq creates ids that begin with a zero
# byte, and all of those have 5 bytes.
FORWARDED = b"\0forwarded"
STOPPING = "this node is stopping"
# The possible values of DecodedRequest.label.
_LABELS = ("batch", "put", "delete", "range", "txn", "lease", "other")


class DecodedRequest(Struct, frozen=True):
    """A request that waits for its reply."""

    waiter: Waiter
    data: bytes  # the encoded operations; for a write, these bytes go into the log entry
    operations: Sequence[Operation]
    single: Operation | None  # the only operation apart from headers; None if there are several
    arrival_s: float

    @property
    def label(self) -> str:
        """The kind of the request in the metrics."""
        return "batch" if self.single is None else self.single.metric_label


class RequestTimes:
    """Measures how long requests take, from their arrival to their reply.

    All requests of a turn have the same time of arrival, `arrival_s`. The loop sets it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.arrival_s = 0.0
        self.by_kind = {label: Histogram() for label in _LABELS}
        self.writes_per_entry = Histogram(COUNT_BOUNDS)

    def add(self, arrivals: Sequence[tuple[str, float]], *, is_entry: bool = False) -> None:
        """Records that requests get their replies now. Each has a label and a time of arrival.
        `is_entry` states that they are the writes of one log entry."""
        now = self.clock()
        for (label, arrival_s), equal in groupby(arrivals):
            histogram = self.by_kind[label]
            count = len(list(equal))
            histogram.counts[bisect_left(DURATION_BOUNDS_S, now - arrival_s)] += count
            histogram.total += (now - arrival_s) * count
        if is_entry:
            self.writes_per_entry.counts[bisect_left(COUNT_BOUNDS, len(arrivals))] += 1
            self.writes_per_entry.total += len(arrivals)


class ReplySender(Protocol):
    def reply(self, identity: bytes, frames: Sequence[bytes]) -> object: ...


class Replies:
    """The replies that wait for the end of the turn. Only the loop thread may use this object.

    They leave through `socket`, or through `forwarded` if the client is connected to another node.
    """

    def __init__(self, core: RaftCore, socket: ReplySender, forwarded: ReplySender) -> None:
        self._core = core
        self._socket = socket
        self._forwarded = forwarded
        self._by_client: dict[bytes, list[bytes]] = {}
        # The number of replies that each connection still expects. RequestAdmission counts up.
        self.expected: dict[bytes, int] = {}
        # By the id() of a waiter, because a client could hide a request behind an equal one.
        self._observers: dict[int, tuple[Waiter, Callable[[bytes | None], None]]] = {}

    def observe(self, waiter: Waiter, on_reply: Callable[[bytes | None], None]) -> None:
        """Passes the results of this very waiter to `on_reply`, or None if its outcome is unknown.
        After any other error, `on_reply` is not called."""
        self._observers[id(waiter)] = (waiter, on_reply)

    def add(self, identity: bytes, frame: bytes) -> None:
        """Adds an encoded frame for a connection."""
        self._by_client.setdefault(identity, []).append(frame)

    def answer(
        self,
        waiters: Sequence[Waiter],
        results: Sequence[bytes],
        applied: int | None = None,
        quorums: tuple[envelope.Quorum, ...] = (),
    ) -> None:
        """Adds the encoded results of each request. A read must give the index that its node has
        `applied`, because a gateway checks whether this node is behind. With `quorums`, the results
        are provisional."""
        term = self._core.term
        index = self._core.commit_index if applied is None else applied
        for (identity, request_id), result in zip(waiters, results, strict=True):
            frame = (
                envelope.ProvisionalResults(request_id, term, index, result, quorums)
                if quorums
                else envelope.Results(request_id, term, index, result)
            )
            self.add(identity, frame.encode())
        # Discard replies to the placeholder, which is cheaper than checking each waiter above.
        self._by_client.pop(ANSWERED[0], None)
        if self._observers:
            for waiter, result in zip(waiters, results, strict=True):
                if observer := self._observers.pop(id(waiter), None):
                    observer[1](result)

    def refuse(self, waiters: Sequence[Waiter], code: ErrorCode, message: str) -> None:
        leader = self._core.leader_id
        for waiter in waiters:
            identity, request_id = waiter
            self.add(identity, envelope.Error(request_id, code, message, leader).encode())
            observer = self._observers.pop(id(waiter), None)
            if observer and code is ErrorCode.OUTCOME_UNKNOWN:
                observer[1](None)

    def refuse_not_leader(self, waiters: Sequence[Waiter]) -> None:
        """Refuses the requests because this node is not the leader.

        The clients can safely repeat these requests, because they were not applied and will not be
        applied."""
        leader_id = self._core.leader_id
        where = f"node {leader_id} is the leader" if leader_id != NO_NODE else "no leader is known"
        self.refuse(waiters, ErrorCode.NOT_LEADER, f"this node is not the leader; {where}")

    def flush(self) -> None:
        """Sends one message with all its frames to each connection."""
        for identity, frames in self._by_client.items():
            if (remaining := self.expected.pop(identity, 0) - len(frames)) > 0:
                self.expected[identity] = remaining
            sender = self._forwarded if identity.startswith(FORWARDED) else self._socket
            sender.reply(identity, frames)
        self._by_client.clear()
