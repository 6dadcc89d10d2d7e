"""A message never reaches another disk than the one for which it was made.

See docs/internals/membership.md#a-server-is-an-id-and-a-directory.
"""

from dataclasses import replace

from integration.simulator.cluster import SimulatedNodes, member_of
from integration.simulator.deployment import IMAGE, SPARE, Deployment
from integration.simulator.disasters import Disasters, back_up, restore_on
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import machine_of
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import KEY, Connection
from metastore.client import ops
from metastore.node.raft.model import RaftRole
from metastore.transport.peers.peer_header import PeerRefusal


def was_misaddressed(node: SimulatedNode) -> bool:
    refused = node.real.sockets.peers.counters()["refused"]
    return any(PeerRefusal.WRONG_DIRECTORY in reasons for reasons in refused.values())


def restored(size: int) -> Deployment:
    machines = Deployment(Simulation(1), size)
    disasters = Disasters(machines)
    machines.run_alone(1)
    disasters.restore(disasters.back_up(1), machines.listed)
    return machines


def is_leader(node: SimulatedNode) -> bool:
    return node.loop is not None and node.real.core.role is RaftRole.LEADER


def test_a_replaced_leader_gets_no_heartbeat_of_its_successor() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=3)
    cluster.start()
    simulation.run_for(5.0)
    old = cluster.leader_or_none()
    cluster.links.partition([old.node_id], {1, 2, 3, 4} - {old.node_id})
    writers = [Connection(cluster, old) for _ in range(12)]
    for writer in writers:
        writer.send(ops.put(KEY, "lost"))
        simulation.run_for(0.01)
    old.sleep()
    cluster.checkers.forget_disk(old.node_id)
    new = cluster.join(4)
    new.kill()
    new.settings = replace(new.settings, node_id=old.node_id, configured_node_id=old.node_id)
    new.forget_identity()
    new.start()
    simulation.run_for(20.0)
    new.kill()  # the leader now tries the address in `members`
    cluster.links.heal()
    simulation.run_for(1.0)
    old.wake()
    assert simulation.run_until(lambda: was_misaddressed(old), 1.0)
    assert not any(writer.answer() for writer in writers)


def test_the_first_leader_of_a_restored_cluster_gets_no_majority_from_a_new_disk() -> None:
    machines = restored(3)
    simulation, nodes = machines.simulation, [machines.start(n) for n in machines.listed]

    def cut_peer_ports(*side: int) -> None:
        peers = machines.networks.peers
        peers.copies = lambda a, b: int((machine_of(a) in side) == (machine_of(b) in side))

    assert simulation.run_until(lambda: any(map(is_leader, nodes)), 20.0)
    (stale,) = filter(is_leader, nodes)
    stale.sleep()  # before any member has registered
    cut_peer_ports(stale.node_id)
    simulation.run_for(10.0)
    for number in (SPARE, IMAGE):
        machines.start(number, (1, 2, 3, SPARE, IMAGE))
        simulation.run_for(8.0)
    assert machines.write([node.node_id for node in nodes if node is not stale])
    (emptied,) = (node for node in nodes if not is_leader(node))
    cut_peer_ports(stale.node_id, emptied.node_id)
    emptied.wipe()
    machines.start(emptied.node_id)
    simulation.run_for(30.0)
    stale.wake()
    simulation.run_for(4.0)
    assert not machines.write([stale.node_id])
    assert was_misaddressed(emptied)


def test_a_restored_member_that_starts_late_makes_a_majority_before_it_registers() -> None:
    machines = restored(3)
    first, _ = machines.start(1), machines.start(2)
    machines.wait("a write succeeds", lambda: bool(machines.write()))
    first.kill()
    machines.start(3)
    machines.wait("a write succeeds", lambda: bool(machines.write()))


def test_a_restored_member_that_starts_late_elects_a_new_disk() -> None:
    machines = restored(5)
    nodes = [machines.start(number) for number in (1, 2, 3, 4)]
    machines.wait("a write succeeds", lambda: bool(machines.write()))
    for node in nodes[2:]:
        node.wipe()
        machines.start(node.node_id)
        machines.simulation.run_for(15.0)
    for node in nodes[:2]:
        node.kill()
    machines.simulation.run_for(3.0)
    machines.start(5)
    machines.wait("a write succeeds", lambda: bool(machines.write()))


def test_the_claim_of_a_voter_from_an_earlier_restore_does_not_last() -> None:
    machines = Deployment(simulation := Simulation(1), 2)
    machines.run_alone(1)
    backup = back_up(machines.machines[1])
    for _ in range(2):
        for number in machines.listed:
            restore_on(machines.machines[number], number, [member_of(1), member_of(2)], backup)
            machines.start(number)
            simulation.run_for(6.0)
        machines.forget_writes()
        machines.wait("a write succeeds", lambda: bool(machines.write()))
        machines.machines[1].kill()
        simulation.run_for(3.0)


def test_a_former_leader_does_not_stop_a_disk_that_is_newer_than_its_list() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=5)
    cluster.start()
    simulation.run_for(5.0)
    former = cluster.leader_or_none()
    former.sleep()
    cluster.links.partition([former.node_id], cluster.nodes.keys() - {former.node_id})
    new = cluster.give_new_disk(5)
    new.start()
    simulation.run_for(20.0)
    new.kill()
    new.start()
    cluster.links.reconnect(5)
    former.wake()
    simulation.run_for(10.0)
    assert new.is_running, new.ended_by
