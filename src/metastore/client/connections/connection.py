"""One connection to one node, and the requests that are pending on it.

A connection is never repaired. If its channel breaks, the client drops it and creates a new one, so
no reply to an old request can arrive later. Not thread-safe: connections and requests change only
while the driver's lock is held.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from metastore.client.connections.environment import Channel
from metastore.client.connections.health import FailureDetector, Health
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.watch_state import WatchState
from metastore.transport.addresses import address_for_client, folder_or_none
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ReadLevel

CONNECT_S_MAX = 2.0  # timeout for connecting to a node and receiving its reply to the first HELLO
FRAMES_MAX = 512  # the maximum number of frames in a multipart message
# The maximum size of a multipart message in bytes, unless a single frame is larger.
FRAMES_BYTES_MAX = 1 << 20
RECEIVE_MESSAGES_MAX = 256  # the maximum number of messages received per loop iteration
# So many unread frames may have filled a buffer, behind which more are waiting.
BACKLOG_FRAMES_MIN = 64
# Milliseconds for sending the last message after the connection was closed.
SESSION_CLOSE_MS_MAX = 200
# Placeholder ID in the outbox for frames whose reply, if any, does not count for `health`.
NOTICE_ID = 0


class Connection:
    """A connection to one node. `is_ready` is True when the node has answered with a WELCOME.
    `is_broken` stays True after the channel has ended."""

    def __init__(
        self,
        channel: Channel,
        endpoint: str,
        now: Callable[[], float],
        curve: CurveClient | None = None,
    ) -> None:
        """`curve` has the keys with which the channel encrypts. `now` returns the seconds of
        base/clock.py, or of its replacement in a simulation."""
        self.channel = channel
        self.endpoint = endpoint  # the address of the node's client socket
        self.address = address_for_client(endpoint)  # the form shown in logs and errors
        self.curve = curve
        self.refusal = ""  # why the node or this client refused the connection; otherwise empty
        # The reason, if the node currently serves only member and alarm requests.
        self.not_serving = ""
        self.is_ready = False
        self.is_broken = False
        self.is_closed = False
        self.in_flight: dict[int, PendingRequest] = {}
        # Requests that were resent because the node was unresponsive. Its reply can still arrive.
        self.superseded: dict[int, PendingRequest] = {}
        self.watches: dict[int, WatchState] = {}  # request ID of the WATCH frame -> watch
        self.hello_ids: set[int] = set()  # request IDs of HELLO frames without a reply
        self.hello_cluster_id = 0  # the cluster ID that `send_hello` last sent to the node
        # The HELLO that waits for a new leader: its request ID (0: none), `other_than` and time.
        self.leader_poll_id = 0
        self.other_than = 0
        self.asked_at = -math.inf
        self.node_id = 0  # `node_id` and `voters` come from the node's last WELCOME frame
        self.voters: Sequence[int] = ()
        self.made_at = now()
        self.detector = FailureDetector(self.made_at)
        self._outbox: deque[tuple[int, bytes]] = deque()
        self._linger_ms_min = 0
        self._now = now

    def send_hello(self, request_id: int, cluster_id: int) -> None:
        """Queues a HELLO, which asks the node for its ID, the leader and the members."""
        self.hello_ids.add(request_id)
        self.hello_cluster_id = cluster_id
        self.detector.on_hello_queued(self._now())
        self._outbox.append((request_id, envelope.Hello(request_id, cluster_id).encode()))

    def ask_for_leader(self, request_id: int, cluster_id: int, other_than: int) -> None:
        """Queues a HELLO that the node answers when it knows a leader other than this one. The
        reply is never overdue."""
        self.leader_poll_id = request_id
        self.other_than = other_than
        self.asked_at = self._now()
        self.queue_notice(envelope.Hello(request_id, cluster_id, other_than).encode())

    def queue(
        self, request_id: int, request: PendingRequest, *, is_forwarded: bool = False
    ) -> None:
        """Queues a request. With `is_forwarded`, the node forwards the request to the leader if the
        node itself does not lead."""
        request.is_forwarded = is_forwarded
        level = request.level if request.round is None else ReadLevel.PROVISIONAL
        frame = envelope.Request(request_id, level, request.encoded, is_forwarded)
        self.in_flight[request_id] = request
        self._outbox.append((request_id, frame.encode()))

    def queue_watch(self, request_id: int, watch: WatchState, frame: bytes) -> None:
        self.watches[request_id] = watch
        self._outbox.append((request_id, frame))

    def queue_notice(self, frame: bytes) -> None:
        """Queues a frame whose reply, if there is one, does not count for `health`."""
        self._outbox.append((NOTICE_ID, frame))

    def send_queued(self) -> None:
        """Sends all queued frames, many in one message, until the channel accepts no more."""
        while self._outbox and not self.is_broken:
            batch = self._next_batch()
            if not batch:
                return
            # Read the clock before sending, so that a lease's lifetime is never overestimated.
            now = self._now()
            try:
                if not self.channel.send([frame for _, frame in batch]):
                    self._outbox.extendleft(reversed(batch))
                    return
                self._on_sent(batch, now)
            except BaseException:
                self._on_sent(batch, now)  # Ctrl-C may have arrived after the message had left
                raise

    def _on_sent(self, batch: list[tuple[int, bytes]], now: float) -> None:
        # A HELLO must not restart the time of requests that already wait.
        expected = self.in_flight or self.hello_ids
        expects_reply = False
        for request_id, _ in batch:
            expects_reply = expects_reply or request_id in expected or request_id in self.watches
            request = self.in_flight.get(request_id)
            if request is not None:
                request.on_sent(now)
        if expects_reply:
            self.detector.on_reply_expected(now)

    def _next_batch(self) -> list[tuple[int, bytes]]:
        batch: list[tuple[int, bytes]] = []
        size_bytes = 0
        while self._outbox and len(batch) < FRAMES_MAX:
            request_id, frame = self._outbox[0]
            size_bytes += len(frame)
            if batch and size_bytes > FRAMES_BYTES_MAX:
                break
            self._outbox.popleft()
            if request_id == NOTICE_ID or self._must_be_sent(request_id):
                batch.append((request_id, frame))
        return batch

    def _must_be_sent(self, request_id: int) -> bool:
        """Returns whether a queued frame must still be sent. A request that timed out before
        sending was reported as not applied, so it must not be sent. Closed watches are not sent
        either."""
        return (
            request_id in self.in_flight
            or request_id in self.hello_ids
            or request_id in self.watches
        )

    def receive(self) -> Iterator[bytes]:
        """Yields the frames that have arrived, from at most RECEIVE_MESSAGES_MAX messages."""
        for _ in range(RECEIVE_MESSAGES_MAX):
            if self.is_closed:
                return
            frames = self.channel.receive_or_none()
            if frames is None:
                return
            self.detector.on_message(self._now())
            yield from frames

    def may_have_backlog(self, received_count: int) -> bool:
        """Returns whether more may be waiting behind the frames that `receive` has just yielded."""
        # A node that has frozen in the middle of a frame must not delay every later read.
        is_sending = self.channel.has_partial_frame and not self.detector.is_hello_pending
        return received_count >= BACKLOG_FRAMES_MIN or is_sending

    def has_forwarded(self) -> bool:
        """Returns whether the node is forwarding requests to the leader."""
        return any(request.is_forwarded for request in self.in_flight.values())

    def refuse(self, reason: str) -> None:
        """Marks the connection as refused, by either side. The router then drops it."""
        self.refusal, self.is_broken = reason, True

    def check_broken(self) -> bool:
        """Returns whether the connection is broken. The caller must then still receive the messages
        that arrived before."""
        if not self.is_broken and self.channel.check_broken():
            self.is_broken = True
            self.refusal = self.channel.refusal
        return self.is_broken

    @property
    def ending(self) -> str:
        """The reason why the connection is broken."""
        if self.refusal or self.is_ready:
            return self.refusal or "the connection broke"
        if self.channel.is_reached:
            return "the node disconnected without replying; check the node's port"
        if folder_or_none(self.endpoint) is not None:
            return "connection refused"
        # A node's address has its base port or none, but a firewall must allow the client port.
        return f"connection refused on client port {self.endpoint.rpartition(':')[2]}"

    def health(self, now: float) -> Health:
        return self.detector.health(now, bool(self.in_flight))

    def is_unresponsive(self, now: float) -> bool:
        # The first test is a shortcut, because every request comes through here.
        return self.detector.is_hello_pending and self.health(now) is Health.UNRESPONSIVE

    def connect_timed_out(self, now: float) -> bool:
        """Returns whether the node has not answered the first HELLO in time."""
        return not self.is_ready and now - self.made_at > CONNECT_S_MAX

    def cancel_watches(self) -> None:
        """Ends the watches at the node before `close`, if this is possible without waiting. The
        node would otherwise keep them until it fails to send a progress notification."""
        if self.is_broken:
            return
        cancels = [envelope.Cancel(request_id).encode() for request_id in self.watches]
        for start in range(0, len(cancels), FRAMES_MAX):
            # Bypass the outbox, whose requests must stay unsent.
            if self.channel.send(cancels[start : start + FRAMES_MAX]):
                self._linger_ms_min = SESSION_CLOSE_MS_MAX

    def close(self, linger_ms: int = 0) -> None:
        """Closes the connection. `linger_ms` is the time in milliseconds for sending messages that
        are already in the channel. Closing again has no effect."""
        if self.is_closed:
            return
        self.is_broken = self.is_closed = True
        self.channel.close(max(linger_ms, self._linger_ms_min))
