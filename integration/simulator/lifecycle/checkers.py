"""The checks after every event of a lifecycle run, in addition to those of all runs.

A wrongly counted majority loses a write only if further faults follow. These checks notice it at
once, because they know what each data directory has really stored.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from integration.simulator.checkers import StandingCheckers
from integration.simulator.lifecycle.server import Server
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Violation
from metastore.node.member_record import Membership
from metastore.node.raft.messages import StorageAppend
from metastore.node.raft.model import Entry, EntryType
from metastore.node.storage.disk import Append
from metastore.node.storage.identity import CopiedDirectory, LostData, RemovedFromCluster

REMEMBERED_S = 3.0  # how long a running node can report a message as recent


def is_majority(servers: Collection[Server], membership: Membership) -> bool:
    """Returns whether the servers are a majority in each half of the list's configuration."""
    ids = {server.member_id for server in servers if server.is_in(membership)}
    configuration = membership.configuration
    halves = (configuration.voters, configuration.voters_outgoing or configuration.voters)
    return all(len(ids.intersection(half)) > len(half) // 2 for half in halves)


class LifecycleCheckers(StandingCheckers):
    """`acknowledged` has the entries that each server has reported as stored, and not replaced."""

    def __init__(self, servers: Mapping[int, Server]) -> None:
        super().__init__()
        self.acknowledged: dict[Server, list[Entry]] = defaultdict(list)
        self._servers = servers
        self._stored: dict[tuple[int, int], set[Server]] = defaultdict(set)  # by (index, term)
        self._lists: dict[Server, Membership] = {}  # the applied lists before the current turn

    def on_start(self, node: SimulatedNode) -> None:
        server = self._servers[node.node_id]
        self._check_promised_entries(server)
        self._lists[server] = node.real.cluster.own_membership.applied
        # The last process may have ended between a write and its report.
        log = node.real.core.raft.log
        for index in range(log.first_index - 1, log.last_index + 1):
            self._stored[index, log.term_or_zero(index)].add(server)
        if voted_for := node.real.core.raft.voted_for:
            self._note_vote(node, node.real.core.term, voted_for)
        super().on_start(node)

    def on_turn(self, node: SimulatedNode) -> None:
        super().on_turn(node)
        self._lists[self._servers[node.node_id]] = node.real.cluster.own_membership.applied

    def _check_promised_entries(self, server: Server) -> None:
        """Every sync mode keeps the membership changes, and `always` keeps all entries."""
        entries, log = self.acknowledged[server], server.real.core.raft.log

        def is_lost(entry: Entry) -> bool:
            return entry.index >= log.first_index and log.term_or_zero(entry.index) < entry.term

        while entries and is_lost(entries[-1]):
            lost = entries.pop()
            if server.settings.sync == "always" or lost.type is not EntryType.NORMAL:
                raise Violation(f"node {server} has acknowledged entry {lost.index}, and lost it")

    def _check_new_leader(self, node: SimulatedNode) -> None:
        super()._check_new_leader(node)
        core = node.real.core
        voters = [
            self._servers[number]
            for number, durable in self._durable.items()
            if durable.votes.get(core.term) == core.id
        ]
        self._check_majority(node, voters, f"leads in term {core.term}")

    def _check_committed(self, node: SimulatedNode, checked_index: int) -> None:
        core = node.real.core
        if core.commit_index > self.last_committed and self._servers[node.node_id].leads:
            holders = self._stored[core.commit_index, core.term]
            self._check_majority(node, holders, f"commits entry {core.commit_index}")
        super()._check_committed(node, checked_index)

    def _check_majority(self, node: SimulatedNode, servers: Collection[Server], deed: str) -> None:
        before = self._lists[self._servers[node.node_id]]
        after = node.real.cluster.own_membership.applied
        if not is_majority(servers, before) and not is_majority(servers, after):
            numbers = sorted(server.node_id for server in servers)
            raise Violation(f"node {node} {deed} with {numbers}, which is no majority of its list")

    def on_appending(self, node: SimulatedNode, job: Append) -> None:
        super().on_appending(node, job)
        self._forget_replaced(self._servers[node.node_id], job.message)

    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None:
        super().on_durable(node, messages)
        server = self._servers[node.node_id]
        for message in messages:
            self._forget_replaced(server, message)
            self.acknowledged[server] += message.entries
            for entry in message.entries:
                self._stored[entry.index, entry.term].add(server)

    def _forget_replaced(self, server: Server, message: StorageAppend) -> None:
        entries = self.acknowledged[server]
        if message.snapshot is not None:
            entries.clear()
        while entries and message.entries and entries[-1].index >= message.entries[0].index:
            entries.pop()

    def on_end(self, node: SimulatedNode, error: BaseException | None) -> None:
        """A node may end itself only if the committed member list does not name its directory."""
        server = self._servers[node.node_id]
        if isinstance(error, CopiedDirectory) and self._has_late_witness(server):
            return
        if not isinstance(error, RemovedFromCluster | LostData):
            super().on_end(node, error)
            return
        if server.known.index > self.membership.index:
            self.membership = server.known  # the node was the first to apply its own removal
        if server.is_in(self.membership):
            raise Violation(f"node {node} is listed, but was told to leave: {error!r}") from error

    def _has_late_witness(self, moved: Server) -> bool:
        """A member that was frozen during a move wakes believing that it has just heard the moved
        node, which then stops as a copy (docs/operations/members.md)."""
        return any(
            other.froze_s < moved.moved_s + REMEMBERED_S
            and moved.moved_s < other.woke_s
            and moved.simulation.now < other.woke_s + REMEMBERED_S
            for other in self._servers.values()
            if other is not moved
        )
