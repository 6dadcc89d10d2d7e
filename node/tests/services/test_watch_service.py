"""The frames that a client receives for its watches, and how a watch ends."""

import gc
import tracemalloc

import pytest

from metastore.engines.tests.engines_under_test import run
from metastore.engines.watches import delivery as watches
from metastore.node.services import watch_service
from metastore.node.tests.watchers import Bench
from metastore.transport.protocol.envelope import WatchFlag
from metastore.transport.protocol.schema import delete_range, put


def test_a_watch_is_confirmed_and_then_receives_the_events_of_its_key(bench: Bench) -> None:
    bench.commit(put(b"k", b"before"))
    bench.watch(1)
    assert bench.take() == [("watched", 1, 2)]
    bench.commit(put(b"k", b"a"), put(b"other", b""), delete_range(b"k"), put(b"k", b"b"))
    assert bench.take() == [
        ("events", 1, 3, ["k=a@3"]),
        ("events", 1, 5, ["k gone@5"]),
        ("events", 1, 6, ["k=b@6"]),
    ]


@pytest.mark.parametrize(
    ("key", "range_end", "seen"),
    [
        (b"b", b"", "b"),
        (b"b", b"d", "bc"),
        (b"b", b"\0", "bcd"),
        (b"\0", b"\0", "abcd"),
        (b"", b"\0", "abcd"),
        (b"", b"b", "a"),
        (b"", b"", ""),
    ],
)
def test_the_range_of_a_watch_has_the_same_meaning_as_in_etcd(
    bench: Bench, key: bytes, range_end: bytes, seen: str
) -> None:
    bench.watch(1, key, range_end)
    bench.commit(*(put(bytes([letter]), b"") for letter in b"abcd"))
    assert "".join(event[0] for frame in bench.take()[1:] for event in frame[3]) == seen
    bench.watch(2, key, range_end, start=1)
    bench.flush()
    assert "".join(event[0] for frame in bench.take()[1:] for event in frame[3]) == seen


@pytest.mark.parametrize("range_end", [b"a", b"b"])
def test_a_range_that_can_hold_no_key_is_refused(bench: Bench, range_end: bytes) -> None:
    bench.watch(1, b"b", range_end)
    assert bench.take() == [("canceled", 1, 0, "mvcc: watcher range is empty")]
    assert bench.watching.counters() == {"watches": 0, "clients": 0, "catching_up": 0}


def test_past_events_since_the_start_revision_are_sent_in_one_frame(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"), put(b"k", b"b"), put(b"x", b""), put(b"k", b"c"))
    bench.watch(1, start=3)
    bench.watch(2, start=5, client=b"B")
    bench.flush()
    assert bench.take() == [("watched", 1, 5), ("events", 1, 5, ["k=b@3", "k=c@5"])]
    assert bench.take(b"B") == [("watched", 2, 5), ("events", 2, 5, ["k=c@5"])]
    bench.commit(put(b"k", b"d"))
    assert bench.take() == [("events", 1, 6, ["k=d@6"])]


def test_events_contain_the_previous_version_only_if_requested(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"))
    bench.watch(1)
    bench.watch(2, flags=WatchFlag.PREV_KV)
    bench.watch(3, start=2, flags=WatchFlag.PREV_KV)
    bench.flush()
    bench.take()
    bench.commit(put(b"k", b"b"), delete_range(b"k"), put(b"k", b"c"))
    reported: dict[int, list[str]] = {}
    for _, request_id, _, events in bench.take():
        reported.setdefault(request_id, []).extend(events)
    assert reported[1] == ["k=b@3", "k gone@4", "k=c@5"]
    assert reported[2] == ["k=b@3 (was a)", "k gone@4 (was b)", "k=c@5"]
    assert reported[3] == reported[2]
    bench.watch(4, start=3, flags=WatchFlag.PREV_KV)
    bench.flush()
    assert bench.take()[1:] == [("events", 4, 5, reported[2])]


# Ends


@pytest.mark.parametrize("has_disconnected", [False, True])
def test_an_ended_watch_is_freed_without_garbage_collection(
    bench: Bench, has_disconnected: bool
) -> None:
    """The collector never examines a watch that was open during a snapshot."""
    size_bytes = 1 << 20
    bench.watch(1)  # compiles the decoders
    gc.disable()
    tracemalloc.start()
    try:
        bench.watch(2, bytes(size_bytes))
        if has_disconnected:
            bench.wire.gone.add(b"A")
            bench.ask_progress(2)
        else:
            bench.cancel(2)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert kept_bytes < size_bytes / 2


def test_a_disconnect_ends_the_other_watches_of_a_slice(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"))
    bench.watch(1, b"quiet", start=2)
    bench.watch(2, start=2)
    bench.ask_progress(1)  # this reply is the first send, and detects the disconnect
    bench.wire.gone.add(b"A")
    bench.flush()
    assert bench.watching.counters() == {"watches": 0, "clients": 0, "catching_up": 0}


def test_a_watch_from_a_compacted_revision_is_confirmed_and_then_canceled(bench: Bench) -> None:
    bench.commit(put(b"k", b"a"), put(b"k", b"b"), put(b"k", b"c"))
    bench.compact(3)
    bench.watch(1, start=2, credit=0)
    assert bench.take() == [("watched", 1, 4), ("canceled", 1, 3, "")]
    bench.watch(2, start=3)
    bench.flush()
    assert bench.take() == [("watched", 2, 4), ("events", 2, 4, ["k=b@3", "k=c@4"])]


def test_a_watch_from_the_compacted_revision_receives_a_deletion_at_that_revision(
    bench: Bench,
) -> None:
    bench.commit(put(b"k", b"a"), delete_range(b"k"), put(b"x", b""))  # etcd#17529
    bench.compact(3)
    bench.watch(1, start=3)
    bench.flush()
    assert bench.take()[1:] == [("events", 1, 4, ["k gone@3"])]


def test_a_canceled_watch_gets_nothing_more_and_frees_its_id(bench: Bench) -> None:
    bench.watch(1)
    bench.watch(2)
    bench.cancel(1)
    bench.cancel(1)
    bench.cancel(99, client=b"nobody")
    bench.commit(put(b"k", b"a"))
    assert bench.take()[2:] == [("canceled", 1, 0, ""), ("events", 2, 2, ["k=a@2"])]
    bench.watch(1)
    assert bench.take() == [("watched", 1, 2)]


def test_the_cancellation_of_many_watches_by_a_compaction_takes_several_turns(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, "FLUSH_EVENTS_MAX", 2)
    bench.commit(put(b"k", b"a"), put(b"k", b"b"))
    for number in range(6):
        bench.watch(number, start=2)
    bench.compact(3)
    assert bench.flush() == 3
    assert bench.watching.counters() == {"watches": 0, "clients": 0, "catching_up": 0}


def test_a_watch_id_in_use_is_refused_and_the_existing_watch_continues(bench: Bench) -> None:
    bench.watch(1)
    bench.watch(1, b"other")
    bench.watch(1, client=b"B")
    bench.commit(put(b"k", b"a"))
    assert bench.take()[1:] == [("error", 1), ("events", 1, 2, ["k=a@2"])]
    assert len(bench.take(b"B")) == 2


@pytest.mark.parametrize(
    ("limit", "value"),
    [("WATCHES_MAX", 2), ("WATCHES_PER_CLIENT_MAX", 2), ("RANGE_BYTES_MAX", 20)],
)
def test_watches_beyond_the_limits_are_refused(
    bench: Bench, limit: str, value: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_service, limit, value)
    for number in range(3):
        bench.watch(number, b"12345", b"6789" + bytes([number]))
    assert bench.take()[2:] == [("canceled", 2, 0, watch_service.TOO_MANY)]
    bench.cancel(0)
    bench.watch(3, b"12345", b"67890")
    assert bench.take()[1:] == [("watched", 3, 1)]


def test_the_store_collects_events_only_while_there_are_watches(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    collected: list[bool] = []
    collect = bench.store.collect_events

    def noted(wanted: bool) -> None:
        collected.append(wanted)
        collect(wanted)

    monkeypatch.setattr(bench.store, "collect_events", noted)
    bench.commit(put(b"k", b"a"))
    bench.watch(1)
    bench.watch(2)
    bench.cancel(1)
    assert collected == [True]
    bench.cancel(2)
    assert collected == [True, False]
    bench.commit(put(b"k", b"b"))
    bench.watch(3)
    bench.commit(put(b"k", b"c"))
    assert bench.take()[-1:] == [("events", 3, 4, ["k=c@4"])]


def test_all_watches_are_canceled_when_the_node_stops(bench: Bench) -> None:
    bench.watch(1)
    bench.watch(2)
    bench.watch(3, client=b"B")
    bench.watching.close("the node is stopping")
    assert bench.take()[2:] == [("canceled", n, 0, "the node is stopping") for n in (1, 2)]
    assert bench.take(b"B")[1:] == [("canceled", 3, 0, "the node is stopping")]
    assert bench.watching.counters() == {"watches": 0, "clients": 0, "catching_up": 0}


def test_watches_that_lose_their_permission_are_canceled_with_the_reason(bench: Bench) -> None:
    bench.watch(1, b"app/a")
    bench.watch(2, b"b", b"c")
    bench.watch(1, b"b", client=b"B")
    bench.take()
    bench.take(b"B")
    asked = []

    def why_not(identity: bytes, key: bytes, range_end: bytes) -> str:
        asked.append((identity, key, range_end))
        return "not yours" if identity == b"A" and not key.startswith(b"app/") else ""

    bench.watching.cancel_denied(why_not)
    assert asked == [(b"A", b"app/a", b""), (b"A", b"b", b"c"), (b"B", b"b", b"")]
    assert bench.take() == [("canceled", 2, 0, "not yours")]
    assert bench.take(b"B") == []
    bench.commit(put(b"app/a", b""), put(b"b", b""))
    assert len(bench.take()) == len(bench.take(b"B")) == 1


def test_a_connection_has_watches_until_the_last_one_ends(bench: Bench) -> None:
    assert not bench.watching.has_watches(b"A")
    bench.watch(1)
    assert bench.watching.has_watches(b"A")
    bench.watching.cancel_denied(lambda *_: "gone")
    assert not bench.watching.has_watches(b"A")


def test_a_stale_node_ends_and_refuses_only_the_watches_that_must_be_current(bench: Bench) -> None:
    """The watches of etcd clients lack the flag, because etcd serves them without a leader."""
    bench.watch(1, flags=WatchFlag.CURRENT)
    bench.watch(2)
    bench.take()
    bench.watching.set_stale("no leader")
    bench.watch(3, flags=WatchFlag.CURRENT)
    bench.watch(4)
    ended = [("canceled", request_id, 0, "no leader") for request_id in (1, 3)]
    assert bench.take() == [*ended, ("watched", 4, 1)]
    bench.watching.set_stale("")
    bench.watch(5, flags=WatchFlag.CURRENT)
    assert bench.take() == [("watched", 5, 1)]


@pytest.mark.parametrize("limit", ["COMPARISONS_MAX", "CUT_EVENTS_MAX"])
def test_watches_beyond_the_work_limit_get_all_their_events_later(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(watches, limit, 4)
    for number in range(1, 6):
        bench.watch(number, b"a%d" % number, b"x")
    bench.watch(6, b"z")
    bench.take()
    run(bench.store, put(b"m", b"1"), put(b"k", b"2"), put(b"y", b"3"), put(b"m", b"4"))
    bench.watching.publish()
    behind = bench.watching.table.ready
    assert len(behind) >= 3
    assert 6 not in [watch.owner.request_id for watch in behind]
    while bench.watching.flush():
        pass
    expected = [("events", number, 5, ["m=1@2", "k=2@3", "m=4@5"]) for number in range(1, 6)]
    assert sorted(bench.take()) == expected
