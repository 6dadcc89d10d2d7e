"""Collects the addresses of all members, for connections, admission and redirects.

This module runs on the loop. The replicated member list decides which nodes are members. The
setting `members` only adds addresses to try, because a whole cluster can move while it is stopped.

A node that has not joined yet has no member list, and a node that was stopped can have an old one.
Both use the members that the leader sent when they registered. Without a leader, they learn of
newer voters from the registrations of these voters.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from metastore.node.member_record import MemberRecord
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.settings.schema import Settings
from metastore.node.settings.values import ListedMember
from metastore.transport.peers.peer_header import names_directory
from metastore.transport.protocol import versions
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.member_ops import JoinRequest, MemberInfo, MemberState

type _Member = MemberRecord | MemberInfo | JoinRequest


def to_record(member: ListedMember) -> MemberRecord:
    """Returns the record of a member from the settings."""
    return MemberRecord(member.node_id, member.role, *member.addresses)


def own_record(settings: Settings, addresses: Sequence[str], directory_id: int) -> MemberRecord:
    """Returns the record of this node, which it sends to the cluster at every start. `addresses`
    contains its peer, client, status and snapshot address."""
    return MemberRecord(
        settings.node_id,
        settings.role,
        directory_id=directory_id,
        name=settings.name,
        client_urls=",".join(settings.etcd_advertise),
        peer_urls=",".join(settings.etcd_peer_urls),
        version_max=versions.CLUSTER_VERSION_MAX,
    ).at(addresses)


class _Move(NamedTuple):
    """A member's new addresses. Valid while the member list contains the peer address `before`."""

    before: str
    peer: str
    snapshot: str


class AddressBook:
    """The addresses of the current members. Peer addresses have this order of precedence:

    1. the setting `dial`, which excludes all other addresses;
    2. a new address that the member itself has reported (`note_move`, `note_voter`);
    3. the member list: the leader's while it is newer (`note_leader_members`), or else our own;
    4. the setting `members` (`hints`)."""

    def __init__(
        self, own: OwnMembership, hints: Sequence[MemberRecord], dial: Mapping[int, str]
    ) -> None:
        self.own = own
        self._own_id = own.node_id
        self._dial = dial
        self._hints = {hint.node_id: hint for hint in hints}
        self._moves: dict[int, _Move] = {}
        self.leader_members: Sequence[MemberInfo] = ()
        self._leader_members_index = 0
        # Replaced instead of changed, because the registrar's thread reads it.
        self._voters: Mapping[int, JoinRequest] = {}

    def note_leader_members(self, members: Sequence[MemberInfo], index: int) -> None:
        """Records the list that the leader sent when this node registered, and its log index."""
        self.leader_members = tuple(members)
        self._leader_members_index = index
        self.forget_voters()

    def forget_voters(self) -> bool:
        """Drops the claims of `note_voter`, and returns whether there were any. A wrong claim must
        not last, and a true one is repeated."""
        claims, self._voters = self._voters, {}
        return bool(claims)

    def note_voter(self, join: JoinRequest) -> bool:
        """Records a node that is a voter in a newer member list. Returns whether this is news.

        The election of a leader may need this node's vote for a voter that it has never heard of.
        A directory that was removed or replaced is a voter only in the lists before that change."""
        own, known = self.own.newest, self._voters.get(join.node_id)
        if not self._is_own_bootstrap(join) or join.voter_index <= own.index:
            return False
        if known is not None and (join == known or join.voter_index < known.voter_index):
            return False
        self._voters = {**self._voters, join.node_id: join}
        return True

    def _is_own_bootstrap(self, join: JoinRequest) -> bool:
        own = self.own.log_bootstrap
        if own is None or join.bootstrap is None:
            return False
        origin, seal = join.bootstrap
        # A restored member that starts late has no seal yet.
        return own.origin == origin and own.seal in (0, seal)

    @property
    def _members(self) -> Sequence[_Member]:
        """Returns the members with which this node communicates.

        The members that the leader sent are used while the member list of this node is older. The
        old list may lack the leader, or contain it with a former data directory. The node would
        then refuse its leader and never get a newer list."""
        active = self.own.applied.active_ids
        by_id: dict[int, _Member]
        by_id = {m.node_id: m for m in self.own.applied.members if m.node_id in active}
        if self.own.applied.index < self._leader_members_index:
            by_id |= {i.node_id: i for i in self.leader_members if i.state != MemberState.AWAITED}
        list_index = max(self.own.applied.index, self._leader_members_index)
        by_id |= {n: join for n, join in self._voters.items() if join.voter_index > list_index}
        return list(by_id.values())

    def _member_or_none(self, node_id: int) -> _Member | None:
        return next((member for member in self._members if member.node_id == node_id), None)

    def peer_addresses(self) -> dict[int, list[str]]:
        """Returns the peer addresses of each other member, the most likely one first."""
        return {
            member.node_id: self._addresses_of(member)
            for member in self._members
            if member.node_id != self._own_id
        }

    def without_address(self) -> list[int]:
        """Returns the other members whose peer address is not known, for example after a restore
        that got only their ids."""
        return sorted(node_id for node_id, known in self.peer_addresses().items() if not known)

    def _addresses_of(self, member: _Member) -> list[str]:
        if pinned := self._dial.get(member.node_id):
            return [pinned]
        return _distinct(*(location.peer for location in self._locations(member)))

    def _locations(self, member: _Member) -> Iterator[_Member | _Move]:
        """Yields where a member may be, the most likely location first."""
        move = self._moves.get(member.node_id)
        if move is not None and move.before == member.peer:
            yield move
        yield member
        # A position in `members` can differ from the id, so a hint can be another member's address.
        hint = self._hints.get(member.node_id)
        if hint is not None and all(hint.peer != other.peer for other in self._members):
            yield hint

    def note_move(self, node_id: int, directory_id: int, peer: str, snapshot: str) -> bool:
        """Records the current addresses of a member. Returns whether they are new.

        They are used before the member list contains them, because changing the list may need this
        member: first its vote, and then its acknowledgement, for which it may need a snapshot."""
        member = self._member_or_none(node_id)
        if member is None or not names_directory(member.directory_id, directory_id):
            return False
        move = _Move(member.peer, peer, snapshot)
        if member.peer == peer or self._moves.get(node_id) == move:
            return False
        self._moves[node_id] = move
        return True

    def directories(self) -> Mapping[int, int]:
        """Returns the data directory that each other member must have, or 0 for a restored one."""
        others = (member for member in self._members if member.node_id != self._own_id)
        return {member.node_id: member.directory_id for member in others}

    def snapshot_address_or_none(self, node_id: int, peer_address: str) -> str | None:
        """Returns the snapshot address of the location at which the member gets its Raft messages.

        `peer_address` is the address in use. A proxy (`dial`) is assumed to lead to the most likely
        location."""
        member = self._member_or_none(node_id)
        if member is None:
            return None
        locations = list(self._locations(member))
        in_use = (location for location in locations if location.peer == peer_address)
        return next(in_use, locations[0]).snapshot

    def snapshot_addresses(self) -> dict[int, str]:
        """Returns the known snapshot addresses of the other members."""
        others = (member for member in self._members if member.node_id != self._own_id)
        return {member.node_id: member.snapshot for member in others if member.snapshot}

    def client_addresses(self) -> list[str]:
        """Returns the client addresses of the other members. The node contacts them to register."""
        addresses = [m.client for m in self._members if m.node_id != self._own_id]
        addresses += [hint.client for hint in self._hints.values() if hint.node_id != self._own_id]
        return _distinct(*addresses)

    def shown_to_clients(self) -> list[MemberAddresses]:
        """Returns (node id, client address, status address) of each member. A restored member can
        lack addresses until it has registered. The settings then provide them, as for a node
        without data."""
        shown = []
        listed = list(self._hints.values()) if len(self._hints) > 1 else []
        for member in self._members or listed:
            source = member if member.peer else self._hints.get(member.node_id, member)
            shown.append(MemberAddresses(member.node_id, source.client, source.status))
        return shown


def _distinct(*addresses: str) -> list[str]:
    return [address for address in dict.fromkeys(addresses) if address]
