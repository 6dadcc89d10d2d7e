"""Operations on the members of the cluster, and their results. Node and client share this module.

Such an operation must be the only one in its request (schema.py). The node carries out the
operation itself and does not pass it to a store. Only the leader can make changes.

Every change is idempotent. If a change is already in effect, its result is the same as if the
leader had just made the change.
"""

from collections.abc import Iterable
from enum import IntEnum, StrEnum
from typing import Annotated, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from metastore.base.decoding import Unsigned
from metastore.transport.protocol.operations import Operation, Rights
from metastore.transport.protocol.results import Ok

CHANGES_MAX = 16  # maximum number of membership changes in one request
TEXT_CHARACTERS_MAX = 300  # maximum length of an address, a name, or a list of URLs
PRIORITY_MAX = 1000


class Role(StrEnum):
    """The role that a member has, or will have once it has joined and caught up."""

    VOTER = "voter"
    LEARNER = "learner"  # receives all entries and never votes


class MemberState(StrEnum):
    """The progress of a member towards its role."""

    MEMBER = "member"  # the member has reached its intended role
    JOINING = "joining"  # a learner that will vote once it has caught up
    AWAITED = "awaited"  # in the member list, but not yet a Raft voter or learner
    LEAVING = "leaving"  # votes only in the old half of a joint configuration


class MemberInfo(NamedTuple):
    """A member, as results describe it.

    `name` is only for display. `client_urls` contains the URLs of the node's etcd gateway,
    separated by commas, or "" if the node has no gateway. `peer_urls` is the address `peer` as an
    etcd client or flag specified it, or ""."""

    node_id: int
    role: str
    state: str
    peer: str
    client: str
    status: str
    snapshot: str
    directory_id: int  # the data directory's random ID; 0 until the node first registers
    priority: int
    name: str
    client_urls: str
    peer_urls: str


_Text: TypeAlias = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]


class _Change(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A change of one member, encoded as an array of its code (`tag`) and its fields."""

    node_id: Unsigned


class Announcement(_Change, frozen=True, tag=1):
    """Announces a node that will join later."""

    role: Role
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    priority: Unsigned
    peer_urls: _Text


class JoinRequest(_Change, frozen=True, tag=2):
    """Registers a node. The node itself sends this at each start."""

    role: Role
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    directory_id: Unsigned
    name: _Text
    client_urls: _Text
    peer_urls: _Text
    version_max: Unsigned  # the highest cluster version that the node supports
    # Identifies the cluster bootstrap that the node's log comes from (see BootstrapId in
    # peers/peer_header.py).
    bootstrap: tuple[Unsigned, Unsigned] | None
    # The log index of the node's committed member list if its directory votes there, or else 0.
    voter_index: Unsigned


class Enrollment(_Change, frozen=True, tag=6):
    """An empty node's request for a member ID. `node_id` is 0 if any ID is acceptable."""

    role: Role
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    directory_id: Unsigned
    position: Unsigned  # the node's ID according to the `members` setting; 0 if it has none
    # A hash of the `members` setting; 0 if the node cannot bootstrap a cluster and must join one.
    list_digest: Unsigned


class Probe(_Change, frozen=True, tag=7):
    """A query for the receiver's relation to the sender. Every node replies, and nothing
    changes."""

    directory_id: Unsigned
    incarnation: Unsigned
    bootstrap: tuple[Unsigned, Unsigned]
    list_digest: Unsigned  # a hash of the setting `members`


class Relation(IntEnum):
    """The relation between the node that replies to a probe and the probe's sender."""

    SELF = 1
    EMPTY = 2  # the replying node has no log
    COPY = 3  # the replying node is another process with the same directory ID
    SAME_STORE = 4
    OTHER_STORE = 5


class ProbeReply(NamedTuple):
    relation: Relation
    node_id: Unsigned
    # The peer addresses of all voters and learners; empty unless the replying node is the leader or
    # is in contact with the leader.
    peers: tuple[_Text, ...]
    # True if the replying node has the same `members` setting as the sender, and a majority of
    # those members has belonged to its store.
    has_confirmed: bool
    # The Unix time at which the replying node's store was last restored or recovered; 0 if never.
    began_us: Unsigned
    # The time since the replying node last heard from a peer with the probing node's ID. None if it
    # has not heard from one recently.
    heard_ms: Unsigned | None


class MemberUpdate(_Change, frozen=True, tag=5):
    """Changes a member. "" and None keep the current value."""

    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    priority: Unsigned | None
    peer_urls: _Text


class Promote(_Change, frozen=True, tag=3):
    """Makes a learner a voter."""


class Remove(_Change, frozen=True, tag=4):
    """Removes a member. Its id cannot be used again."""


AddressChange: TypeAlias = Announcement | JoinRequest | Enrollment | MemberUpdate
MemberChange: TypeAlias = AddressChange | Promote | Remove | Probe


def addresses_in(change: AddressChange) -> tuple[str, str, str, str]:
    return (change.peer, change.client, change.status, change.snapshot)


# Results


class MembersOk(Ok, frozen=True):
    leader_id: int
    cluster_id: int
    index: int  # the index of the log entry that produced this member list
    members: tuple[MemberInfo, ...]


class EnrollmentOk(Ok, frozen=True):
    bootstrap: tuple[Unsigned, Unsigned]
    directories: tuple[tuple[Annotated[int, Meta(ge=1)], int], ...]  # (node id, directory id)


class ProbeOk(Ok, frozen=True):
    answer: ProbeReply


class MoveOk(Ok, frozen=True):
    leader_id: int


class ReplicasOk(Ok, frozen=True):
    leader_id: int
    index: int  # the log index at which the replicas were compared
    # (node id, verdict such as "agrees" or "differs", hash of the replica's data)
    replicas: tuple[tuple[int, str, bytes], ...]


# Operations


class NodeOperation(Operation, frozen=True):
    """The base of the operations that a node carries out without its store."""


class ListMembers(NodeOperation, frozen=True, tag=48):
    result_type = MembersOk
    is_read = True

    def missing_permission(self, rights: Rights) -> str:
        return ""


class ChangeMembers(NodeOperation, frozen=True, tag=49):
    """Makes several changes as one joint change. An Enrollment has the result EnrollmentOk, and a
    Probe has the result ProbeOk."""

    changes: Annotated[tuple[MemberChange, ...], Meta(min_length=1, max_length=CHANGES_MAX)]
    is_forced: bool

    result_type = MembersOk

    def __post_init__(self) -> None:
        is_alone = len(self.changes) == 1
        if not is_alone and any(isinstance(one, Enrollment | Probe) for one in self.changes):
            raise ValueError("an enrollment or a probe must be the only change in its request")


class MoveLeader(NodeOperation, frozen=True, tag=50):
    node_id: Unsigned  # 0 lets the leader choose its successor

    result_type = MoveOk


class CheckReplicas(NodeOperation, frozen=True, tag=51):
    """Compares the data of all replicas."""

    result_type = ReplicasOk


MemberOperation: TypeAlias = ListMembers | ChangeMembers | MoveLeader | CheckReplicas


def member_change(changes: Iterable[MemberChange], *, is_forced: bool = False) -> ChangeMembers:
    return ChangeMembers(tuple(changes), is_forced)
