"""Links fail one by one. The cluster must make progress as long as three of five nodes are
connected to each other (B6).

An old leader leads all five nodes and has just committed an entry that two other nodes have. Then
only the links of a graph remain. The tests run every graph that contains a connected quorum, with
every old leader and every pair of holders. Cases that differ only in the numbering run once.
METASTORE_MEMBERSHIP_SEEDS=2000 runs more cuts of one direction.
"""

import random
from collections.abc import Iterable

import pytest

from metastore.node.raft.messages import AppendEntries, Message
from metastore.node.tests.raft.link_graphs import (
    IDS,
    Graph,
    has_connected_quorum,
    neighbours,
    up_to_renumbering,
    who_reaches_a_quorum,
)
from metastore.node.tests.raft.raft_checks import Broken
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS
from metastore.node.tests.raft.seeds import TIMEOUT_SECONDS, run_seeds

ONE_WAY_SEEDS = 100

# The old leader detects the lack of replies at its second check. Then the leases of its last
# followers must expire. An election follows, possibly with one or two split votes.
TICKS_MAX = 8 * ELECTION_TIMEOUT_TICKS
QUIET_TICKS = 5 * ELECTION_TIMEOUT_TICKS

pytestmark = [pytest.mark.timeout(TIMEOUT_SECONDS), pytest.mark.usefixtures("storage_mode")]


def decided_by(leader: int, holders: Iterable[int], seed: int = 0) -> Network:
    """Returns a network whose last entry is committed. Only the leader and the holders have this
    entry.
    """
    network = Network.as_nodes(5, seed)
    network.campaign(leader)
    network.filter = lambda message: _is_for(message, {leader, *holders})
    network.propose(leader, b"committed before the cut")
    network.filter = lambda message: True
    assert network[leader].core.commit_index == network[leader].core.last_index
    return network


def _is_for(message: Message, nodes: set[int]) -> bool:
    return not isinstance(message, AppendEntries) or message.to in nodes


def goes_on(network: Network) -> None:
    """Checks that a new entry is committed, and another one later, in the same term and with the
    same leader. Raises Broken otherwise.
    """
    network.decide(TICKS_MAX)
    first = network.leader
    assert first is not None
    term = first.core.term
    network.pass_ticks(QUIET_TICKS)
    network.decide(TICKS_MAX)
    if first.core.term != term or network.leader is not first:
        raise Broken(f"the leader of term {term} was disturbed ({network})")
    if b"committed before the cut" not in first.data:
        raise Broken("what was committed before the cut is lost")


def cut_down_to(graph: Graph, leader: int, holders: Iterable[int]) -> Network:
    network = decided_by(leader, holders)
    network.partition(*graph)
    return network


@pytest.mark.long
def test_five_nodes_make_progress_while_three_of_them_are_connected_to_each_other() -> None:
    count = 0
    for graph, holders in up_to_renumbering(2):
        if has_connected_quorum(graph):
            goes_on(cut_down_to(graph, 1, holders))
            count += 1
    assert count == 208


# Only the bridge receives messages from the old leader. The bridge and two other nodes are
# connected to each other.
OLD_LEADER, BRIDGE = 1, 2
BRIDGED = frozenset({(OLD_LEADER, BRIDGE), (BRIDGE, 3), (BRIDGE, 4), (3, 4)})


def test_a_leader_connected_to_only_one_follower_is_replaced() -> None:
    network = cut_down_to(BRIDGED, OLD_LEADER, (BRIDGE, 3))
    goes_on(network)
    assert network.leader is not network[OLD_LEADER]


@pytest.mark.extended
def test_without_three_connected_nodes_some_partitions_stop_the_cluster() -> None:
    """Documents a limit of Raft: without a connected quorum, the cluster may make no progress.

    This happens in six arrangements. In these, no node that reaches a quorum has the committed
    entry. Such a node also cannot receive the entry before the old leader steps down.
    """
    still, count = [], 0
    for graph, holders in up_to_renumbering(2):
        able = who_reaches_a_quorum(graph)
        if has_connected_quorum(graph) or not able:
            continue
        count += 1
        try:
            cut_down_to(graph, 1, holders).decide(TICKS_MAX)
        except Broken:
            still.append(graph)
            assert not {1, *holders} & set(able)
            assert not any(1 in neighbours(graph, node) for node in able)
            assert len(able) <= 2
    assert (len(still), count) == (6, 116)


# Cuts of one direction


def one_way_cuts(seed: int) -> Network:
    """Returns a network in which three nodes are fully connected. Some of the other directions are
    cut.
    """
    rng = random.Random(seed)
    leader, *holders = rng.sample(IDS, 3)
    network = decided_by(leader, holders, seed)
    quorum, share = set(rng.sample(IDS, 3)), rng.choice((0.2, 0.5, 0.8))
    for sender in IDS:
        for to in IDS:
            if sender != to and not {sender, to} <= quorum and rng.random() < share:
                network.drop(sender, to)
    return network


@pytest.mark.long
def test_links_that_fail_in_one_direction_do_not_stop_three_connected_nodes() -> None:
    def run(seed: int) -> None:
        goes_on(one_way_cuts(seed))

    run_seeds(ONE_WAY_SEEDS, run, "fail_in_one_direction", __file__)
