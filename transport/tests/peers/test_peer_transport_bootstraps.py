"""Nodes of two bootstraps, and old copies of a node, are refused, and the log contains advice."""

import logging

import pytest

from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_connection import PING
from metastore.transport.peers.peer_header import NO_BOOTSTRAP, BootstrapId
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.tests.helpers import Opener, meet

BOOTSTRAPPED = BootstrapId(11, 0)
SEALED, SEALED_ANEW = BootstrapId(11, 5), BootstrapId(11, 6)


@pytest.fixture
def pair(node: Opener) -> tuple[PeerTransport, PeerTransport]:
    """Both initial members, before the first registration."""
    one, two = node(1, {}), node(2, {})
    for transport in (one, two):
        transport.set_bootstrap(BOOTSTRAPPED)
    meet(one, {2: two.address})
    meet(two, {1: one.address})
    eventually("the message arrives", lambda: arrives(two, one))
    eventually("the message arrives", lambda: arrives(one, two))
    return one, two


def arrives(sender: PeerTransport, receiver: PeerTransport) -> bool:
    peer = 1 if sender._node_id == 2 else 2
    sender.send(peer, b"x")
    return bool(receiver.drain(100))


def test_a_peer_whose_bootstrap_has_diverged_is_refused_on_the_open_connection(
    pair: tuple[PeerTransport, PeerTransport], caplog: pytest.LogCaptureFixture
) -> None:
    one, two = pair
    one.set_bootstrap(SEALED)
    eventually(
        "the message arrives", lambda: arrives(one, two)
    )  # node 2 has not applied the entry yet
    two.set_bootstrap(SEALED_ANEW)
    with caplog.at_level(logging.WARNING):
        # An earlier message may still be on its way.
        eventually("the peer is refused", lambda: (arrives(two, one), two.refusals)[1])
        two.tick()
    assert two.refusals == {1: "other bootstrap"}
    refused, reported = [record.getMessage() for record in caplog.records]
    assert refused.startswith("refused a message from node 2: other bootstrap; ")
    assert reported.startswith("node 1 refuses this node: other bootstrap; ")
    assert "with a new data_dir" in refused
    assert "with a new data_dir" in reported


def test_a_node_without_a_log_sends_nothing_before_it_knows_the_bootstrap(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:
    leader, joining = pair
    joining.set_bootstrap(NO_BOOTSTRAP)  # as at its start
    joining.set_bootstrap(None)
    joining.tick()
    eventually("the message arrives", lambda: arrives(leader, joining))
    eventually("the message arrives", lambda: arrives(joining, leader))
    assert not leader.counters()["refused"]


def test_a_node_id_that_two_running_processes_use_is_reported_until_one_of_them_stops(
    node: Opener,
) -> None:
    now = [0.0]  # seconds
    one = node(1, {}, clock=lambda: now[0])
    older, newer = (node(2, {1: one.address}, incarnation=number) for number in (3, 5))
    meet(one, {2: newer.address})
    eventually("the message arrives", lambda: arrives(newer, one))

    def ask(*processes: PeerTransport) -> list[int]:
        """Returns the duplicates after these processes have asked for a second."""
        now[0] += 1.0
        for process in processes:
            process.send(1, PING)
            eventually(
                "the process has asked or was refused",
                has_asked if process is newer else was_refused,
            )
        return one.duplicates

    def has_asked() -> bool:
        one.drain(100)
        return one._asked.get(2) == now[0]

    def was_refused() -> bool:
        one.drain(100)
        return 2 in one._outdated and one._outdated[2][1] == now[0]

    assert ask(newer, older) == []  # the older process may just be stopping
    assert ask(newer, older) == []
    assert ask(newer, older) == [2]
    for _ in range(6):
        found = ask(older)
    assert found == []  # only the older process is left, for example with an old copy of the data
    assert [ask(newer, older) for _ in range(2)][-1] == [2]
    for _ in range(6):
        found = ask(newer)
    assert found == []


def test_an_older_copy_of_a_node_is_refused_and_logs_the_command_that_repairs_it(
    node: Opener, caplog: pytest.LogCaptureFixture
) -> None:
    one = node(1, {})
    newest = node(2, {1: one.address}, incarnation=5)
    meet(one, {2: newest.address})
    eventually("the message arrives", lambda: arrives(newest, one))
    newest.close()
    restored = node(2, {1: one.address}, incarnation=3)
    eventually("the peer is refused", lambda: (arrives(restored, one), restored.refusals)[1])
    restored.tick()
    assert restored.refusals == {1: "old incarnation"}
    reported = caplog.records[-1].getMessage()
    assert reported.startswith("node 1 refuses this node: old incarnation; ")
    assert "with a new data_dir" in reported
