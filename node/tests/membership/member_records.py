"""Records and requests for membership tests. The addresses of a node follow from its id."""

from typing import Any

from msgspec.structs import replace

from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.raft.model import ConfigurationState
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol.member_ops import (
    Announcement,
    JoinRequest,
    MemberUpdate,
    Promote,
    Remove,
)

type Addresses = tuple[str, str, str, str]


def places(node_id: int, host: str = "here") -> Addresses:
    return (
        f"tcp://{host}:{node_id}0",
        f"tcp://{host}:{node_id}1",
        f"tcp://{host}:{node_id}2",
        f"tcp://{host}:{node_id}3",
    )


def directory(node_id: int) -> int:
    return 1000 + node_id


def record(node_id: int, role: str = "voter", **more: Any) -> MemberRecord:
    """Returns the record of a node that has registered."""
    peer, client, status, snapshot = places(node_id)
    made = MemberRecord(node_id, role, peer, client, status, snapshot, directory(node_id))
    return replace(made, **more)


def bootstrapped(*members: MemberRecord) -> Membership:
    return first_membership(members, index=1)


def three() -> Membership:
    return bootstrapped(record(1), record(2), record(3))


def with_learner(membership: Membership, member: MemberRecord) -> Membership:
    state = membership.configuration
    learners = (*state.learners, member.node_id)
    configuration = ConfigurationState(voters=state.voters, learners=learners)
    return membership.changed(configuration, put=[member], index=membership.index + 1)


def awaiting(membership: Membership, member: MemberRecord) -> Membership:
    return membership.changed(membership.configuration, put=[member], index=membership.index + 1)


def add(node_id: int, role: str = "voter", priority: int = 0, peer_urls: str = "") -> Announcement:
    return Announcement(node_id, role, *places(node_id), priority, peer_urls)


def join(
    node_id: int,
    role: str = "voter",
    *,
    host: str = "here",
    directory_id: int | None = None,
    name: str = "",
    client_urls: str = "",
    peer_urls: str = "",
    bootstrap: BootstrapId | None = None,
) -> JoinRequest:
    number = directory(node_id) if directory_id is None else directory_id
    reported = (number, name, client_urls, peer_urls, 1, bootstrap)
    return JoinRequest(node_id, role, *places(node_id, host), *reported, 0)


def promote(node_id: int) -> Promote:
    return Promote(node_id)


def remove(node_id: int) -> Remove:
    return Remove(node_id)


def update(
    node_id: int,
    addresses: Addresses = ("", "", "", ""),
    priority: int | None = None,
    peer_urls: str = "",
) -> MemberUpdate:
    return MemberUpdate(node_id, *addresses, priority, peer_urls)
