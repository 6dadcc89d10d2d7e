"""How a watch processes the frames of a node: it delivers each revision once and complete, and
returns credit for the events that the program has read."""

from typing import Any

from metastore import Revision
from metastore.client.connections import watch_state
from metastore.client.tests.scripted_watches import (
    client_of,
    keys,
    put,
    send_events,
    wait_until,
    watches,
)
from metastore.transport.protocol import envelope


def test_a_watch_resumes_after_the_revision_of_the_last_progress_report(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", start_revision=3) as watch:
        send_events(node, 40)
        assert watch.get(0.05) is None
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
    assert watches(node)[1].start_revision == 41


def test_a_watch_does_not_deliver_an_event_twice(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", "z", start_revision=4) as watch:
        send_events(node, 5, put(b"old", 3), put(b"b", 4), put(b"c", 5))
        send_events(node, 6, put(b"c", 5), put(b"d", 6))
        assert keys(watch, 3) == [b"b", b"c", b"d"]


def test_a_reader_that_stops_iterating_revisions_continues_at_the_next_revision(
    cluster: Any,
) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", "z") as watch:
        send_events(node, 7, put(b"b", 4), put(b"c", 5), put(b"d", 6), put(b"e", 7), put(b"f", 7))
        assert next(watch.revisions()).revision == watch.revision == 4
        event = watch.get(0.0)  # all of them have arrived
        assert event is not None
        assert event.item.key == b"c"
        assert [next(watch.revisions()).revision for _ in range(2)] == [6, 7]


def test_fragments_of_a_revision_are_joined_despite_a_progress_report_in_between(
    cluster: Any,
) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", "z") as watch:
        send_events(node, 4, put(b"b", 4), put(b"c", 5), is_fragment=True)
        send_events(node, 4)  # a progress report
        assert watch.get(0.05) is None
        send_events(node, 5, put(b"d", 5))
        revisions = watch.revisions()
        assert [len(next(revisions).events) for _ in range(2)] == [1, 2]


def test_an_empty_list_of_events_ends_the_fragments_of_a_revision() -> None:
    state = watch_state.WatchState(b"a", b"z", 4, 0)
    for revision, events in ((3, [put(b"b", 4)]), (4, [])):
        data = envelope.encode_event_list(events)
        state.on_events(envelope.Events(1, revision, data, bool(events)), events)
    assert state.take()[0] == watch_state.EventBatch(4, [put(b"b", 4)])


def test_a_progress_report_between_fragments_does_not_skip_their_events() -> None:
    state = watch_state.WatchState(b"a", b"z", 4, 0)
    events = [put(b"b", 4), put(b"c", 5)]
    frame = envelope.Events(1, 4, envelope.encode_event_list(events), True)
    state.on_events(frame, events)
    state.on_events(envelope.Events(1, 4, b"", False), ())
    assert state.next_revision == 4


def test_events_of_an_incomplete_revision_are_not_duplicated_after_a_reconnect(
    cluster: Any,
) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", "z", start_revision=4) as watch:
        send_events(node, 4, put(b"b", 5), is_fragment=True)
        wait_until(client, lambda: bool(watch._watch_state._fragments))
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
        assert watches(node)[1].start_revision == 4
        send_events(node, 5, put(b"b", 5), put(b"c", 5))
        assert keys(watch, 2) == [b"b", b"c"]


def test_credit_for_fragments_is_returned_before_the_revision_is_complete(cluster: Any) -> None:
    node = cluster.leader

    def credit() -> int:
        return sum(f.credit for f in node.watch_frames if isinstance(f, envelope.Credit))

    with client_of(node) as client, client.watch("a", "z"):
        for number in range(3):
            send_events(node, 4, put(b"b%d" % number, 5), is_fragment=True)
        wait_until(client, lambda: credit() == 3)


def test_credit_is_returned_only_for_events_that_were_read(cluster: Any) -> None:
    node = cluster.leader
    half = watch_state.CREDIT_FRAMES // 2

    def credits() -> list[int]:
        return [f.credit for f in node.watch_frames if isinstance(f, envelope.Credit)]

    with client_of(node) as client, client.watch("a", "z") as watch:
        for number in range(watch_state.CREDIT_FRAMES):
            send_events(node, 5 + number, put(b"b", 5 + number))
        wait_until(client, lambda: len(watch._watch_state._batches) == watch_state.CREDIT_FRAMES)
        assert credits() == []
        assert len(keys(watch, half)) == half
        node.wait_for(lambda: credits() == [half])
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
    assert watches(node)[1].credit == half  # the program has not read the rest yet


def test_a_watch_with_progress_yields_only_the_newest_progress_report(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", progress=True) as watch:
        watch.ask_progress()
        node.wait_for(lambda: isinstance(node.watch_frames[-1], envelope.ProgressRequest))
        send_events(node, 8)
        send_events(node, 9)
        wait_until(client, lambda: watch._watch_state.next_revision == 10)
        assert next(watch.revisions()) == Revision(9, ())
        assert watch.revision == 9


def test_a_progress_request_is_repeated_after_a_reconnect(cluster: Any) -> None:
    node = cluster.leader

    def requests() -> int:
        return sum(isinstance(f, envelope.ProgressRequest) for f in node.watch_frames)

    with client_of(node) as client, client.watch("a", progress=True) as watch:
        watch.ask_progress()
        node.wait_for(lambda: requests() == 1)
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
        node.wait_for(lambda: requests() == 2)
        send_events(node, 9)
        assert next(watch.revisions()) == Revision(9, ())


def test_progress_does_not_decrease_after_a_reconnect_to_a_lagging_node(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", progress=True) as watch:
        revisions = watch.revisions()
        send_events(node, 9)
        assert next(revisions) == Revision(9, ())
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
        send_events(node, 5)
        assert next(revisions) == Revision(9, ())
        assert watch.revision == 9


def test_a_watch_resumes_on_a_new_connection_after_malformed_events(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", start_revision=4) as watch:
        request_id = watches(node)[-1].request_id
        node.push(envelope.Events(request_id, 9, b"\xc1").encode())
        wait_until(client, lambda: len(watches(node)) == 2)
        assert watches(node)[1].start_revision == 4
        send_events(node, 5, put(b"a", 5))
        assert keys(watch, 1) == [b"a"]


def test_a_restarted_watch_repeats_the_events_that_arrived_while_it_was_given_up() -> None:
    state = watch_state.WatchState(b"a", b"", 3, 0)
    state.on_events(envelope.Events(1, 5, b"x"), [put(b"a", 5)])
    state.drain()
    assert state.anew().next_revision == 3
