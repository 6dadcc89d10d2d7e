"""A node that was isolated, fully or in one direction, returns without disturbing the leader
(scenario B4). A leader that is isolated in one direction is replaced (B7).
"""

from collections.abc import Callable
from typing import Any

import pytest

from metastore.node.raft.model import RaftRole
from metastore.node.tests.raft.raft_checks import Broken
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS

pytestmark = pytest.mark.usefixtures("storage_mode")

AWAY_TICKS = 50 * ELECTION_TIMEOUT_TICKS
BACK_TICKS = 5 * ELECTION_TIMEOUT_TICKS
# One complete check without replies, after a check that still had some.
STEPS_DOWN_WITHIN_TICKS = 2 * ELECTION_TIMEOUT_TICKS

type Cut = Callable[[Network, int], None]


def isolated(network: Network, node: int) -> None:
    network.isolate(node)


def deaf(network: Network, node: int) -> None:
    """Cuts all messages to the node. The node can still send."""
    for other in network.servers:
        network.drop(other, node)


def mute(network: Network, node: int) -> None:
    """Cuts all messages from the node. The node can still receive."""
    for other in network.servers:
        network.drop(node, other)


def with_leader(count: int, **settings: Any) -> Network:
    """Returns a network in which node 1 leads and has committed an entry."""
    network = Network.as_nodes(count, **settings)
    network.campaign(1)
    network.decide(1)
    return network


def comes_back(cut: Cut, **settings: Any) -> None:
    """Isolates node 3 for 50 election timeouts while the other nodes work.

    Raises Broken if the leader or its term changes, or if node 3 does not catch up.
    """
    network = with_leader(3, **settings)
    leader = network[1]
    term = leader.core.term
    cut(network, 3)
    for _ in range(5):
        network.pass_ticks(AWAY_TICKS // 5)
        network.decide(ELECTION_TIMEOUT_TICKS)
    network.heal()
    network.pass_ticks(BACK_TICKS)
    network.decide(ELECTION_TIMEOUT_TICKS)
    found = {(server.core.leader_id, server.core.term) for server in network.servers.values()}
    if found != {(1, term)}:
        raise Broken(f"disturbed: {found} are (leader, term), {(1, term)} before")
    network.pass_ticks(ELECTION_TIMEOUT_TICKS)
    if network[3].data != leader.data:
        raise Broken("it has not caught up")


@pytest.mark.parametrize("cut", [isolated, deaf, mute])
def test_a_node_that_returns_from_isolation_changes_neither_the_leader_nor_the_term(
    cut: Cut,
) -> None:
    comes_back(cut)


@pytest.mark.parametrize("cut", [isolated, deaf])
def test_twin_without_pre_vote_a_node_that_returns_from_isolation_raises_the_term(cut: Cut) -> None:
    with pytest.raises(Broken, match="disturbed"):
        comes_back(cut, pre_vote=False)


def leader_goes_away(cut: Cut) -> None:
    """Isolates the leader. Raises Broken if it does not step down in time or is not replaced."""
    network = with_leader(3)
    network.pass_ticks(ELECTION_TIMEOUT_TICKS + 3)  # between two checks
    cut(network, 1)
    network.wait(
        lambda: network[1].core.role is not RaftRole.LEADER,
        "it steps down",
        STEPS_DOWN_WITHIN_TICKS,
    )
    assert network[1].core.leader_id != 1
    network.decide(4 * ELECTION_TIMEOUT_TICKS)
    assert network.leader is not network[1]
    network.heal()
    network.pass_ticks(BACK_TICKS)
    assert network[1].core.role is RaftRole.FOLLOWER


@pytest.mark.parametrize("cut", [isolated, deaf, mute])
def test_a_leader_without_replies_from_a_quorum_steps_down_and_is_replaced(cut: Cut) -> None:
    """A leader that receives nothing is the worst case. All followers receive its heartbeats and
    would follow it without end.
    """
    leader_goes_away(cut)
