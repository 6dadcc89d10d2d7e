"""The recovery after the faults: links are restored, nodes are started, and the cluster must
progress.

run.py uses this module. First, a majority of the voters must progress alone, because the cluster
must not depend on all nodes. Then all nodes must reach the same state. The time limits are
simulated seconds.
"""

from collections.abc import Callable, Collection, Sequence
from itertools import product

from integration.simulator.checkers import Violation
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Simulation
from metastore.engines.contract import StorageDamaged
from metastore.engines.meter import DELETED_AT_ONCE
from metastore.node.raft.model import LogLost, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.storage.identity import LostData, RemovedFromCluster

PROGRESS_S_MAX = 60.0
RETURN_S_MAX = 120.0
BACKLOG_MAX = 20  # committed entries that a slow store has not applied
POLL_INTERVAL_S = 0.5  # seconds between two checks for nodes that need help


class Recovery:
    """Both `demand_` methods raise Violation when their time limit has passed."""

    def __init__(self, simulation: Simulation, cluster: SimulatedNodes) -> None:
        self._simulation = simulation
        self._cluster = cluster
        self._rng = simulation.rng("recovery")
        self._minority: list[int] = []  # the voters that `cut_off_a_minority` has chosen

    def demand_progress_of_a_majority(self) -> None:
        """Requires that a majority of the committed voters commits a new entry, while all other
        nodes are cut off. If a pending change of the voters takes effect, the majority grows."""
        cluster = self._cluster
        order = list(cluster.nodes)
        self._rng.shuffle(order)
        if self._rng.random() < 0.5:
            # Nodes that were down and the newest members know least about each other.
            order.sort(key=lambda node_id: (cluster.nodes[node_id].loop is not None, -node_id))
        chosen: list[int] = []
        last_index = max((node.real.core.last_index for node in cluster.running()), default=0)
        last_index = max(last_index, cluster.checkers.last_committed)

        def has_progressed() -> bool:
            return any(
                node.node_id in chosen
                and node.real.core.role is RaftRole.LEADER
                and node.real.core.commit_index > last_index
                for node in cluster.running()
            )

        end_s = self._simulation.now + PROGRESS_S_MAX
        while self._simulation.now < end_s:
            if not self._complete_majority(chosen, order):
                return
            cluster.links.heal()
            cluster.links.partition(chosen, cluster.nodes.keys() - chosen)
            self._start([node_id for node_id in chosen if node_id in cluster.nodes])
            if self.helping(has_progressed, POLL_INTERVAL_S, chosen):
                return
        voters = cluster.checkers.membership.voter_ids
        if not self._missed_commit_of_change(voters.intersection(chosen)):
            raise Violation(
                f"{chosen}, a majority of {sorted(voters)}, committed nothing in "
                f"{PROGRESS_S_MAX:.0f} s although nothing was wrong among them: {self._describe()}"
            )

    def _complete_majority(self, chosen: list[int], order: Sequence[int]) -> bool:
        """Adds nodes to `chosen` until it has a majority of the committed voters with their disks.
        Returns False if too few disks are left."""
        nodes, membership = self._cluster.nodes, self._cluster.checkers.membership
        intact = {
            member.node_id
            for member in membership.members
            if member.node_id in nodes and nodes[member.node_id].directory_id == member.directory_id
        }
        configuration = membership.configuration
        for half in filter(None, (configuration.voters, configuration.voters_outgoing)):
            voters = [node_id for node_id in order if node_id in half and node_id in intact]
            voters.sort(key=lambda voter: voter not in chosen)
            if len(voters) <= len(half) // 2:
                return False
            chosen += [voter for voter in voters[: len(half) // 2 + 1] if voter not in chosen]
        return True

    def _missed_commit_of_change(self, node_ids: Collection[int]) -> bool:
        """Returns whether the nodes with the newest log cannot win, because they do not know that
        the last change of the voters is committed. Until then, they count the old voters."""
        cores = [node.real.core for node in self._cluster.running() if node.node_id in node_ids]
        newest = max(((core.last_term, core.last_index) for core in cores), default=None)
        change_index = self._cluster.checkers.membership.index

        def is_excused(core: RaftCore) -> bool:
            voters = core.configuration.all_voters
            can_win = core.id in voters and len(voters.intersection(node_ids)) > len(voters) // 2
            return core.commit_index < change_index and not can_win

        best = [core for core in cores if (core.last_term, core.last_index) == newest]
        return len(cores) == len(node_ids) and all(map(is_excused, best))

    def demand_that_all_come_back(self) -> None:
        cluster = self._cluster
        cluster.links.heal()
        self._start(list(cluster.nodes))

        def are_back() -> bool:
            return cluster.has_settled() and not self._absent()

        if not self.helping(are_back, RETURN_S_MAX):
            raise Violation(f"not all came back in {RETURN_S_MAX:.0f} s: {self._describe()}")

    def cut_off_a_minority(self) -> None:
        """Cuts a minority of the voters off from their peers, often with the leader. Clients still
        reach all nodes. The cluster must have settled."""
        cluster, rng = self._cluster, self._rng
        leader = cluster.leader_or_none()
        if leader is None:
            raise Violation("a cluster that has settled has no leader")
        if not leader.real.core.may_propose_change:
            return  # the voters are about to change, so the rest might not be a majority
        configuration = leader.real.core.raft.configuration
        voters = sorted(configuration.voters)
        if configuration.voters_outgoing:
            return
        rng.shuffle(voters)
        if rng.random() < 0.5:
            voters.sort(key=lambda voter: voter != leader.node_id)
        minority = self._minority = voters[: (len(voters) - 1) // 2]
        sends, receives = rng.choice(((False, False), (False, False), (True, False), (False, True)))
        for node_id, other in product(minority, cluster.nodes.keys() - minority):
            if not sends:
                cluster.links.cut(node_id, other)
            if not receives:
                cluster.links.cut(other, node_id)

    def _start(self, node_ids: list[int]) -> None:
        for node_id in node_ids:
            node = self._cluster.nodes[node_id]
            node.wake()
            if not node.is_running and not isinstance(node.ended_by, RemovedFromCluster):
                node.start()

    def helping(
        self, is_done: Callable[[], bool], limit_s: float, node_ids: Sequence[int] = ()
    ) -> bool:
        """Runs the cluster until `is_done` returns True, and helps like an operator. Restarts nodes
        that have ended and replaces damaged disks, among the given nodes or all nodes. Damage on a
        disk may be detected late. Returns False if `limit_s` seconds have passed."""
        end_s = self._simulation.now + limit_s
        node_ids = node_ids or list(self._cluster.nodes)
        while self._simulation.now < end_s:
            if self._simulation.run_until(is_done, POLL_INTERVAL_S):
                return True
            for node_id in node_ids:
                if node_id in self._cluster.nodes:
                    self._help(self._cluster.nodes[node_id])
        return False

    def _help(self, node: SimulatedNode) -> None:
        if node.is_running:
            # A store that pauses after every key or read can be slower than the load for good.
            if node.real.core.commit_index > node.real.store.last_applied + BACKLOG_MAX:
                node.real.replication.effects.slice_keys = DELETED_AT_ONCE
            return
        if isinstance(node.ended_by, RemovedFromCluster):
            self._cluster.forget(node)
        elif isinstance(node.ended_by, LostData | LogLost | StorageDamaged):
            self._cluster.give_new_disk(node.node_id).start()
            if self._minority and node.node_id not in self._minority:
                self._cluster.links.heal()  # the rest may no longer be a majority
        else:
            node.start()

    def _absent(self) -> list[int]:
        """Returns the ids of members that do not run, and of running nodes that are not members."""
        leader = self._cluster.leader_or_none()
        if leader is None:
            return list(self._cluster.nodes)
        members = {m.node_id for m in leader.real.cluster.own_membership.applied.members}
        running = {node.node_id for node in self._cluster.running()}
        return sorted(members ^ running)

    def _describe(self) -> str:
        states = []
        for node_id, node in sorted(self._cluster.nodes.items()):
            if node.loop is None:
                states.append(f"{node_id} down ({node.ended_by!r})")
                continue
            core = node.real.core
            applied = node.real.store.last_applied
            states.append(f"{node_id} {core.role.value} term {core.term} applied {applied}")
        return "; ".join(states)
