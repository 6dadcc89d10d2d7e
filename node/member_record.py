"""The replicated member list, and how log entries change it.

The core computes which members are voters and
learners (raft/changes.py). This module adds the addresses, roles and data directories of the
members. All nodes that applied the same entries have the same list.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgpack
from msgspec import Struct, field
from msgspec.structs import astuple, replace

from metastore.base.decoding import Unsigned, checked, unpack
from metastore.engines.contract import (
    EntryUnreadable,
    FromLaterRelease,
    LogEntry,
    SnapshotMeta,
    StorageDamaged,
)
from metastore.node.raft.changes import Changer, ChangeRefused, restore
from metastore.node.raft.model import ConfigurationChange, ConfigurationState
from metastore.transport.peers.peer_header import NO_BOOTSTRAP, BootstrapId
from metastore.transport.protocol.member_ops import MemberInfo, MemberState, Role
from metastore.transport.protocol.operations import FIRST_VERSION

FORMAT_VERSION = 2
_ORIGIN_BYTES = 8


class RecordDamaged(Exception):
    """The bytes are not a member list that this version can decode."""


class LaterRecord(RecordDamaged):
    """The member list has a format version or a role that only a later release knows."""


class MemberRecord(Struct, frozen=True, array_like=True):
    """One member.

    `role` is the intended role. A future voter is a learner in the Raft configuration until it has
    caught up. `directory_id` identifies the data directory. It is 0 until an announced or restored
    member has reported it. Members with a higher `priority` are preferred as leader. `name`,
    `client_urls` and `peer_urls` (separated by commas) are information for clients, which the
    cluster does not use. `version_max` is the highest cluster version that the member supported
    when it last registered."""

    node_id: int
    role: str
    peer: str = ""
    client: str = ""
    status: str = ""
    snapshot: str = ""
    directory_id: int = 0
    priority: int = 0
    name: str = ""
    client_urls: str = ""
    peer_urls: str = ""
    version_max: int = FIRST_VERSION

    @property
    def addresses(self) -> tuple[str, str, str, str]:
        return (self.peer, self.client, self.status, self.snapshot)

    def at(self, addresses: Iterable[str]) -> MemberRecord:
        """Returns this member with four other addresses."""
        peer, client, status, snapshot = addresses
        return replace(self, peer=peer, client=client, status=status, snapshot=snapshot)

    @property
    def votes(self) -> bool:
        """Returns whether the member votes in its intended role."""
        return self.role != Role.LEARNER


class Membership(Struct, frozen=True, array_like=True):
    """The member list after one log entry.

    `members` contains all members in the configuration and the awaited ones, in the order of their
    ids. Awaited members are not in the configuration. `removed` contains ids that must never be
    used again. `index` is the index of the entry that produced this list.

    `leaving` contains the members that will be removed when the joint configuration ends. Until
    then, their votes are needed. `bootstrap` gets its seal with the first data directory in the
    list, and a new one when a sole member admits a second one.
    After `metastore recover`, `recovered_from` describes the
    log with which the cluster has continued: its origin, its last index and its last term."""

    configuration: ConfigurationState = field(default_factory=ConfigurationState)
    members: tuple[MemberRecord, ...] = ()
    removed: tuple[int, ...] = ()
    index: int = 0
    leaving: tuple[int, ...] = ()
    bootstrap: BootstrapId = NO_BOOTSTRAP
    recovered_from: tuple[int, int, int] | None = None

    def get(self, node_id: int) -> MemberRecord | None:
        return next((member for member in self.members if member.node_id == node_id), None)

    @property
    def voter_ids(self) -> frozenset[int]:
        """Returns the voters of both halves of the configuration."""
        return frozenset(self.configuration.voters + self.configuration.voters_outgoing)

    @property
    def active_ids(self) -> frozenset[int]:
        """Returns all members in the configuration."""
        state = self.configuration
        return self.voter_ids | frozenset(state.learners + state.learners_next)

    @property
    def directories(self) -> dict[int, int]:
        """Returns the directory ID of each member in the configuration."""
        active = self.active_ids
        return {m.node_id: m.directory_id for m in self.members if m.node_id in active}

    @property
    def cluster_version(self) -> int:
        """Returns the highest version that all members in the configuration support, also those
        that are not running (transport/protocol/versions.py)."""
        active = self.active_ids
        supported = (member.version_max for member in self.members if member.node_id in active)
        return min(supported, default=FIRST_VERSION)

    def ids_below(self, version: int) -> list[int]:
        """Returns the members in the configuration that do not support this cluster version."""
        below = (member.node_id for member in self.members if member.version_max < version)
        return sorted(self.active_ids.intersection(below))

    def state_of(self, member: MemberRecord) -> MemberState:
        state, node_id = self.configuration, member.node_id
        if node_id in state.voters:
            return MemberState.MEMBER
        if node_id in state.voters_outgoing:
            return MemberState.LEAVING
        if node_id in state.learners:
            return MemberState.JOINING if member.votes else MemberState.MEMBER
        return MemberState.AWAITED

    def infos(self) -> list[MemberInfo]:
        """Returns the members in the form that results use."""
        return [
            MemberInfo(
                member.node_id,
                member.role,
                self.state_of(member).value,
                *member.addresses,
                member.directory_id,
                member.priority,
                member.name,
                member.client_urls,
                member.peer_urls,
            )
            for member in self.members
        ]

    def changed(
        self,
        configuration: ConfigurationState,
        *,
        put: Iterable[MemberRecord] = (),
        removed: Iterable[int] = (),
        seal: int = 0,
        index: int,
    ) -> Membership:
        """Returns the member list after the entry at `index`. `put` contains members to add or
        replace. `removed` contains ids to remove permanently. `seal` is the new seal, or 0.

        If a member still votes in the old half of a joint configuration, it stays in the list until
        the joint configuration ends. If a member leaves the configuration without being removed, it
        becomes awaited, and its ID is reserved for the data directory given in `put`."""
        put = tuple(put)
        bootstrap = self.bootstrap._replace(seal=seal) if seal else _sealed(self.bootstrap, put)
        after = replace(self, configuration=configuration, bootstrap=bootstrap)
        active = after.active_ids
        to_remove = set(removed).union(self.leaving)
        by_id = {member.node_id: member for member in self.members}
        by_id |= {member.node_id: member for member in put}
        excluded = to_remove - active
        return replace(
            after,
            members=tuple(by_id[node_id] for node_id in sorted(by_id) if node_id not in excluded),
            removed=tuple(sorted(excluded.union(self.removed))),
            index=index,
            leaving=tuple(sorted(to_remove & active)),
        )

    def encode(self) -> bytes:
        """Returns the list as bytes, for the field `configuration` of a SnapshotMeta."""
        return bytes(msgpack.packb((FORMAT_VERSION, *astuple(self)), default=astuple))

    @classmethod
    def decode(cls, data: bytes) -> Membership:
        """Returns the decoded member list. Empty bytes mean an empty list, because a node that has
        not joined yet has no list. Raises RecordDamaged."""
        if not data:
            return cls()
        membership = checked(cls, _fields_in(data), RecordDamaged)
        _check_roles(membership.members)
        return membership


def first_membership(
    members: Sequence[MemberRecord], index: int, source: bytes = b""
) -> Membership:
    """Returns the member list of a new cluster. Every initial member computes the same list.
    `source` identifies the data with which the cluster starts."""
    ordered = tuple(sorted(members, key=lambda member: member.node_id))
    voters = tuple(member.node_id for member in ordered if member.votes)
    learners = tuple(member.node_id for member in ordered if not member.votes)
    configuration = ConfigurationState(voters=voters, learners=learners)
    bootstrap = _sealed(BootstrapId(_origin(ordered, index, source)), ordered)
    return Membership(configuration, ordered, (), index, bootstrap=bootstrap)


def _origin(members: Iterable[MemberRecord], index: int, source: bytes) -> int:
    """Returns the origin of a bootstrap, a digest that is the same on every initial member. It
    covers the data directories, so a bootstrap cannot recur. It leaves out the addresses for
    clients, which the initial members may list differently."""
    listed = [(m.node_id, m.role, m.peer, m.directory_id) for m in members]
    packed = msgpack.packb((listed, index, source))
    digest = hashlib.blake2b(packed, digest_size=_ORIGIN_BYTES).digest()
    return int.from_bytes(digest, "big") or 1


def _sealed(bootstrap: BootstrapId, put: Iterable[MemberRecord]) -> BootstrapId:
    """Returns the bootstrap, with a seal if `put` registers the first data directory.

    Two restores of one backup have the same origin, because their directories are not known in
    advance. Without different seals, their logs could be joined by mistake."""
    if bootstrap.seal:
        return bootstrap
    directories = (member.directory_id for member in put if member.directory_id)
    return bootstrap._replace(seal=next(directories, 0))


class Edits(NamedTuple):
    put: tuple[MemberRecord, ...] = ()  # members to add or replace
    removed: tuple[int, ...] = ()
    seal: Unsigned = 0  # a new value for BootstrapId.seal; 0 leaves it unchanged


def encode_edits(
    put: Iterable[MemberRecord] = (), removed: Iterable[int] = (), seal: int = 0
) -> bytes:
    """Returns the `context` of a ConfigurationChange, with the changes of the member list that are
    not part of the Raft configuration."""
    records = [astuple(member) for member in put]
    return bytes(msgpack.packb((FORMAT_VERSION, records, list(removed), seal)))


def decode_edits(data: bytes) -> Edits:
    """Decodes the result of `encode_edits`. Raises RecordDamaged."""
    if not data:
        return Edits()
    edits = checked(Edits, _fields_in(data), RecordDamaged)
    _check_roles(edits.put)
    return edits


def decode_change(entry: LogEntry) -> tuple[ConfigurationChange, Edits]:
    """Decodes a committed entry. Returns the Raft change, and the changes of the member list.

    Raises EntryUnreadable if this node has an earlier release than the leader that created the
    entry."""
    try:
        change = ConfigurationChange.decode(entry.data)
        return change, decode_edits(change.context)
    except (ValueError, RecordDamaged) as error:
        raise EntryUnreadable(entry, error) from None


def _fields_in(data: bytes) -> list[object]:
    """Returns the fields after the number of the format."""
    match unpack(data, RecordDamaged):
        case (int(number), *fields) if number == FORMAT_VERSION:
            return fields
        case (int(number), *_) if number > FORMAT_VERSION:
            raise LaterRecord(f"the member list has format {number}")
    raise RecordDamaged(f"not a member list of format {FORMAT_VERSION}")


def _check_roles(members: Iterable[MemberRecord]) -> None:
    if any(member.role not in tuple(Role) for member in members):
        raise LaterRecord("a member has an unknown role")


def membership_of(meta: SnapshotMeta, file: object = "") -> Membership:
    """Decodes the member list of a snapshot or log base. Raises StorageDamaged if the list is
    damaged; the message begins with `file`, if there is one."""
    try:
        return Membership.decode(meta.configuration)
    except RecordDamaged as error:
        where = file or f"the member list at index {meta.index}"
        if isinstance(error, LaterRecord):
            raise FromLaterRelease(where, error) from None
        raise StorageDamaged(f"{where}: {error}") from None


def membership_after(membership: Membership, entry: LogEntry) -> Membership:
    """Returns the member list after a configuration entry. An entry that cannot be applied changes
    nothing, as on every node. Raises EntryUnreadable."""
    change, (put, removed, seal) = decode_change(entry)
    try:
        configuration, progress = restore(membership.configuration, entry.index, 1)
        changer = Changer(configuration, progress, entry.index, 1)
        after = changer.make(change)[0].to_state()
    except ChangeRefused:
        return membership
    return membership.changed(after, put=put, removed=removed, seal=seal, index=entry.index)
