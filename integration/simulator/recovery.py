"""The recovery after the faults: links are restored, nodes are started, and the cluster must
progress.

run.py uses this module. First, a majority of the voters must progress alone, because the cluster
must not depend on all nodes. Then all nodes must reach the same state. The time limits are
simulated seconds.
"""

from collections.abc import Callable, Sequence
from itertools import product

from integration.simulator.checkers import Violation
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Simulation
from metastore.engines.contract import StorageDamaged
from metastore.engines.meter import DELETED_AT_ONCE
from metastore.node.raft.model import LogLost, RaftRole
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
        """Requires that a majority of the initial members commits new entries. The initial members
        must still be the voters. The other nodes stay as they are and are cut off."""
        cluster = self._cluster
        voters = list(cluster.initial_members)
        self._rng.shuffle(voters)
        chosen = voters[: len(voters) // 2 + 1]
        cluster.links.heal()
        cluster.links.partition(chosen, [other for other in cluster.nodes if other not in chosen])
        self._start(chosen)
        committed_before = cluster.checkers.last_committed

        def has_progressed() -> bool:
            return cluster.checkers.last_committed > committed_before and any(
                node.node_id in chosen and node.real.core.role is RaftRole.LEADER
                for node in cluster.running()
            )

        if not self.helping(has_progressed, PROGRESS_S_MAX, chosen):
            raise Violation(
                f"{chosen}, a majority of {sorted(voters)}, committed nothing in "
                f"{PROGRESS_S_MAX:.0f} s although nothing was wrong among them: {self._describe()}"
            )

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
