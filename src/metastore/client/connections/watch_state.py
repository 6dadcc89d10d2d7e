"""One watch: its position, the events that have arrived, and how it continues on another node.

The main state of a watch is one revision. The client has received all changes below
`next_revision`, so any node can continue there without losses or duplicates. This module contains
only state and decisions. WatchManager uses it while the driver's lock is held.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from metastore.client.errors import MetastoreError
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import WaitedQueue, WatchEvent, WatchFlag

MOD: Final = 3  # index of mod_revision in a key-value tuple
CREDIT_FRAMES = 16  # flow-control window, in frames; bounds the memory used for a slow reader


class EventBatch(NamedTuple):
    """Complete revisions, in order. A batch without events is a progress notification."""

    revision: int  # all events up to this revision have been received
    events: Sequence[WatchEvent]

    @property
    def first_revision(self) -> int:
        """The revision of the first event. The batch must have events."""
        (_, _, _, mod_revision, _, _), _ = self.events[0]
        return mod_revision


class Reconnected(MetastoreError):
    """Ends a watch that has `ends_on_reconnect`. Applications never see this error.

    An older copy of a store has the same identity as the original, so the client cannot tell that
    it has reconnected to one. A watch that resumed there would wait for a future revision.

    Attributes:
        revision: The watch has delivered all changes up to this revision.
    """

    def __init__(self, revision: int) -> None:
        super().__init__("the watch has reconnected; read the current state and watch again")
        self.revision = revision


class WatchState:
    """The state of one watch. While no node serves the watch, `endpoint` is "" and `stale_reason`
    is the reason."""

    def __init__(self, key: bytes, range_end: bytes, start_revision: int, flags: int) -> None:
        self.key = key
        self.range_end = range_end
        self.next_revision = start_revision  # 0 means "start at the next change"
        self.first_revision = start_revision  # where the watch starts; 0 until that is known
        # The position among the watches that later requests must not overtake, or 0.
        self.number = 0
        # When a request first had to wait for this watch to be accepted; 0 if none has waited.
        self.delays_since = 0.0
        # The highest revision that the client had seen when it created the watch. A watch without a
        # start revision starts after this revision, even on a lagging node.
        self.known_revision = 0
        self.is_created = False  # a node has accepted the watch at least once
        self.is_answered = False  # the current node has accepted the watch
        self.is_outdated = False  # the watch's revisions belong to a cluster that was replaced
        self.ends_on_reconnect = False  # whether to raise Reconnected instead of resuming
        self.is_closed = False
        # Raised once the batches that have already arrived are consumed.
        self.error: MetastoreError | None = None
        self.endpoint = ""
        self.request_id = 0  # identifies the watch on its connection while `endpoint` is set
        # The endpoints that failed to serve the watch, the latest one last. Several nodes can be
        # cut off together, so the watch must get to every node in turn.
        self.avoided: list[str] = []
        self.retry_at = 0.0  # the earliest time to retry, as a `now()` timestamp
        self.heard_at = 0.0  # when a frame last arrived, or the watch was last sent to a node
        self.stale_reason = "no node has been reached yet"
        self.is_node_full = False  # whether the last node refused because it has too many watches
        self.accepted_revision = 0  # the revision of the node when it accepted the watch
        # Called by the driving thread after each change, while the driver's lock is held.
        self.on_update: Callable[[], None] | None = None
        self._flags = flags
        self._batches: deque[EventBatch] = deque()
        self._fragments: list[WatchEvent] = []  # events of a revision that is not complete yet
        self._credit_owed = 0
        # Batches passed to the reader whose flow-control credit has not been returned yet.
        self._drained_count = 0
        self.wants_progress = False  # the reader has requested a progress notification
        self._missed_revision = 0  # the revision that the watch must catch up to after a reconnect

    @property
    def is_current(self) -> bool:
        """True if a node serves the watch, and has sent the changes that it missed meanwhile."""
        return self.is_answered and not (self.is_closed or self.is_catching_up)

    @property
    def is_catching_up(self) -> bool:
        return self.next_revision <= self._missed_revision

    def anew(self) -> WatchState:
        """Returns a watch with the same start that has not been opened yet."""
        return WatchState(self.key, self.range_end, self.first_revision, self._flags)

    def rewind(self, revision: int) -> None:
        """Drops all that has arrived. The next node begins at `revision`."""
        self._batches.clear()
        self._drained_count = 0
        self.next_revision, self.number, self.error = revision, 0, None
        self.endpoint, self.is_answered, self.retry_at = "", False, 0.0
        self.stale_reason = "the watch is being reopened"

    def opening_frame(self, request_id: int, endpoint: str, now: float) -> bytes:
        """Assigns the watch to the endpoint. Returns the frame that opens the watch there at
        `next_revision`."""
        self.endpoint, self.request_id, self.heard_at = endpoint, request_id, now
        self.is_answered = False
        self._fragments.clear()
        self._credit_owed = 0
        unread = sum(bool(batch.events) for batch in self._batches)
        credit = CREDIT_FRAMES - unread - self._drained_count
        return envelope.WatchRequest(
            request_id, self.key, self.range_end, self.next_revision, self._flags, credit
        ).encode()

    def detach(self, stale_reason: str, retry_at: float) -> None:
        """Removes the watch from its endpoint. `stale_reason` is the reason, and `retry_at` is the
        earliest time of the next attempt."""
        self.avoided = [*(other for other in self.avoided if other != self.endpoint), self.endpoint]
        self.endpoint, self.request_id = "", 0
        self.stale_reason, self.retry_at = stale_reason, retry_at
        self.is_answered = self.is_node_full = False

    def on_watched(self, frame: envelope.Watched) -> None:
        if self.is_created and self._flags & WatchFlag.CURRENT:
            self._missed_revision = frame.revision
        self.accepted_revision = frame.revision
        self.stale_reason = ""
        # Only a watch without a start revision gets its start from the node. Later nodes may be
        # behind the first one.
        if not self.next_revision:
            self.next_revision = max(frame.revision, self.known_revision) + 1
            self.first_revision = self.next_revision
        # Set last, because an event loop reads these fields without the lock.
        self.is_created = self.is_answered = True
        self.notify()

    def on_events(self, frame: envelope.Events, events: Sequence[WatchEvent]) -> int:
        """Processes a frame with its decoded events. Returns the credit that must be sent back
        immediately."""
        # Only a frame without a payload is a progress notification. An encoded empty list ends a
        # fragmented revision.
        if not frame.events:
            self._on_progress(frame.revision)
            return 0
        if events and events[0][0][MOD] < self.next_revision:
            events = [event for event in events if event[0][MOD] >= self.next_revision]
        if frame.is_fragment:
            self._fragments += events
            return 1  # the node needs flow-control credit to send the rest of this revision
        all_events = [*self._fragments, *events] if self._fragments else events
        self._fragments.clear()
        batches = [EventBatch(frame.revision, all_events)] if all_events else []
        # No call separates these two changes, so a signal handler's exception cannot cause a gap.
        self.next_revision = max(self.next_revision, frame.revision + 1)
        self._batches += batches
        if not batches:
            return 1
        self.notify()
        return 0

    def _on_progress(self, revision: int) -> None:
        if self._fragments:
            return  # keep `next_revision`, so that a reconnect refetches the incomplete revision
        self.next_revision = max(self.next_revision, revision + 1)
        if self._flags & WatchFlag.PROGRESS or self.wants_progress:
            self.wants_progress = False
            # A node that is behind reports a lower revision than the node before. Deliver the
            # higher one.
            self._add_progress(max(revision, self.next_revision - 1))

    def _add_progress(self, revision: int) -> None:
        # Progress notifications need no credit. If several of them are unread, only the last one is
        # kept.
        if self._batches and not self._batches[-1].events:
            self._batches.pop()
        self._batches.append(EventBatch(revision, ()))
        self.notify()

    def notify(self) -> None:
        if self.on_update is not None:
            self.on_update()

    def has_batch(self) -> bool:
        return bool(self._batches)

    def has_updates(self) -> bool:
        return bool(self._batches) or self.error is not None or self.is_closed

    def is_ready(self) -> bool:
        return self.is_created or self.error is not None or self.is_closed

    def take(self) -> tuple[EventBatch | None, int]:
        """Returns the next batch, and the credit that must be sent back for all batches taken so
        far."""
        if not self._batches:
            return None, 0
        batch = self._batches.popleft()
        self._credit_owed += bool(batch.events)
        if self._credit_owed * 2 < CREDIT_FRAMES:
            return batch, 0
        credit, self._credit_owed = self._credit_owed, 0
        return batch, credit

    def drain(self) -> Sequence[EventBatch]:
        """Returns all batches that have arrived. The caller must report batches with events to
        `acknowledge` after processing them."""
        drained = tuple(self._batches)
        self._batches.clear()
        self._drained_count += sum(bool(batch.events) for batch in drained)
        return drained

    def acknowledge(self, count: int) -> int:
        """Processes the report that the caller has finished `count` batches. Returns the credit
        that must be sent back."""
        self._drained_count -= count
        return count


class QueueWait(WatchState):
    """A watch that gets no events, but is woken once when one of the queues has a message for this
    worker. See envelope.WaitRequest. `offset_s` is the client's clock minus the leader's clock."""

    def __init__(self, queues: Sequence[WaitedQueue], revision: int, offset_s: float) -> None:
        super().__init__(b"", b"", revision + 1, 0)
        self._queues = tuple(queues)
        self._offset_s = offset_s
        self.positions = frozenset[int]()  # the queues that have a message; empty until woken

    def opening_frame(self, request_id: int, endpoint: str, now: float) -> bytes:
        super().opening_frame(request_id, endpoint, now)
        revision, now_ms = self.first_revision - 1, max(0, int((now - self._offset_s) * 1000))
        return envelope.WaitRequest(request_id, self._queues, revision, now_ms).encode()

    def on_woken(self, frame: envelope.Woken) -> None:
        self.positions = frozenset(frame.positions)
        self._add_progress(self.next_revision - 1)  # ends the wait of the reader
