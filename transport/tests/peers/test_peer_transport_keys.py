"""The secret between nodes: who can connect, and what a change of the secret does."""

import os
import queue
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import limits
from metastore.transport.encryption.curve_keys import SNAPSHOT_DOMAIN
from metastore.transport.encryption.secret import new_secret
from metastore.transport.peers.peer_connection import DIAL_TIMEOUT_S, PeerConnection, State
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.snapshots.snapshot_sender import SnapshotSender
from metastore.transport.tests.helpers import NOWHERE, Opener, collect, meet
from metastore.transport.zap import ZapHandler

WAIT_S = 20
OLD, NEW = new_secret(), new_secret()


@pytest.fixture(autouse=True)
def allowed(context: zmq.Context[Any]) -> Iterator[set[str]]:
    """The client keys that the ZAP handler admits."""
    keys = {OLD.client.keys.public, NEW.client.keys.public}
    handler = ZapHandler(context, lambda _, key: "" if key in keys else "unknown", print)
    yield keys
    handler.close()


def drain_after_send(sender: PeerTransport, to: int, receiver: PeerTransport) -> list[bytes]:
    sender.tick()
    sender.send(to, b"x")
    return [payload for _, payload in receiver.drain(100)]


def state_of(link: PeerConnection) -> State:
    link.check_state()
    return link._attempt.state


def drain_new(receiver: PeerTransport) -> list[tuple[int, bytes]]:
    """Returns the received messages without those sent to establish the connection."""
    return [arrived for arrived in receiver.drain(100) if arrived[1] != b"x"]


@pytest.fixture
def pair(node: Opener) -> tuple[PeerTransport, PeerTransport]:
    """Two connected nodes. The clock of the second one stands still."""
    one = node(1, {}, secrets=[OLD])
    two = node(2, {1: one.address}, secrets=[OLD], clock=lambda: 0.0)
    meet(one, {2: two.address})
    eventually("the message arrives", lambda: drain_after_send(one, 2, two))
    eventually("the message arrives", lambda: drain_after_send(two, 1, one))
    return one, two


def test_messages_of_every_size_arrive_whole_and_in_order(pair: Any) -> None:
    one, two = pair
    big = os.urandom(limits.PEER_PAYLOAD_BYTES_MAX)
    assert all(one.send(2, payload) for payload in (b"a", big, b"c"))
    assert collect(lambda: drain_new(two), 3) == [(1, b"a"), (1, big), (1, b"c")]


@pytest.mark.parametrize("secrets", [[], [NEW]])
def test_a_node_without_the_secret_is_refused(secrets: Any, node: Opener) -> None:
    one = node(1, {2: NOWHERE}, secrets=[OLD])
    two = node(2, {1: one.address}, secrets=secrets)
    eventually("the connection fails", lambda: state_of(two._links[1]) is State.FAILED)
    assert not two.send(1, b"x")
    assert one.drain(10) == []


def test_a_refused_node_connects_after_its_key_is_allowed(node: Opener, allowed: set[str]) -> None:
    """libzmq permanently gives up a connection after its key was refused."""
    allowed.clear()
    one = node(1, {2: NOWHERE}, secrets=[OLD])
    now = [0.0]
    two = node(2, {1: one.address}, secrets=[OLD], clock=lambda: now[0])
    link = two._links[1]
    eventually("the connection fails", lambda: state_of(link) is State.FAILED)
    refused = link._attempt.socket
    allowed.add(OLD.client.keys.public)
    two.tick()
    assert link._attempt.socket is refused  # a refused node must pause before its next attempt
    now[0] = DIAL_TIMEOUT_S
    assert eventually("the message arrives", lambda: drain_after_send(two, 1, one))


def test_the_beginning_of_a_rotation_keeps_the_connections(pair: Any) -> None:
    one, two = pair
    for transport in pair:
        transport.set_secrets([OLD, NEW])
    assert two.send(1, b"during")
    assert eventually("the message arrives", lambda: drain_new(one)) == [(2, b"during")]
    assert not two.has_peer_with(NEW)


def test_another_secret_closes_the_connections_of_the_old_one(pair: Any) -> None:
    one, two = pair
    one.set_secrets([NEW])
    eventually(
        "the peer has changed its keys", lambda: not one.drain(100) and not two.has_peer_with(OLD)
    )
    assert not two.send(1, b"with the old secret")


def test_a_peer_that_has_finished_the_rotation_is_found_without_a_pause(pair: Any) -> None:
    one, two = pair
    two.set_secrets([OLD, NEW])
    one.set_secrets([NEW])
    eventually(
        "the peer has changed its keys",
        lambda: drain_after_send(two, 1, one) and two.has_peer_with(NEW),
    )
    two.set_secrets([NEW])
    eventually(
        "the peer has changed its keys", lambda: not drain_new(two) and one.has_peer_with(NEW)
    )


def test_a_snapshot_stops_when_the_secret_changes_and_is_sent_with_the_new_one(
    open_receiver: Any, context: zmq.Context[Any], tmp_path: Path
) -> None:
    receiving = open_receiver(curve=OLD.as_server(SNAPSHOT_DOMAIN))
    sender = SnapshotSender(9, 2, 77, 5, context, curve=OLD.client)
    outcome: queue.Queue[Any] = queue.Queue()
    accepted, going_on = threading.Event(), threading.Event()
    file = tmp_path / "file"
    file.write_bytes(os.urandom(600_000))

    admit = receiving.server._admit

    def admit_after_pause(*arguments: Any) -> Any:
        accepted.set()
        assert going_on.wait(WAIT_S)
        return admit(*arguments)

    def start() -> None:
        sender.start(1, receiving.server.address, {}, lambda: file, lambda *end: outcome.put(end))

    receiving.server._admit = admit_after_pause
    try:
        start()
        assert accepted.wait(WAIT_S)
        sender.change_key(NEW.client)
        assert outcome.get(timeout=2) == (False, "stopped")
        sender._active[1].join(WAIT_S)  # on_done is called while the transfer is still active
        going_on.set()
        receiving.server.change_key(NEW.server)
        start()
        assert outcome.get(timeout=WAIT_S) == (True, "")
    finally:
        going_on.set()
        sender.close()
    assert receiving.arrived.get(timeout=WAIT_S)[2].read_bytes() == file.read_bytes()
