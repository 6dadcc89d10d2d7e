"""Membership changes as faults: added and removed members, lost disks, transfers of the leadership.

This module complements node_faults.py. Requests go to the current leader, like the requests of any
client. No client waits for the reply, and the leader may refuse the request (planning.py,
validation.py). The runs test both cases.
"""

from collections.abc import Callable

from metastore.testing.simulator.faults.bootstraps import MistakenNode
from metastore.testing.simulator.faults.fault_targets import Harm, Mend
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.member_ops import ChangeKind, Role, member_change, move_leader

MEMBERS_MAX = 7
# In seconds. By then a single node has become leader, and has applied the writes.
WRITES_AFTER_S, MEETS_AFTER_S = 0.3, 0.6


def ask_leader(harm: Harm, operation: tuple[object, ...]) -> bool:
    """Sends an operation to the leader. Returns False if there is no leader."""
    leader = harm.cluster.leader_or_none()
    if leader is None:
        return False
    request = schema.encode_request([operation])
    frame = envelope.encode_request_frame(1, int(ReadLevel.LINEARIZABLE), request)
    leader.real.sockets.clients.arrive(b"nobody who waits", [frame])  # type: ignore[attr-defined]
    return True


def _transfer(harm: Harm) -> Mend:
    target = harm.chance.choice((0, *harm.cluster.nodes))
    if ask_leader(harm, move_leader(target)):
        harm.what = f"leadership transfer to {target or 'anybody'}"
    return None


def _joins(role: Role) -> Callable[[Harm], Mend]:
    def join(harm: Harm) -> Mend:
        cluster = harm.cluster
        if len(cluster.nodes) >= MEMBERS_MAX or not cluster.running():
            return None
        node_id = cluster.next_id()
        cluster.join(node_id, role.value)
        harm.what = f"node {node_id} joins as {role.value}"
        return None

    return join


def _removed_member(harm: Harm) -> Mend:
    cluster = harm.cluster
    node = harm.any_running()
    if node is None or len(cluster.nodes) <= 2 or cluster.misses_a_disk():
        return None  # with fewer voters, the cluster might not tolerate the earlier faults
    if ask_leader(harm, member_change([(int(ChangeKind.REMOVE), node.node_id)])):
        harm.what = f"node {node.node_id} is to be removed"
    return None


def _emptied_disk(harm: Harm) -> Mend:
    """Replaces one disk at a time. No operator helps the node to come back."""
    node = harm.any_running()
    if node is None or not harm.cluster.may_lose_a_disk(node):
        return None
    harm.what = f"node {node.node_id} gets a new disk"
    harm.cluster.note_lost_disk(node)
    harm.cluster.give_new_disk(node.node_id)
    return lambda: harm.start_again(node)


def _other_bootstrap(harm: Harm) -> Mend:
    """Replaces a disk, but first starts the node with a wrong member list. The node then bootstraps
    its own cluster."""
    restart_node = _emptied_disk(harm)
    if restart_node is None:
        return None
    node_id = harm.cluster.lost_disk
    mistaken = MistakenNode(harm.cluster, node_id, harm.chance)
    mistaken.found()
    harm.what = f"node {node_id} gets a new disk and bootstraps a cluster of its own"
    simulation = harm.cluster.simulation
    simulation.after(WRITES_AFTER_S, mistaken.write, "writes to a mistaken node")
    simulation.after(MEETS_AFTER_S, mistaken.meet, "a mistaken node meets the others")

    def mend() -> None:
        mistaken.end()
        restart_node()

    return mend


def _bit_rot(harm: Harm) -> Mend:
    """Damages durable data. The node must detect the damage at its next start, and gets a new
    disk."""
    node = harm.any_running()
    if node is None or not harm.cluster.may_lose_a_disk(node):
        return None
    harm.cluster.note_lost_disk(node)
    node.kill()
    node.disk.rot()
    harm.cluster.checkers.rotten.add(node.node_id)
    harm.what = f"a bit on the disk of node {node.node_id} turns"

    def start() -> None:
        harm.start_again(node)

    return start


MEMBER_HARMS: dict[str, Callable[[Harm], Mend]] = {
    "transfer": _transfer,
    "new member": _joins(Role.VOTER),
    "learner": _joins(Role.LEARNER),
    "witness": _joins(Role.WITNESS),
    "removed member": _removed_member,
    "emptied disk": _emptied_disk,
    "other bootstrap": _other_bootstrap,
    "bit rot": _bit_rot,
}
