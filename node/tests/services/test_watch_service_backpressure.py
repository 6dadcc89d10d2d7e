"""Watches of slow or disconnected clients, progress notifications, and the limits of a turn."""

from collections.abc import Callable, Iterator, Sequence

import pytest

from metastore.engines.contract import Event, LogRecord
from metastore.engines.mvcc import key_space as mvcc
from metastore.engines.records import MOD, at_once
from metastore.engines.watches import frames as watch_frames
from metastore.node.services import watch_service
from metastore.node.tests.watchers import PLENTY, PROGRESS_TICKS, Bench, commit
from metastore.transport.protocol.envelope import encode_event_list
from metastore.transport.protocol.schema import delete_range, encode_batch, encode_request, put, txn

ALL = (b"\0", b"\0")


# Credit and room


def test_every_frame_uses_one_credit_and_delayed_events_share_a_frame(bench: Bench) -> None:
    bench.watch(1, credit=1)
    bench.commit(*(put(b"k", b"%d" % n) for n in range(4)))
    bench.flush()
    assert bench.take()[1:] == [("events", 1, 2, ["k=0@2"])]
    bench.credit(1, 2)
    bench.flush()
    assert bench.take() == [("events", 1, 5, ["k=1@3", "k=2@4", "k=3@5"])]
    bench.commit(put(b"k", b"4"), put(b"k", b"5"))
    bench.flush()
    assert bench.take() == [("events", 1, 6, ["k=4@6"])]


def test_a_watch_without_credit_causes_no_work(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"))
    bench.watch(1, start=1, credit=0)
    bench.commit(put(b"k", b"b"))
    assert not bench.watching.flush()
    assert bench.watching.counters()["catching_up"] == 0
    assert len(bench.take()) == 1


@pytest.mark.parametrize("credits", [(3, 0), (1, 2)])
def test_the_credit_of_a_watch_is_limited(
    bench: Bench, credits: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, "CREDIT_MAX", 2)
    bench.watch(1, credit=credits[0])
    if credits[1]:
        bench.credit(1, credits[1])
    bench.commit(*(put(b"k", b"%d" % n) for n in range(4)))
    bench.flush()
    assert len(bench.take()) == 1 + 2


def test_a_message_that_the_full_queue_of_a_client_refuses_uses_no_credit(bench: Bench) -> None:
    bench.watch(1, credit=1)
    bench.wire.slow.add(b"A")
    bench.commit(put(b"k", b"a"))
    bench.wire.slow.clear()
    bench.tick()
    bench.flush()
    assert len(bench.take()) == 2


def test_replies_to_a_client_with_a_full_queue_are_sent_later_but_before_events(
    bench: Bench,
) -> None:
    bench.commit(put(b"k", b"a"))
    bench.wire.slow.add(b"A")
    bench.watch(1, start=2)
    bench.watch(2, b"b", b"a")
    bench.watch(3)
    bench.cancel(3)
    bench.flush()
    bench.wire.slow.clear()
    bench.watch(4)
    bench.commit(put(b"k", b"b"))
    bench.tick()
    bench.flush()
    frames = bench.take()
    assert [frame[:2] for frame in frames[:5]] == [
        ("watched", 1),
        ("canceled", 2),
        ("watched", 3),
        ("canceled", 3),
        ("watched", 4),
    ]
    assert sorted(frames[5:]) == [
        ("events", 1, 3, ["k=a@2", "k=b@3"]),
        ("events", 4, 3, ["k=b@3"]),
    ]


def test_a_delayed_reply_is_sent_once_and_then_the_client_is_removed(bench: Bench) -> None:
    bench.watch(1)
    bench.wire.slow.add(b"A")
    bench.cancel(1)
    bench.watch(2, b"b", b"a")
    bench.wire.slow.clear()
    bench.tick()
    assert [frame[0] for frame in bench.take()] == ["watched", "canceled", "canceled"]
    assert bench.watching.counters()["clients"] == 0
    bench.watch(3)
    for _ in range(2):
        bench.wire.slow.add(b"A")
        bench.watch(4 + len(bench.wire.messages))
        bench.wire.slow.clear()
        bench.tick()
    assert [frame[0] for frame in bench.take()].count("watched") == 3


def test_a_client_that_disconnects_before_the_reply_leaves_no_watch(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"), put(b"k", b"b"))
    bench.compact(3)
    bench.wire.gone.add(b"A")
    for start in (0, 2, 3):
        bench.watch(1, start=start)
        assert bench.watching.counters() == {"watches": 0, "clients": 0, "catching_up": 0}


def test_the_watches_of_a_client_that_sends_requests_but_never_reads_are_removed(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, "REPLIES_WAITING_MAX", 10)
    bench.wire.slow.add(b"A")
    bench.watch(1)
    for number in range(20):
        bench.watch(2 + number, b"b", b"a")
    assert bench.watching.count == 0


def test_the_watches_of_a_disconnected_client_are_removed_at_the_next_event(bench: Bench) -> None:
    for number in range(3):
        bench.watch(number, *ALL)
    bench.watch(0, client=b"B")
    bench.wire.gone.add(b"A")
    bench.commit(put(b"k", b"a"))
    assert bench.watching.counters() == {"watches": 1, "clients": 1, "catching_up": 0}
    assert len(bench.take(b"B")) == 2


@pytest.mark.parametrize("credit", [0, PLENTY])
def test_the_watches_of_a_disconnected_client_are_removed_without_events(
    bench: Bench, credit: int
) -> None:
    bench.watch(1, credit=credit)
    bench.commit(put(b"k", b"a"))
    bench.tick(PROGRESS_TICKS)
    bench.wire.gone.add(b"A")
    bench.tick(PROGRESS_TICKS - 1)
    assert bench.watching.count == 1
    bench.tick()
    assert bench.watching.count == 0


def test_the_watches_of_a_disconnected_client_with_a_full_queue_are_removed(bench: Bench) -> None:
    bench.watch(1, credit=1)
    bench.wire.slow.add(b"A")
    bench.commit(put(b"k", b"a"))
    bench.wire.gone.add(b"A")
    bench.tick()
    bench.flush()
    assert bench.watching.count == 0


# Progress notifications


def test_every_idle_watch_receives_progress_notifications(bench: Bench) -> None:
    bench.watch(1, b"busy")
    bench.watch(2, b"quiet")
    bench.watch(3, b"busy", credit=0)
    bench.commit(put(b"x", b""), put(b"busy", b""))
    bench.take()
    messages = len(bench.wire.messages)
    bench.tick(PROGRESS_TICKS)
    assert bench.take() == [("progress", 2, 3), ("progress", 3, 2)]
    assert len(bench.wire.messages) == messages + 1
    bench.tick(PROGRESS_TICKS)
    assert bench.take() == [("progress", 1, 3), ("progress", 2, 3), ("progress", 3, 2)]


def test_watches_learn_their_position_before_a_compaction_passes_it(bench: Bench) -> None:
    bench.watch(1, b"busy")
    bench.watch(2, b"quiet")
    bench.commit(put(b"busy", b""), put(b"x", b""), put(b"x", b""))
    bench.take()
    bench.watching.report_past(3)
    assert bench.take() == [("progress", 1, 4), ("progress", 2, 4)]
    bench.commit(put(b"x", b""))
    bench.watching.report_past(4)
    assert bench.take() == []
    bench.watch(3, b"quiet", start=3, client=b"B")
    bench.flush()
    bench.watching.report_past(4)
    assert bench.take(b"B") == [("watched", 3, 5), ("progress", 3, 5)]


def test_a_quiet_watch_learns_its_position_after_any_compaction(bench: Bench) -> None:
    bench.watch(1, b"quiet")
    bench.commit(put(b"x", b""), put(b"x", b""), put(b"x", b""))
    bench.take()
    bench.compact(4)
    bench.flush()
    bench.flush()
    assert bench.take() == [("progress", 1, 4)]


def test_a_requested_progress_notification_follows_all_earlier_events(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"), put(b"k", b"b"))
    bench.watch(1, start=2, credit=0)
    bench.ask_progress(1)
    bench.flush()
    assert bench.take() == [("watched", 1, 3)]
    bench.credit(1, 1)
    bench.flush()
    assert bench.take() == [("events", 1, 3, ["k=a@2", "k=b@3"]), ("progress", 1, 3)]
    bench.ask_progress(1)
    assert bench.take() == [("progress", 1, 3)]


def test_a_requested_progress_notification_does_not_overtake_newly_applied_events(
    bench: Bench,
) -> None:
    bench.watch(1)
    commit(bench.store, put(b"k", b"a"))  # not published yet
    bench.ask_progress(1)
    assert bench.take()[1:] == [("events", 1, 2, ["k=a@2"]), ("progress", 1, 2)]


def test_a_requested_progress_notification_waits_while_the_queue_of_the_client_is_full(
    bench: Bench,
) -> None:
    bench.watch(1)
    bench.take()
    bench.wire.slow.add(b"A")
    bench.ask_progress(1)
    bench.wire.slow.clear()
    bench.tick()
    assert bench.take() == [("progress", 1, 1)]
    bench.tick()
    assert bench.take() == []


# Frames, slices and turns


def test_past_events_are_split_into_frames_of_about_the_size_limit(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 1_000)
    bench.commit(*(put(b"k", bytes([48 + n]) * 300) for n in range(6)))
    bench.watch(1, start=2)
    bench.flush()
    assert [frame[2] for frame in bench.take()[1:]] == [3, 5, 7]


@pytest.mark.parametrize("start", [0, 2])
@pytest.mark.parametrize("credit", [1, 2, PLENTY])
def test_a_revision_above_the_size_limit_is_split_into_fragments(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, start: int, credit: int
) -> None:
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 1_000)

    def watch() -> None:
        bench.watch(1, *ALL, start=start, credit=credit)

    if not start:
        watch()
    large = txn([], [put(bytes([98 + n]), bytes([48 + n]) * 300) for n in range(5)])
    bench.commit(put(b"a", b"1"), large, put(b"z", b"1"))
    if start:
        watch()
    for _ in range(6):
        bench.flush()
        bench.credit(1, credit)
    in_fragments = bench.take()[1:]
    events = [event for frame in in_fragments for event in frame[3]]
    assert [event.partition("@")[2] for event in events] == list("2333334")
    of_large = [f for f in in_fragments if any(event.endswith("@3") for event in f[3])]
    assert [frame[0] for frame in of_large] == ["fragment", "fragment", "events"]
    assert [frame[2] for frame in of_large[:2]] == [2, 2]  # revision 3 is not complete yet


def test_a_large_delete_is_sent_in_slices_and_does_not_delay_watches_of_other_keys(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mvcc, "EVENTS_MAX", 2)
    monkeypatch.setattr(watch_service, "SLICE_EVENTS_MAX", 2)
    bench.commit(*(put(b"k%d" % n, b"") for n in range(5)))
    bench.watch(1, b"k", b"l")
    bench.watch(2, b"k1", client=b"B")
    bench.watch(3, b"z", client=b"C")
    bench.commit(txn([], [put(b"z", b"1"), delete_range(b"k", b"l")]))
    assert bench.take(b"C")[1:] == [("events", 3, 7, ["z=1@7"])]
    bench.flush()
    assert bench.take()[1:] == [
        ("fragment", 1, 6, ["k0 gone@7"]),
        ("fragment", 1, 6, ["k1 gone@7", "k2 gone@7"]),
        ("events", 1, 7, ["k3 gone@7", "k4 gone@7"]),
    ]
    assert bench.take(b"B")[1:] == [("fragment", 2, 6, ["k1 gone@7"]), ("events", 2, 7, [])]


def test_the_first_watch_gets_all_events_of_a_delete_in_whose_middle_it_began(bench: Bench) -> None:
    bench.commit(*(put(b"k%d" % n, b"") for n in range(3)))
    data = encode_batch([encode_request([delete_range(*ALL)])])
    slices = bench.store.apply_in_slices([LogRecord(1, 4, 0, data)], 1)
    next(slices)
    bench.watch(1, *ALL)
    next(slices)
    bench.flush()
    bench.tick(2 * PROGRESS_TICKS)
    assert set(bench.take()) == {("watched", 1, 4), ("progress", 1, 4)}
    at_once(slices)
    bench.flush()
    assert bench.take() == [("events", 1, 5, ["k0 gone@5", "k1 gone@5", "k2 gone@5"])]


def test_past_events_are_sent_in_limited_turns_that_all_watches_share(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, "FLUSH_EVENTS_MAX", 20)
    monkeypatch.setattr(watch_service, "SLICE_EVENTS_MAX", 5)
    bench.commit(*(put(b"k", b"%d" % n) for n in range(100)))
    for number in range(10):
        bench.watch(number, start=1 + 7 * number, client=bytes([number]))
    looked_at: list[int] = []
    history = bench.store.history

    def counted(first: int, last: int, skipped: int) -> Iterator[Event]:
        for event in history(first, last, skipped):
            looked_at.append(event[0][MOD])
            yield event

    monkeypatch.setattr(bench.store, "history", counted)
    begun: set[int] = set()
    done: set[int] = set()
    while bench.watching.flush():
        assert len(looked_at) <= 20 + 5 + 4  # the last slice, and one event to see each end
        looked_at.clear()
        for number in range(10):
            frames = bench.take(bytes([number]))
            begun |= {number for frame in frames if frame[0] == "events"}
            done |= {number for frame in frames if frame[2] == 101 and frame[0] == "events"}
        assert not done or len(begun) == 10
    assert begun == set(range(10))
    assert bench.watching.counters()["catching_up"] == 0


def test_watches_of_the_same_range_share_one_read_of_the_history_and_one_encoding(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    encoded: list[int] = []
    looks: list[int] = []
    history: Callable[[int, int, int], Iterator[Event]] = bench.store.history

    def encode(events: Sequence[Event]) -> bytes:
        encoded.append(len(events))
        return encode_event_list(events)

    def look(first: int, last: int, skipped: int) -> Iterator[Event]:
        looks.append(first)
        return history(first, last, skipped)

    monkeypatch.setattr(watch_service, "encode_event_list", encode)
    monkeypatch.setattr(bench.store, "history", look)
    bench.commit(put(b"k", b"a"), put(b"k", b"b"))
    for number in range(100):
        bench.watch(number, *ALL, start=1, client=b"%d" % number)
    bench.flush()
    assert encoded == [2]
    assert looks == [1]
    bench.commit(put(b"k", b"c"))
    assert encoded == [2, 1]
    assert all(len(bench.take(b"%d" % number)) == 3 for number in range(100))


@pytest.mark.parametrize(("limit", "value"), [("SEND_FRAMES_MAX", 3), ("SEND_BYTES_MAX", 60)])
def test_events_beyond_the_limit_of_one_call_are_sent_by_later_calls(
    bench: Bench, limit: str, value: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, limit, value)
    for number in range(10):
        bench.watch(number, client=b"%d" % number)
    bench.commit(put(b"k", b"a"))
    assert sum(len(bench.wire.arrived[b"%d" % number]) == 2 for number in range(10)) == 3
    assert bench.flush() == 3
    assert all(len(bench.take(b"%d" % number)) == 2 for number in range(10))


def test_all_frames_for_a_client_are_sent_in_one_message(bench: Bench) -> None:
    for number in range(50):
        bench.watch(number, *ALL)
    before = len(bench.wire.messages)
    bench.commit(put(b"k", b"a"))
    assert len(bench.wire.messages) == before + 1
