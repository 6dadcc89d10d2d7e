"""Keeps every watch on a node that serves it, and moves the watch if this node fails.

Any node can serve a watch, because the client sends the start revision. A node that is behind
delivers this revision when it has received it. The driver's lock is held during all methods, and no
method blocks.
"""

from collections.abc import Iterator, Sequence

from metastore.client.connections.connection import Connection, PendingRequest, refusal_error
from metastore.client.connections.pool import ConnectionPool
from metastore.client.connections.watch_state import EventBatch, Reconnected, WatchState
from metastore.client.errors import Compacted, InvalidRequest, MetastoreError, Unavailable
from metastore.client.log import SafeLogger
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import Canceled, ErrorCode, Events, Watched, WatchEvent

LOG = SafeLogger("metastore.client.watches")

# Seconds without a frame for a watch; a node sends a progress notification every 5 s.
SILENCE_S_MAX = 12.0
RETRY_S = 0.2  # retry delay after every node has refused or canceled a watch
MOVE_S_MAX = 2.0  # log a warning if a watch has been disconnected for this long
# Seconds that a call waits for an earlier watch. In this time, the client replaces a stopped node.
DELAY_S_MAX = 2.0


class WatchManager:
    """All watches of one client."""

    def __init__(self, nodes: ConnectionPool) -> None:
        self._nodes = nodes
        self.streams: dict[WatchState, None] = {}
        self.unsettled: dict[WatchState, None] = {}  # watches waiting to be sent to a node
        # Watches with a number that no node has accepted yet, in the order of their numbers.
        self._beginning: dict[WatchState, None] = {}
        # Watches that have lost their node and have no other one yet, and since when; oldest first.
        self._moving: dict[WatchState, float] = {}
        self._is_outage_logged = False
        # The last event list, encoded and decoded.
        self._decoded: tuple[bytes, Sequence[WatchEvent]] = (b"", ())

    @property
    def is_moving(self) -> bool:
        """True if a watch has lost its node, and no other node has accepted it yet."""
        return bool(self._moving or self.unsettled)

    def on_cluster_replaced(self) -> None:
        """Marks all accepted watches as outdated, because their revisions belong to the timeline of
        the old cluster."""
        for stream in self.streams:
            stream.is_outdated = stream.is_created
            stream.known_revision = 0

    def add(self, stream: WatchState) -> None:
        self.streams[stream] = self.unsettled[stream] = None
        if stream.number:
            self._beginning[stream] = None

    def inherit(self, parent: "WatchManager") -> None:
        """Takes over the watches of the parent process after a fork. No node serves them until
        `reopen`, because the child may never read them."""
        self.streams = dict(parent.streams)
        for stream in self.streams:
            stream.on_update, stream.is_answered = None, False

    def reopen(self, stream: WatchState, revision: int) -> None:
        self._cancel(stream)
        stream.rewind(revision)
        self.add(stream)

    def must_wait(self, call: PendingRequest, now: float) -> bool:
        """Returns whether the call must wait for a watch that the application made before it.

        The watch would miss the change of a call that overtakes it. If no node accepts the watch
        within DELAY_S_MAX, the watch fails and the call is sent.
        """
        since = now
        while self._beginning:
            stream = next(iter(self._beginning))
            if stream.number > call.follows:
                break
            # A call that waited for the watch before this one has waited for this one, too.
            since = stream.delays_since = stream.delays_since or since
            if now - since < DELAY_S_MAX:
                return True
            text = f"no node accepted the watch within {DELAY_S_MAX:g} s; {stream.stale_reason}"
            self._cancel(stream)
            self._fail(stream, Unavailable(text))
        return False

    def remove(self, stream: WatchState) -> None:
        """Closes a watch. No more events arrive."""
        stream.is_closed = True
        self._forget(stream)
        self._cancel(stream)

    def _cancel(self, stream: WatchState) -> None:
        """Lets the node end the watch, if the watch was sent to a node."""
        if (connection := self._connection_or_none(stream)) is not None:
            del connection.streams[stream.request_id]
            connection.queue_notice(envelope.Cancel(stream.request_id).encode())

    def take(self, stream: WatchState) -> EventBatch | None:
        batch, credit = stream.take()
        self._give_credit(stream, credit)
        return batch

    def acknowledge(self, stream: WatchState, count: int) -> None:
        self._give_credit(stream, stream.acknowledge(count))

    def ask_progress(self, stream: WatchState) -> None:
        stream.wants_progress = True
        if (connection := self._connection_or_none(stream)) is not None:
            connection.queue_notice(envelope.ProgressRequest(stream.request_id).encode())

    def resume(self, now: float) -> None:
        """Assigns each watch without a node to a node."""
        if self._moving and not self._is_outage_logged:
            stream, since = next(iter(self._moving.items()))
            if now - since > MOVE_S_MAX:
                self._is_outage_logged = True
                LOG.warning("watches and mirrors are not current: reason=%s", stream.stale_reason)
        for stream in list(self.unsettled):
            if stream.is_created:
                self._moving.setdefault(stream, now)
            if stream.retry_at > now:
                continue
            if self._nodes.discovery.refusal is not None:
                self._fail(stream, self._nodes.discovery.refusal)
                continue
            connection = self._nodes.any_or_none(now, stream.avoided)
            if connection is None:
                stream.stale_reason = self._nodes.discovery.reason
                continue
            if connection.not_serving:
                stream.stale_reason = self._nodes.why_not_serving(connection, now)
                continue
            request_id = self._nodes.next_id()
            frame = stream.opening_frame(request_id, connection.endpoint, now)
            limits = self._nodes.discovery.limits[connection.endpoint]
            if len(frame) > limits.frame_bytes:  # an oversized frame would make the node disconnect
                self._fail(stream, InvalidRequest(limits.too_large(len(frame))))
                continue
            connection.queue_watch(request_id, stream, frame)
            del self.unsettled[stream]

    def on_frame(
        self, connection: Connection, frame: Watched | Events | Canceled, now: float
    ) -> None:
        """Processes a frame of a watch. Raises Malformed if the events cannot be decoded."""
        stream = connection.streams.get(frame.request_id)
        if stream is None:
            return
        stream.heard_at = now
        if isinstance(frame, Watched) and stream.is_outdated:
            del connection.streams[frame.request_id]
            connection.queue_notice(envelope.Cancel(frame.request_id).encode())
            text = (
                "the store was restored or replaced; read the current state and start a new watch"
            )
            self._fail(stream, Compacted(text, frame.revision))
        elif isinstance(frame, Watched):
            self._on_watched(connection, stream, frame)
        elif isinstance(frame, Events):
            self._give_credit(stream, stream.on_events(frame, self._events_of(frame)))
        else:
            del connection.streams[frame.request_id]
            if frame.compact_revision:
                text = f"{frame.reason or 'compacted'}; the oldest revision is "
                text += str(frame.compact_revision)
                self._fail(stream, Compacted(text, frame.compact_revision))
            else:
                self._on_refused(stream, f"{connection.address}: {frame.reason}", now)
                stream.is_node_full = frame.is_full

    def _on_watched(self, connection: Connection, stream: WatchState, frame: Watched) -> None:
        self._beginning.pop(stream, None)
        self._moving.pop(stream, None)
        if stream.is_created and stream.ends_on_reconnect:
            self._cancel(stream)
            self._fail(stream, Reconnected(stream.next_revision - 1))
        else:
            stream.on_watched(frame)
            # The previous node may have left a request unanswered. After a move, the reply also
            # shows that the watch has caught up.
            if stream.wants_progress or stream.is_catching_up:
                connection.queue_notice(envelope.ProgressRequest(frame.request_id).encode())
        if self._is_outage_logged and not self._moving:
            self._is_outage_logged = False
            # A warning, so that every log with the start of the outage also contains its end.
            LOG.warning("watches and mirrors are current again: endpoint=%s", connection.address)

    def _on_refused(self, stream: WatchState, stale_reason: str, now: float) -> None:
        """Tries the next node. There is no backoff until all nodes have refused, because each new
        watch may begin at a node that is cut off."""
        untried = set(self._nodes.discovery.endpoints()) - {stream.endpoint, *stream.avoided}
        self._detach(stream, stale_reason, 0.0 if untried else now + RETRY_S)

    def on_failure(self, connection: Connection, failure: envelope.Error, now: float) -> bool:
        """Processes the error reply of a node if it belongs to a watch. Returns False if it does
        not."""
        stream = connection.streams.pop(failure.request_id, None)
        if stream is None:
            return False
        text = f"{connection.address}: {failure.message or failure.code}"
        if failure.code in (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE):
            self._on_refused(stream, text, now)
        else:
            self._fail(stream, refusal_error(failure.code, text))
        return True

    def on_lost(self, connection: Connection, reason: str) -> None:
        for stream in connection.streams.values():
            self._detach(stream, f"{connection.address}: {reason}", 0.0)
        connection.streams.clear()

    def on_owing(self, connection: Connection, *, is_silent: bool = False) -> None:
        """Moves watches away from a node whose replies are overdue.

        Accepting a watch takes little time, so watches that the node has not accepted yet move to
        other nodes. With `is_silent`, the node may have been stopped, so all its watches move.
        """
        for request_id, stream in list(connection.streams.items()):
            if is_silent or not stream.is_answered:
                del connection.streams[request_id]
                connection.queue_notice(envelope.Cancel(request_id).encode())
                self._detach(stream, f"{connection.address} is not responding", 0.0)

    def silent(self, now: float) -> Iterator[Connection]:
        """Yields the connections on which a watch has received no frame for too long."""
        for connection in list(self._nodes.connections.values()):
            if any(now - s.heard_at > SILENCE_S_MAX for s in connection.streams.values()):
                yield connection

    def close(self, error: MetastoreError) -> None:
        for stream in list(self.streams):
            self._fail(stream, error)

    def _fail(self, stream: WatchState, error: MetastoreError) -> None:
        stream.error = error
        stream.endpoint, stream.is_answered = "", False
        self._forget(stream)
        stream.notify()

    def _detach(self, stream: WatchState, stale_reason: str, retry_at: float) -> None:
        stream.detach(stale_reason, retry_at)
        self.unsettled[stream] = None

    def _forget(self, stream: WatchState) -> None:
        self.streams.pop(stream, None)
        self.unsettled.pop(stream, None)
        self._moving.pop(stream, None)
        self._beginning.pop(stream, None)

    def _events_of(self, frame: Events) -> Sequence[WatchEvent]:
        """Returns the decoded events. Many watches of one range receive the same events one after
        the other, so the last event list is decoded only once."""
        if not frame.events:
            return ()
        if frame.events != self._decoded[0]:
            self._decoded = (frame.events, envelope.decode_event_list(frame.events))
        return self._decoded[1]

    def _give_credit(self, stream: WatchState, credit: int) -> None:
        if credit and (connection := self._connection_or_none(stream)) is not None:
            connection.queue_notice(envelope.Credit(stream.request_id, credit).encode())

    def _connection_or_none(self, stream: WatchState) -> Connection | None:
        connection = self._nodes.connections.get(stream.endpoint)
        if connection is None or connection.streams.get(stream.request_id) is not stream:
            return None
        return connection
