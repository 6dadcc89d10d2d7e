"""The standing checkers: rules that a cluster must fulfil after every single step.

cluster.py installs these checkers. The checkers read the real nodes from outside, and compare what
the nodes did before and after restarts. No node could do this itself. The results of clients are
checked at the end of a run by integration.histories.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from integration.simulator.machine.node import SimulatedNode
from integration.simulator.quorums import Quorums
from integration.simulator.simulation import Violation as Violation
from integration.support.raft_invariants import check_invariants
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.node.member_record import Membership
from metastore.node.raft.messages import StorageAppend
from metastore.node.raft.model import Entry, LogLost, RaftFailed, RaftRole
from metastore.node.storage.disk import Append
from metastore.node.storage.identity import LostData, RemovedFromCluster


@dataclass(slots=True)
class _Progress:
    """The progress of a running node. The numbers may only grow until the process ends."""

    term: int = 0
    commit_index: int = 0
    last_applied: int = 0
    role: RaftRole = RaftRole.FOLLOWER


@dataclass(slots=True)
class _Durable:
    """The term and votes that a node's disk has made durable, over all restarts."""

    term: int = 0
    # By term: the id of the node that got the vote.
    votes: dict[int, int] = field(default_factory=dict)


class StandingCheckers:
    """Implements node.Watchers. Every method raises Violation if a rule is broken.

    Election safety, leader completeness, log matching and state machine safety are the properties
    of figure 3 of the Raft paper. The other checks follow the scenarios A1, A3, B3 and I5."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}  # by term
        self.committed: dict[int, tuple[int, bytes]] = {}  # by index: (term, data)
        self.last_committed = 0
        self.membership = Membership()  # the newest member list that a node has applied
        self._committed_s: dict[int, float] = {}  # by index: when it was first committed
        self._committed_in: dict[int, int] = {}  # by term: the last index that was committed in it
        self.elections = 0
        # By (index, term): (previous term, data).
        self._entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self._states: dict[int, tuple[Any, ...]] = {}  # by applied index: a summary of the state
        self._progress: dict[int, _Progress] = {}
        self._durable: dict[int, _Durable] = {}
        self.emptied: set[int] = set()  # nodes whose disk was replaced with an empty one
        self.rotten: set[int] = set()  # nodes whose disks were damaged
        self.trusts_clocks = False  # whether no clock drifts or jumps
        self.quorums = Quorums()
        self._nodes: dict[int, SimulatedNode] = {}

    def forget_disk(self, node_id: int) -> None:
        """Drops the stored votes of a node, because its disk was replaced with an empty one."""
        self._durable.pop(node_id, None)
        self.emptied.add(node_id)
        self.rotten.discard(node_id)
        others = (progress for other, progress in self._progress.items() if other != node_id)
        if not self.elections and not any(progress.last_applied for progress in others):
            self._states.clear()  # the only copy of a bootstrap can be lost, and another follows

    # Checks of the node

    def on_start(self, node: SimulatedNode) -> None:
        core = node.real.core
        self._nodes[node.node_id] = node
        durable = self._durable.get(node.node_id)
        if durable is not None and core.term < durable.term:
            raise Violation(
                f"node {node.node_id} starts in term {core.term}; term {durable.term} was durable"
            )
        self._progress[node.node_id] = _Progress(core.term, 0, 0, core.role)
        self.quorums.on_start(node)
        self.on_turn(node)

    def on_turn(self, node: SimulatedNode) -> None:
        real = node.real
        core, progress = real.core, self._progress[node.node_id]
        try:
            check_invariants(core.raft)
        except RaftFailed as error:
            raise Violation(f"node {node.node_id}: {error}") from error
        self._check_growth(node, progress)
        self.quorums.on_turn(node)
        if core.role is RaftRole.LEADER and (
            progress.role is not RaftRole.LEADER or progress.term != core.term
        ):
            self._check_new_leader(node)
        if core.commit_index > progress.commit_index:
            self._check_committed(node, progress.commit_index)
        if real.store.last_applied > progress.last_applied:
            self._check_state(node)
            if self.trusts_clocks and not real.store.is_applying:
                self._check_deadlines(node)
        if real.cluster.members.membership.index >= self.membership.index:
            self.membership = real.cluster.members.membership
        progress.term, progress.commit_index = core.term, core.commit_index
        progress.last_applied, progress.role = real.store.last_applied, core.role

    def _check_growth(self, node: SimulatedNode, progress: _Progress) -> None:
        core, applied = node.real.core, node.real.store.last_applied
        if core.term < progress.term:
            raise Violation(f"node {node.node_id}: term {progress.term} went back to {core.term}")
        if core.commit_index < progress.commit_index:
            text = f"commit index {progress.commit_index} went back to {core.commit_index}"
            raise Violation(f"node {node.node_id}: {text}")
        if applied < progress.last_applied:
            raise Violation(f"node {node.node_id}: applied {progress.last_applied}, now {applied}")
        if applied > core.commit_index:
            text = f"applied {applied}, of which {core.commit_index} is committed"
            raise Violation(f"node {node.node_id}: {text}")

    def _check_new_leader(self, node: SimulatedNode) -> None:
        """Checks that a term has one leader, and that its log contains all entries committed in
        earlier terms. Entries of later terms may be missing. If votes arrive late, a node can
        become leader of an old term."""
        core = node.real.core
        self.elections += 1
        other = self.leaders.setdefault(core.term, node.node_id)
        if other != node.node_id:
            raise Violation(f"nodes {other} and {node.node_id} both lead in term {core.term}")
        earlier = (last for term, last in self._committed_in.items() if term < core.term)
        last, log = max(earlier, default=0), core.raft.log
        if not last or last < log.first_index:
            return
        term = self.committed[last][0]
        if last > log.last_index or log.term(last) != term:
            raise Violation(
                f"node {node.node_id} leads in term {core.term} without entry {last} of term "
                f"{term}, which was committed (its log ends at {log.last_index})"
            )

    def _check_deadlines(self, node: SimulatedNode) -> None:
        """Checks that the node would end no lease of a client early if it became the leader."""
        store = node.real.store
        lease_clock = node.real.services.leases
        now = lease_clock._clock()
        for lease, times in lease_clock._leases.items():
            left_s = times.deadline_s - now
            renewed_s = self._committed_s.get(store.lease_renewed_at(lease))
            if renewed_s is None:
                continue
            early_s = renewed_s + store.granted_ttl_s(lease) - node.simulation.now - left_s
            if early_s > 0.001:
                raise Violation(
                    f"node {node.node_id} would end lease {lease} {early_s:.3f} s early"
                )

    def _check_committed(self, node: SimulatedNode, checked_index: int) -> None:
        """Checks that an index has the same committed entry on all nodes, permanently."""
        core = node.real.core
        log = core.raft.log
        low = max(checked_index + 1, log.first_index)
        if low > core.commit_index:
            return
        for entry in log.slice(low, core.commit_index + 1):
            self._committed_s.setdefault(entry.index, node.simulation.now)
            found = (entry.term, entry.data)
            known = self.committed.setdefault(entry.index, found)
            if known != found:
                raise Violation(
                    f"node {node.node_id} commits entry {entry.index} of term {entry.term}; "
                    f"committed there was one of term {known[0]}"
                )
        self.last_committed = max(self.last_committed, core.commit_index)
        in_term = self._committed_in.get(core.term, 0)
        self._committed_in[core.term] = max(in_term, core.commit_index)

    def _check_state(self, node: SimulatedNode) -> None:
        """Checks that replicas with the same applied index have the same state (I5)."""
        store = node.real.store
        if store.is_applying:  # the store has applied only a part of a group
            return
        if store.repeated_changes:
            raise Violation(f"node {node.node_id} has changed a key twice in one revision")
        state = (
            store.revision,
            store.compacted_revision,
            store.key_count,
            tuple(store.alarms),
            store.applied.term,
            store.applied.configuration,
        )
        known = self._states.setdefault(store.last_applied, state)
        if known != state:
            raise Violation(
                f"node {node.node_id} has applied {store.last_applied} and holds {state}; "
                f"another one then held {known}"
            )

    # Checks of its disk

    def on_appending(self, node: SimulatedNode, job: Append) -> None:
        """Checks log matching: entries with the same index and term are equal, and so are all
        entries before."""
        entries: Sequence[Entry] = job.message.entries
        if not entries:
            return
        log = node.real.core.raft.log
        first = entries[0].index - 1
        previous_term = log.term_or_zero(first)
        for entry in entries:
            found = (previous_term, entry.data)
            known = self._entries.setdefault((entry.index, entry.term), found)
            # The term before an entry is 0 if the previous entry was compacted.
            follows_other_term = known[0] and previous_term and known[0] != previous_term
            if known[1] != entry.data or follows_other_term:
                raise Violation(
                    f"node {node.node_id} appends entry {entry.index} of term {entry.term} after "
                    f"term {previous_term}; elsewhere it is another, or comes after term {known[0]}"
                )
            previous_term = entry.term

    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None:
        self.quorums.on_durable(node, messages)
        durable = self._durable.setdefault(node.node_id, _Durable())
        for message in messages:
            state = message.hard_state
            if state is None:
                continue
            durable.term = max(durable.term, state.term)
            if state.voted_for:
                self._note_vote(node, state.term, state.voted_for)

    def _note_vote(self, node: SimulatedNode, term: int, voted_for: int) -> None:
        durable = self._durable.setdefault(node.node_id, _Durable())
        known = durable.votes.setdefault(term, voted_for)
        if known != voted_for:
            raise Violation(
                f"node {node.node_id} votes for {voted_for} in term {term}, "
                f"in which it voted for {known}"
            )

    def on_end(self, node: SimulatedNode, error: BaseException | None) -> None:
        """Checks why a node has ended. A node may end itself only because of a disk error, or
        because it was removed from the cluster."""
        self._progress.pop(node.node_id, None)
        if error is None or getattr(error, "is_simulated", False):
            return
        expected: tuple[type[BaseException], ...] = (RemovedFromCluster,)
        if node.disk.errors_count > node.disk_errors_at_start:
            expected += (StorageFailed, OSError)  # a log also reports its own defects in this way
        if node.node_id in self.emptied:
            expected += (LostData, LogLost)
        if node.node_id in self.rotten:
            expected += (StorageDamaged, StorageFailed)
        if not isinstance(error, expected):
            raise Violation(f"node {node.node_id} ended by itself: {error!r}") from error
