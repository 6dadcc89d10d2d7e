"""Operations on the members of the cluster, and their results. Node and client share this module.

Such an operation must be the only one in its request (schema.py). The node carries out the
operation itself and does not pass it to a store. Only the leader can make changes. Decoding is
strict: if any bytes break the protocol, it raises MalformedRequest and no other exception.

    [MEMBERS]                                      the member list; a read, at any read level
    [MEMBER_CHANGE, [change, ...], is_forced]      makes several changes as one joint change
    [MOVE_LEADER, node_id]                         0: the leader chooses the next leader
    [CHECK_REPLICAS]                               compares the data of all replicas

    MEMBERS, MEMBER_CHANGE  [OK, leader_id, cluster_id, index, [member, ...]]
    MEMBER_CHANGE, ENROLL   [OK, [origin, seal], [[node_id, directory_id], ...]]
    MEMBER_CHANGE, PROBE    [OK, ProbeAnswer]
    MOVE_LEADER             [OK, leader_id]
    CHECK_REPLICAS          [OK, leader_id, index, [[node_id, verdict, digest], ...]]
    error                   [code, message]        as in schema.py

A change is one of the records of `MemberChange`, and a member is a `MemberInfo`.

`name` is only for display. `client_urls` contains the URLs of the node's etcd gateway, separated by
commas, or "" if the node has no gateway. `peer_urls` is the address `peer` in the words of an etcd
client or flag, or "". For a member list, `index` is the log index of the change that produced it.
For CHECK_REPLICAS, `index` is the log index at which the data were compared.

Every change is idempotent. If a change is already in effect, its result is the same as if the
leader had just made the change.
"""

from collections.abc import Sequence
from enum import IntEnum, StrEnum
from typing import Annotated, Any, NamedTuple, TypeAlias

from msgspec import Meta

from metastore.base.decoding import Unsigned, checked, unpack
from metastore.transport.protocol.validation import MalformedRequest

MEMBERS, MEMBER_CHANGE, MOVE_LEADER, CHECK_REPLICAS = 48, 49, 50, 51
MEMBER_OPERATIONS = frozenset((MEMBERS, MEMBER_CHANGE, MOVE_LEADER, CHECK_REPLICAS))
CHANGES_MAX = 16  # in one request
TEXT_CHARACTERS_MAX = 300  # of an address, a name, or a list of URLs
PRIORITY_MAX = 1000

# Error texts that programs compare.
NO_SUCH_MEMBER = "metastore: there is no such member"
REMOVED = "metastore: this node was removed from the cluster"
RECOVERED_AT = REMOVED + " by a recovery, which has kept the log up to index {} of term {}"
LOST_DATA = "metastore: this node has lost its data"
OTHER_BOOTSTRAP = "metastore: this node's log comes from another bootstrap of the cluster"
WOULD_LOSE_QUORUM = "metastore: the change would lose the quorum"


class Role(StrEnum):
    """The role that a member has, or will have once it has joined and caught up."""

    VOTER = "voter"
    LEARNER = "learner"  # receives all entries and never votes


class MemberState(StrEnum):
    """The progress of a member towards its role."""

    MEMBER = "member"  # has its role
    JOINING = "joining"  # a learner that will vote once it has caught up
    AWAITED = "awaited"  # announced, but not part of the configuration yet
    LEAVING = "leaving"  # votes only in the old half of a joint configuration


class ChangeKind(IntEnum):
    ADD = 1
    JOIN = 2
    PROMOTE = 3
    REMOVE = 4
    UPDATE = 5
    ENROLL = 6
    PROBE = 7


class MemberInfo(NamedTuple):
    """A member, as results describe it."""

    node_id: int
    role: str
    state: str
    peer: str
    client: str
    status: str
    snapshot: str
    directory_id: int  # 0 before the node's first registration
    priority: int
    name: str = ""
    client_urls: str = ""
    peer_urls: str = ""


_Text: TypeAlias = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]


class Announcement(NamedTuple):
    """ADD: announces a node that will join later."""

    kind: int
    node_id: Unsigned
    role: str
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    priority: Unsigned
    peer_urls: _Text


class JoinRequest(NamedTuple):
    """JOIN: registers a node. The node itself sends this at each start."""

    kind: int
    node_id: Unsigned
    role: str
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    directory_id: Unsigned
    name: _Text
    client_urls: _Text
    peer_urls: _Text
    version_max: Unsigned  # the highest cluster version that the node supports
    bootstrap: tuple[Unsigned, Unsigned] | None  # of the store to which the node belongs


class Enrollment(NamedTuple):
    """ENROLL: a node without data asks for its place. `node_id` is 0 if any id is right."""

    kind: int
    node_id: Unsigned
    role: str
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    directory_id: Unsigned
    place: Unsigned  # its id in the setting `members`, or 0
    list_digest: Unsigned  # identifies the setting `members`; 0 if the node must only join


class Probe(NamedTuple):
    """PROBE: a node asks what another one is to it. Every node answers, and nothing changes."""

    kind: int
    node_id: Unsigned
    directory_id: Unsigned
    incarnation: Unsigned
    bootstrap: tuple[Unsigned, Unsigned]
    list_digest: Unsigned  # identifies the setting `members`


class Relation(IntEnum):
    """The relation between the node that answers a probe and its sender."""

    SELF = 1
    EMPTY = 2  # has no log
    COPY = 3  # another process with the same data directory
    SAME_STORE = 4
    OTHER_STORE = 5


class ProbeAnswer(NamedTuple):
    relation: Relation
    node_id: Unsigned
    peers: tuple[_Text, ...]  # the peer addresses of its members; empty without a leader
    has_confirmed: bool  # whether its store has had the majority of the sender's `members`
    began_us: Unsigned  # of its history
    heard_ms: Unsigned | None  # since a peer with the sender's id last sent; None if long ago


class MemberUpdate(NamedTuple):
    """UPDATE: changes a member. "" and None keep the present value."""

    kind: int
    node_id: Unsigned
    peer: _Text
    client: _Text
    status: _Text
    snapshot: _Text
    priority: Unsigned | None
    peer_urls: _Text


class ChangeById(NamedTuple):
    """PROMOTE makes a learner a voter. After REMOVE, the id cannot be used again."""

    kind: int
    node_id: Unsigned


Change: TypeAlias = tuple[Any, ...]  # not checked yet
AddressChange: TypeAlias = Announcement | JoinRequest | Enrollment | MemberUpdate
MemberChange: TypeAlias = AddressChange | ChangeById | Probe
_CHANGES: dict[int, type[MemberChange]] = {
    ChangeKind.ADD: Announcement,
    ChangeKind.JOIN: JoinRequest,
    ChangeKind.PROMOTE: ChangeById,
    ChangeKind.REMOVE: ChangeById,
    ChangeKind.UPDATE: MemberUpdate,
    ChangeKind.ENROLL: Enrollment,
    ChangeKind.PROBE: Probe,
}


def addresses_in(change: AddressChange) -> tuple[str, str, str, str]:
    return (change.peer, change.client, change.status, change.snapshot)


class MemberRequest(NamedTuple):
    """A decoded request. Fields that the operation does not have are empty."""

    operation: int
    changes: tuple[MemberChange, ...] = ()
    is_forced: bool = False
    target: int = 0


def members() -> tuple[int]:
    return (MEMBERS,)


def member_change(changes: Sequence[Change], *, is_forced: bool = False) -> tuple[Any, ...]:
    return (MEMBER_CHANGE, tuple(map(tuple, changes)), is_forced)


def move_leader(node_id: int = 0) -> tuple[int, int]:
    return (MOVE_LEADER, node_id)


def check_replicas() -> tuple[int]:
    return (CHECK_REPLICAS,)


def decode_member_request(data: bytes) -> MemberRequest:
    """Decodes a request whose first operation is one of MEMBER_OPERATIONS.

    Raises MalformedRequest if the request is malformed or contains other operations."""
    operations = unpack(data, MalformedRequest)
    if type(operations) is not tuple or len(operations) != 1 or type(operations[0]) is not tuple:
        raise MalformedRequest("an operation on the members is a request of its own")
    operation = operations[0]
    types = tuple(map(type, operation))
    if types == (int,) and operation[0] in (MEMBERS, CHECK_REPLICAS):
        return MemberRequest(operation[0])
    if types == (int, int) and operation[0] == MOVE_LEADER and operation[1] >= 0:
        return MemberRequest(MOVE_LEADER, target=operation[1])
    if types != (int, tuple, bool) or operation[0] != MEMBER_CHANGE:
        raise MalformedRequest("no operation on the members has these fields")
    _, arrays, is_forced = operation
    if not 1 <= len(arrays) <= CHANGES_MAX:
        raise MalformedRequest(f"{len(arrays)} changes; a request can have 1 to {CHANGES_MAX}")
    changes = tuple(map(_decode_change, arrays))
    if len(changes) > 1 and any(isinstance(change, Enrollment | Probe) for change in changes):
        raise MalformedRequest("an enrollment or a probe is a request of its own")
    return MemberRequest(MEMBER_CHANGE, changes, is_forced)


def _decode_change(array: object) -> MemberChange:
    kind = array[0] if type(array) is tuple and array else None
    if type(kind) is not int or kind not in _CHANGES:
        raise MalformedRequest("a change is an array that starts with its kind")
    change: MemberChange = checked(_CHANGES[kind], array, MalformedRequest)
    if not isinstance(change, MemberUpdate | ChangeById | Probe) and change.role not in tuple(Role):
        raise MalformedRequest(f"unknown role {change.role[:TEXT_CHARACTERS_MAX]!r}")
    return change
