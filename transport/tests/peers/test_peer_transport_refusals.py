"""Invalid senders and malformed messages are refused and counted, and the transport continues."""

import os
import random
from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore.transport import limits
from metastore.transport.peers.peer_handshake import Header, encode_header
from metastore.transport.peers.peer_transport import UNKNOWN_NODE_GRACE_S, PeerTransport
from metastore.transport.tests.headers import of_version

NOWHERE = "tcp://127.0.0.1:1"
CLUSTER = 9

Opener = Callable[..., PeerTransport]
Eventually = Callable[[Callable[[], Any]], Any]


def receive(transport: PeerTransport, eventually: Eventually) -> list[tuple[int, bytes]]:
    return list(eventually(lambda: transport.drain(100)))


def speak(raw: Any, address: str, header: bytes, *frames: bytes) -> Any:
    socket = raw(address)
    socket.send_multipart([header, *frames])
    return socket


# Strangers


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (encode_header(Header(8, 2, 77, 1)), "stranger cluster"),
        (encode_header(Header(CLUSTER, 3, 77, 1)), "unknown node"),
        (encode_header(Header(CLUSTER, 1, 77, 1)), "duplicate node"),
        (of_version(encode_header(Header(CLUSTER, 2, 77, 1)), 7), "other version"),
    ],
)
def test_a_message_from_an_invalid_sender_is_refused_counted_and_answered_with_the_reason(
    header: bytes, reason: str, node: Opener, raw: Any, eventually: Eventually
) -> None:
    one = node(1, {2: NOWHERE})
    socket = speak(raw, one.address, header, b"payload")
    eventually(lambda: one.drain(10) or one.counters()["refused"])
    assert one.counters()["refused"] == {0: {reason: 1}}
    assert socket.recv_multipart()[1] == reason.encode()


def test_a_refusal_is_reported_to_the_sender_until_the_sender_is_accepted(
    node: Opener, meet: Any, eventually: Eventually
) -> None:
    one = node(1, {})
    two = node(2, {1: one.address})

    def send_and_drain() -> list[tuple[int, bytes]]:
        two.send(1, b"x")
        return one.drain(10)

    eventually(lambda: send_and_drain() or two.refusals)
    assert two.refusals == {1: "unknown node"}
    meet(one, {2: two.address})
    eventually(lambda: (send_and_drain(), not two.refusals)[1])
    assert two.refusals == {}


def test_a_refusal_is_cleared_when_its_connection_ends(
    node: Opener, eventually: Eventually
) -> None:
    one = node(1, {})
    two = node(2, {1: one.address})
    eventually(lambda: (two.send(1, b"x"), one.drain(10), two.refusals)[2])
    one.close()
    eventually(lambda: not two.refusals)


def test_a_refused_unknown_sender_is_logged_with_the_reason(
    node: Opener, raw: Any, eventually: Eventually, caplog: pytest.LogCaptureFixture
) -> None:
    now = 0.0
    one = node(1, {2: NOWHERE}, clock=lambda: now)
    speak(raw, one.address, encode_header(Header(CLUSTER, 3, 77, 1)), b"payload")
    eventually(lambda: one.drain(10) or one.counters()["refused"])
    assert not caplog.records, "node 3 may be a member that has just joined"
    now = UNKNOWN_NODE_GRACE_S
    speak(raw, one.address, encode_header(Header(8, 2, 77, 1)), b"payload")
    speak(raw, one.address, encode_header(Header(CLUSTER, 3, 77, 1)), b"payload")
    eventually(lambda: one.drain(10) or len(caplog.records) == 2)
    assert {record.getMessage() for record in caplog.records} == {
        "refused a message of an unknown node: it belongs to another cluster",
        "refused a message of node 3: its id is not in the member list of this node",
    }


def test_a_node_of_another_cluster_with_the_id_of_a_peer_does_not_take_its_connection(
    pair: tuple[PeerTransport, PeerTransport], node: Opener, eventually: Eventually
) -> None:
    one, two = pair
    stranger = node(2, {1: one.address}, cluster=8)
    eventually(lambda: (stranger.send(1, b"z"), one.drain(10), stranger.refusals)[2])
    assert two.send(1, b"still here")
    assert receive(one, eventually) == [(2, b"still here")]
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
    frames: list[bytes], node: Opener, raw: Any, eventually: Eventually
) -> None:
    one = node(1, {2: NOWHERE})
    socket = speak(raw, one.address, *frames)
    socket.send_multipart([encode_header(Header(CLUSTER, 2, 77, 1)), b"good"])
    assert receive(one, eventually) == [(2, b"good")]
    assert one.counters()["refused"] == {0: {"malformed": 1}}


def test_a_frame_over_the_limit_ends_its_connection_and_no_other(
    pair: tuple[PeerTransport, PeerTransport], raw: Any, eventually: Eventually
) -> None:
    one, two = pair
    header = encode_header(Header(CLUSTER, 2, 77, 1))
    huge = raw(one.address)
    monitor = huge.get_monitor_socket(zmq.EVENT_DISCONNECTED)
    huge.send_multipart([header, bytes(limits.PEER_PAYLOAD_BYTES_MAX + 1)])
    assert monitor.poll(20_000)
    huge.disable_monitor()
    assert two.send(1, b"good")
    assert receive(one, eventually) == [(2, b"good")]
