"""Makes members without addresses, and member lists of a cluster, for tests."""

from collections.abc import Iterable

from metastore.engines.contract import SnapshotMeta
from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.membership.address_book import to_record
from metastore.node.raft.model import ConfigurationState, Snapshot
from metastore.node.settings.schema import Settings
from metastore.node.storage.recovery import to_snapshot
from metastore.transport.protocol.member_ops import Role


def initial_members(voters: Iterable[int]) -> list[MemberRecord]:
    return [MemberRecord(node_id, Role.VOTER.value, "", "", "", "") for node_id in voters]


def listed_in(settings: Settings) -> list[MemberRecord]:
    return [to_record(member) for member in settings.members]


def bootstrapped_by(*voters: int) -> Membership:
    """Returns the member list with which all initial members start."""
    return first_membership(initial_members(voters), 1)


def record_of(configuration: ConfigurationState, index: int = 1) -> Membership:
    """Returns a member list that contains only Raft's configuration."""
    return Membership(configuration, index=index)


def snapshot_of(index: int, term: int, membership: Membership) -> Snapshot:
    return to_snapshot(SnapshotMeta(index, term, membership.encode()))
