"""Lease reads: when a leader may answer without sending heartbeats (§6.4.1 of the dissertation)."""

from typing import Any

import pytest

from metastore.node.raft.config import ReadOnly
from metastore.node.raft.messages import (
    Heartbeat,
    HeartbeatReply,
    ReadIndex,
    TransferLeadership,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    RaftRole,
    ReadState,
)
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server

pytestmark = pytest.mark.usefixtures("storage_mode")

ELECTION_TIMEOUT_TICKS = 10


def leader(**settings: Any) -> Server:
    """Returns node 1 of 3 as the leader, after it has committed its first entry. Reads use its
    lease."""
    server = Server(1, check_quorum=True, **settings)
    server.lead()
    server.core.want_lease()
    server.read()
    return server


def lease_of(server: Server) -> int | None:
    index: int | None = server.core.lease_index_or_none()
    return index


def heard(server: Server, *nodes: int) -> None:
    """Lets these nodes answer the heartbeats of the next tick."""
    server.core.want_lease()
    server.tick()
    beats = [one for one in server.read() if isinstance(one, Heartbeat) and one.to in nodes]
    assert len(beats) == len(nodes)
    for beat in beats:
        server.step(
            HeartbeatReply(sender=beat.to, to=1, term=beat.term, read_sequence=beat.read_sequence)
        )


def test_with_lease_based_reads_a_leader_holds_its_lease_from_the_first_commit() -> None:
    server = Server(1, check_quorum=True, read_only=ReadOnly.LEASE)
    server.elect()
    assert lease_of(server) is None
    server = leader(read_only=ReadOnly.LEASE)
    assert lease_of(server) == server.core.commit_index


def test_replies_that_promise_nothing_give_no_lease() -> None:
    network = Network.of(3, check_quorum=True)
    network.campaign(1)
    assert lease_of(network[1]) is None
    network.beat(1)
    assert lease_of(network[1]) is None
    network[1].core.want_lease()
    network.settle()
    assert lease_of(network[1]) is not None


def test_every_heartbeat_that_can_confirm_a_round_asks_for_a_promise() -> None:
    server = leader()  # the heartbeats of its first round were lost
    server.step(ReadIndex(context=b"read"))
    assert [one.asks_for_promise for one in server.read() if isinstance(one, Heartbeat)] == [
        True
    ] * 2


def test_a_leader_with_replies_from_a_majority_keeps_its_lease() -> None:
    server = leader()
    for _ in range(3 * ELECTION_TIMEOUT_TICKS):
        heard(server, 2)
        assert lease_of(server) == server.core.commit_index


def test_a_lease_ends_before_the_followers_may_elect_another_leader() -> None:
    # CheckQuorum detects the missing replies only at its second check. This can take up to two
    # election timeouts, which is too late for the lease.
    server = leader()
    heard(server, 2, 3)
    server.tick(ELECTION_TIMEOUT_TICKS - 3)
    assert lease_of(server) is not None
    server.tick()
    assert server.core.role is RaftRole.LEADER
    assert lease_of(server) is None


def test_a_late_heartbeat_reply_renews_the_lease_from_the_time_of_the_heartbeat() -> None:
    server = leader()
    server.tick()
    (beat,) = [one for one in server.read() if isinstance(one, Heartbeat) and one.to == 2]
    server.tick(ELECTION_TIMEOUT_TICKS - 1)
    server.step(HeartbeatReply(sender=2, to=1, term=beat.term, read_sequence=beat.read_sequence))
    assert server.core.role is RaftRole.LEADER
    assert lease_of(server) is None


def test_without_check_quorum_there_is_no_lease() -> None:
    server = Server(1, check_quorum=False)
    server.lead()
    assert lease_of(server) is None


def test_a_leader_has_no_lease_during_a_leadership_transfer() -> None:
    server = leader(read_only=ReadOnly.LEASE)
    server.step(TransferLeadership(sender=2))
    assert lease_of(server) is None
    server.step(ReadIndex(context=b"read"))
    assert any(isinstance(message, Heartbeat) for message in server.read())


def test_a_change_of_the_configuration_ends_the_lease_until_the_new_quorum_answers() -> None:
    server = leader()
    heard(server, 2, 3)
    server.core.apply_change(ConfigurationChange((Change(ChangeType.ADD_VOTER, 4),)))
    assert lease_of(server) is None
    heard(server, 2, 3)
    assert lease_of(server) is not None


def test_the_only_voter_needs_no_replies_for_its_lease() -> None:
    server = Server(1, voters=(1,), check_quorum=True)
    server.lead()
    server.tick(ELECTION_TIMEOUT_TICKS - 1)
    assert lease_of(server) == server.core.commit_index


@pytest.mark.parametrize("ticks", [0, ELECTION_TIMEOUT_TICKS - 1])
def test_a_lease_read_without_a_valid_lease_waits_for_replies_from_a_quorum(ticks: int) -> None:
    server = leader(read_only=ReadOnly.LEASE)
    server.tick(ticks)
    server.read()
    server.step(ReadIndex(context=b"read"))
    answered_at_once = server.core.raft.read_states == [
        ReadState(server.core.commit_index, b"read")
    ]
    assert answered_at_once is (ticks == 0)
    if ticks:
        server.read()
        heard(server, 2)
        assert server.core.raft.read_states


def test_a_removed_leader_needs_a_reply_of_the_remaining_voter_to_confirm_a_read() -> None:
    network = Network.of(2, check_quorum=True)
    network.campaign(1)
    network[1].core.apply_change(ConfigurationChange((Change(ChangeType.REMOVE, 1),)))
    network[1].core.read_index(b"read")
    sent = network[1].read()
    assert network[1].read_states == []
    assert [type(message) for message in sent] == [Heartbeat]
    network.send(*sent)
    assert network[1].read_states == [ReadState(network[1].core.commit_index, b"read")]


def test_a_lease_ended_by_the_driver_is_renewed_by_new_heartbeat_replies() -> None:
    server = leader()
    heard(server, 2)
    server.core.end_lease()
    assert lease_of(server) is None
    heard(server, 2)
    assert lease_of(server) is not None
