"""The effect of each kind of fault on a simulated cluster, and its repair.

nemesis.py chooses the faults. Each function draws its victims and describes the fault in `what`.
`what` stays "" if there was no possible victim. The function returns the action that repairs the
fault, or None if no repair is needed.
"""

import errno
from collections.abc import Callable

from metastore.testing.simulator.faults.fault_targets import Harm, Mend
from metastore.testing.simulator.faults.member_faults import MEMBER_HARMS
from metastore.testing.simulator.machine.node import SimulatedNode
from metastore.testing.simulator.networks.peer_network import OUTSIDE
from metastore.testing.simulator.options import ONE_REACHED, RESET

__all__ = ["HARMS", "Harm"]

STOP_LOOK_S = 0.05  # seconds between two checks whether a node has ended


def _kill(harm: Harm) -> Mend:
    return harm.end(harm.any_running(), SimulatedNode.kill, "is killed")


def _power(harm: Harm) -> Mend:
    return harm.end(harm.any_running(), SimulatedNode.lose_power, "loses power")


def _stop(harm: Harm) -> Mend:
    """Asks a node to stop. The node may take some time or be paused, so the repair waits for its
    end."""
    node = harm.any_running()
    if node is None:
        return None
    node.stop()
    harm.what = f"node {node.node_id} is asked to stop"
    process = node.process

    def start() -> None:
        if node.is_running and node.process is process:
            harm.cluster.simulation.after(STOP_LOOK_S, start, "waits for a node to stop")
        else:
            harm.start_again(node)

    return start


def _kill_all(harm: Harm) -> Mend:
    return harm.end_all(SimulatedNode.kill, "are killed")


def _power_of_all(harm: Harm) -> Mend:
    return harm.end_all(SimulatedNode.lose_power, "lose power")


def _power_at_an_operation(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    count = harm.chance.randrange(1, 30)
    node.disk.cut_power_after(count)
    harm.what = f"node {node.node_id} loses power at its operation {count} from now"
    return lambda: harm.start_again(node)


def _partition(harm: Harm) -> Mend:
    nodes = harm.shuffled()
    if len(nodes) < 2:
        return None
    cut = harm.chance.randrange(1, len(nodes))
    return harm.cut_between(nodes[:cut], nodes[cut:])


def _isolated_leader(harm: Harm) -> Mend:
    leader = harm.cluster.leader_or_none()
    if leader is None:
        return None
    others = [node_id for node_id in harm.cluster.nodes if node_id != leader.node_id]
    return harm.cut_between([leader.node_id], others)


def _lonely_node(harm: Harm) -> Mend:
    nodes = harm.shuffled()
    return harm.cut_between(nodes[:1], nodes[1:])


def _bridge(harm: Harm) -> Mend:
    """Cuts the cluster into two halves. Only one node can reach both halves."""
    nodes = harm.shuffled()
    middle = len(nodes) // 2
    return harm.cut_between(nodes[:middle], nodes[middle + 1 :])


def _one_reached(harm: Harm) -> Mend:
    """Lets clients reach only one node. This node may or may not be the leader."""
    _, *others = harm.shuffled()
    return harm.cut_between([OUTSIDE], others)


def _one_way_cut(harm: Harm) -> Mend:
    nodes = harm.shuffled()
    if len(nodes) < 2:
        return None
    source, targets = nodes[0], nodes[1 : harm.chance.randrange(2, len(nodes) + 1)]
    links = harm.cluster.links
    for target in targets:
        links.cut(source, target)
    harm.what = f"{source} reaches {targets} no more"
    return links.heal


def _reset(harm: Harm) -> Mend:
    """Resets connections to a leader that continues, as a firewall does. The firewall may also drop
    all later messages of the leader, which clients can still reach."""
    leader = harm.cluster.leader_or_none()
    others = [node_id for node_id in harm.shuffled() if leader and node_id != leader.node_id]
    if leader is None or not others:
        return None
    sources = others[: harm.chance.choice((1, len(others), len(others)))]
    for source in sources:
        harm.cluster.networks.peers.reset(source, leader.node_id)
    mend = harm.cut_between([leader.node_id], sources) if harm.chance.random() < 0.5 else None
    harm.what = f"of {sorted(sources)} to {leader.node_id}" + (", and a cut" if mend else "")
    return mend


def _sleep(harm: Harm) -> Mend:
    return _put_to_sleep(harm, harm.any_running())


def _sleeping_leader(harm: Harm) -> Mend:
    return _put_to_sleep(harm, harm.cluster.leader_or_none())


def _put_to_sleep(harm: Harm, node: SimulatedNode | None) -> Mend:
    if node is None:
        return None
    node.sleep()
    harm.what = f"node {node.node_id} sleeps"
    return node.wake


def _clock_jump(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is not None:
        seconds = harm.chance.choice((0.5, 3.0, 30.0))
        node.jump(seconds)
        harm.what = f"the clock of node {node.node_id} jumps {seconds} s"
    return None


def _slow_disk(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    disk = node.disk
    disk.slowness_s = harm.chance.choice((0.05, 0.5, 2.5))
    harm.what = f"the disk of node {node.node_id} takes {disk.slowness_s} s"

    def mend() -> None:
        disk.slowness_s = 0.0

    return mend


def _failing_sync(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    keeps_pages = harm.chance.random() < 0.5  # ext4 and XFS keep the pages, btrfs does not
    error = OSError(errno.EIO, "the disk cannot write")
    node.disk.fail_next("sync", error, keeps_pages=keeps_pages)
    harm.what = f"the next sync of node {node.node_id} fails"
    return lambda: harm.start_again(node)


def _full_disk(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    disk = node.disk
    disk.free_bytes = harm.chance.randrange(0, 2000)
    harm.what = f"the disk of node {node.node_id} has {disk.free_bytes} bytes left"

    def mend() -> None:
        disk.free_bytes = None
        harm.start_again(node)

    return mend


HARMS: dict[str, Callable[[Harm], Mend]] = {
    "kill": _kill,
    "power": _power,
    "power at an operation": _power_at_an_operation,
    "kill all": _kill_all,
    "power of all": _power_of_all,
    "stop": _stop,
    "partition": _partition,
    "one-way cut": _one_way_cut,
    "isolated leader": _isolated_leader,
    "bridge": _bridge,
    "lonely node": _lonely_node,
    RESET: _reset,
    ONE_REACHED: _one_reached,
    "sleep": _sleep,
    "sleeping leader": _sleeping_leader,
    "clock jump": _clock_jump,
    "slow disk": _slow_disk,
    "failing sync": _failing_sync,
    "full disk": _full_disk,
    **MEMBER_HARMS,
}
