"""Watches, tested with scripted nodes: no event is lost or repeated, even if the node changes.

How a watch processes the frames of a node is tested in connections/test_watch_state.py.
"""

import threading
import time
from typing import Any

import pytest

from metastore import (
    ClientClosed,
    Compacted,
    Event,
    InvalidRequest,
    KeyValue,
    MetastoreError,
    OperationalError,
    Unavailable,
)
from metastore.client.connections import health, watch_manager, watch_state
from metastore.client.tests.fake_node import ARRIVES_S
from metastore.client.tests.scripted_watches import (
    WAIT_S,
    client_of,
    keys,
    put,
    send_events,
    wait_until,
    watches,
)
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import WatchFlag


def test_puts_and_deletions_are_delivered_as_events_with_the_previous_value(cluster: Any) -> None:
    with client_of(cluster.leader) as client, client.watch("a", prev_kv=True) as watch:
        before = (b"a", b"1", 2, 2, 1, 0)
        send_events(cluster.leader, 3, ((b"a", b"2", 2, 3, 2, 0), before))
        send_events(cluster.leader, 4, ((b"a", b"", 0, 4, 0, 0), None))
        assert watch.get(WAIT_S) == Event(
            "put", KeyValue(b"a", b"2", 2, 3, 2, 0), KeyValue(*before)
        )
        assert watch.get(WAIT_S) == Event("delete", KeyValue(b"a", b"", 0, 4, 0, 0), None)
        assert watch.revision == 4
        assert watch.get(0.0) is None


def test_the_options_of_a_watch_are_sent_to_the_node(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.watch("a/", prefix=True, start_revision=7, exclude="put", prev_kv=True).close()
        client.watch("a", "b", exclude=["delete"], progress=True).close()
    first, second = watches(cluster.leader)
    always = WatchFlag.CURRENT
    assert (first.key, first.range_end, first.start_revision) == (b"a/", b"a0", 7)
    assert first.flags == WatchFlag.PREV_KV | WatchFlag.NO_PUT | always
    assert (second.key, second.range_end, second.start_revision) == (b"a", b"b", 0)
    assert second.flags == WatchFlag.NO_DELETE | WatchFlag.PROGRESS | always
    assert second.credit == watch_state.CREDIT_FRAMES


def test_a_watch_resumes_at_another_node_when_its_node_fails(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    with client_of(cluster[1]) as client, client.watch("a", "z") as watch:
        client.admin.known_nodes()
        send_events(cluster[1], 4, put(b"b", 4))
        assert keys(watch, 1) == [b"b"]
        cluster[1].stop()
        wait_until(client, lambda: len(watches(cluster[2])) == 1)
        assert watches(cluster[2])[0].start_revision == 5
        send_events(cluster[2], 5, put(b"c", 5))
        assert keys(watch, 1) == [b"c"]


@pytest.mark.parametrize(("start", "resumed"), [(0, 31), (10, 10)])
def test_a_watch_without_events_resumes_where_it_began(
    cluster: Any, start: int, resumed: int
) -> None:
    node = cluster.leader
    cluster.revision = 30
    with client_of(node) as client, client.watch("a", start_revision=start):
        cluster.revision = 35  # the changes made meanwhile must not be skipped
        node.break_connections()
        wait_until(client, lambda: len(watches(node)) == 2)
    assert [frame.start_revision for frame in watches(node)] == [start, resumed]


def test_a_watch_omits_changes_that_the_client_has_already_seen_in_a_reply(
    cluster: Any,
) -> None:
    node = cluster.leader
    with client_of(node) as client:
        known = client.put("a", "old").revision
        client.admin.members()  # this reply contains no revision
        cluster.revision = known - 1  # the node that serves the watch is behind
        with client.watch("a") as watch:
            send_events(node, known, put(b"a", known))
            send_events(node, known + 1, put(b"a", known + 1))
            event = watch.get(WAIT_S)
            assert event is not None
            assert event.item.mod_revision == known + 1


def test_a_compacted_watch_delivers_earlier_events_before_it_raises_compacted(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", start_revision=3) as watch:
        send_events(node, 4, put(b"a", 4))
        node.push(envelope.Canceled(watches(node)[-1].request_id, 9, "compacted").encode())
        wait_until(client, lambda: watch._watch_state.error is not None)
        assert keys(watch, 1) == [b"a"]
        for _ in range(2):
            with pytest.raises(Compacted, match="oldest revision is 9") as caught:
                watch.get(WAIT_S)
            assert caught.value.revision == 9


def test_an_event_that_arrives_together_with_a_compaction_is_read_first(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a", start_revision=3) as watch:
        watch_state = watch._watch_state

        def receive_both(*_: object) -> bool:
            if watch_state.error is None:
                event = ((b"a", b"", 5, 5, 1, 0), None)
                watch_state.on_events(envelope.Events(1, 5, b"x", is_fragment=False), [event])
                watch_state.error = Compacted("compacted", 9)
            return True

        monkeypatch.setattr(client._driver, "wait", receive_both)
        assert keys(watch, 1) == [b"a"]
        with pytest.raises(Compacted):
            watch.get(WAIT_S)


def test_a_watch_moves_to_another_node_when_its_node_cancels_the_watch(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    with client_of(cluster[1]) as client, client.watch("a", start_revision=3) as watch:
        client.admin.known_nodes()
        request_id = watches(cluster[1])[-1].request_id
        cluster[1].push(envelope.Canceled(request_id, 0, "the node is stopping").encode())
        wait_until(client, lambda: "the node is stopping" in watch.stale_reason)
        wait_until(client, lambda: watch.stale_reason == "")
    assert len(watches(cluster[1])) == len(watches(cluster[2])) == 1


def test_a_watch_moves_to_another_node_if_its_node_sends_nothing(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(2, leader_id=2)
    with client_of(cluster[1]) as client, client.watch("a", start_revision=3):
        client.admin.known_nodes()
        monkeypatch.setattr(watch_manager, "SILENCE_S_MAX", 0.1)
        wait_until(client, lambda: len(watches(cluster[2])) > 0)
    assert watches(cluster[2])[0].start_revision == 3


def test_a_watch_that_is_not_accepted_in_time_raises_unavailable_and_is_cancelled(
    cluster: Any,
) -> None:
    node = cluster.leader
    node.answers_watches = False
    with client_of(node) as client:
        with pytest.raises(Unavailable, match="no node is serving the watch"):
            client.watch("a", timeout_s=0.1)
        client.get("a")
        canceled = envelope.Cancel(watches(node)[0].request_id)
        node.wait_for(lambda: canceled in node.watch_frames)


def test_a_watch_moves_to_another_node_if_the_first_node_does_not_accept_the_watch(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "SILENCE_S_MAX", 0.05)
    cluster = make_cluster(2, leader_id=2)
    cluster[1].answers_watches = False
    with client_of(cluster[1]) as client:
        client.admin.known_nodes()
        client.watch("a").close()
    assert len(watches(cluster[2])) == 1


@pytest.mark.parametrize(
    ("code", "error"), [("invalid", InvalidRequest), ("unavailable", Unavailable)]
)
def test_an_error_reply_to_a_watch_is_raised_to_the_caller(
    cluster: Any, code: str, error: type[Exception]
) -> None:
    node = cluster.leader
    node.answers_watches = False
    failures: list[BaseException] = []

    def make() -> None:
        try:
            client.watch("a", timeout_s=ARRIVES_S)
        except Exception as failure:
            failures.append(failure)

    with client_of(node) as client:
        thread = threading.Thread(target=make)
        thread.start()
        node.wait_for(lambda: len(watches(node)) == 1)
        node.push(envelope.Error(watches(node)[0].request_id, code, "not here").encode())
        thread.join(WAIT_S)
    assert [type(failure) for failure in failures] == [error]
    assert "not here" in str(failures[0])


def test_watches_of_one_connection_get_their_own_events(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client, client.watch("a") as first:
        first_id = watches(node)[-1].request_id
        with client.watch("b") as second:
            send_events(node, 5, put(b"b", 5))
            events = envelope.encode_event_list([put(b"a", 6)])
            node.push(envelope.Events(first_id, 6, events).encode())
            assert (keys(first, 1), keys(second, 1)) == ([b"a"], [b"b"])
            client.put("c", "1")
    assert len(set(node.watchers.values())) == 1


def test_closing_a_watch_ends_its_iteration_and_cancels_the_watch_at_the_node(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client:
        watch = client.watch("a")
        seen: list[Event] = []
        reader = threading.Thread(target=lambda: seen.extend(watch))
        reader.start()
        watch.close()
        watch.close()
        reader.join(WAIT_S)
        assert not reader.is_alive()
        canceled = envelope.Cancel(watches(node)[0].request_id)
        node.wait_for(lambda: canceled in node.watch_frames)
        assert list(watch) == []


def test_a_waiting_reader_gets_unavailable_once_when_the_client_is_closed(cluster: Any) -> None:
    client = client_of(cluster.leader)
    watch, unread = client.watch("a"), client.watch("b")
    errors: list[MetastoreError] = []

    def read_until_it_is_hopeless() -> None:
        while not errors or isinstance(errors[-1], OperationalError):
            try:
                watch.get()
            except MetastoreError as error:
                errors.append(error)

    reader = threading.Thread(target=read_until_it_is_hopeless, daemon=True)
    reader.start()
    while not client._driver._is_driven:
        time.sleep(0.001)
    client.close()
    reader.join(WAIT_S)
    assert [type(error) for error in errors] == [Unavailable, ClientClosed]
    with pytest.raises(ClientClosed):
        next(unread)
    watch.close()


@pytest.mark.parametrize(
    ("arguments", "options", "words"),
    [
        (("b", "a"), {}, "empty"),
        (("",), {}, "key must not be empty"),
        (("a",), {"start_revision": -1}, "at least 0, not -1"),
        (("a",), {"exclude": ["lease"]}, "put, delete, not 'lease'"),
        (("a", "b"), {"prefix": True}, "mutually exclusive"),
    ],
)
def test_a_watch_with_invalid_arguments_is_refused_before_sending(
    cluster: Any, arguments: Any, options: Any, words: str
) -> None:
    with client_of(cluster.leader) as client, pytest.raises(InvalidRequest, match=words):
        client.watch(*arguments, **options)
    assert cluster.leader.hellos_count == 0


def test_closing_a_client_cancels_its_watches_at_the_node(cluster: Any) -> None:
    node = cluster.leader
    with client_of(node) as client:
        watch = client.watch("a")
    node.wait_for(lambda: envelope.Cancel(watch._watch_state.request_id) in node.watch_frames)


def test_a_closed_watch_discards_the_rest_of_a_revision(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        with client.watch("a", "z") as watch:
            send_events(cluster.leader, 2, put(b"b", 2), put(b"c", 2))
            assert keys(watch, 1) == [b"b"]
        assert list(watch) == []
        assert list(watch.revisions()) == []


def test_an_event_that_arrived_during_a_pause_is_returned_at_once(simulated: Any) -> None:
    with simulated.client().watch("a") as watch:
        simulated.client().put("a", "1")
        simulated.run_for(0.2)
        began = simulated.now
        assert watch.get(1)
        assert simulated.now - began < 0.01
