"""One client watch: its position and its pending responses.

Read this after messages.py. A watcher's main state is the next revision that it needs, so it can
close its watch on the node at any time, drop the buffered events, and resume later. stream.py
decides when events are sent.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice

from metastore.base.etcd_options import PROGRESS_MS
from metastore.client.connections.watch_state import EventBatch
from metastore.etcd.calls import ApiError
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.followed_watch import FollowedWatch
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.watch import messages
from metastore.etcd.services.watch.messages import FRAGMENT_BYTES_MAX, EventEncoder
from metastore.transport.protocol.envelope import WatchEvent, WatchFlag

NEVER_COMPACTED = -1  # etcd's compact revision before the first compaction
OPENING_S_MAX = 7.0  # time allowed for a node to accept a watch
# A batch with more events than this is encoded in slices, so that other calls can run in between.
ENCODED_AT_ONCE = 5_000
# An unfragmented response with more than ENCODED_AT_ONCE events is encoded in slices of this size.
SLICE_BYTES = 64 << 10
# The limit for the readers of all streams. Above it, the watches of slow readers are closed on the
# node.
HELD_BYTES_MAX = 64 << 20
# Keyed by etcd's WatchCreateRequest.FilterType.
FILTERS = {0: WatchFlag.NO_PUT, 1: WatchFlag.NO_DELETE}

# One response, or the responses of a large batch, which are encoded as they are sent.
type Piece = rpc.WatchResponse | AsyncIterator[rpc.WatchResponse]


class BufferedBytes:
    """Counts the bytes that watchers hold for their reader, in one stream and in `all_streams`."""

    def __init__(self, all_streams: BufferedBytes | None = None) -> None:
        self.bytes = 0
        self._all_streams = all_streams

    def add(self, count: int) -> None:
        self.bytes += count
        if self._all_streams is not None:
            self._all_streams.add(count)


@dataclass(slots=True)
class WatchResources:
    """The data and limits that all streams of a gateway share."""

    held: BufferedBytes = field(default_factory=BufferedBytes)
    held_bytes_max: int = HELD_BYTES_MAX
    encoder: EventEncoder = field(default_factory=EventEncoder)
    progress_notify_s: float = PROGRESS_MS / 1000  # interval between progress notifications
    opening_s_max: float = OPENING_S_MAX


@dataclass(frozen=True, slots=True)
class WatchSpec:
    """The request of a client, with etcd's special cases resolved."""

    key: bytes
    range_end: bytes
    start_revision: int  # 0 means "start at the next change"
    flags: int
    in_fragments: bool
    progress_notify: bool
    asked_revision: int  # the start revision as the client gave it; can be negative

    @classmethod
    def from_request(cls, request: rpc.WatchCreateRequest) -> WatchSpec:
        """Converts a WatchCreateRequest. As in etcd, an empty key means the smallest key."""
        flags = WatchFlag.PREV_KV if request.prev_kv else 0
        for kind in request.filters:
            flags |= FILTERS.get(kind, 0)
        return cls(
            request.key or b"\0",
            request.range_end,
            max(request.start_revision, 0),
            flags,
            request.fragment,
            request.progress_notify,
            request.start_revision,
        )

    @property
    def is_empty(self) -> bool:
        return self.range_end not in (b"", b"\0") and self.key >= self.range_end


class Phase(Enum):
    """The life cycle of a watcher. It only moves down this list, and REFUSED is final too.

    Suspension is independent of the phase: events may pile up before the client hears of a watch.
    """

    OPENING = auto()  # no node has accepted the watch yet
    ACCEPTED = auto()  # `created_revision` is known, and the `created` response waits for its turn
    ANNOUNCED = auto()  # the `created` response was sent, so events may follow
    REFUSED = auto()  # failed while OPENING; `creation_error` says why
    ENDED = auto()  # canceled, failed after its announcement, or closed with its stream


class Watcher:
    """One client watch. Calls `on_update(watcher)` when there may be something to send.

    A watch without a start revision must not report events at or before a revision that its client
    may already have seen, even if the serving node is lagging.
    """

    def __init__(
        self,
        node_client: NodeClient,
        watch_id: int,
        spec: WatchSpec,
        held: BufferedBytes,
        on_update: Callable[[Watcher], None],
    ) -> None:
        self.watch_id = watch_id
        self.spec = spec
        self.phase = Phase.OPENING
        # The next revision that the watch needs; 0 until the start revision is known.
        self.next_revision = spec.start_revision
        self.created_revision = 0  # the revision at which the watch was accepted; 0 until then
        self.sent_revision = 0  # the client has been sent events up to this revision
        self.creation_error = ""  # why the watch could not be created; empty otherwise
        self.asked_at = asyncio.get_running_loop().time()
        self._is_quiet = True  # no events were sent in the current progress notification interval
        # Whether to forward the next progress report to the client.
        self._is_notification_due = False
        self._node_client = node_client
        self._known_revision = node_client.revision
        self._held = held
        # The unsent batches, with their sizes in bytes. While `node_watch` is open, they also stay
        # in its `waiting`, because taking them from there lets the node send more.
        self._buffer: deque[tuple[EventBatch, int]] = deque()
        self._report_update = on_update
        self.node_watch: FollowedWatch | None = None
        self._compacted: WatchCompacted | None = None
        # The own node may not have applied a compaction that this gateway has already confirmed.
        compacted = node_client.compact_revision or NEVER_COMPACTED
        if spec.asked_revision and spec.asked_revision < compacted:
            self._compacted = WatchCompacted(compacted)
            self._accept(node_client.revision)
        else:
            self.open()

    def open(self) -> None:
        """Opens a watch on the node at the current position. Raises ApiError."""
        spec = self.spec
        self.node_watch = self._node_client.follow_watch(
            spec.key, spec.range_end, self.next_revision, spec.flags, self._on_update
        )

    def _accept(self, revision: int) -> None:
        if revision:  # 0 means that the gateway has not learned a revision yet
            self.phase, self.created_revision = Phase.ACCEPTED, revision

    def announce(self) -> None:
        """Records the `created` response, which even a watch that was already canceled gets."""
        if self.phase is Phase.ACCEPTED:
            self.phase = Phase.ANNOUNCED

    def refuse(self, reason: str) -> None:
        self.phase, self.creation_error = Phase.REFUSED, reason

    def end(self) -> FollowedWatch | None:
        """Ends the watcher for good. Returns the watch on the node, which the caller must close."""
        if self.phase is not Phase.REFUSED:
            self.phase = Phase.ENDED
        return self.release()

    @property
    def first_revision(self) -> int:
        """The first revision whose events the client gets, once a node has accepted the watch."""
        return self.spec.start_revision or self.created_revision + 1

    @property
    def held_bytes(self) -> int:
        return sum(size for _, size in self._buffer)

    @property
    def has_updates(self) -> bool:
        return bool(self._buffer) or self.error is not None

    @property
    def is_waiting_for_node(self) -> bool:
        """Whether it is still unknown if the watch will be accepted or refused."""
        return self.phase is Phase.OPENING and self.error is None

    @property
    def is_node_progress_next(self) -> bool:
        """Returns whether the first waiting batch is a progress report."""
        watch = self.node_watch
        return watch is not None and bool(watch.waiting) and not watch.waiting[0].events

    @property
    def error(self) -> ApiError | None:
        return self._compacted if self.node_watch is None else self.node_watch.error

    def release(self, *, keeps_first: bool = False) -> FollowedWatch | None:
        """Drops the waiting batches, and returns the watch on the node. The caller must close this
        watch. If `keeps_first` is true, the first batch is kept, and must be taken before the next
        `open`."""
        watch, self.node_watch, self._compacted = self.node_watch, None, None
        dropped, self._buffer = self._buffer, deque()
        if watch is not None and dropped:
            first, _ = dropped[0]
            if keeps_first:
                self._buffer.append(dropped.popleft())
                watch.pop()
            elif first.events:
                # Everything before the first waiting event may be compacted before the next `open`.
                self.next_revision = max(self.next_revision, first.first_revision)
        self._held.add(-sum(size for _, size in dropped))
        return watch

    def end_notification_interval(self) -> bool:
        """Returns whether the interval had no events. If so, the caller must request a progress
        report, which `pop` then turns into a notification."""
        was_quiet, self._is_quiet = self._is_quiet, True
        if was_quiet:
            self._is_notification_due = True
        return was_quiet

    def pop(self, encoder: EventEncoder) -> Sequence[Piece]:
        """Takes the next batch, and returns its responses. There may be none. For a large batch,
        the only item is an asynchronous generator of the responses."""
        if not self._buffer:
            return ()
        batch, size = self._buffer.popleft()
        if self.node_watch is not None:
            self.node_watch.pop()
        self._held.add(-size)
        revision = max(batch.revision, self.created_revision)
        self.next_revision = max(self.next_revision, batch.revision + 1)
        events = self._unsent_of(batch)
        if events:
            self._is_quiet, self.sent_revision = False, batch.revision
            if len(events) > ENCODED_AT_ONCE:
                return [self._in_slices(revision, events)]
            pieces = self._pieces(events, encoder)
            return [self._response(revision, *piece) for piece in pieces]
        if self._is_notification_due and not batch.events:
            self._is_notification_due = False
            if self._has_begun(batch.revision):
                return [self._response(batch.revision)]
        return ()

    def _has_begun(self, reported_revision: int) -> bool:
        """Returns whether the store has reached the start of the watch. Until then, a progress
        report has the revision before this start, which may not exist yet."""
        existing = max(self.created_revision, self._node_client.revision)
        return reported_revision >= self.first_revision or (
            reported_revision + 1 == self.first_revision and reported_revision <= existing
        )

    def _unsent_of(self, batch: EventBatch) -> Sequence[WatchEvent]:
        # If the node is behind, a watch without a start revision gets events that its client may
        # have seen already.
        events, created_revision = batch.events, self.created_revision
        if self.spec.start_revision or not events or batch.first_revision > created_revision:
            return events
        return [(kv, previous) for kv, previous in events if kv[3] > created_revision]

    def _pieces(
        self, events: Sequence[WatchEvent], encoder: EventEncoder
    ) -> Sequence[tuple[bytes, bool]]:
        encoded = encoder.encode(events)
        if self.spec.in_fragments and messages.is_too_large(encoded, FRAGMENT_BYTES_MAX):
            return list(messages.split(events, FRAGMENT_BYTES_MAX))
        return [(encoded, False)]

    async def _in_slices(
        self, revision: int, events: Sequence[WatchEvent]
    ) -> AsyncIterator[rpc.WatchResponse]:
        in_fragments = self.spec.in_fragments
        whole = self._response(revision)
        bytes_max = FRAGMENT_BYTES_MAX if in_fragments else SLICE_BYTES
        for encoded, is_fragment in messages.split(events, bytes_max):
            if in_fragments:
                yield self._response(revision, encoded, is_fragment)
            else:
                whole.MergeFromString(encoded)
            await asyncio.sleep(0)
        if not in_fragments:
            yield whole

    def _response(
        self, revision: int, encoded: bytes = b"", is_fragment: bool = False
    ) -> rpc.WatchResponse:
        response = rpc.WatchResponse(watch_id=self.watch_id, fragment=is_fragment)
        if encoded:
            response.MergeFromString(encoded)
        self._node_client.fill_header(response.header, revision)
        return response

    def _on_update(self) -> None:
        watch = self.node_watch
        if watch is None:
            return  # no watch is open on the node, so there is nothing to read
        if watch.is_accepted and self.phase is Phase.OPENING:
            # The node client has a lower revision than before only if another cluster has replaced
            # the old one. Then the old revision says nothing about the events of the new cluster.
            known_revision = min(self._known_revision, self._node_client.revision)
            self._accept(max(watch.accepted_revision, known_revision))
            self.next_revision = self.next_revision or self.created_revision + 1
        for batch in islice(watch.waiting, len(self._buffer), None):
            size = messages.events_bytes(batch.events)
            self._buffer.append((batch, size))
            self._held.add(size)
        self._report_update(self)
