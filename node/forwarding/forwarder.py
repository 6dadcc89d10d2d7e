"""Forwards client requests from a follower to the leader, and relays the replies.

This module runs on the loop. Every request has a number, and the leader accepts each number once. A
request completes with the leader's reply, or is refused if the leader certainly did not accept it.
In all other cases, its outcome is reported as unknown.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from metastore.node import codec
from metastore.node.codec import MalformedMessage
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies, Waiter
from metastore.transport.errors import Malformed
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, Request

# Heartbeats use the same connection, so the amount of forwarded data in transit is limited.
UNANSWERED_BYTES_MAX = 2 << 20
HEARTBEATS_MISSED_MAX = 3  # if more heartbeats than this are missed, the leader may be down
ASK_TICKS = 5  # how often to ask the leader whether all forwarded requests have arrived
REPLY_TICKS_MAX = 50  # the reply timeout; equals READ_TIMEOUT_TICKS in pending_reads.py
FORMER_LEADER_TICKS = 5  # how long to keep waiting for replies from a former leader


class ForwardedRequest(NamedTuple):
    client: bytes  # id of the client's connection to this node
    user: str  # the client's public key, or "" without encryption
    request: bytes


class _SentRequest(Struct):
    waiter: Waiter
    size_bytes: int
    expires_tick: int


class Forwarder:
    """The caller calls `add` for each request, `flush` at the end of each turn, and `on_tick` once
    per tick."""

    def __init__(
        self,
        core: RaftCore,
        instance_id: bytes,
        replies: Replies,
        send: Callable[[int, bytes], bool],
        *,
        heartbeat_ticks: int,
        waiting_bytes_max: int,
    ) -> None:
        """`instance_id` identifies this process and no other one. `send(node_id, payload)` sends a
        payload to a peer and returns whether this was possible. `waiting_bytes_max` limits the
        total size of the requests that are not sent yet, but a single request may exceed it."""
        self._core = core
        self._waiting_bytes_max = waiting_bytes_max
        self._instance_id = instance_id
        self._replies = replies
        self._send = send
        self._leader_silence_ticks_max = HEARTBEATS_MISSED_MAX * heartbeat_ticks
        self._queue: deque[tuple[Waiter, ForwardedRequest]] = deque()
        self._queued_bytes = 0
        self._pending: dict[int, _SentRequest] = {}  # keyed by request number, oldest first
        self._unanswered_bytes = 0
        self._next_number = 1
        self._leader = (NO_NODE, 0)  # id and term of the leader
        self._lost_term = 0  # the term in which this node lost its leader; 0 once it has one again
        self._start = 1  # all requests from this number on were sent to the current leader
        self._tick = self._last_sent_tick = 0

    def add(self, identity: bytes, request: Request, user: str) -> None:
        """Queues a request for the leader. Refuses it if the leader has sent no heartbeat lately,
        because the outcome would probably be unknown."""
        waiter = (identity, request.request_id)
        size_bytes = len(request.request)
        if not self._core.has_heard_leader(self._leader_silence_ticks_max):
            text = "this node is not the leader and has no contact with a leader"
            self._replies.refuse([waiter], ErrorCode.UNAVAILABLE, text)
        elif self._queued_bytes > max(0, self._waiting_bytes_max - size_bytes):
            text = "too many requests are waiting for the leader; slow down"
            self._replies.refuse([waiter], ErrorCode.UNAVAILABLE, text)
        else:
            self._queue.append((waiter, ForwardedRequest(identity, user, request.request)))
            self._queued_bytes += size_bytes

    def flush(self) -> None:
        """Sends queued requests to the leader, up to the limit for data in transit."""
        if not (self._queue or self._pending):
            return
        self._follow_leader()
        while self._queue and self._unanswered_bytes < UNANSWERED_BYTES_MAX:
            if not self._send_some():
                self._refuse_queue("the connection to the leader is down or congested")

    def _follow_leader(self) -> None:
        leader = (self._core.leader_id, self._core.term)
        if leader == self._leader:
            return
        # Only the former leader can still report the outcome of its requests.
        if leader == (NO_NODE, self._leader[1]):
            self._lost_term = leader[1]
        elif leader[0] and leader[1] > self._lost_term > 0:
            self._lost_term = 0  # a new leader was elected, so stop waiting for the old leader
            self._refuse_unanswered(list(self._pending))
        elif leader[0]:
            self._lost_term = 0
        latest_tick = self._tick + FORMER_LEADER_TICKS
        for pending in self._pending.values():
            pending.expires_tick = min(pending.expires_tick, latest_tick)
        self._leader, self._start = leader, self._next_number
        if leader[0] in (NO_NODE, self._core.id):
            self._refuse_queue("the leader changed before the request was forwarded")

    def _send_some(self) -> bool:
        """Sends one payload. Returns False if the payload was certainly not sent."""
        batch: list[tuple[Waiter, ForwardedRequest]] = []
        size_bytes = 0
        for waiter, request in self._queue:
            size_bytes += len(request.request)
            if batch and (size_bytes > codec.PAYLOAD_BYTES_AIM or len(batch) == codec.ROWS_MAX):
                break
            batch.append((waiter, request))
        if not self._send_requests([request for _, request in batch]):
            return False
        self._last_sent_tick = self._tick
        expires_tick = self._tick + REPLY_TICKS_MAX
        for waiter, request in batch:
            self._queue.popleft()
            size_bytes = len(request.request)
            self._queued_bytes -= size_bytes
            self._unanswered_bytes += size_bytes
            self._pending[self._next_number] = _SentRequest(waiter, size_bytes, expires_tick)
            self._next_number += 1
        return True

    def _send_requests(self, requests: list[ForwardedRequest]) -> bool:
        leader_id, term = self._leader
        payload = codec.ForwardedRequests(
            self._instance_id, term, self._start, self._next_number, requests
        )
        return self._send(leader_id, codec.encode_notice(payload))

    def on_tick(self) -> None:
        """Fails requests that have waited too long. Asks the leader whether requests were lost in
        transit."""
        self._tick += 1
        if not self._pending:
            return
        expired = [
            number for number, pending in self._pending.items() if pending.expires_tick < self._tick
        ]
        self._refuse_unanswered(expired)
        has_sent = self._start < self._next_number
        if self._pending and has_sent and self._tick - self._last_sent_tick >= ASK_TICKS:
            self._last_sent_tick = self._tick
            self._send_requests([])

    def on_replies(self, answers: codec.ForwardedReplies) -> None:
        """Sends the leader's replies to the clients. Raises MalformedMessage."""
        if answers.instance_id != self._instance_id:
            return  # the replies are for requests from before this node restarted
        for data in answers.frames:
            try:
                frame = envelope.decode_node_frame(data)
            except Malformed as error:
                raise MalformedMessage(f"invalid forwarded reply: {error}") from None
            if not isinstance(frame, envelope.Results | envelope.Error):
                raise MalformedMessage(f"unexpected {type(frame).__name__} in a forwarded reply")
            for identity, request_id in self._pop_waiters([frame.request_id]):
                self._replies.add(identity, replace(frame, request_id=request_id).encode())

    def on_lost(self, lost: codec.RequestsLost) -> None:
        """Refuses the requests that the leader has not accepted."""
        if lost.instance_id != self._instance_id:
            return
        numbers = [number for number in self._pending if lost.first <= number <= lost.last]
        if lost.last == self._next_number - 1:
            self._start = self._next_number
        text = "the request was lost on its way to the leader"
        self._replies.refuse(self._pop_waiters(numbers), ErrorCode.UNAVAILABLE, text)

    def give_up(self, reason: str) -> None:
        """Fails all requests because this node is stopping."""
        self._refuse_queue(reason)
        unknown = self._pop_waiters(list(self._pending))
        self._replies.refuse(unknown, ErrorCode.OUTCOME_UNKNOWN, reason)

    def _refuse_unanswered(self, numbers: Iterable[int]) -> None:
        text = "the request was forwarded, but the leader did not reply"
        self._replies.refuse(self._pop_waiters(numbers), ErrorCode.OUTCOME_UNKNOWN, text)

    def _refuse_queue(self, reason: str) -> None:
        waiters = [waiter for waiter, _ in self._queue]
        self._queue.clear()
        self._queued_bytes = 0
        self._replies.refuse(waiters, ErrorCode.UNAVAILABLE, reason)

    def _pop_waiters(self, numbers: Iterable[int]) -> list[Waiter]:
        requests = [self._pending.pop(number) for number in numbers if number in self._pending]
        self._unanswered_bytes -= sum(request.size_bytes for request in requests)
        return [request.waiter for request in requests]
