"""Tests which events each watch gets next."""

import random
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.engines.contract import Event
from metastore.engines.records import tombstone
from metastore.engines.watches import delivery as watches
from metastore.engines.watches import frames as watch_frames
from metastore.engines.watches import watched_ranges
from metastore.engines.watches.delivery import PendingEvents, WatchTable
from metastore.engines.watches.frames import EventPiece, Position, View, cut, read_slice
from metastore.engines.watches.watched_ranges import (
    Range,
    WatchedRanges,
    is_in_range,
    normal_range_or_none,
)

EVERYTHING: Range = (b"\0", b"\0")


def event(key: bytes, revision: int, value: bytes = b"", *, old: bytes | None = None) -> Event:
    before = None if old is None else (key, old, 1, 1, 1, 0)
    return ((key, value, revision, revision, 1, 0), before)


def gone(key: bytes, revision: int) -> Event:
    return (tombstone(key, revision), (key, b"old", 1, 1, 1, 0))


def keys_of(piece: EventPiece) -> bytes:
    return b"".join(record[0] for record, _ in piece.events)


# Cutting


def test_a_piece_contains_whole_revisions_up_to_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 3 * 65)
    events = [event(b"a", 2), event(b"b", 3), event(b"c", 3), event(b"d", 4), event(b"e", 9)]
    pieces = cut(events, View(), Position(2), Position(12))[0]
    assert [keys_of(piece) for piece in pieces] == [b"abc", b"de"]
    assert [piece.end for piece in pieces] == [(4, 0, 0), (12, 0, 0)]
    assert [piece.revision for piece in pieces] == [3, 11]


def test_a_watch_can_continue_at_the_end_position_of_any_fragment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 2 * 65)
    keys = [b"b", b"c", b"d", b"e", b"f"]
    events = [event(b"a", 2), *(event(key, 3) for key in keys), event(b"g", 4)]
    view = View()
    pieces = cut(events, view, Position(2), Position(5))[0]
    reported = [(keys_of(piece), piece.is_fragment, piece.end) for piece in pieces]
    assert reported == [
        (b"a", False, (3, 0, 0)),
        (b"bc", True, (3, 0, 2)),
        (b"de", True, (3, 0, 4)),
        (b"fg", False, (5, 0, 0)),
    ]
    assert [piece.revision for piece in pieces] == [2, 2, 2, 4]
    for number, piece in enumerate(pieces):
        rest = cut(events, view, piece.end, Position(5))[0]
        assert [(keys_of(it), it.is_fragment, it.end) for it in rest] == reported[number + 1 :]


def test_previous_versions_are_included_only_on_request_and_count_towards_the_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    events = [event(b"a", 2, old=b"x" * 200), event(b"b", 3, old=b"y" * 200)]
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 300)
    (piece,) = cut(events, View(), Position(2), Position(4))[0]
    assert [previous for _, previous in piece.events] == [None, None]
    pieces = cut(events, View(with_previous=True), Position(2), Position(4))[0]
    assert [piece.events for piece in pieces] == [[events[0]], [events[1]]]


@pytest.mark.parametrize(
    ("view", "left"),
    [
        (View(), b"abc"),
        (View(without_puts=True), b"b"),
        (View(without_deletes=True), b"ac"),
        (View(without_puts=True, without_deletes=True), b""),
    ],
)
def test_watch_filters_remove_only_puts_or_deletes(view: View, left: bytes) -> None:
    events = [event(b"a", 2), gone(b"b", 2), event(b"c", 3)]
    assert b"".join(map(keys_of, cut(events, view, Position(2), Position(4))[0])) == left


@given(st.integers(0, 1 << 30))
def test_all_pieces_together_contain_every_event_once(seed: int) -> None:
    rng = random.Random(seed)
    events: list[Event] = []
    for revision in range(2, rng.randint(3, 12)):
        for number in range(rng.choice((1, 1, 2, 6))):
            events.append(event(b"%d" % number, revision, bytes(rng.choice((0, 50, 400)))))
    view = View()
    seen: list[Event] = []
    start = position = Position(rng.randint(1, 4))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watch_frames, "FRAME_BYTES", 500)
        while pieces := cut(events, view, position, Position(20))[0]:
            for piece in pieces[: rng.randint(1, 2)]:
                seen += piece.events
                assert piece.end > position
                position = piece.end
                assert piece.is_fragment == bool(position.sent)
                complete = {record[3] for record, _ in seen}
                assert piece.revision == position.revision - 1
                assert all(revision <= piece.revision + 1 for revision in complete)
    assert seen == [(record, None) for record, _ in events if record[3] >= start.revision]


# Slices of history


def test_a_slice_of_the_history_ends_within_a_revision_only_if_it_has_no_other_one() -> None:
    history = [event(b"a", 2), event(b"b", 3), event(b"c", 3), event(b"d", 4)]
    start = Position(2)
    assert read_slice(history, 1, start, 5) == (history[:1], Position(3))
    assert read_slice(history, 2, start, 5) == (history[:1], Position(3))
    assert read_slice(history, 3, start, 5) == (history[:3], Position(4))
    assert read_slice(history, 4, start, 5) == (history, Position(5))
    assert read_slice((), 9, start, 5) == ([], Position(5))
    assert read_slice(history, 9, start, 5, bytes_max=3 * 65) == (history[:3], Position(4))
    assert read_slice(history[1:], 1, Position(3, 7), 5) == (history[1:2], Position(3, 8))


# Positions


@pytest.fixture
def all_watches() -> WatchTable:
    made = WatchTable()
    made.published = 5
    return made


def reported(dues: Sequence[PendingEvents]) -> dict[str, tuple[bytes, Position]]:
    return {due.watch.owner: (b"".join(map(keys_of, due.pieces)), due.end) for due in dues}


def test_only_synced_watches_get_what_is_published(all_watches: WatchTable) -> None:
    synced = all_watches.add("synced", EVERYTHING, View(), 6, 1)
    behind = all_watches.add("behind", EVERYTHING, View(), 5, 1)
    waiting = all_watches.add("waiting", EVERYTHING, View(), 5, 0)
    future = all_watches.add("future", (b"a", b""), View(), 8, 1)
    other = all_watches.add("other", (b"x", b""), View(), 6, 0)
    for watch in (synced, behind, waiting, future, other):
        all_watches.reschedule(watch, watch.position)
    assert list(all_watches.ready) == [behind]
    dues = all_watches.publish([event(b"a", 6), event(b"b", 7), event(b"a", 8)], 8)
    assert reported(dues) == {"synced": (b"aba", (9, 0, 0)), "future": (b"a", (9, 0, 0))}
    for due in dues:
        all_watches.reschedule(due.watch, due.end)
    positions = [all_watches.position_of(w).revision for w in (synced, behind, waiting, other)]
    assert positions == [9, 5, 5, 9]


def test_ready_watches_share_a_slice_of_the_history_and_return_to_the_queue(
    all_watches: WatchTable,
) -> None:
    history = [event(b"a", 3), event(b"b", 4), event(b"a", 5)]
    for name, watched, start in [
        ("first", EVERYTHING, 3),
        ("within", EVERYTHING, 4),
        ("after", EVERYTHING, 5),
        ("other", (b"x", b""), 3),
    ]:
        watch = all_watches.add(name, watched, View(), start, 9)
        all_watches.reschedule(watch, watch.position)
    dues, looked_at = all_watches.catch_up(iter(history), 2)
    assert looked_at == 2
    assert reported(dues) == {
        "first": (b"ab", (5, 0, 0)),
        "within": (b"b", (5, 0, 0)),
        "other": (b"", (5, 0, 0)),
    }
    for due in dues:
        all_watches.reschedule(due.watch, due.end)
    assert [watch.owner for watch in all_watches.ready] == ["after", "first", "within", "other"]
    dues, _ = all_watches.catch_up(iter(history[2:]), 2)
    assert len(dues) == 4
    for due in dues:
        all_watches.reschedule(due.watch, due.end)
    assert not all_watches.ready
    assert all(due.watch.is_synced for due in dues)


def test_the_number_of_watches_that_share_a_slice_is_limited(
    all_watches: WatchTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "TOGETHER_MAX", 3)
    for number in range(5):
        watch = all_watches.add(str(number), EVERYTHING, View(), 5, 1)
        all_watches.reschedule(watch, watch.position)
    dues, _ = all_watches.catch_up([event(b"a", 5)], 9)
    assert sorted(reported(dues)) == ["0", "1", "2"]


def test_equal_watches_at_one_position_share_their_pieces(all_watches: WatchTable) -> None:
    for number in range(100):
        view = View(with_previous=number >= 50)
        watch = all_watches.add(number, EVERYTHING, view, 6, 1)
        all_watches.reschedule(watch, watch.position)
    dues = all_watches.publish([event(b"a", 6)], 6)
    assert len({id(due.pieces) for due in dues}) == 2


@pytest.mark.parametrize(
    ("events", "revision"),
    [([], 9), ([event(b"a", 9)], 9), ([event(b"a", 6)], 9), ([event(b"a", 6)], 7)],
)
def test_synced_watches_catch_up_from_the_history_after_a_gap_in_published_events(
    all_watches: WatchTable, events: list[Event], revision: int
) -> None:
    synced = all_watches.add("synced", EVERYTHING, View(), 6, 1)
    waits = all_watches.add("no credit", EVERYTHING, View(), 6, 0)
    future = all_watches.add("future", EVERYTHING, View(), 20, 1)
    for watch in (synced, waits, future):
        all_watches.reschedule(watch, watch.position)
    assert all_watches.publish(events, revision) == ()
    assert list(all_watches.ready) == [synced]
    assert [w.position for w in (synced, waits)] == [(6, 0, 0), (6, 0, 0)]
    assert [w.is_synced for w in (synced, waits, future)] == [False, False, True]


def test_a_removed_watch_leaves_nothing_behind(all_watches: WatchTable) -> None:
    made = [all_watches.add(n, EVERYTHING, View(), start, 1) for n, start in enumerate((6, 6, 3))]
    for watch in made:
        all_watches.reschedule(watch, watch.position)
    all_watches.remove(made[0])
    assert len(all_watches.publish([event(b"a", 6)], 6)) == 1
    all_watches.remove(made[1])
    all_watches.remove(made[2])
    assert (all_watches.count, list(all_watches.ready)) == (0, [])
    assert all_watches.publish([event(b"a", 7)], 7) == []
    assert not list(all_watches._watched_ranges)


KEYS = st.binary(max_size=2)


@pytest.mark.parametrize(
    ("key", "range_end", "normal"),
    [
        (b"a", b"", (b"a", b"")),
        (b"", b"", (b"\0", b"")),
        (b"", b"\0", EVERYTHING),
        (b"a", b"\0", (b"a", b"\0")),
        (b"a", b"b", (b"a", b"b")),
        (b"a", b"a", None),
        (b"b", b"a", None),
        (b"", b"a", (b"\0", b"a")),
    ],
)
def test_a_range_is_converted_to_its_normal_form_or_none_if_empty(
    key: bytes, range_end: bytes, normal: Range | None
) -> None:
    assert normal_range_or_none(key, range_end) == normal


RANGES = st.tuples(KEYS, KEYS).map(lambda pair: normal_range_or_none(*pair)).filter(bool)
STEPS = st.lists(st.tuples(st.sampled_from(["put", "put", "remove", "find"]), RANGES, KEYS))


@given(STEPS)
def test_the_index_finds_exactly_the_ranges_that_contain_a_key(
    steps: list[tuple[str, Range, bytes]],
) -> None:
    ranges: WatchedRanges[Range] = WatchedRanges()
    model: set[Range] = set()
    for step, watched, key in steps:
        if step == "put" and watched not in model:
            ranges.put(watched, watched)
            model.add(watched)
        elif step == "remove" and model:
            oldest = min(model)
            ranges.remove(oldest)
            model.remove(oldest)
        for probe in (key, *watched):
            expected = sorted(it for it in model if is_in_range(probe, it))
            assert sorted(ranges.find(probe)) == expected
        assert ranges.get(watched) == (watched if watched in model else None)
    assert set(ranges) == model


@pytest.mark.parametrize("prefix", [b"", b"service/"])
def test_finding_the_ranges_of_a_key_does_not_examine_all_ranges(
    prefix: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    ranges: WatchedRanges[Range] = WatchedRanges()
    for number in range(1_000):
        watched = (b"%s%03d/" % (prefix, number), b"%s%03d0" % (prefix, number))
        ranges.put(watched, watched)
    compared: list[Range] = []

    def counting(key: bytes, watched: Range) -> bool:
        compared.append(watched)
        return is_in_range(key, watched)

    monkeypatch.setattr(watched_ranges, "is_in_range", counting)
    for number in range(1_000):
        another = (b"%s%03d/x" % (prefix, number), b"z")
        ranges.put(another, another)
        assert len(ranges.find(b"%s%03d/a" % (prefix, number))) == 1
        ranges.remove(another)
    assert len(compared) <= 2 * 1_000


def test_long_prefixes_of_many_lengths_need_few_lookups() -> None:
    ranges: WatchedRanges[int] = WatchedRanges()
    for length in range(1, 1_000):
        ranges.put((b"a" * length, b"a" * length + b"b"), length)
    assert ranges.find(b"c" * 1_000) == []
    assert ranges.comparisons <= watched_ranges.PREFIX_BYTES_MAX
    assert sorted(ranges.find(b"a" * 500)) == list(range(1, 501))


def test_a_watch_that_falls_behind_during_a_large_delete_misses_no_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watches, "COMPARISONS_MAX", 0)
    table = watches.WatchTable()
    table.published = 4
    watch = table.add(None, (b"a", b"c"), View(), 5, 1)
    table.reschedule(watch, Position(5))
    assert not table.publish([event(b"a", 5), event(b"b", 6)], 7, (b"x", b"y"))
    assert (table.published, table.position_of(watch)) == (7, Position(5))
