"""Creates a node's registrar, and registers the node again after a long time without a leader.

The node may have been removed, or its information about the leader may be outdated. Only the
cluster's leader can tell, because a single peer's information may be outdated too.

This module also starts the first election of a new cluster.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from metastore.engines.store import Store
from metastore.node.codec import MalformedMessage, decode_messages
from metastore.node.member_record import MemberRecord
from metastore.node.membership.address_book import AddressBook, own_record, to_record
from metastore.node.membership.enrollment import HAS_NO_DATA, InitialMembers
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.membership.registration_request import (
    EnrollmentRequest,
    MemberRequest,
    RegistrationRequest,
)
from metastore.node.raft.messages import AppendEntries, Heartbeat
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.environment import AllSockets, Registrations
from metastore.node.runtime.resources import Resources
from metastore.node.storage.identity import Identity, OtherBootstrap
from metastore.node.storage.recovery import BOOTSTRAP_TERM
from metastore.transport.addresses import parse_bind_address
from metastore.transport.peers.contract import PeerTransportInterface
from metastore.transport.peers.peer_header import BootstrapId, PeerRefusal
from metastore.transport.protocol.member_ops import Enrollment, Role
from metastore.transport.protocol.rules import FIRST_REVISION

LEADERLESS_TIMEOUTS = 2  # election timeouts without a leader before a node registers again
CLAIM_TIMEOUTS = 10  # election timeouts without a leader before it forgets the claims of voters


def is_enrolling(identity: Identity, own: OwnMembership) -> bool:
    """Returns whether the node has neither a log nor a member ID."""
    return not (identity.joined or own.applied.index)


def _own_record(resources: Resources, sockets: AllSockets) -> MemberRecord:
    settings = resources.settings
    own_addresses = sockets.with_ports(settings.own_member.addresses)
    return own_record(settings, own_addresses, resources.identity.directory_id)


def make_applicant_handler(
    resources: Resources, book: AddressBook, sockets: AllSockets
) -> Callable[[Enrollment], str]:
    """Returns the function that replies to other empty nodes, while this node has no log."""
    if not is_enrolling(resources.identity, book.own):
        return lambda applicant: HAS_NO_DATA
    own = _own_record(resources, sockets)
    listed = [to_record(member) for member in resources.settings.initial_members]
    return InitialMembers(
        own, listed, resources.environment.clock, resources.inbox.put
    ).on_applicant


def make_registrar(
    resources: Resources,
    book: AddressBook,
    sockets: AllSockets,
    asked_first: Callable[[], Sequence[str]],
) -> Registrations:
    """Returns the registrar of a node. If the node is not enrolled, the registrar requests a member
    ID. Its thread calls `asked_first` for the addresses that precede all others."""
    settings, identity = resources.settings, resources.identity
    own = _own_record(resources, sockets)
    registration: RegistrationRequest = MemberRequest(own)
    # A node that leads or is the only member registers with itself, so this address comes last.
    bound = sockets.clients.address
    last = [str(parse_bind_address(bound).seen_from_here) if settings.has_network else bound]
    if is_enrolling(identity, book.own):
        listed, last = [to_record(member) for member in settings.initial_members], []
        registration = EnrollmentRequest(
            replace(own, node_id=identity.node_id), listed, own.node_id
        )

    def addresses() -> Sequence[str]:
        if book.own.is_sole_member:
            return last  # the cluster has no other member, so the node registers with itself
        return [*asked_first(), *settings.join, *book.client_addresses(), *last]

    return resources.environment.make_registrar(
        settings.cluster_id, registration, addresses, resources.inbox, resources.security
    )


class LeaderSearch:
    """The node calls `begin`, and then `on_tick` once per tick of the core."""

    def __init__(
        self,
        core: RaftCore,
        own: OwnMembership,
        registrar: Registrations,
        peers: PeerTransportInterface,
        store: Store,
        election_timeout_ticks: int,
        forget_voters: Callable[[], None],
    ) -> None:
        self._forget_voters = forget_voters
        self._core = core
        self._own = own
        self._registrar = registrar
        self._registered_as: BootstrapId | None = None
        self.asked_first: Sequence[str] = ()  # addresses that the next registration tries first
        self._peers = peers
        self._store = store
        self._timeout_ticks = election_timeout_ticks
        self._ticks = self._leaderless_ticks = 0
        # For this many more ticks, the first voter of a new cluster retries the first election.
        self._first_election_ticks = 0

    def on_bootstrapped(self, initial_members: Sequence[MemberRecord]) -> None:
        """Lets the first voter of a new cluster start the election without a timeout.

        There is no earlier leader to wait for. Only one node does this, so the votes do not
        split. If this node fails, the others start an election after their timeout."""
        first = next((member.node_id for member in initial_members if member.role == Role.VOTER), 0)
        if first == self._core.id and not self._core.is_sole_voter:
            self._first_election_ticks = self._timeout_ticks

    def begin(self) -> None:
        """Registers the node. A sole voter has no reason to wait for an election timeout."""
        self._register()
        if self._core.is_sole_voter:
            self._core.campaign()

    def on_members_changed(self) -> None:
        """Passes a new seal to a registration that still runs, or the cluster would refuse it."""
        before, now = self._registered_as, self._own.log_bootstrap
        if before is not None and now is not None and not before.fits(now):
            self._register()

    def _register(self) -> None:
        self._registered_as = self._own.store_bootstrap
        self._registrar.ask(self._registered_as, self._own.voter_index)

    def on_tick(self) -> None:
        """Raises OtherBootstrap if this node must not serve clients."""
        if self._peers.foreign_message is not None:
            self._check_foreign_leader(*self._peers.foreign_message)
        if self._first_election_ticks and self._core.term == BOOTSTRAP_TERM:
            # The pre-vote is repeated, because the other initial members open their logs a moment
            # later.
            self._first_election_ticks -= 1
            self._core.campaign()
        self._leaderless_ticks = 0 if self._core.hears_leader else self._leaderless_ticks + 1
        if self._is_due(self._leaderless_ticks, LEADERLESS_TIMEOUTS):
            self._register()
        if self._is_due(self._leaderless_ticks, CLAIM_TIMEOUTS):
            # A node of an earlier restore may have taken the place of a voter, and stopped since.
            self._forget_voters()
        self._ticks += 1
        if self._is_due(self._ticks, LEADERLESS_TIMEOUTS):
            self._ask_refusing_members()
            self._ask_for_address_of_leader()

    def _is_due(self, ticks: int, every_timeouts: int) -> bool:
        return ticks > 0 and ticks % (every_timeouts * self._timeout_ticks) == 0

    def _ask_for_address_of_leader(self) -> None:
        """Registers again if this node hears a leader that its replies do not reach. The leader may
        have moved, and without replies, it does not send the entry with its new address."""
        leader_id, peers = self._core.heard_leader_id, self._peers
        if leader_id in (NO_NODE, self._core.id):
            return
        if leader_id not in peers.counters()["connected"] or leader_id in peers.refusals:
            self._register()

    def _ask_refusing_members(self) -> None:
        """Registers with the members that treat this node as removed, even if it has a leader.

        After `metastore recover` on one node, the other nodes can return and form a second cluster.
        They must stop, because the operator has chosen the first one."""
        refusing = [
            n for n, reason in self._peers.refusals.items() if reason == PeerRefusal.REMOVED
        ]
        members = map(self._own.applied.get, refusing)
        self.asked_first = [member.client for member in members if member is not None]
        if self.asked_first:
            self._register()

    def _check_foreign_leader(self, sender: int, payload: bytes) -> None:
        """Raises OtherBootstrap if this node has bootstrapped a cluster of its own by mistake, and
        the leader of another cluster with the same id sends messages to it.

        The node has probably lost its disk and was started without the other members. Clients of
        the other cluster would find it at its old address, and their writes would be lost."""
        is_empty = not self._store.key_count and self._store.revision <= FIRST_REVISION
        if self._core.is_sole_voter and is_empty and _is_of_leader(payload, sender):
            raise OtherBootstrap(
                "this node has bootstrapped its own cluster, but is receiving messages from node "
                f"{sender}, the leader of another cluster with the same cluster_id. If this node "
                "belongs to that cluster, list all of its members in the `members` setting, and "
                "start this node with a new data_dir. Otherwise, choose another cluster_id"
            )


def _is_of_leader(payload: bytes, sender: int) -> bool:
    """Returns whether the payload contains a message that only a leader sends."""
    try:
        messages = decode_messages(payload, sender)
    except MalformedMessage:
        return False
    return any(isinstance(message, AppendEntries | Heartbeat) for message in messages)
