"""The faults of a simulated cluster, their repair, and the nemesis that draws them from the seed.

Each kind of fault is a function. It draws its victims and describes the fault in `what`, which
stays "" if there was no possible victim. It returns the repair, or None if none is needed. A
membership change is a request to the leader, which may refuse it.

Every fault has a number, so that a run can leave it out and become smaller.
"""

import errno
import random
from collections.abc import Callable, Collection, Sequence

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.mistaken_node import MistakenNode
from integration.simulator.network import OUTSIDE
from integration.simulator.options import ONE_REACHED, RESET, Options
from integration.simulator.simulation import Simulation
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.member_ops import MoveLeader, Remove, Role, member_change
from metastore.transport.protocol.operations import Operation

type Mend = Callable[[], None] | None


class Harm:
    """One fault. `what` describes the fault, and stays "" until a node was hit."""

    def __init__(self, cluster: SimulatedNodes, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        self.what = ""

    def any_running(self) -> SimulatedNode | None:
        running = self.cluster.running()
        return self.rng.choice(running) if running else None

    def shuffled(self) -> list[int]:
        nodes = list(self.cluster.nodes)
        self.rng.shuffle(nodes)
        return nodes

    def end(
        self, node: SimulatedNode | None, action: Callable[[SimulatedNode], None], description: str
    ) -> Mend:
        if node is None:
            return None
        action(node)
        self.what = f"node {node.node_id} {description}"
        return lambda: self.start_again(node)

    def end_all(self, action: Callable[[SimulatedNode], None], description: str) -> Mend:
        running = self.cluster.running()
        for node in running:
            action(node)
        self.what = f"{len(running)} nodes {description}" if running else ""

        def mend() -> None:
            for node in running:
                self.start_again(node)

        return mend

    def start_again(self, node: SimulatedNode) -> None:
        """Starts a node again, as a supervisor would. Does nothing if the node runs or was removed
        permanently."""
        if not node.is_running and self.cluster.nodes.get(node.node_id) is node:
            node.start()

    def cut_between(self, side: Sequence[int], other_side: Sequence[int]) -> Mend:
        if not side or not other_side:
            return None
        self.cluster.links.partition(side, other_side)
        self.what = f"{sorted(side)} | {sorted(other_side)}"
        return self.cluster.links.heal


MEMBERS_MAX = 7
# In seconds. By then a single node has become leader, and has applied the writes.
WRITES_AFTER_S, MEETS_AFTER_S = 0.3, 0.6


def ask_leader(harm: Harm, operation: Operation) -> bool:
    """Sends an operation to the leader. Returns False if there is no leader."""
    leader = harm.cluster.leader_or_none()
    if leader is None:
        return False
    request = schema.encode_request([operation])
    frame = envelope.Request(1, ReadLevel.LINEARIZABLE, request).encode()
    leader.real.sockets.clients.arrive(b"nobody who waits", [frame])  # type: ignore[attr-defined]
    return True


def _transfer(harm: Harm) -> Mend:
    target = harm.rng.choice((0, *harm.cluster.nodes))
    if ask_leader(harm, MoveLeader(target)):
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
    if ask_leader(harm, member_change([Remove(node.node_id)])):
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
    mistaken = MistakenNode(harm.cluster, node_id, harm.rng)
    mistaken.bootstrap()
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

    return lambda: harm.start_again(node)


STOP_POLL_S = 0.05  # seconds between two checks whether a node has ended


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
            harm.cluster.simulation.after(STOP_POLL_S, start, "waits for a node to stop")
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
    count = harm.rng.randrange(1, 30)
    node.disk.cut_power_after(count)
    harm.what = f"node {node.node_id} loses power at its operation {count} from now"
    return lambda: harm.start_again(node)


def _partition(harm: Harm) -> Mend:
    nodes = harm.shuffled()
    if len(nodes) < 2:
        return None
    cut = harm.rng.randrange(1, len(nodes))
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
    source, targets = nodes[0], nodes[1 : harm.rng.randrange(2, len(nodes) + 1)]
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
    sources = others[: harm.rng.choice((1, len(others), len(others)))]
    for source in sources:
        harm.cluster.networks.peers.reset(source, leader.node_id)
    mend = harm.cut_between([leader.node_id], sources) if harm.rng.random() < 0.5 else None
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
        seconds = harm.rng.choice((0.5, 3.0, 30.0))
        node.jump(seconds)
        harm.what = f"the clock of node {node.node_id} jumps {seconds} s"
    return None


def _slow_disk(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    disk = node.disk
    disk.slowness_s = harm.rng.choice((0.05, 0.5, 2.5))
    harm.what = f"the disk of node {node.node_id} takes {disk.slowness_s} s"

    def mend() -> None:
        disk.slowness_s = 0.0

    return mend


def _failing_sync(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    keeps_pages = harm.rng.random() < 0.5  # ext4 and XFS keep the pages, btrfs does not
    error = OSError(errno.EIO, "the disk cannot write")
    node.disk.fail_next("sync", error, keeps_pages=keeps_pages)
    harm.what = f"the next sync of node {node.node_id} fails"
    return lambda: harm.start_again(node)


def _full_disk(harm: Harm) -> Mend:
    node = harm.any_running()
    if node is None:
        return None
    disk = node.disk
    disk.free_bytes = harm.rng.randrange(0, 2000)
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
    "transfer": _transfer,
    "new member": _joins(Role.VOTER),
    "learner": _joins(Role.LEARNER),
    "removed member": _removed_member,
    "emptied disk": _emptied_disk,
    "other bootstrap": _other_bootstrap,
    "bit rot": _bit_rot,
}


class Nemesis:
    """Draws faults from `start` until `stop`. `stop` repairs all faults at once."""

    def __init__(
        self,
        simulation: Simulation,
        cluster: SimulatedNodes,
        options: Options,
        skip: Collection[int] = (),
        report: Callable[[str], None] = lambda line: None,
    ) -> None:
        """`skip` contains the numbers of faults to leave out. `report` is called with a line of
        text when a fault begins and when it ends."""
        self.faults: list[tuple[int, float, str]] = []  # (number, simulated time, description)
        self._simulation = simulation
        self._cluster = cluster
        self._options = options
        self._rng = simulation.rng("nemesis")
        self._skip = frozenset(skip)
        self._report = report
        self._drawn_count = 0
        self._mends: dict[int, Callable[[], None]] = {}
        self._is_on = False

    def start(self) -> None:
        self._is_on = bool(self._options.kinds)
        if self._is_on:
            self._later()

    def stop(self) -> None:
        self._is_on = False
        for number in list(self._mends):
            self._mend(number)

    def _later(self) -> None:
        pause_s = self._rng.expovariate(1.0 / self._options.pause_s)
        self._simulation.after(pause_s, self._act, "nemesis")

    def _act(self) -> None:
        if not self._is_on:
            return
        number = self._drawn_count
        self._drawn_count += 1
        kind = self._rng.choice(self._options.kinds)
        lasting_s = self._rng.random() * self._options.lasting_s
        # Each fault has its own random numbers, so that leaving out a fault does not change the
        # next ones.
        harm = Harm(self._cluster, random.Random(self._rng.getrandbits(64)))
        if number not in self._skip:
            mend = HARMS[kind](harm)
            if harm.what:
                self.faults.append((number, self._simulation.now, f"{kind}: {harm.what}"))
                self._report(f"fault {number}, {kind}: {harm.what}")
            if mend is not None:
                self._mends[number] = mend
                self._simulation.after(lasting_s, lambda: self._mend(number), "nemesis mends")
        self._later()

    def _mend(self, number: int) -> None:
        mend = self._mends.pop(number, None)
        if mend is not None:
            mend()
            self._report(f"fault {number} is mended")
