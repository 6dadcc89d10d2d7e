"""Decides which events each watch gets next, and at which position the watch then continues.

This module sends nothing and does not use clients. A watch only stores its position: the next
revision that it needs. No events are queued for a watch, so a slow client costs no memory.

A *synced* watch has received all published events and gets new events when they are published. All
other watches catch up from the history, in slices. A slice starts at the position of the first
ready watch. Every other ready watch with a position inside the slice gets its part of the slice,
too. Afterwards these watches move to the end of the queue, so that no watch starves.

Watches with the same range, view and position share the encoded events.

The work of one call is limited, however many watches and events there are. A watch whose events
exceed the limits falls behind, and catches up in later calls.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from metastore.engines.contract import Event, KeySpan
from metastore.engines.records import KEY, MOD, NO_END
from metastore.engines.watches.frames import (
    EventPiece,
    Position,
    View,
    cut,
    event_bytes,
    read_slice,
)
from metastore.engines.watches.watched_ranges import Range, WatchedRanges, overlaps

TOGETHER_MAX: Final = 1_024  # maximum number of watches that share one read of the history
# Once a call of `publish` exceeds this many comparisons of keys with watched ranges and prefixes,
# the affected watches read the events from the history instead.
COMPARISONS_MAX: Final = 100_000
# Once a call has processed this many events for its watches, the remaining watches catch up later,
# unless they can share frames that are already built.
CUT_EVENTS_MAX: Final = 20_000
# When the work of reading the history is measured, this many bytes count as one extra event.
EVENT_BYTES: Final = 8 << 10


class PendingEvents(NamedTuple):
    """The next pieces of one watch, and its position before the first and after the last piece."""

    watch: WatchCursor
    start: Position
    pieces: Sequence[EventPiece]
    end: Position


class WatchedRange:
    """A watched range with its synced watches. `count` includes the watches that are not synced."""

    __slots__ = ("count", "synced", "watched")

    def __init__(self, watched: Range) -> None:
        self.watched = watched
        self.count = 0
        self.synced: dict[WatchCursor, None] = {}


class WatchCursor:
    """One watch. `owner` is an object of the caller, which this module does not use. The `position`
    of a synced watch can be out of date; WatchTable.position_of returns the current one."""

    __slots__ = ("credit", "is_synced", "owner", "position", "view", "watched_range")

    def __init__(
        self, owner: Any, watched_range: WatchedRange, view: View, position: Position, credit: int
    ) -> None:
        self.owner = owner
        self.watched_range = watched_range
        self.view = view
        self.position = position
        self.credit = credit  # flow control: how many more frames may be sent
        self.is_synced = False


class WatchTable:
    """All watches of a node. One thread owns the object.

    A watch is synced, ready or waiting. A ready watch catches up from the history. A waiting watch
    has no credit, or the caller stopped it with `wait`."""

    def __init__(self) -> None:
        self.count = 0
        self.published = 0  # the newest revision whose events were passed to the synced watches
        self.ready: dict[WatchCursor, None] = {}  # the queue of lagging watches that have credit
        self._watched_ranges: WatchedRanges[WatchedRange] = WatchedRanges()

    def add(self, owner: Any, watched: Range, view: View, start: int, credit: int) -> WatchCursor:
        """Creates a watch of the range `watched`. `start` is the first revision to send, `credit`
        the number of pieces that may be sent. The caller must call `reschedule` for the new
        watch."""
        watched_range = self._watched_ranges.get(watched)
        if watched_range is None:
            watched_range = WatchedRange(watched)
            self._watched_ranges.put(watched, watched_range)
        watched_range.count += 1
        self.count += 1
        return WatchCursor(owner, watched_range, view, Position(start), credit)

    def remove(self, watch: WatchCursor) -> None:
        self.wait(watch, watch.position)
        self.count -= 1
        watch.watched_range.count -= 1
        if not watch.watched_range.count:
            self._watched_ranges.remove(watch.watched_range.watched)

    def position_of(self, watch: WatchCursor) -> Position:
        """Returns the next position that the watch needs."""
        if watch.is_synced:
            return max(watch.position, Position(self.published + 1))
        return watch.position

    def reschedule(self, watch: WatchCursor, position: Position) -> None:
        """Continues the watch at `position`. The watch becomes synced if it needs no published
        revision. Otherwise it becomes ready if it has credit, or waits for credit."""
        self.wait(watch, position)
        if position.revision > self.published:
            watch.is_synced = True
            watch.watched_range.synced[watch] = None
        elif watch.credit:
            self.ready[watch] = None

    def wait(self, watch: WatchCursor, position: Position) -> None:
        """Stops the watch at `position` until the caller calls `reschedule` for it."""
        watch.position = position
        watch.is_synced = False
        watch.watched_range.synced.pop(watch, None)
        self.ready.pop(watch, None)

    def publish(
        self, events: Sequence[Event], revision: int, unreported: KeySpan | None = None
    ) -> Sequence[PendingEvents]:
        """Cuts the new events into pieces for the synced watches. `events` are all events since the
        last call, up to the newest `revision`, except for some with keys in `unreported`. Returns
        the pieces of each watch with new events in its range. The caller must then call
        `reschedule` or `wait` for each returned watch."""
        first = self.published + 1
        self.published = revision
        if unreported is not None:
            # A large delete. Watches of other keys must not wait until its events have been read.
            touched = (one for one in self._watched_ranges if overlaps(one.watched, *unreported))
            self._fall_behind(touched, first)
        elif not events or events[0][0][MOD] != first or events[-1][0][MOD] != revision:
            # A snapshot was installed. Only the history contains the events in between, so the
            # synced watches must catch up.
            self._fall_behind(self._watched_ranges, first)
            return ()
        by_range: dict[WatchedRange, list[Event]] = {}
        ranges = self._watched_ranges
        ranges.comparisons = 0
        for event in events:
            if ranges.comparisons > COMPARISONS_MAX:
                self._fall_behind(self._synced_ranges_with(events), first)
                return ()
            for watched_range in ranges.find(event[0][KEY]):
                if watched_range.synced:
                    by_range.setdefault(watched_range, []).append(event)
        synced = ((watched_range, list(watched_range.synced)) for watched_range in by_range)
        return self._cut_for(synced, by_range.__getitem__, Position(first), Position(revision + 1))

    def _synced_ranges_with(self, events: Sequence[Event]) -> Iterable[WatchedRange]:
        """Finds the ranges with events by one search per range, instead of one per event."""
        index = _EventIndex(events)
        return (one for one in self._watched_ranges if one.synced and index.span(one.watched))

    def _fall_behind(self, ranges: Iterable[WatchedRange], first: int) -> None:
        """Lets the synced watches of the ranges read the history from the revision `first` on."""
        synced = [watch for watched_range in ranges for watch in watched_range.synced]
        for watch in synced:
            self.reschedule(watch, max(watch.position, Position(first)))

    def catch_up(
        self, history: Iterable[Event], events_max: int
    ) -> tuple[Sequence[PendingEvents], int]:
        """Cuts one slice of the history for the first ready watch and for other ready watches
        inside the slice. `history` must contain the events from the position of the first ready
        watch up to `published`. See `read_slice` for `events_max`.

        Returns the pieces for each watch, and the number of events that were read, in which a large
        event counts several times. The caller must then call `reschedule` or `wait` for each
        returned watch."""
        start = next(iter(self.ready)).position._replace(sent=0)
        events, end = read_slice(history, events_max, start, self.published + 1)
        by_watchers: dict[WatchedRange, list[WatchCursor]] = {}
        within = (watch for watch in self.ready if _is_within(watch.position, start, end))
        for watch in islice(within, TOGETHER_MAX):
            by_watchers.setdefault(watch.watched_range, []).append(watch)
        pending = self._cut_for(by_watchers.items(), _EventIndex(events).select, start, end)
        return pending, len(events) + sum(map(event_bytes, events)) // EVENT_BYTES

    def _cut_for(
        self,
        watchers: Iterable[tuple[WatchedRange, list[WatchCursor]]],
        events_of: Callable[[WatchedRange], Sequence[Event]],
        first: Position,
        end: Position,
    ) -> Sequence[PendingEvents]:
        pending: list[PendingEvents] = []
        events_left = CUT_EVENTS_MAX
        for watched_range, watches in watchers:
            shared: dict[tuple[View, Position], tuple[Sequence[EventPiece], Position]] = {}
            for watch in watches:
                start = max(watch.position, first)
                made = shared.get((watch.view, start))
                if made is None and events_left > 0:
                    events = events_of(watched_range)
                    events_left -= len(events)
                    made = shared[watch.view, start] = cut(events, watch.view, start, end)
                # If the budget is used up, the watch keeps its position and catches up later.
                pieces, position = made or ((), start)
                pending.append(PendingEvents(watch, start, pieces, position))
        return pending


class _EventIndex:
    """Finds the events of a range by binary search."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._events = events
        keys = [record[KEY] for record, _ in events]
        self._order = sorted(range(len(keys)), key=keys.__getitem__)
        self._keys = [keys[index] for index in self._order]

    def span(self, watched: Range) -> range:
        """Returns the positions of the range's events among the sorted keys."""
        start, range_end = watched
        end = range_end or start + b"\0"
        last = len(self._keys) if end == NO_END else bisect_left(self._keys, end)
        return range(bisect_left(self._keys, start), last)

    def select(self, watched_range: WatchedRange) -> list[Event]:
        """Returns the events of the range in their original order."""
        span = self.span(watched_range.watched)
        return [self._events[index] for index in sorted(self._order[span.start : span.stop])]


def _is_within(position: Position, start: Position, end: Position) -> bool:
    """Returns whether a watch can continue with the slice from `start` to `end`."""
    if position.revision == start.revision:
        return position.skipped == start.skipped
    return not position.skipped and start.revision < position.revision < end.revision
