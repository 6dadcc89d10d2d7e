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
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

from metastore.engines.contract import Event, KeySpan
from metastore.engines.records import KEY, MOD, NO_END, is_tombstone, record_bytes

T = TypeVar("T")
Range: TypeAlias = tuple[bytes, bytes]
"""(key, range_end), as in the operation Range."""


# The target size of a frame; a revision is split across frames if its events exceed this size.
FRAME_BYTES: Final = 1 << 20
TOGETHER_MAX: Final = 1_024  # maximum number of watches that share one read of the history
# Once a call of `publish` exceeds this many comparisons of keys with watched ranges and prefixes,
# the affected watches read the events from the history instead.
COMPARISONS_MAX: Final = 100_000
# Once a call has processed this many events for its watches, the remaining watches catch up later,
# unless they can share frames that are already built.
CUT_EVENTS_MAX: Final = 20_000
PREFIX_BYTES_MAX: Final = 256  # maximum length of an indexed prefix; bounds the lookups per key
# When the work of reading the history is measured, this many bytes count as one extra event.
EVENT_BYTES: Final = 8 << 10


def normal_range_or_none(key: bytes, range_end: bytes) -> Range | None:
    """Returns the range in its normal form, or None if no key can be in it. An empty key is
    replaced by the smallest key."""
    key = key or b"\x00"
    if range_end and range_end != NO_END and range_end <= key:
        return None
    return (key, range_end)


def is_in_range(key: bytes, watched: Range) -> bool:
    start, range_end = watched
    if not range_end:
        return key == start
    return start <= key and (range_end == NO_END or key < range_end)


def overlaps(watched: Range, first: bytes, last: bytes) -> bool:
    """Returns whether the range contains a key from `first` to `last`, both included."""
    return first <= watched[0] <= last or is_in_range(first, watched)


class WatchedRanges(Generic[T]):
    """Stores one value per range, and finds the ranges with a key without checking all of them.

    A dict finds single keys. Other ranges are grouped by the common prefix of their two bounds. A
    key is only compared with the groups that are a prefix of it, which are usually few.
    `comparisons` counts the prefixes and ranges that `find` has examined."""

    __slots__ = ("_groups", "_keys", "_lengths", "comparisons")

    def __init__(self) -> None:
        self._keys: dict[bytes, T] = {}
        # Ranges, grouped by the common prefix of their bounds. No group is empty.
        self._groups: dict[bytes, dict[Range, T]] = {}
        self._lengths: Counter[int] = Counter()  # prefix length -> number of such prefixes
        self.comparisons = 0

    def __iter__(self) -> Iterator[T]:
        yield from self._keys.values()
        for group in self._groups.values():
            yield from group.values()

    def get(self, watched: Range) -> T | None:
        if not watched[1]:
            return self._keys.get(watched[0])
        return self._groups.get(_prefix(watched), {}).get(watched)

    def put(self, watched: Range, value: T) -> None:
        if not watched[1]:
            self._keys[watched[0]] = value
            return
        prefix = _prefix(watched)
        if prefix not in self._groups:
            self._groups[prefix] = {}
            self._lengths[len(prefix)] += 1
        self._groups[prefix][watched] = value

    def remove(self, watched: Range) -> None:
        if not watched[1]:
            del self._keys[watched[0]]
            return
        prefix = _prefix(watched)
        group = self._groups[prefix]
        del group[watched]
        if not group:
            del self._groups[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def find(self, key: bytes) -> Sequence[T]:
        """Returns the values of all ranges that contain the key."""
        found = [self._keys[key]] if key in self._keys else []
        self.comparisons += len(self._lengths)
        for length in self._lengths:
            group = self._groups.get(key[:length]) if length <= len(key) else None
            if group is not None:
                self.comparisons += len(group)
                found += [value for watched, value in group.items() if is_in_range(key, watched)]
        return found


def _prefix(watched: Range) -> bytes:
    """Returns the common prefix of both bounds, up to PREFIX_BYTES_MAX. `watched` must have a
    range_end."""
    start, range_end = watched[0][:PREFIX_BYTES_MAX], watched[1]
    if range_end == NO_END:
        return b""
    differences = (index for index, byte in enumerate(start) if range_end[index] != byte)
    return start[: next(differences, len(start))]


class View(NamedTuple):
    """Selects which events of its range a watch gets, and in which form."""

    with_previous: bool = False
    without_puts: bool = False
    without_deletes: bool = False


class Position(NamedTuple):
    """The next revision that a watch needs. A large revision is read and sent in parts. The watch
    then needs none of its first `skipped` events, of any key. Of the later events that its range
    and view select, the first `sent` have already been sent."""

    revision: int
    skipped: int = 0
    sent: int = 0


class EventPiece:
    """The content of one frame. The last piece of a large revision can be without events."""

    __slots__ = ("_encoded", "end", "events", "is_fragment", "revision")

    def __init__(self, events: Sequence[Event], end: Position) -> None:
        self.events = events
        self.end = end  # the position of the watch after this piece
        # With this piece, the watch has all events up to this revision.
        self.revision = end.revision - 1
        self.is_fragment = bool(end.skipped or end.sent)  # True if the piece ends within a revision
        self._encoded: bytes | None = None

    def encoded(self, encode: Callable[[Sequence[Event]], bytes]) -> bytes:
        """Returns the encoded events. The first call encodes the events for all watches that share
        this piece."""
        if self._encoded is None:
            self._encoded = encode(self.events)
        return self._encoded


class PendingEvents(NamedTuple):
    """The next pieces of one watch, and its position before the first and after the last piece."""

    watch: "WatchCursor"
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
        if unreported is not None:
            # A large delete. Watches of other keys must not wait until its events have been read.
            touched = (one for one in self._watched_ranges if overlaps(one.watched, *unreported))
            self._fall_behind(touched, revision)
        elif not events or events[0][0][MOD] != first or events[-1][0][MOD] != revision:
            # A snapshot was installed. Only the history contains the events in between, so the
            # synced watches must catch up.
            self._fall_behind(self._watched_ranges, revision)
            return ()
        by_range: dict[WatchedRange, list[Event]] = {}
        ranges = self._watched_ranges
        ranges.comparisons = 0
        for event in events:
            if ranges.comparisons > COMPARISONS_MAX:
                self._leave_to_history(events, first, revision)
                return ()
            for watched_range in ranges.find(event[0][KEY]):
                if watched_range.synced:
                    by_range.setdefault(watched_range, []).append(event)
        self.published = revision
        synced = ((watched_range, list(watched_range.synced)) for watched_range in by_range)
        return self._cut_for(synced, by_range.__getitem__, Position(first), Position(revision + 1))

    def _leave_to_history(self, events: Sequence[Event], first: int, revision: int) -> None:
        """Lets the synced watches of these events, which begin at `first`, fall behind."""
        # `publish` advances `published` early for a large delete. Reset it, so that the watches
        # resume at `first` and do not skip these events.
        self.published = first - 1
        index = _EventIndex(events)
        touched = (one for one in self._watched_ranges if one.synced and index.span(one.watched))
        self._fall_behind(touched, revision)

    def _fall_behind(self, ranges: Iterable[WatchedRange], revision: int) -> None:
        synced = [watch for watched_range in ranges for watch in watched_range.synced]
        positions = [self.position_of(watch) for watch in synced]
        self.published = revision
        for watch, position in zip(synced, positions, strict=True):
            self.reschedule(watch, position)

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
        return pending, len(events) + sum(map(_event_bytes, events)) // EVENT_BYTES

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


def read_slice(
    history: Iterable[Event],
    events_max: int,
    start: Position,
    end: int,
    bytes_max: int = 4 * FRAME_BYTES,
) -> tuple[Sequence[Event], Position]:
    """Reads at most `events_max` events or about `bytes_max` bytes, from the position `start` on.
    Returns the events and the position after them, which is the revision `end` if `history` has no
    more events. The slice ends within a revision only if it contains no other one."""
    events: list[Event] = []
    size = whole_count = 0
    revision = start.revision
    for event in history:
        if event[0][MOD] != revision:
            revision, whole_count = event[0][MOD], len(events)
        if len(events) >= events_max or size >= bytes_max:
            if revision == start.revision:
                return events, Position(revision, start.skipped + len(events))
            return events[:whole_count], Position(revision)
        events.append(event)
        size += _event_bytes(event)
    return events, Position(end)


def _event_bytes(event: Event) -> int:
    previous = event[1]
    return record_bytes(event[0]) + (record_bytes(previous) if previous is not None else 0)


def cut(
    events: Sequence[Event], view: View, start: Position, end: Position
) -> tuple[Sequence[EventPiece], Position]:
    """Cuts the events of one range into pieces, from `start` up to `end`. Returns the pieces and
    the position of the watch after them. The pieces contain only the events that `view` selects.
    A revision is split only if it is too large for one frame, or if `end` lies within it."""
    if end <= start:  # the watch starts at a future revision
        return (), start
    pieces: list[EventPiece] = []
    filling: list[Event] = []
    size = 0

    def close(end: Position) -> None:
        nonlocal filling, size
        if filling:
            pieces.append(EventPiece(filling, end))
        filling, size = [], 0

    runs = _runs(events, view, start.revision)
    if start.sent:
        run = runs.get(start.revision, [])
        if end.revision == start.revision:
            end = end._replace(sent=max(0, start.sent - len(run)))
        del run[: start.sent]
    for revision, run in runs.items():
        run_size = sum(map(_event_bytes, run))
        if filling and size + run_size > FRAME_BYTES:
            close(Position(revision))
        if run_size <= FRAME_BYTES:
            filling += run
            size += run_size
            continue
        _, skipped, first = start if revision == start.revision else Position(revision)
        for sent, event in enumerate(run, first):
            if filling and size + _event_bytes(event) > FRAME_BYTES:
                close(Position(revision, skipped, sent))
            filling.append(event)
            size += _event_bytes(event)
    close(end)
    if start.skipped and not pieces and end.revision > start.revision:
        # The client may hold fragments of a revision, so an empty piece marks the revision as
        # complete.
        pieces.append(EventPiece((), end))
    return pieces, end


def _runs(events: Sequence[Event], view: View, first: int) -> dict[int, list[Event]]:
    """Returns each revision from `first` on, with those events that `view` selects."""
    by_revision: dict[int, list[Event]] = {}
    for record, previous in events:
        if record[MOD] < first:
            continue
        if view.without_deletes if is_tombstone(record) else view.without_puts:
            continue
        event = (record, previous if view.with_previous else None)
        by_revision.setdefault(record[MOD], []).append(event)
    return by_revision
