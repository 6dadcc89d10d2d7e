"""A peer repeatedly fails and returns with its old id. The tests also check which messages would be
queued for it meanwhile. Each protecting option is disabled once to show its effect (H2, H3).
"""

import contextlib
import itertools
from collections.abc import Callable
from typing import Any, cast

import pytest
import zmq

from metastore.transport import limits
from metastore.transport.errors import BindFailed
from metastore.transport.peers import peer_connection, peer_transport
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.poller import Poller

NOWHERE = "tcp://127.0.0.1:1"
RESTARTS = 200
FENCE = 50  # messages of another node; an earlier message must have arrived before them

Opener = Callable[..., PeerTransport]
Eventually = Callable[[Callable[[], Any]], Any]


class Restarting:
    """Node 2, which fails without closing its connection to node 1, as after a power failure or a
    broken line. Node 1 therefore keeps the connection.
    """

    def __init__(self, node: Opener, one: PeerTransport, eventually: Eventually) -> None:
        self._node = node
        self._one = one
        self._eventually = eventually
        self.incarnation = 1
        self._held: list[Any] = []
        self.transport: PeerTransport = node(2, {1: one.address})
        self.address = self.transport.address

    def restart(self, *, is_new_process: bool) -> None:
        self.incarnation += is_new_process
        # An old connection is closed only together with the next one. Each new connection therefore
        # meets an old one that is still open.
        for link in self._held:
            link.close()
        self._held = [self.transport._links.pop(1)]
        self.transport.close()
        self.transport = cast(PeerTransport, self._eventually(self._open_or_none))

    def _open_or_none(self) -> PeerTransport | None:
        with contextlib.suppress(BindFailed):  # libzmq releases a port in the background
            return self._node(
                2, {1: self._one.address}, incarnation=self.incarnation, bind=self.address
            )
        return None

    def end(self) -> None:
        for link in self._held:
            link.close()


@pytest.fixture(autouse=True)
def _always_one_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives all connections the same id, as when libzmq itself reconnects."""
    monkeypatch.setattr(peer_connection, "_dial_numbers", itertools.repeat(1))


@pytest.fixture
def one(node: Opener) -> PeerTransport:
    return node(1, {2: NOWHERE})


@pytest.fixture
def two(one: PeerTransport, node: Opener, meet: Any, eventually: Eventually) -> Any:
    restarting = Restarting(node, one, eventually)
    meet(one, {2: restarting.address})
    yield restarting
    restarting.end()


def is_heard(sender: PeerTransport, receiver: PeerTransport, to: int, mark: bytes) -> bool:
    sender.send(to, mark)
    return mark in [payload for _, payload in receiver.drain(1000)]


@pytest.mark.parametrize("is_new_process", [True, False], ids=["new process", "same process"])
def test_messages_flow_both_ways_after_each_of_200_restarts_with_the_old_connection_open(
    one: PeerTransport, two: Restarting, eventually: Eventually, is_new_process: bool
) -> None:  # H3
    for number in range(RESTARTS):
        two.restart(is_new_process=is_new_process)
        mark = b"%d" % number
        eventually(lambda mark=mark: is_heard(two.transport, one, 1, mark))
        eventually(lambda mark=mark: is_heard(one, two.transport, 2, mark))
    assert one.counters()["refused"] == {}


def test_without_takeover_a_restarted_peer_is_ignored_while_its_old_connection_is_open(
    node: Opener, meet: Any, eventually: Eventually, monkeypatch: pytest.MonkeyPatch
) -> None:  # H3, the twin
    open_router = peer_transport.open_router
    monkeypatch.setattr(
        peer_transport, "open_router", lambda *a, **o: open_router(*a, **{**o, "takes_over": False})
    )
    one = node(1, {2: NOWHERE, 3: NOWHERE})
    two = Restarting(node, one, eventually)
    three = node(3, {1: one.address})
    meet(one, {2: two.address, 3: three.address})
    eventually(lambda: is_heard(two.transport, one, 1, b"before"))
    two.restart(is_new_process=False)
    eventually(lambda: two.transport.send(1, b"after"))
    heard: list[tuple[int, bytes]] = []
    for _ in range(FENCE):
        two.transport.send(1, b"after")
        eventually(lambda: three.send(1, b"fence"))
        heard += eventually(lambda: one.drain(1000))
    two.end()
    assert (3, b"fence") in heard
    assert (2, b"after") not in heard


def messages_kept_for_an_absent_peer(
    node: Opener, meet: Any, eventually: Eventually, one: PeerTransport, count: int
) -> list[bytes]:
    """Returns the messages that a returning peer receives before the first one sent after its
    return.
    """
    for number in range(count):
        one.send(2, b"%d" % number)
    two = node(2, {1: one.address})
    meet(one, {2: two.address})
    found: list[bytes] = []

    def has_fresh_one() -> bool:
        one.send(2, b"fresh")
        found.extend(payload for _, payload in two.drain(10 * count))
        return b"fresh" in found

    eventually(has_fresh_one)
    return found[: found.index(b"fresh")]


@pytest.fixture
def absent_address(context: zmq.Context[Any]) -> str:
    """An address without a listener."""
    socket = context.socket(zmq.ROUTER)
    port = socket.bind_to_random_port("tcp://127.0.0.1")
    socket.unbind(f"tcp://127.0.0.1:{port}")
    socket.close(0)
    return f"tcp://127.0.0.1:{port}"


class Absent:
    """Opens node 2 at the address that node 1 has been dialling."""

    def __init__(self, node: Opener, address: str, eventually: Eventually) -> None:
        self._node, self._address, self._eventually = node, address, eventually

    def __call__(self, node_id: int, dialled: dict[int, str]) -> PeerTransport:
        def open_or_none() -> PeerTransport | None:
            with contextlib.suppress(BindFailed):
                return self._node(node_id, dialled, bind=self._address)
            return None

        return cast(PeerTransport, self._eventually(open_or_none))


def test_a_returning_peer_receives_no_messages_that_were_sent_during_its_absence(
    node: Opener, meet: Any, eventually: Eventually, absent_address: str
) -> None:  # H2
    one = node(1, {2: absent_address})
    returns = Absent(node, absent_address, eventually)
    assert messages_kept_for_an_absent_peer(returns, meet, eventually, one, 1000) == []


def test_without_the_immediate_option_a_returning_peer_receives_old_messages(
    node: Opener,
    meet: Any,
    eventually: Eventually,
    absent_address: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # H2, the twin
    make_dealer = peer_connection.make_dealer

    def make_hoarding(*args: Any, **options: Any) -> Any:
        socket = make_dealer(*args, **options)
        socket.setsockopt(zmq.IMMEDIATE, 0)
        return socket

    monkeypatch.setattr(peer_connection, "make_dealer", make_hoarding)
    one = node(1, {2: absent_address})
    returns = Absent(node, absent_address, eventually)
    kept = messages_kept_for_an_absent_peer(returns, meet, eventually, one, 1000)
    assert kept[0] == b"0"
    # Even then, the short queue limits the number.
    assert len(kept) == limits.PEER_SEND_QUEUE_MAX


def test_the_end_of_a_peer_wakes_a_poller_and_is_reported(
    node: Opener, eventually: Eventually
) -> None:
    two = node(2, {1: NOWHERE})
    one = node(1, {2: two.address, 3: NOWHERE})
    eventually(lambda: one.counters()["connected"] == [2])
    assert one.opened == {2}
    two.close()
    while not one.closed:
        assert Poller(one.monitors).wait(30.0)
        one.check_connections()
    assert one.closed == {2}
