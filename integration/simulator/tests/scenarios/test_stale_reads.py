"""Reads that could return old data. Each scenario once returned a value that had been replaced
seconds before.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import machine_of
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import Connection
from metastore.node.raft.model import RaftRole
from metastore.transport.protocol.envelope import ReadLevel

SEEDS = range(1, 6)


class Play:
    """Three nodes whose leader has acknowledged "old". `others` are the followers."""

    def __init__(self, seed: int, **settings: int) -> None:
        self.simulation = Simulation(seed)
        self.cluster = SimulatedNodes(self.simulation, size=3, options=settings)
        self.cluster.start()
        self.cluster.settle()
        self.simulation.run_for(10.0)
        leader = self.cluster.leader_or_none()
        assert leader is not None
        self.leader = leader
        self.others = [node for node in self.cluster.nodes.values() if node is not leader]
        self.reader = Connection(self.cluster, leader)
        self.reader.write("old")
        for _ in range(2):  # the first read makes the leader ask for a lease
            self.reader.ask(ReadLevel.LEASE)
            assert self.reader.value_read() == b"old"

    def wait(self, condition: Callable[[], bool], limit_s: float = 30.0) -> None:
        assert self.simulation.run_until(condition, limit_s)

    def write_new_without(self, leader: SimulatedNode) -> None:
        """Waits until another node leads, and writes "new" there."""
        successors = [node for node in self.others if node is not leader]
        self.wait(lambda: any(map(_leads, successors)))
        (successor,) = filter(_leads, successors)
        Connection(self.cluster, successor).write("new")


def _leads(node: SimulatedNode) -> bool:
    return node.real.core.role is RaftRole.LEADER and node.real.core.raft.has_committed_in_term


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_a_reply_to_a_forwarded_read_request_does_not_confirm_another_read(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node without news of the leader change sends its read request to the former leader. The
    former leader forwards the request and receives the reply. All nodes once used the same request
    numbers, so the reply also confirmed a read of the former leader.
    """
    play = Play(seed)
    former, (successor, ignorant) = play.leader, play.others
    # Both nodes must have made equally many requests, and the former leader has made one already.
    ignorant.real.replication.barrier._request_count = (
        former.real.replication.barrier._request_count
    )
    play.cluster.links.cut(successor.node_id, ignorant.node_id)
    former.real.core.transfer_leadership(successor.node_id)
    play.wait(lambda: _leads(successor) and former.real.core.leader_id == successor.node_id, 1.0)
    play.simulation.run_for(0.02)
    assert ignorant.real.core.leader_id == former.node_id
    network, way = play.cluster.networks.peers, (successor.node_id, former.node_id)
    delay_s = network._delay_s

    def slow_on_that_way(source: str, target: str) -> float:
        is_slow = (machine_of(source), machine_of(target)) == way
        return 0.05 if is_slow else delay_s(source, target)

    writer, reader = (Connection(play.cluster, node) for node in (successor, ignorant))
    monkeypatch.setattr(network, "_delay_s", slow_on_that_way)
    play.cluster.links.heal()
    reader.ask(ReadLevel.LINEARIZABLE)
    play.simulation.run_for(0.01)
    writer.write("new")
    play.reader.ask(ReadLevel.LINEARIZABLE)
    assert play.reader.value_read() == b"new"


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("down_s", [0.25, 0.3, 0.35, 0.4])
def test_a_restarted_node_elects_no_new_leader_while_a_leader_lease_may_be_valid(
    seed: int, down_s: float
) -> None:
    """The restarted node had replied to the leader just before it was killed. The leader therefore
    still used its lease for reads while this node elected another leader.
    """
    play = Play(seed)
    follower, rival = play.others
    play.cluster.links.partition([play.leader.node_id], [rival.node_id])
    raft = rival.real.core.raft
    play.wait(lambda: rival.real.core.role is not RaftRole.FOLLOWER)
    while raft.randomized_election_timeout - raft.election_elapsed != 4:
        play.reader.ask(ReadLevel.LEASE)
        play.reader.value_read()
    follower.kill()
    play.simulation.run_for(down_s)
    follower.start()
    if not play.simulation.run_until(lambda: _leads(rival), 0.5):
        return  # correct: the node receives a message from the leader first
    Connection(play.cluster, rival).write("new")
    play.reader.ask(ReadLevel.LEASE)
    assert play.reader.value_read(0.05) != b"old"


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_replies_from_before_a_pause_do_not_renew_the_lease_of_the_leader(seed: int) -> None:
    """The replies wait in the machine's buffers while the leader's ticks stand still."""
    play = Play(seed)
    leader, rounds = play.leader, play.leader.real.core.raft.reads
    before = rounds.sequence
    play.wait(lambda: rounds.sequence > before, 1.0)
    leader.sleep()
    play.simulation.run_for(0.05)
    play.cluster.links.partition([leader.node_id], [node.node_id for node in play.others])
    play.write_new_without(leader)
    play.simulation.run_for(5.0)
    leader.wake()
    play.reader.ask(ReadLevel.LEASE)
    assert play.reader.value_read(0.3) != b"old"


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_a_pause_in_the_middle_of_a_loop_turn_ends_the_lease_of_the_leader(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pause is after the ticks of the turn were counted and before client requests are read."""
    play = Play(seed)
    leader, peers = play.leader, play.leader.real.sockets.peers
    drain = peers.drain

    def pause(budget: int) -> object:
        drained = drain(budget)
        monkeypatch.undo()
        leader.sleep()
        play.write_new_without(leader)
        play.reader.ask(ReadLevel.LEASE)
        play.simulation.run_for(5.0)
        leader.wake()
        return drained

    monkeypatch.setattr(peers, "drain", pause)
    play.simulation.run_for(0.2)
    assert play.reader.value_read(0.3) != b"old"


@pytest.mark.parametrize("is_restarted", [False, True])
def test_reset_connections_elect_no_new_leader_while_the_lease_is_valid(is_restarted: bool) -> None:
    """A firewall resets the connections to the leader, and then drops its messages. A restarted
    follower has no record of its promise."""
    play = Play(1)
    leader, network = play.leader, play.cluster.networks.peers
    play.cluster.checkers.trusts_clocks = True
    if is_restarted:
        _leave_the_promise_to_a_restarted_node(play)
    assert leader.real.core.lease_index_or_none() is not None
    for node in play.others:
        network.reset(node.node_id, leader.node_id)
    play.cluster.links.partition([leader.node_id], [node.node_id for node in play.others])
    play.write_new_without(leader)
    play.reader.ask(ReadLevel.LEASE)
    assert play.reader.value_read(0.05) != b"old"


def _leave_the_promise_to_a_restarted_node(play: Play) -> None:
    """Only one follower promises the last rounds of the lease, and is then restarted."""
    raft = play.leader.real.core.raft
    promiser, other = play.others
    play.wait(lambda: not other.real.core.raft.is_promised)
    play.cluster.links.cut(play.leader.node_id, other.node_id)
    play.reader.ask(ReadLevel.LEASE)
    play.reader.value_read()
    raft.lease_wanted_until = 0
    promiser.kill()
    promiser.start()
    play.cluster.links.heal()
    play.simulation.run_for(0.25)


def _restart(play: Play, node: SimulatedNode, timeout_ms: int, tick_ms: int) -> None:
    node.kill()
    node.settings = replace(node.settings, election_timeout_ms=timeout_ms, tick_ms=tick_ms)
    node.start()
    play.simulation.run_for(0.6)


@pytest.mark.parametrize("tick_ms", [20, 100, 200])
def test_a_lease_ends_with_the_promises_of_followers_with_a_shorter_timeout(tick_ms: int) -> None:
    """With ticks of 20 ms, the followers count as many ticks as the leader does."""
    play = Play(1, election_timeout_ms=5000)
    play.cluster.checkers.trusts_clocks = True
    for node in play.others:
        _restart(play, node, 1000, tick_ms)
    play.simulation.run_for(5.0)
    assert play.leader.real.core.lease_index_or_none() is not None
    play.cluster.links.partition([play.leader.node_id], [node.node_id for node in play.others])
    play.write_new_without(play.leader)
    play.reader.ask(ReadLevel.LEASE)
    assert play.reader.value_read(0.05) != b"old"


@pytest.mark.parametrize("restarts", [1, 2])
def test_a_node_keeps_its_promise_after_restarts_with_a_shorter_timeout(restarts: int) -> None:
    play = Play(1, election_timeout_ms=8000)
    play.cluster.checkers.trusts_clocks = True
    play.cluster.links.partition([play.leader.node_id], [node.node_id for node in play.others])
    for node in play.others * restarts:
        _restart(play, node, 1000, 50)
    play.simulation.run_for(3.0)
    assert {node.real.core.role for node in play.others} == {RaftRole.FOLLOWER}
    play.write_new_without(play.leader)
    play.simulation.run_for(1.0)
    for node in play.others:  # the long promise has ended, and delays no further election
        _restart(play, node, 1000, 50)
    play.wait(lambda: any(map(_leads, play.others)), 4.0)
