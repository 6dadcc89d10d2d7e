"""Cuts events into the frames of a watch, and computes the position after each frame.

A large revision is split twice. `read_slice` reads a part of its events, of all keys, and counts
them in `Position.skipped`. `cut` divides the events that one watch selects from this slice into
frames, and counts them in `Position.sent`.

For example, revision 7 changes the keys a to f, and a watch selects b to e. If a slice holds four
events and a frame holds two, the watch advances from Position(7, 0, 0) as follows:

    Slice      Frame   Position after the frame
    a b c d    b c     revision=7, skipped=0, sent=2
               d       revision=7, skipped=4, sent=0
    e f        e       revision=8, skipped=0, sent=0

If the watch runs out of credit after the first frame, the first slice is read again later, and
`cut` leaves out b and c.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from metastore.engines.contract import Event
from metastore.engines.records import MOD, is_tombstone, record_bytes

# The target size of a frame; a revision is split across frames if its events exceed this size.
FRAME_BYTES: Final = 1 << 20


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
        size += event_bytes(event)
    return events, Position(end)


def event_bytes(event: Event) -> int:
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
        run_size = sum(map(event_bytes, run))
        if filling and size + run_size > FRAME_BYTES:
            close(Position(revision))
        if run_size <= FRAME_BYTES:
            filling += run
            size += run_size
            continue
        _, skipped, first = start if revision == start.revision else Position(revision)
        for sent, event in enumerate(run, first):
            if filling and size + event_bytes(event) > FRAME_BYTES:
                close(Position(revision, skipped, sent))
            filling.append(event)
            size += event_bytes(event)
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
