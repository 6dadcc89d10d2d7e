"""Serves the watches of this node's clients.

The loop passes requests of clients to this module and calls it in every turn.
engines/watches/delivery.py decides which events each watch gets. WatchClients records
which clients have capacity for more frames. Each client gets events as fast as it can take them.

Every frame with events costs one credit. A watch falls behind if it has no credit or its client has
no capacity. The watch catches up later from the history of the store, so no events are queued. Each
call reads and sends a limited amount. The following turns of the loop do the rest.

The wait of a queue's worker is a watch without events, so it begins and ends like any other.
queue_waits.py decides when to wake it.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from metastore.base.clock import now
from metastore.engines.store import Store
from metastore.engines.watches.delivery import PendingEvents, WatchTable
from metastore.engines.watches.delivery import WatchCursor as TableWatch
from metastore.engines.watches.frames import Position, View
from metastore.engines.watches.watched_ranges import Range, normal_range_or_none
from metastore.health.capacities import Limit, is_crowded
from metastore.node.services.queue_waits import QueueWaits
from metastore.transport.client_socket import Delivery
from metastore.transport.protocol.envelope import (
    Cancel,
    Canceled,
    ClientWatchFrame,
    Credit,
    Error,
    ErrorCode,
    Events,
    WaitRequest,
    Watched,
    WatchFlag,
    WatchRequest,
    Woken,
    encode_event_list,
)

REPLIES_WAITING_MAX: Final = 40_000  # maximum number of replies queued for one slow client
SEND_FRAMES_MAX: Final = 1_024  # maximum number of event frames per publish or flush
SEND_BYTES_MAX: Final = 16 << 20

type Reply = Callable[[bytes, Sequence[bytes]], Delivery]
WATCHES_MAX: Final = 40_000
WATCHES_PER_CLIENT_MAX: Final = 20_000  # high, because an etcd gateway multiplexes many clients
RANGE_BYTES_MAX: Final = 64 << 20  # maximum total size of the keys and range ends of all watches
CREDIT_MAX: Final = 1_024  # maximum flow-control credit of one watch, in frames
FLUSH_EVENTS_MAX: Final = 1_024  # budget for events read from the history per flush
SLICE_EVENTS_MAX: Final = 512
WATCHES_PER_EVENT: Final = 32  # checking this many watches costs as much as reading one event
EMPTY_RANGE = "mvcc: watcher range is empty"
TOO_MANY = "metastore: too many watches"
REPLAYING = "this node is still loading its data"
DUPLICATE_ID = "another watch on this connection already has this id"
WAIT_FLAGS: Final = WatchFlag.CURRENT | WatchFlag.NO_PUT | WatchFlag.NO_DELETE


class WatchClient:
    """A connection that has watches, or stored replies that the client had no capacity for."""

    __slots__ = ("has_capacity", "identity", "replies", "watches")

    def __init__(self, identity: bytes) -> None:
        self.identity = identity
        self.watches: dict[int, OwnedWatch] = {}  # keyed by request ID
        self.replies: list[bytes] = []  # unsent replies; must be sent before any other frame
        self.has_capacity = True  # False while the client is too slow to accept more frames


class OwnedWatch:
    """A watch of one client, with the request id that the client chose."""

    __slots__ = (
        "client",
        "had_traffic",
        "needs_current",
        "ranges",
        "request_id",
        "wants_progress",
        "watch",
    )

    watch: TableWatch

    def __init__(
        self, client: WatchClient, request_id: int, needs_current: bool, ranges: Sequence[Range]
    ) -> None:
        self.client = client
        self.ranges = ranges  # the watched range, or the prefixes of a wait's queues
        self.needs_current = needs_current
        self.request_id = request_id
        self.wants_progress = False
        self.had_traffic = False  # True if events were sent in the current progress interval

    @property
    def has_ended(self) -> bool:
        return self.client.watches.get(self.request_id) is not self


class WatchClients:
    """All clients with watches, by connection identity.

    If the socket refuses frames for a client, it has no capacity until the next tick tries again.
    Meanwhile, only small replies (WATCHED, CANCELED) are stored for it.

    `on_removed` is called if a client has disconnected, or if it
    sends requests but does not read the replies."""

    def __init__(self, reply: Reply, on_removed: Callable[[WatchClient], None]) -> None:
        self._reply = reply
        self._on_removed = on_removed
        self._clients: dict[bytes, WatchClient] = {}

    def __len__(self) -> int:
        return len(self._clients)

    def __iter__(self) -> Iterator[WatchClient]:
        return iter(list(self._clients.values()))

    def get(self, identity: bytes) -> WatchClient | None:
        return self._clients.get(identity)

    def take(self, identity: bytes) -> WatchClient:
        """Returns the client. Creates it if necessary."""
        return self._clients.setdefault(identity, WatchClient(identity))

    def send(self, client: WatchClient, frames: Sequence[bytes]) -> bool:
        """Sends all frames as one message. Returns whether the message was sent. If the client has
        no capacity, nothing is sent."""
        if not client.has_capacity:
            return False
        delivery = self._reply(client.identity, frames)
        if delivery is Delivery.GONE:
            self._drop(client)
        client.has_capacity = delivery is not Delivery.SLOW
        return delivery is Delivery.SENT

    def answer(self, client: WatchClient, frame: bytes) -> None:
        """Sends the frame now, or stores it until the client has capacity."""
        if self.send(client, [frame]) or client.has_capacity:
            return  # the frame was sent, or the client has disconnected
        client.replies.append(frame)
        if len(client.replies) > REPLIES_WAITING_MAX:
            self._drop(client)

    def try_again(self, client: WatchClient) -> bool:
        """Sends the stored replies to a client without capacity. Returns whether the client has
        capacity now."""
        client.has_capacity = True
        if client.replies and not self.send(client, client.replies):
            return False
        client.replies.clear()
        return True

    def forget_if_idle(self, client: WatchClient) -> None:
        if not client.watches and not client.replies:
            self._clients.pop(client.identity, None)

    def _drop(self, client: WatchClient) -> None:
        if self._clients.pop(client.identity, None) is not None:
            client.replies.clear()
            self._on_removed(client)


class SendBudget:
    """The number of frames and bytes that the current call may still send."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames = SEND_FRAMES_MAX
        self.bytes = SEND_BYTES_MAX

    def __bool__(self) -> bool:
        return self.frames > 0 and self.bytes > 0


class WatchFrames:
    """The next frames of one watch, limited by its credit and the remaining budget."""

    __slots__ = ("end", "frames", "owned", "start")

    def __init__(self, pending: PendingEvents, budget: SendBudget) -> None:
        self.owned: OwnedWatch = pending.watch.owner
        self.start: Position = pending.start
        self.end: Position = pending.end  # position of the watch after these frames
        self.frames: list[bytes] = []
        position = pending.start
        for piece in pending.pieces:
            has_credit = len(self.frames) < pending.watch.credit
            if not has_credit or not budget or not self.owned.client.has_capacity:
                self.end = position
                return
            data = piece.encoded(encode_event_list)
            request_id = self.owned.request_id
            frame = Events(request_id, piece.revision, data, piece.is_fragment).encode()
            self.frames.append(frame)
            budget.frames -= 1
            budget.bytes -= len(frame)
            position = piece.end


class WatchService:
    """All watches of this node, in `table`.

    `reply` sends one message to one client (ClientSocket.reply). `progress_ticks` is the number of
    ticks between two progress notifications to clients."""

    def __init__(
        self,
        store: Store,
        reply: Reply,
        on_first_watch: Callable[[], None],
        *,
        progress_ticks: int = 50,
        clock: Callable[[], float] = now,
    ) -> None:
        """`on_first_watch` is called when a watch starts while there is no other."""
        self._store = store
        self._on_first_watch = on_first_watch
        self._progress_ticks = progress_ticks
        self._ticks = 0
        # Clients have been told that their watches have reached at least this revision.
        self._reported_revision = 0
        self._range_bytes = 0
        self._refusal_reason = ""
        self._stale_reason = ""
        self.table = WatchTable()
        self.waits = QueueWaits[OwnedWatch](store, clock)
        self._clients = WatchClients(reply, self._on_client_removed)

    @property
    def count(self) -> int:
        return self.table.count

    def counters(self) -> dict[str, int]:
        """Returns the current numbers as {"watches", "clients", "catching_up"}."""
        catching_up = len(self.table.ready)
        return {"watches": self.count, "clients": len(self._clients), "catching_up": catching_up}

    def usage(self) -> dict[Limit, tuple[int, int]]:
        """Returns the use and the maximum of each limit at which a new watch is refused."""
        # Only many watches in total are worth a walk over all clients.
        clients = self._clients if is_crowded(self.count, WATCHES_PER_CLIENT_MAX) else ()
        most = max((len(client.watches) for client in clients), default=0)
        return {
            Limit.WATCHES: (self.count + self.waits.queues_count, WATCHES_MAX),
            Limit.CLIENT_WATCHES: (most, WATCHES_PER_CLIENT_MAX),
            Limit.WATCHED_BYTES: (self._range_bytes, RANGE_BYTES_MAX),
        }

    def has_watches(self, identity: bytes) -> bool:
        """Returns whether this connection has watches, or replies that wait because the client had
        no capacity."""
        return self._clients.get(identity) is not None

    def on_frame(
        self, identity: bytes, frame: ClientWatchFrame, *, is_replaying: bool = False
    ) -> None:
        """Handles a frame from a client. Never raises: an invalid request is answered with an error
        or a cancellation."""
        self.publish()
        if isinstance(frame, WatchRequest):
            self._on_watch(identity, frame, is_replaying)
            return
        if isinstance(frame, WaitRequest):
            watch_request = WatchRequest(frame.request_id, frame.queues[0].prefix, flags=WAIT_FLAGS)
            self._on_watch(identity, watch_request, is_replaying, frame)
            return
        client = self._clients.get(identity)
        owned = client.watches.get(frame.request_id) if client else None
        if owned is None:
            return  # the watch has already ended, or never existed
        if isinstance(frame, Credit):
            watch = owned.watch
            watch.credit = min(CREDIT_MAX, watch.credit + frame.credit)
            if not watch.is_synced:
                self._settle(owned, watch.position)
        elif isinstance(frame, Cancel):
            self._cancel(owned)
        else:
            owned.wants_progress = True
            self._maybe_send_progress(owned)

    def _on_watch(
        self,
        identity: bytes,
        frame: WatchRequest,
        is_replaying: bool,
        wait: WaitRequest | None = None,
    ) -> None:
        client = self._clients.take(identity)
        request_id = frame.request_id
        if request_id in client.watches:
            error = Error(request_id, ErrorCode.INVALID, DUPLICATE_ID).encode()
            self._clients.answer(client, error)
            return
        watched = normal_range_or_none(frame.key, frame.range_end)
        needs_current = bool(frame.flags & WatchFlag.CURRENT)
        refusal = self._refusal_reason or (self._stale_reason if needs_current else "")
        if is_replaying and needs_current and not frame.start_revision:
            refusal = refusal or REPLAYING  # the rest of the old log would look like new changes
        ranges = [(queue.prefix, b"") for queue in wait.queues] if wait else [watched or (b"", b"")]
        if refusal or watched is None or self._is_full(client, ranges):
            reason = refusal or (EMPTY_RANGE if watched is None else TOO_MANY)
            is_full = not refusal and watched is not None
            self._clients.answer(client, Canceled(request_id, 0, reason, is_full).encode())
            self._clients.forget_if_idle(client)
            return
        if not self.count:
            self._start_collecting()
        start = frame.start_revision or self._store.revision + 1
        owned = OwnedWatch(client, request_id, needs_current, ranges)
        credit = min(CREDIT_MAX, frame.credit)
        owned.watch = self.table.add(owned, watched, _view(frame.flags), start, credit)
        client.watches[request_id] = owned
        self._range_bytes += _size_bytes(ranges)
        if wait is not None:
            self.waits.add(owned, wait)
        self._clients.answer(client, Watched(request_id, self._store.revision).encode())
        if start < self._store.compacted_revision:
            self._cancel(owned, self._store.compacted_revision)
        else:
            self._reported_revision = min(self._reported_revision, start)
            self._settle(owned, Position(start))

    def _is_full(self, client: WatchClient, ranges: Sequence[Range]) -> bool:
        return (
            self.count + self.waits.queues_count + len(ranges) > WATCHES_MAX
            or len(client.watches) >= WATCHES_PER_CLIENT_MAX
            or self._range_bytes + _size_bytes(ranges) > RANGE_BYTES_MAX
        )

    def _start_collecting(self) -> None:
        self._store.collect_events(True)
        self.table.published = self._reported_revision = self._store.revision
        self._on_first_watch()

    # Events

    def publish(self) -> None:
        """Sends new events to the synced watches, which have received all earlier events. Must be
        called after each apply and after the installation of a snapshot."""
        if not self.count:
            return
        events, unreported = self._store.take_events()
        if events or self._store.revision != self.table.published:
            self.waits.on_events(events, self.table.published + 1, has_gap=unreported is not None)
            self._send(self.table.publish(events, self._store.revision, unreported), SendBudget())

    def flush(self) -> bool:
        """Sends events to watches that are behind, up to a limit. Called once per turn. Returns
        whether there is more to send at once."""
        if not self.table.count:
            return False
        self.publish()
        self.report_past(self._store.compacted_revision)
        for owned, positions in self.waits.wake():
            self._clients.answer(owned.client, Woken(owned.request_id, positions).encode())
        budget = SendBudget()
        events_left = FLUSH_EVENTS_MAX
        ready = self.table.ready
        while ready and budget and events_left > 0:
            first = next(iter(ready))
            revision, skipped, _ = first.position
            if revision < self._store.compacted_revision:
                self._cancel(first.owner, self._store.compacted_revision)
                events_left -= 1
                continue
            history = self._store.history(revision, self.table.published, skipped)
            pending, events_read = self.table.catch_up(history, SLICE_EVENTS_MAX)
            events_left -= events_read + len(pending) + len(ready) // WATCHES_PER_EVENT
            self._send(pending, budget)
        return bool(ready) or self.waits.next_s == -math.inf

    def _send(self, all_pending: Sequence[PendingEvents], budget: SendBudget) -> None:
        """Sends one message per client. A watch that gets only a part of its events stays
        behind."""
        by_client: dict[WatchClient, list[WatchFrames]] = {}
        # Build all frames first, because `_settle` can detect a disconnect and end other watches.
        for sending in [WatchFrames(pending, budget) for pending in all_pending]:
            if sending.frames:
                by_client.setdefault(sending.owned.client, []).append(sending)
            else:
                self._settle(sending.owned, sending.end)
        for client, sendings in by_client.items():
            frames = [frame for sending in sendings for frame in sending.frames]
            is_sent = self._clients.send(client, frames)
            for sending in sendings:
                if is_sent:
                    sending.owned.watch.credit -= len(sending.frames)
                    sending.owned.had_traffic = True
                    self._settle(sending.owned, sending.end)
                else:
                    self._settle(sending.owned, sending.start)

    def _settle(self, owned: OwnedWatch, position: Position) -> None:
        if owned.has_ended:
            return
        if position.revision <= self.table.published and not owned.client.has_capacity:
            self.table.wait(owned.watch, position)
            return
        self.table.reschedule(owned.watch, position)
        self._maybe_send_progress(owned)

    # Progress notifications

    @property
    def awaits_capacity(self) -> bool:
        """Whether the next tick must try again to send to a client."""
        return not all(client.has_capacity for client in self._clients)

    def tick(self) -> None:
        """Tries again to send to clients without capacity. Every `progress_ticks` ticks, sends
        progress notifications to all clients. Such a send also detects clients that have
        disconnected."""
        self._ticks += 1
        for client in self._clients:
            if not client.has_capacity and self._clients.try_again(client):
                self._resume_watches(client)
        if self._ticks % self._progress_ticks == 0:
            self.publish()
            for client in self._clients:
                self._send_progress(client)

    def report_past(self, revision: int) -> None:
        """Sends progress notifications if clients may know only a position before `revision`. They
        could not resume their watches there once it is compacted."""
        if revision > self._reported_revision:
            self._reported_revision = self._store.revision
            self.publish()
            for client in self._clients:
                if frames := [self._progress(owned) for owned in client.watches.values()]:
                    self._clients.send(client, frames)

    def _resume_watches(self, client: WatchClient) -> None:
        self._clients.forget_if_idle(client)
        for owned in list(client.watches.values()):
            self._settle(owned, self.table.position_of(owned.watch))

    def _send_progress(self, client: WatchClient) -> None:
        quiet = [owned for owned in client.watches.values() if not owned.had_traffic]
        for owned in client.watches.values():
            owned.had_traffic = False
        if quiet:
            self._clients.send(client, [self._progress(owned) for owned in quiet])

    def _maybe_send_progress(self, owned: OwnedWatch) -> None:
        if owned.wants_progress and owned.watch.is_synced:
            is_sent = self._clients.send(owned.client, [self._progress(owned)])
            owned.wants_progress = not is_sent

    def _progress(self, owned: OwnedWatch) -> bytes:
        """Returns a progress notification. The reported revision is correct even if the watch is
        far behind."""
        next_revision = self.table.position_of(owned.watch).revision
        return Events(owned.request_id, min(next_revision - 1, self.table.published)).encode()

    # Ends

    def _cancel(self, owned: OwnedWatch, compact_revision: int = 0, reason: str = "") -> None:
        """Ends a watch and sends the reason to its client. Does nothing if the watch has already
        ended."""
        if owned.has_ended:
            return
        del owned.client.watches[owned.request_id]
        self._remove(owned)
        canceled = Canceled(owned.request_id, compact_revision, reason).encode()
        self._clients.answer(owned.client, canceled)
        self._clients.forget_if_idle(owned.client)

    def cancel_denied(self, why_not: Callable[[bytes, bytes, bytes], str]) -> None:
        """Cancels all watches that are no longer allowed. `why_not(identity, key, range_end)`
        returns the reason, or "" if the watch is still allowed."""
        for client in self._clients:
            for owned in list(client.watches.values()):
                reasons = (why_not(client.identity, *watched) for watched in owned.ranges)
                if reason := next(filter(None, reasons), ""):
                    self._cancel(owned, reason=reason)

    def refuse_all(self, reason: str) -> None:
        """Cancels all watches and refuses new ones, with this reason. A call with "" allows new
        watches again."""
        self._refusal_reason = reason
        if reason:
            self.cancel_denied(lambda identity, key, range_end: reason)

    def set_stale(self, reason: str) -> None:
        """Cancels the watches with the flag CURRENT and refuses new ones, with this reason. A call
        with "" allows them again."""
        was_stale, self._stale_reason = bool(self._stale_reason), reason
        if reason and not was_stale:
            for client in self._clients:
                for owned in list(client.watches.values()):
                    if owned.needs_current:
                        self._cancel(owned, reason=reason)

    def _on_client_removed(self, client: WatchClient) -> None:
        while client.watches:
            _, owned = client.watches.popitem()
            self._remove(owned)

    def _remove(self, owned: OwnedWatch) -> None:
        self.table.remove(owned.watch)
        self.waits.remove(owned)
        # Break the reference cycle, which might never be collected; see gc_tuning.py.
        owned.watch.owner = None
        self._range_bytes -= _size_bytes(owned.ranges)
        if not self.count:
            self._store.collect_events(False)

    def close(self, reason: str) -> None:
        """Cancels all watches with a reason that clients may show to their users. Clients can
        continue the watches on another node."""
        for client in self._clients:
            canceled = [Canceled(request_id, 0, reason).encode() for request_id in client.watches]
            if canceled:
                self._clients.send(client, canceled)
            self._on_client_removed(client)
            client.replies.clear()
            self._clients.forget_if_idle(client)


def _size_bytes(ranges: Sequence[Range]) -> int:
    return sum(len(key) + len(range_end) for key, range_end in ranges)


def _view(flags: int) -> View:
    return View(
        bool(flags & WatchFlag.PREV_KV),
        bool(flags & WatchFlag.NO_PUT),
        bool(flags & WatchFlag.NO_DELETE),
    )
