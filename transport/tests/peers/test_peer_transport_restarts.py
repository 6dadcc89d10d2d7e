"""A peer repeatedly fails and returns with its old id (H3)."""

import contextlib
import itertools
from typing import Any, cast

import pytest

from metastore.testing.waiting import eventually
from metastore.transport.errors import ListenFailed
from metastore.transport.peers import peer_connection
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.poller import Poller
from metastore.transport.tests.helpers import NOWHERE, Opener, meet

RESTARTS = 30


class Restarting:
    """Node 2, which fails without closing its connection to node 1, as after a power failure or a
    broken line. Node 1 therefore keeps the connection.
    """

    def __init__(self, node: Opener, one: PeerTransport) -> None:
        self._node = node
        self._one = one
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
        self.transport = cast(PeerTransport, eventually("the address is free", self._open_or_none))

    def _open_or_none(self) -> PeerTransport | None:
        with contextlib.suppress(ListenFailed):  # libzmq releases a port in the background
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
def two(one: PeerTransport, node: Opener) -> Any:
    restarting = Restarting(node, one)
    meet(one, {2: restarting.address})
    yield restarting
    restarting.end()


def is_heard(sender: PeerTransport, receiver: PeerTransport, to: int, mark: bytes) -> bool:
    sender.send(to, mark)
    return mark in [payload for _, payload in receiver.drain(1000)]


@pytest.mark.parametrize("is_new_process", [True, False], ids=["new process", "same process"])
def test_messages_flow_both_ways_after_each_restart_with_the_old_connection_open(
    one: PeerTransport, two: Restarting, is_new_process: bool
) -> None:  # H3
    for number in range(RESTARTS):
        two.restart(is_new_process=is_new_process)
        mark = b"%d" % number
        eventually("the message arrives", lambda mark=mark: is_heard(two.transport, one, 1, mark))
        eventually("the message arrives", lambda mark=mark: is_heard(one, two.transport, 2, mark))
    assert one.counters()["refused"] == {}


def test_the_end_of_a_peer_wakes_a_poller_and_is_reported(node: Opener) -> None:
    two = node(2, {1: NOWHERE})
    one = node(1, {2: two.address, 3: NOWHERE})
    eventually("the peers are connected", lambda: one.counters()["connected"] == [2])
    assert one.opened == {2}
    two.close()
    while not one.closed:
        assert Poller(one.monitors).wait(30.0)
        one.check_connections()
    assert one.closed == {2}
