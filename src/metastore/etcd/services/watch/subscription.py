"""One watch of a client: its position, and its next responses.

Read after watch_messages.py. A watcher mainly consists of the next revision that it needs. So it
can close its watch on the node at any time, drop the waiting events, and continue later.
watch_stream.py decides when events are taken and sent.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from metastore.client.connections.watch_state import Batch
from metastore.etcd.calls import ApiError
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.followed_watch import FollowedWatch
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.watch import watch_messages
from metastore.etcd.services.watch.watch_messages import FRAGMENT_BYTES_MAX, EventEncoder
from metastore.transport.protocol.etcd_options import PROGRESS_MS
from metastore.transport.protocol.watch_frames import WatchEvent, WatchFlag

NEVER_COMPACTED = -1  # the compacted revision of a new etcd
OPENING_S_MAX = 7.0  # for a node to accept a watch
ENCODED_AT_ONCE = 5_000  # events; the gateway serves no other call while it encodes them
SLICE_BYTES = 64 << 10  # of a response with more events
# The limit for the readers of all streams. Above it, the watches of slow readers are closed on the
# node.
HELD_BYTES_MAX = 64 << 20
FILTERS = {0: WatchFlag.NO_PUT, 1: WatchFlag.NO_DELETE}  # WatchCreateRequest.FilterType


class Held:
    """Counts the bytes that watchers hold for their reader, in one stream and in `all_streams`."""

    def __init__(self, all_streams: "Held | None" = None) -> None:
        self.bytes = 0
        self._all_streams = all_streams

    def add(self, count: int) -> None:
        self.bytes += count
        if self._all_streams is not None:
            self._all_streams.add(count)


@dataclass(slots=True)
class Shared:
    """The data and limits that all streams of a gateway share."""

    held: Held = field(default_factory=Held)
    held_bytes_max: int = HELD_BYTES_MAX
    encoder: EventEncoder = field(default_factory=EventEncoder)
    notice_s: float = PROGRESS_MS / 1000  # between two progress notifications
    opening_s_max: float = OPENING_S_MAX
    fragment_bytes_max: int = FRAGMENT_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Wanted:
    """The request of a client, with etcd's special cases resolved."""

    key: bytes
    range_end: bytes
    start_revision: int  # 0: from now on
    flags: int
    in_fragments: bool
    wants_notices: bool
    asked_revision: int  # the start revision as the client gave it; can be negative

    @classmethod
    def from_request(cls, request: Any) -> "Wanted":
        """Converts a WatchCreateRequest. As in etcd, an empty key means the smallest key."""
        flags = int(WatchFlag.PREV_KV) if request.prev_kv else 0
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


class Subscription:
    """A watch of one client. Calls `on_news(watcher)` when there may be something to send.

    A watch without a start revision must not report events up to the revision that its client may
    have seen. This also applies if the node that serves the watch is behind."""

    def __init__(
        self,
        link: NodeClient,
        watch_id: int,
        wanted: Wanted,
        held: Held,
        on_news: Callable[["Subscription"], None],
    ) -> None:
        self.watch_id = watch_id
        self.wanted = wanted
        self.next_revision = wanted.start_revision  # 0: not known yet
        self.created_revision = 0  # 0: no node has accepted the watch yet
        self.sent_revision = 0  # up to which the client has got events
        self.is_announced = False  # the client got the `created` response
        self.has_ended = False
        self.refusal = ""  # the reason if the watch was never created
        self.asked_at = asyncio.get_running_loop().time()
        self.is_quiet = True  # no events since the last check
        self.is_notice_due = False  # the next progress report is for the client
        self._link = link
        self._known_revision = link.revision
        self._held = held
        self._sizes: deque[int] = deque()  # of the waiting batches, in bytes
        # The first batch of a closed watch on the node; taken before all others.
        self._kept_batch: Batch | None = None
        self._report_news = on_news
        self.node_watch: FollowedWatch | None = None
        self._compacted: WatchCompacted | None = None
        # The own node may not have applied a compaction that this gateway has already confirmed.
        compacted = link.compact_revision or NEVER_COMPACTED
        if wanted.asked_revision and wanted.asked_revision < compacted:
            self._compacted = WatchCompacted(compacted)
            self.created_revision = link.revision
        else:
            self.open()

    def open(self) -> None:
        """Opens a watch on the node at the current position. Raises ApiError."""
        wanted = self.wanted
        self.node_watch = self._link.follow_watch(
            wanted.key, wanted.range_end, self.next_revision, wanted.flags, self._on_news
        )

    @property
    def first_revision(self) -> int:
        """The first revision whose events the client gets, once a node has accepted the watch."""
        return self.wanted.start_revision or self.created_revision + 1

    @property
    def held_bytes(self) -> int:
        return sum(self._sizes)

    @property
    def has_news(self) -> bool:
        watch = self.node_watch
        has_more = watch is not None and bool(watch.waiting)
        return has_more or self.error is not None or self._kept_batch is not None

    @property
    def is_settled(self) -> bool:
        """Returns whether the gateway can send the client the result of its request."""
        return bool(self.created_revision or self.refusal or self.has_ended or self.error)

    @property
    def is_sign_next(self) -> bool:
        """Returns whether the first waiting batch is a progress report."""
        watch = self.node_watch
        return watch is not None and bool(watch.waiting) and not watch.waiting[0].events

    @property
    def error(self) -> ApiError | None:
        return self._compacted if self.node_watch is None else self.node_watch.error

    def let_go(self, *, keeps_first: bool = False) -> FollowedWatch | None:
        """Drops the waiting batches, and returns the watch on the node. The caller must close this
        watch. If `keeps_first` is true, the first batch is kept, and must be taken before the next
        `open`."""
        watch, self.node_watch, self._compacted = self.node_watch, None, None
        keeps_first = keeps_first and watch is not None and bool(watch.waiting)
        if watch is not None and watch.waiting and not keeps_first and watch.waiting[0].events:
            # Everything before the first waiting event may be compacted before the next `open`.
            first_revision = watch.waiting[0].events[0][0][3]
            self.next_revision = max(self.next_revision, first_revision)
        self._kept_batch = watch.take() if keeps_first and watch is not None else None
        kept_bytes = self._sizes[0] if keeps_first else 0
        self._held.add(kept_bytes - self.held_bytes)
        self._sizes = deque([kept_bytes] if keeps_first else ())
        return watch

    def take(self, encoder: EventEncoder, fragment_bytes_max: int) -> Sequence[Any]:
        """Takes the next batch, and returns its responses. There may be none. For a large batch,
        the only item is an asynchronous generator of the responses."""
        batch = self._next_batch_or_none()
        if batch is None:
            return ()
        self._held.add(-self._sizes.popleft())
        revision = max(batch.revision, self.created_revision)
        self.next_revision = max(self.next_revision, batch.revision + 1)
        events = self._news_of(batch.events)
        if events:
            self.is_quiet, self.sent_revision = False, batch.revision
            if len(events) > ENCODED_AT_ONCE:
                return [self._in_slices(revision, events, fragment_bytes_max)]
            pieces = self._pieces(events, encoder, fragment_bytes_max)
            return [self._response(revision, *piece) for piece in pieces]
        if self.is_notice_due and not batch.events:
            self.is_notice_due = False
            if self._has_begun(batch.revision):
                return [self._response(batch.revision)]
        return ()

    def _has_begun(self, reported_revision: int) -> bool:
        """Returns whether the store has reached the start of the watch. Until then, a progress
        report has the revision before this start, which may not exist yet."""
        existing = max(self.created_revision, self._link.revision)
        return reported_revision >= self.first_revision or (
            reported_revision + 1 == self.first_revision and reported_revision <= existing
        )

    def _next_batch_or_none(self) -> Batch | None:
        kept, self._kept_batch = self._kept_batch, None
        watch = self.node_watch
        if kept is None and watch is not None and watch.waiting:
            return watch.take()
        return kept

    def _news_of(self, events: Sequence[WatchEvent]) -> Sequence[WatchEvent]:
        # If the node is behind, a watch without a start revision gets events that its client may
        # have seen already.
        created_revision = self.created_revision
        if self.wanted.start_revision or not events or events[0][0][3] > created_revision:
            return events
        return [(kv, previous) for kv, previous in events if kv[3] > created_revision]

    def _pieces(
        self, events: Sequence[WatchEvent], encoder: EventEncoder, fragment_bytes_max: int
    ) -> Sequence[tuple[bytes, bool]]:
        encoded = encoder.encode(events)
        if self.wanted.in_fragments and watch_messages.is_too_large(encoded, fragment_bytes_max):
            return list(watch_messages.split(events, fragment_bytes_max))
        return [(encoded, False)]

    async def _in_slices(
        self, revision: int, events: Sequence[WatchEvent], fragment_bytes_max: int
    ) -> AsyncIterator[Any]:
        in_fragments = self.wanted.in_fragments
        whole = self._response(revision)
        bytes_max = fragment_bytes_max if in_fragments else SLICE_BYTES
        for encoded, is_fragment in watch_messages.split(events, bytes_max):
            if in_fragments:
                yield self._response(revision, encoded, is_fragment)
            else:
                whole.MergeFromString(encoded)
            await asyncio.sleep(0)
        if not in_fragments:
            yield whole

    def _response(self, revision: int, encoded: bytes = b"", is_fragment: bool = False) -> Any:
        response = rpc.WatchResponse(watch_id=self.watch_id, fragment=is_fragment)
        if encoded:
            response.MergeFromString(encoded)
        self._link.fill_header(response.header, revision)
        return response

    def _on_news(self) -> None:
        watch = self.node_watch
        if watch is None:
            return  # called while the watch is being opened
        if watch.is_accepted and not self.created_revision:
            # The link has a lower revision than before only if another cluster has replaced the old
            # one. Then the old revision says nothing about the events of the new cluster.
            known_revision = min(self._known_revision, self._link.revision)
            self.created_revision = max(watch.accepted_revision, known_revision)
            self.next_revision = self.next_revision or self.created_revision + 1
        for batch in islice(watch.waiting, len(self._sizes), None):
            size = watch_messages.events_bytes(batch.events)
            self._sizes.append(size)
            self._held.add(size)
        self._report_news(self)
