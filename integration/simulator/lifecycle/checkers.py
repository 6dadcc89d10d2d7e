"""The checks after every event of a lifecycle run, in addition to those of all runs.

They rely on a run without damaged disks, in which no committed entry is ever lost.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from integration.simulator import quorums
from integration.simulator.checkers import StandingCheckers
from integration.simulator.lifecycle.server import Server
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Violation
from metastore.node.member_record import Membership
from metastore.node.raft.messages import StorageAppend
from metastore.node.raft.model import Entry, EntryType
from metastore.node.storage.disk import Append
from metastore.node.storage.identity import (
    CopiedDirectory,
    LostData,
    OtherBootstrap,
    RemovedFromCluster,
)
from metastore.node.storage.recovery import BOOTSTRAP_TERM
from metastore.transport.peers.peer_header import BootstrapId

REMEMBERED_S = 3.0  # how long a running node can report a message as recent
LATE_MESSAGE_S = 2.6  # the documented three seconds, less one tick of rounding on each node


def is_majority(servers: Collection[Server], membership: Membership) -> bool:
    """Returns whether the servers are a majority in each half of the list's configuration."""
    return quorums.is_majority([server.seat for server in servers], membership)


class LifecycleCheckers(StandingCheckers):
    """`acknowledged` has the entries that each server has reported as stored, and not replaced."""

    def __init__(self, servers: Mapping[int, Server]) -> None:
        super().__init__()
        self.acknowledged: dict[Server, list[Entry]] = defaultdict(list)
        self._servers = servers
        self._abandoned: BootstrapId | None = None
        self._log_ends: dict[Server, tuple[int, int]] = defaultdict(lambda: (0, 0))  # (term, index)

    def on_start(self, node: SimulatedNode) -> None:
        self._check_promised_entries(self._servers[node.node_id])
        # The last process may have ended between a write and its report.
        if voted_for := node.real.core.raft.voted_for:
            self._note_vote(node, node.real.core.term, voted_for)
        super().on_start(node)

    def on_turn(self, node: SimulatedNode) -> None:
        server, core = self._servers[node.node_id], node.real.core
        if self._has_abandoned_bootstrap(server):
            if core.term > BOOTSTRAP_TERM:
                raise Violation(f"node {server} holds an election in an abandoned bootstrap")
            return
        super().on_turn(node)
        self._log_ends[server] = (core.last_term, core.last_index)
        self._check_electable(server)

    def abandon_bootstrap(self) -> None:
        """Forgets the present bootstrap, which only the stopped first member knows."""
        self._abandoned, self.membership = self.membership.bootstrap, Membership()
        self._states.clear()

    def _has_abandoned_bootstrap(self, server: Server) -> bool:
        own = server.real.cluster.own_membership.newest if server.loop else server.known
        return own.bootstrap == self._abandoned

    def _check_promised_entries(self, server: Server) -> None:
        """Every sync mode keeps the membership changes, and `always` keeps all entries."""
        entries, log = self.acknowledged[server], server.real.core.raft.log

        def is_lost(entry: Entry) -> bool:
            return entry.index >= log.first_index and log.term_or_zero(entry.index) < entry.term

        while entries and is_lost(entries[-1]):
            lost = entries.pop()
            if server.settings.sync == "always" or lost.type is not EntryType.NORMAL:
                raise Violation(f"node {server} has acknowledged entry {lost.index}, and lost it")

    def _check_electable(self, server: Server) -> None:
        """No node that lacks a committed entry could win, whatever partition came now."""
        log_end, index = self._log_ends[server], self.last_committed
        if not index or log_end >= (self.committed[index][0], index):
            return
        voters = [one for one in self._servers.values() if self._log_ends[one] <= log_end]
        membership = server.real.cluster.own_membership.applied
        if quorums.may_campaign(server.real.core) and is_majority(voters, membership):
            raise Violation(f"{voters} could elect node {server}, which lacks entry {index}")

    def on_appending(self, node: SimulatedNode, job: Append) -> None:
        super().on_appending(node, job)
        self._forget_replaced(self._servers[node.node_id], job.message)

    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None:
        server = self._servers[node.node_id]
        if any(self._needs_sync(server, message) for message in messages) and not server.is_synced:
            raise Violation(f"node {server} reports a write as durable that is not synced")
        super().on_durable(node, messages)
        for message in messages:
            self._forget_replaced(server, message)
            self.acknowledged[server] += message.entries

    def _needs_sync(self, server: Server, message: StorageAppend) -> bool:
        """Every sync mode promises votes and membership changes, and `always` all entries."""
        state, durable = message.hard_state, self._durable.get(server.node_id)
        if state and state.voted_for and not (durable and state.term in durable.votes):
            return True
        is_always = server.settings.sync == "always"
        return any(is_always or entry.type is not EntryType.NORMAL for entry in message.entries)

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
        if isinstance(error, CopiedDirectory) and _has_late_message(server):
            return
        if isinstance(error, OtherBootstrap) and self._has_abandoned_bootstrap(server):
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


def _has_late_message(moved: Server) -> bool:
    """A message from the former address that arrives long after the move looks like a running
    original, so the moved node stops as a copy (docs/operations/members.md)."""
    former = (one for one in moved.transports if one.address != moved.settings.binds.peer)
    return any(one.delivered_s > moved.moved_s + LATE_MESSAGE_S for one in former)
