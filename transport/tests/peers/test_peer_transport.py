"""Tests messages between nodes: delivery, limits and refusals."""

import contextlib
import os
import random
from typing import Any, cast

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import limits
from metastore.transport.errors import BadAddress, ListenFailed
from metastore.transport.peers.peer_connection import NOT_CONNECTED, QUEUE_FULL
from metastore.transport.peers.peer_header import Header, encode_header
from metastore.transport.peers.peer_transport import (
    MEMBER_LIST_GRACE_S,
    UNKNOWN_PEER,
    PeerTransport,
)
from metastore.transport.poller import Poller
from metastore.transport.tests.helpers import CLUSTER, NOWHERE, Opener, collect, meet, of_version


def reopen(node: Opener, *args: Any, **options: Any) -> PeerTransport:
    """Opens a node as soon as its port is free. libzmq releases a port in the background."""

    def open_or_none() -> PeerTransport | None:
        with contextlib.suppress(ListenFailed):
            return node(*args, **options)
        return None

    return cast(PeerTransport, eventually("the address is free", open_or_none))


def receive(transport: PeerTransport) -> list[tuple[int, bytes]]:
    return list(eventually("a message arrives", lambda: transport.drain(100)))


# Delivery


def test_messages_arrive_with_their_sender_in_order(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:
    one, two = pair
    big = os.urandom(1 << 20)
    assert all(one.send(2, payload) for payload in (b"a", big, b"c"))
    arrived = collect(lambda: two.drain(100), 3)
    assert arrived == [(1, b"a"), (1, big), (1, b"c")]
    assert one.counters()["sent"] == {2: 3}
    assert two.counters()["received"] == {1: 3}


def test_a_drain_stops_at_its_budget_and_the_rest_stays(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:
    one, two = pair
    for number in range(5):
        one.send(2, bytes([number]))
    poller = Poller([two.pollable])
    arrived: list[bytes] = []
    while len(arrived) < 5:
        assert poller.wait(20)
        batch = two.drain(2)
        assert len(batch) <= 2
        arrived += [payload for _, payload in batch]
    assert arrived == [bytes([number]) for number in range(5)]


def test_a_drain_stops_at_its_byte_limit(
    pair: tuple[PeerTransport, PeerTransport], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = pair
    monkeypatch.setattr(limits, "PEER_DRAIN_BYTES_MAX", 10)
    for _ in range(3):
        one.send(2, bytes(10))
    for _ in range(3):
        assert len(receive(two)) == 1


# Drops: H1 and H2


def test_a_message_to_an_unknown_peer_is_dropped_and_counted(node: Opener) -> None:
    one = node(1, {})
    assert not one.send(2, b"x")
    assert one.counters()["dropped"] == {0: {UNKNOWN_PEER: 1}}


def test_a_message_over_the_limit_is_dropped_by_the_sender(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:
    one, _ = pair
    assert not one.send(2, bytes(limits.PEER_PAYLOAD_BYTES_MAX + 1))
    assert one.counters()["dropped"] == {2: {"oversized": 1}}


def test_nothing_queues_for_a_peer_that_was_never_there(node: Opener) -> None:  # H2
    one = node(1, {2: NOWHERE})
    assert not any(one.send(2, b"stale") for _ in range(300))
    assert one.counters()["dropped"] == {2: {NOT_CONNECTED: 300}}
    two = node(2, {1: one.address})
    meet(one, {2: two.address})
    eventually("a message can be sent", lambda: one.send(2, b"fresh"))
    assert receive(two)[0] == (1, b"fresh")


def test_nothing_queues_for_a_peer_that_went_away(
    pair: tuple[PeerTransport, PeerTransport], node: Opener
) -> None:  # H2
    one, two = pair
    two.close()
    eventually("the connection is closed", lambda: not one.send(2, b"lost"))
    assert not any(one.send(2, b"stale") for _ in range(300))
    assert one.counters()["connected"] == []
    again = reopen(node, 2, {1: one.address}, incarnation=2, bind=two.address)
    eventually("a message can be sent", lambda: one.send(2, b"fresh"))
    assert {payload for _, payload in receive(again)} == {b"fresh"}


def test_messages_over_the_queue_limit_are_dropped_and_all_others_arrive(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:  # H1
    one, two = pair
    payload = bytes(64 << 10)
    tried = 2 * (limits.PEER_SEND_QUEUE_MAX + limits.PEER_RECEIVE_QUEUE_MAX)
    accepted = sum(one.send(2, payload) for _ in range(tried))
    dropped = one.counters()["dropped"]
    assert dropped == {2: {QUEUE_FULL: tried - accepted}}
    arrived = collect(lambda: two.drain(1000), accepted)
    assert len(arrived) == accepted == one.counters()["sent"][2]


# Restarts: H3


def test_a_message_to_a_peer_whose_name_does_not_resolve_is_dropped(node: Opener) -> None:
    one = node(1, {2: "tcp://no-such-host.invalid:7001"})
    assert not one.send(2, b"x")
    assert one.counters()["dropped"] == {2: {NOT_CONNECTED: 1}}


# Starting and stopping


def test_a_bad_peer_address_changes_nothing_and_leaves_no_socket_open(
    pair: tuple[PeerTransport, PeerTransport], context: zmq.Context[Any]
) -> None:  # H5, H6
    one, two = pair
    with pytest.raises(BadAddress):
        one.set_members({3: [NOWHERE, "host:7001"]}, {3: 0}, (2,))
    assert not one.send(3, b"x")
    assert one.send(2, b"still here")
    two.send(1, b"heard")
    assert receive(one) == [(2, b"heard")]
    one.close()
    two.close()
    context.term()  # would wait for a socket left open


def test_closing_a_transport_with_unsent_messages_does_not_block(
    pair: tuple[PeerTransport, PeerTransport], context: zmq.Context[Any]
) -> None:  # H5
    one, two = pair
    for _ in range(limits.PEER_SEND_QUEUE_MAX):
        one.send(2, bytes(64 << 10))
    one.close()
    two.close()
    context.term()


def speak(raw: Any, address: str, header: bytes, *frames: bytes) -> Any:
    socket = raw(address)
    socket.send_multipart([header, *frames])
    return socket


# Strangers


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (encode_header(Header(8, 2, 77, 1)), "foreign cluster"),
        (encode_header(Header(CLUSTER, 3, 77, 1)), "unknown node"),
        (encode_header(Header(CLUSTER, 1, 77, 1)), "duplicate node"),
        (of_version(encode_header(Header(CLUSTER, 2, 77, 1)), 7), "other version"),
    ],
)
def test_a_message_from_an_invalid_sender_is_refused_counted_and_answered_with_the_reason(
    header: bytes, reason: str, node: Opener, raw: Any
) -> None:
    one = node(1, {2: NOWHERE})
    socket = speak(raw, one.address, header, b"payload")
    eventually("the peer is refused", lambda: one.drain(10) or one.counters()["refused"])
    assert one.counters()["refused"] == {0: {reason: 1}}
    assert socket.recv_multipart()[1] == reason.encode()


def test_a_refusal_is_reported_to_the_sender_until_the_sender_is_accepted(node: Opener) -> None:
    one = node(1, {})
    one.set_members({}, {}, [2])
    two = node(2, {1: one.address})

    def send_and_drain() -> list[tuple[int, bytes]]:
        two.send(1, b"x")
        return one.drain(10)

    eventually("the peer is refused", lambda: send_and_drain() or two.refusals)
    assert two.refusals == {1: "removed"}
    meet(one, {2: two.address})
    eventually("the refusal ends", lambda: (send_and_drain(), not two.refusals)[1])
    assert two.refusals == {}


@pytest.mark.parametrize(("directories", "reason"), [({}, "unknown node"), ({2: 9}, "lost data")])
def test_a_refusal_by_a_peer_with_an_old_member_list_is_reported_only_if_it_lasts(
    node: Opener, directories: dict[int, int], reason: str
) -> None:
    """A peer that has restarted has an old member list until it has applied its log."""
    now = 0.0
    one = node(1, {})
    two = node(2, {1: one.address}, clock=lambda: now)

    def verdict() -> str | None:
        two.send(1, b"x")
        one.drain(1000)
        two.check_connections()
        return two._links[1].refusal

    for _ in range(2):
        one.set_members({}, directories, ())
        eventually("the peer refuses", verdict)
        for _ in range(2):  # a later tick must not restart the grace period
            two.tick()
            assert two.refusals == {}
            now += MEMBER_LIST_GRACE_S / 2
        assert two.refusals == {1: reason}
        meet(one, {2: two.address})
        eventually("the peer accepts", lambda: not verdict())
        two.tick()


def test_a_refusal_is_cleared_when_its_connection_ends(node: Opener) -> None:
    one = node(1, {})
    one.set_members({}, {}, [2])
    two = node(2, {1: one.address})
    eventually("the peer is refused", lambda: (two.send(1, b"x"), one.drain(10), two.refusals)[2])
    one.close()
    eventually("the refusal ends", lambda: not two.refusals)


def test_a_refused_unknown_sender_is_logged_with_the_reason(
    node: Opener, raw: Any, caplog: pytest.LogCaptureFixture
) -> None:
    now = 0.0
    one = node(1, {2: NOWHERE}, clock=lambda: now)
    speak(raw, one.address, encode_header(Header(CLUSTER, 3, 77, 1)), b"payload")
    eventually("the peer is refused", lambda: one.drain(10) or one.counters()["refused"])
    assert not caplog.records, "the first refusal must not be logged: node 3 may have just joined"
    now = MEMBER_LIST_GRACE_S
    speak(raw, one.address, encode_header(Header(8, 2, 77, 1)), b"payload")
    speak(raw, one.address, encode_header(Header(CLUSTER, 3, 77, 1)), b"payload")
    eventually("the lines are logged", lambda: one.drain(10) or len(caplog.records) == 2)
    assert {record.getMessage() for record in caplog.records} == {
        "refused a message from an unknown node: it belongs to another cluster",
        "refused a message from node 3: its id is not in the member list of this node",
    }


def test_a_new_disk_is_not_logged_as_lost_data_while_this_node_may_replay_its_log(
    node: Opener, raw: Any, caplog: pytest.LogCaptureFixture
) -> None:
    now, header = 0.0, encode_header(Header(CLUSTER, 2, 77, 1))
    one = node(1, {}, clock=lambda: now)
    one.set_members({}, {2: 76}, ())
    speak(raw, one.address, header, b"payload")
    eventually("the peer is refused", lambda: one.drain(10) or one.counters()["refused"])
    assert not caplog.records
    now = MEMBER_LIST_GRACE_S
    speak(raw, one.address, header, b"payload")
    eventually("the line is logged", lambda: one.drain(10) or "lost data" in caplog.text)


def test_a_node_of_another_cluster_with_the_id_of_a_peer_does_not_take_its_connection(
    pair: tuple[PeerTransport, PeerTransport], node: Opener
) -> None:
    one, two = pair
    stranger = node(2, {1: one.address}, cluster=8)
    eventually(
        "the peer is refused", lambda: (stranger.send(1, b"z"), one.drain(10), stranger.refusals)[2]
    )
    assert two.send(1, b"still here")
    assert receive(one) == [(2, b"still here")]
    assert two.counters()["connected"] == [1]


# Hostile frames: H8


@pytest.mark.parametrize(
    "frames",
    [
        [b""],
        [b"x"],
        [random.Random(1).randbytes(45)],
        [random.Random(1).randbytes(45), b"x"],
        [random.Random(1).randbytes(45), os.urandom(100)],
        [encode_header(Header(CLUSTER, 2, 77, 1))],
        [encode_header(Header(CLUSTER, 2, 77, 1)), b"x", b"one frame too many"],
        [encode_header(Header(CLUSTER, 2, 77, 1))[:-1], b"x"],
        [b"x"] * 1000,
    ],
)
def test_a_malformed_message_is_counted_and_the_next_one_arrives(
    frames: list[bytes], node: Opener, raw: Any
) -> None:
    one = node(1, {2: NOWHERE})
    socket = speak(raw, one.address, *frames)
    socket.send_multipart([encode_header(Header(CLUSTER, 2, 77, 1)), b"good"])
    assert receive(one) == [(2, b"good")]
    assert one.counters()["refused"] == {0: {"malformed": 1}}


def test_a_frame_over_the_limit_ends_its_connection_and_no_other(
    pair: tuple[PeerTransport, PeerTransport], raw: Any
) -> None:
    one, two = pair
    header = encode_header(Header(CLUSTER, 2, 77, 1))
    huge = raw(one.address)
    monitor = huge.get_monitor_socket(zmq.EVENT_DISCONNECTED)
    huge.send_multipart([header, bytes(limits.PEER_PAYLOAD_BYTES_MAX + 1)])
    assert monitor.poll(20_000)
    huge.disable_monitor()
    assert two.send(1, b"good")
    assert receive(one) == [(2, b"good")]
