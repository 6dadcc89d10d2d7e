"""The components that track the cluster's members and this node's own membership."""

from collections.abc import Callable, Collection

from metastore.node.membership.address_book import AddressBook
from metastore.node.membership.follower_reports import FollowerReports
from metastore.node.membership.held_refusals import HeldRefusals
from metastore.node.membership.manager import Callbacks, MembershipManager
from metastore.node.membership.split_brain_guard import SplitBrainGuard
from metastore.node.membership.standstills import Cause, Standstills
from metastore.node.membership.succession_policy import SuccessionPolicy
from metastore.node.replies import Replies
from metastore.node.runtime.environment import AllSockets
from metastore.node.runtime.leader_search import (
    LeaderSearch,
    make_applicant_handler,
    make_registrar,
)
from metastore.node.runtime.member_connections import MemberConnections
from metastore.node.runtime.parts.replication import ReplicationParts
from metastore.node.runtime.resources import Resources
from metastore.transport.addresses import NodeAddress


class ClusterParts:
    """The member list, its changes, and the connections that depend on it."""

    def __init__(
        self,
        resources: Resources,
        replication: ReplicationParts,
        address_book: AddressBook,
        sockets: AllSockets,
        replies: Replies,
        *,
        note_confirmed: Callable[[int], None],
        has_watches: Callable[[], bool],
    ) -> None:
        """`note_confirmed` durably stores `Identity.confirmed_list`."""
        settings, store, core = resources.settings, resources.store, replication.core
        timeout_ticks = settings.election_timeout_ticks
        self._resources = resources
        self.standstills = Standstills(core, settings.tick_ms)
        self.address_book = address_book
        self.own_membership = address_book.own
        self.own_addresses = NodeAddress(*sockets.with_ports(settings.own_member.addresses))
        self.registrar = make_registrar(
            resources, address_book, sockets, lambda: self.leader_search.asked_first
        )
        self.follower_reports = FollowerReports(
            core, store, has_watches, sockets.peers.send, timeout_ticks
        )
        self.connections = MemberConnections(
            address_book,
            sockets,
            replication.fence,
            resources.status_board.show_members,
            is_isolated=lambda: self.split_brain_guard.may_be_copy,
        )
        self.leader_search: LeaderSearch = LeaderSearch(
            core,
            self.own_membership,
            self.registrar,
            sockets.peers,
            store,
            timeout_ticks,
            self.connections.forget_voters,
        )
        self._held_refusals = HeldRefusals(core, replication.barrier, replies, replication.ticks)
        self.members = MembershipManager(
            core,
            settings.cluster_id,
            self.own_membership.applied,
            replies,
            self.connections,
            SuccessionPolicy(
                core, timeout_ticks, self._unfit, self.follower_reports.nodes_with_slow_disk
            ),
            Callbacks(
                answer_probe=lambda probe: self.split_brain_guard.answer(probe),
                answer_if_confirmed=self._held_refusals.add,
                on_applicant=make_applicant_handler(resources, address_book, sockets),
                why_not_admit=lambda: self.split_brain_guard.why_not_admit(),
            ),
            own_peer=self.own_addresses.peer,
            logger=resources.log,
        )
        self.split_brain_guard: SplitBrainGuard = SplitBrainGuard(
            settings,
            resources.identity,
            core,
            store,
            address_book,
            self.members.failure_detector,
            send_probe=self.registrar.probe,
            note_confirmed=note_confirmed,
            logger=resources.log,
        )
        self.connections.follow(self.own_membership.applied)

    def _unfit(self) -> Collection[int]:
        """Returns the nodes that must not lead: quarantined ones, those that are stopping or still
        apply old entries, and those whose log stands still."""
        unfit = [node_id for node_id, _ in self._resources.store.quarantined]
        unfit += self.follower_reports.nodes_with_backlog()
        unfit += self.standstills.stuck_followers()
        return unfit

    def on_tick(self, *, is_stopping: bool) -> None:
        standstills, reports = self.standstills, self.follower_reports
        standstills.on_tick()
        reports.on_tick(
            is_unfit=is_stopping or standstills.is_unfit(),
            has_slow_disk=standstills.is_on_probation(Cause.DISK),
        )
        self.members.on_tick()
        if cause := standstills.cause_or_none(self.members.failure_detector, reports):
            standstills.begin_probation(cause)
            self.members.give_way(cause)
        self._held_refusals.on_tick()
        self.split_brain_guard.on_tick()
