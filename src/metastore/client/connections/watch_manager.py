"""Keeps every watch on a node that serves it, and moves the watch if this node fails.

Any node can serve a watch, because the client sends the start revision. A node that is behind
delivers this revision when it has received it. The driver's lock is held during all methods, and no
method blocks.
"""

from collections.abc import Iterator, Sequence

from metastore.client.connections.connection import Connection
from metastore.client.connections.pool import ConnectionPool
from metastore.client.connections.request import PendingRequest, refusal_error
from metastore.client.connections.watch_state import EventBatch, QueueWait, Reconnected, WatchState
from metastore.client.errors import Compacted, InvalidRequest, MetastoreError, Unavailable
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, Events, Watched, WatchEvent, Woken

LOGGER_NAME = "metastore.client.watches"

# Seconds without a frame for a watch; a node sends a progress notification every 5 s.
SILENCE_S_MAX = 12.0
RETRY_S = 0.2  # retry delay after every node has refused or canceled a watch
MOVE_S_MAX = 2.0  # log a warning if a watch has been disconnected for this long
# Seconds that a request waits for an earlier watch. This is enough to replace a stopped node.
DELAY_S_MAX = 2.0


class WatchManager:
    """All watches of one client."""

    def __init__(self, nodes: ConnectionPool) -> None:
        self._nodes = nodes
        self.watches: dict[WatchState, None] = {}
        self.unassigned: dict[WatchState, None] = {}  # watches waiting to be sent to a node
        # Watches with a number that no node has accepted yet, in the order of their numbers.
        self._beginning: dict[WatchState, None] = {}
        # Watches that have lost their node and have no other one yet, and since when; oldest first.
        self._moving: dict[WatchState, float] = {}
        self._is_outage_logged = False
        self._logger = nodes.discovery.log.logger(LOGGER_NAME)
        # The last event list, encoded and decoded.
        self._decoded: tuple[bytes, Sequence[WatchEvent]] = (b"", ())

    @property
    def is_moving(self) -> bool:
        """True if a watch has lost its node, and no other node has accepted it yet."""
        return bool(self._moving or self.unassigned)

    def on_cluster_replaced(self) -> None:
        """Marks all accepted watches as outdated, because their revisions belong to the timeline of
        the old cluster."""
        for watch in self.watches:
            watch.is_outdated = watch.is_created
            watch.known_revision = 0

    def add(self, watch: WatchState) -> None:
        self.watches[watch] = self.unassigned[watch] = None
        if watch.number:
            self._beginning[watch] = None

    def inherit(self, parent: WatchManager) -> None:
        """Takes over the watches of the parent process after a fork. No node serves them until
        `reopen`, because the child may never read them."""
        self.watches = dict(parent.watches)
        for watch in self.watches:
            watch.on_update, watch.is_answered = None, False

    def reopen(self, watch: WatchState, revision: int) -> None:
        self._cancel(watch)
        watch.rewind(revision)
        self.add(watch)

    def must_wait(self, request: PendingRequest, now: float) -> bool:
        """Returns whether the request must wait for a watch that the application made before it.

        The watch would miss the change of a request that overtakes it. If no node accepts the watch
        within DELAY_S_MAX, the watch fails and the request is sent.
        """
        since = now
        while self._beginning:
            watch = next(iter(self._beginning))
            if watch.number > request.after_watch:
                break
            # A request that waited for the watch before this one has waited for this one, too.
            since = watch.delays_since = watch.delays_since or since
            if now - since < DELAY_S_MAX:
                return True
            text = f"no node accepted the watch within {DELAY_S_MAX:g} s; {watch.stale_reason}"
            self._cancel(watch)
            self._fail(watch, Unavailable(text))
        return False

    def remove(self, watch: WatchState) -> None:
        """Closes a watch. No more events arrive."""
        watch.is_closed = True
        self._forget(watch)
        self._cancel(watch)

    def _cancel(self, watch: WatchState) -> None:
        """Lets the node end the watch, if the watch was sent to a node."""
        if (connection := self._connection_or_none(watch)) is not None:
            del connection.watches[watch.request_id]
            connection.queue_notice(envelope.Cancel(watch.request_id).encode())

    def take(self, watch: WatchState) -> EventBatch | None:
        batch, credit = watch.take()
        self._give_credit(watch, credit)
        return batch

    def acknowledge(self, watch: WatchState, count: int) -> None:
        self._give_credit(watch, watch.acknowledge(count))

    def ask_progress(self, watch: WatchState) -> None:
        watch.wants_progress = True
        if (connection := self._connection_or_none(watch)) is not None:
            connection.queue_notice(envelope.ProgressRequest(watch.request_id).encode())

    def resume(self, now: float) -> None:
        """Assigns each watch without a node to a node."""
        if self._moving and not self._is_outage_logged:
            watch, since = next(iter(self._moving.items()))
            if now - since > MOVE_S_MAX:
                self._is_outage_logged = True
                text = "watches and mirrors are not current: reason=%s"
                self._logger.warning(text, watch.stale_reason)
        for watch in list(self.unassigned):
            if watch.is_created:
                self._moving.setdefault(watch, now)
            if watch.retry_at > now:
                continue
            if self._nodes.discovery.refusal is not None:
                self._fail(watch, self._nodes.discovery.refusal)
                continue
            connection = self._node_or_none(watch, now)
            if connection is None:
                watch.stale_reason = self._nodes.discovery.reason
                continue
            if connection.not_serving:
                watch.stale_reason = self._nodes.why_not_serving(connection, now)
                continue
            request_id = self._nodes.next_id()
            frame = watch.opening_frame(request_id, connection.endpoint, now)
            limits = self._nodes.discovery.limits[connection.endpoint]
            if len(frame) > limits.frame_bytes:  # an oversized frame would make the node disconnect
                self._fail(watch, InvalidRequest(limits.too_large(len(frame))))
                continue
            connection.queue_watch(request_id, watch, frame)
            del self.unassigned[watch]

    def _node_or_none(self, watch: WatchState, now: float) -> Connection | None:
        """Each node with waits wakes a worker for a message, so new waits gather at the leader."""
        if isinstance(watch, QueueWait) and not watch.avoided:
            endpoint = self._nodes.discovery.leader_endpoint_or_none()
            leader = self._nodes.connections.get(endpoint or "")
            if (
                leader
                and leader.is_ready
                and not (leader.not_serving or leader.is_unresponsive(now))
            ):
                return leader
        return self._nodes.any_or_none(now, watch.avoided)

    def on_frame(self, connection: Connection, frame: envelope.NodeWatchFrame, now: float) -> None:
        """Processes a frame of a watch. Raises Malformed if the events cannot be decoded."""
        watch = connection.watches.get(frame.request_id)
        if watch is None:
            return
        watch.heard_at = now
        if isinstance(frame, Watched) and watch.is_outdated:
            del connection.watches[frame.request_id]
            connection.queue_notice(envelope.Cancel(frame.request_id).encode())
            text = (
                "the store was restored or replaced; read the current state and start a new watch"
            )
            self._fail(watch, Compacted(text, frame.revision))
        elif isinstance(frame, Watched):
            self._on_watched(connection, watch, frame)
        elif isinstance(frame, Events):
            self._give_credit(watch, watch.on_events(frame, self._events_of(frame)))
        elif isinstance(frame, Woken):
            if isinstance(watch, QueueWait):
                watch.on_woken(frame)
        else:
            del connection.watches[frame.request_id]
            if frame.compact_revision:
                text = f"{frame.reason or 'compacted'}; the oldest revision is "
                text += str(frame.compact_revision)
                self._fail(watch, Compacted(text, frame.compact_revision))
            else:
                self._on_refused(watch, f"{connection.address}: {frame.reason}", now)
                watch.is_node_full = frame.is_full

    def _on_watched(self, connection: Connection, watch: WatchState, frame: Watched) -> None:
        self._beginning.pop(watch, None)
        self._moving.pop(watch, None)
        if watch.is_created and watch.ends_on_reconnect:
            self._cancel(watch)
            self._fail(watch, Reconnected(watch.next_revision - 1))
        else:
            watch.on_watched(frame)
            # The previous node may have left a request unanswered. After a move, the reply also
            # shows that the watch has caught up.
            if watch.wants_progress or watch.is_catching_up:
                connection.queue_notice(envelope.ProgressRequest(frame.request_id).encode())
        if self._is_outage_logged and not self._moving:
            self._is_outage_logged = False
            # A warning, so that every log with the start of the outage also contains its end.
            text = "watches and mirrors are current again: endpoint=%s"
            self._logger.warning(text, connection.address)

    def _on_refused(self, watch: WatchState, stale_reason: str, now: float) -> None:
        """Tries the next node. There is no backoff until all nodes have refused, because each new
        watch may begin at a node that is cut off."""
        untried = set(self._nodes.discovery.endpoints()) - {watch.endpoint, *watch.avoided}
        self._detach(watch, stale_reason, 0.0 if untried else now + RETRY_S)

    def on_failure(self, connection: Connection, failure: envelope.Error, now: float) -> bool:
        """Processes the error reply of a node if it belongs to a watch. Returns False if it does
        not."""
        watch = connection.watches.pop(failure.request_id, None)
        if watch is None:
            return False
        text = f"{connection.address}: {failure.message or failure.code}"
        if failure.code in (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE):
            self._on_refused(watch, text, now)
        else:
            self._fail(watch, refusal_error(failure.code, text))
        return True

    def on_lost(self, connection: Connection, reason: str) -> None:
        for watch in connection.watches.values():
            self._detach(watch, f"{connection.address}: {reason}", 0.0)
        connection.watches.clear()

    def on_reply_overdue(self, connection: Connection, *, is_unresponsive: bool = False) -> None:
        """Moves watches away from a node whose replies are overdue.

        Accepting a watch takes little time, so watches that the node has not accepted yet move to
        other nodes. With `is_unresponsive`, the node may have been stopped, so all its watches
        move.
        """
        for request_id, watch in list(connection.watches.items()):
            if is_unresponsive or not watch.is_answered:
                del connection.watches[request_id]
                connection.queue_notice(envelope.Cancel(request_id).encode())
                self._detach(watch, f"{connection.address} is not responding", 0.0)

    def silent(self, now: float) -> Iterator[Connection]:
        """Yields the connections on which a watch has received no frame for too long."""
        for connection in list(self._nodes.connections.values()):
            if any(now - watch.heard_at > SILENCE_S_MAX for watch in connection.watches.values()):
                yield connection

    def close(self, error: MetastoreError) -> None:
        for watch in list(self.watches):
            self._fail(watch, error)

    def _fail(self, watch: WatchState, error: MetastoreError) -> None:
        watch.error = error
        watch.endpoint, watch.is_answered = "", False
        self._forget(watch)
        watch.notify()

    def _detach(self, watch: WatchState, stale_reason: str, retry_at: float) -> None:
        watch.detach(stale_reason, retry_at)
        self.unassigned[watch] = None

    def _forget(self, watch: WatchState) -> None:
        self.watches.pop(watch, None)
        self.unassigned.pop(watch, None)
        self._moving.pop(watch, None)
        self._beginning.pop(watch, None)

    def _events_of(self, frame: Events) -> Sequence[WatchEvent]:
        """Returns the decoded events. Many watches of one range receive the same events one after
        the other, so the last event list is decoded only once."""
        if not frame.events:
            return ()
        if frame.events != self._decoded[0]:
            self._decoded = (frame.events, envelope.decode_event_list(frame.events))
        return self._decoded[1]

    def _give_credit(self, watch: WatchState, credit: int) -> None:
        if credit and (connection := self._connection_or_none(watch)) is not None:
            connection.queue_notice(envelope.Credit(watch.request_id, credit).encode())

    def _connection_or_none(self, watch: WatchState) -> Connection | None:
        connection = self._nodes.connections.get(watch.endpoint)
        if connection is None or connection.watches.get(watch.request_id) is not watch:
            return None
        return connection
