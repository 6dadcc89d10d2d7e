"""Operations on the members of the cluster, and their results. Node and client share this module.

Such an operation must be the only one in its request (schema.py). The node carries out the
operation itself and does not pass it to a store. Only the leader can make changes. Decoding is
strict: if any bytes break the protocol, it raises MalformedRequest and no other exception.

    [MEMBERS]                                      the member list; a read, at any read level
    [MEMBER_CHANGE, [change, ...], is_forced]      makes several changes as one joint change
    [MOVE_LEADER, node_id]                         0: the leader chooses the next leader
    [CHECK_REPLICAS]                               compares the data of all replicas

    change = [ADD, node_id, role, peer, client, status, snapshot, priority, peer_urls]
                                                   announces a node that will join later
             [JOIN, node_id, role, peer, client, status, snapshot, directory_id, name, client_urls,
              peer_urls]                           registers a node; sent by the node itself
             [JOIN_WITH_LOG, ... as JOIN ..., origin, seal]
                                                   as JOIN, for a node with a log of this bootstrap
             [ENROLL, node_id, role, peer, client, status, snapshot, directory_id, place, digest]
                                                   a node without data asks for its place, in a
                                                   request of its own (membership/enrollment.py)
             [PROMOTE, node_id]                    makes a learner a voter
             [REMOVE, node_id]                     permanent: the id cannot be used again
             [UPDATE, node_id, peer, client, status, snapshot, priority, peer_urls]
                                                   "" and None keep the present value

    MEMBERS, MEMBER_CHANGE  [OK, leader_id, cluster_id, index, [member, ...]]
    MEMBER_CHANGE, ENROLL   [OK, origin, [[node_id, directory_id], ...]]
    MOVE_LEADER             [OK, leader_id]
    CHECK_REPLICAS          [OK, leader_id, index, [[node_id, verdict, digest], ...]]
    error                   [code, message]        as in schema.py

    member = [node_id, role, state, peer, client, status, snapshot, directory_id, priority,
              name, client_urls, peer_urls]

`name` is only for display. `client_urls` contains the URLs of the node's etcd gateway, separated by
commas, or "" if the node has no gateway. `peer_urls` is the address `peer` in the words of an etcd
client or flag, or "". For a member list, `index` is the log index of the change that produced it.
For CHECK_REPLICAS, `index` is the log index at which the data were compared.

JOIN and JOIN_WITH_LOG may end with one more number: the highest cluster version that the node
supports (versions.py). Without this number, the node supports only the first version.

Every change is idempotent. If a change is already in effect, its result is the same as if the
leader had just made the change.
"""

from collections.abc import Sequence
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple, TypeAlias

import msgpack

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
    WITNESS = "witness"  # votes and stores no data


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
    JOIN_WITH_LOG = 7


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


Change: TypeAlias = tuple[Any, ...]

_NUMBER, _TEXT, _OR_NONE = (int,), (str,), (int, type(None))
_ADDRESSES = (_TEXT, _TEXT, _TEXT, _TEXT)
_JOIN = (_NUMBER, _TEXT, *_ADDRESSES, _NUMBER, _TEXT, _TEXT, _TEXT)
_CHANGES: dict[int, tuple[tuple[type, ...], ...]] = {
    ChangeKind.ADD: (_NUMBER, _TEXT, *_ADDRESSES, _NUMBER, _TEXT),
    ChangeKind.JOIN: _JOIN,
    ChangeKind.JOIN_WITH_LOG: (*_JOIN, _NUMBER, _NUMBER),
    ChangeKind.ENROLL: (_NUMBER, _TEXT, *_ADDRESSES, _NUMBER, _NUMBER, _NUMBER),
    ChangeKind.PROMOTE: (_NUMBER,),
    ChangeKind.REMOVE: (_NUMBER,),
    ChangeKind.UPDATE: (_NUMBER, *_ADDRESSES, _OR_NONE, _TEXT),
}
JOINS = (ChangeKind.JOIN, ChangeKind.JOIN_WITH_LOG)
_WITH_ROLE = (ChangeKind.ADD, ChangeKind.ENROLL, *JOINS)


class MemberRequest(NamedTuple):
    """A decoded request. Fields that the operation does not have are empty."""

    operation: int
    changes: tuple[Change, ...] = ()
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
    try:
        operations = msgpack.unpackb(data, use_list=False, strict_map_key=True)
    except Exception as error:  # the decoder's exceptions have no common base class
        raise MalformedRequest(f"not msgpack: {error}") from None
    if type(operations) is not tuple or len(operations) != 1 or type(operations[0]) is not tuple:
        raise MalformedRequest("an operation on the members is a request of its own")
    operation = operations[0]
    types = tuple(map(type, operation))
    if types == (int,) and operation[0] in (MEMBERS, CHECK_REPLICAS):
        return MemberRequest(operation[0])
    if types == (int, int) and operation[0] == MOVE_LEADER:
        _check_number(operation[1])
        return MemberRequest(MOVE_LEADER, target=operation[1])
    if types == (int, tuple, bool) and operation[0] == MEMBER_CHANGE:
        _check_changes(operation[1])
        return MemberRequest(MEMBER_CHANGE, operation[1], operation[2])
    raise MalformedRequest("no operation on the members has these fields")


def _check_changes(changes: tuple[Any, ...]) -> None:
    if not 1 <= len(changes) <= CHANGES_MAX:
        raise MalformedRequest(f"{len(changes)} changes, but 1 to {CHANGES_MAX} at once")
    for change in changes:
        if type(change) is not tuple or not change or type(change[0]) is not int:
            raise MalformedRequest("a change is an array that starts with its kind")
        shape = _CHANGES.get(change[0])
        if shape is not None and change[0] in JOINS and len(change) == len(shape) + 2:
            shape = (*shape, _NUMBER)  # with the cluster version
        if shape is None or len(change) != len(shape) + 1:
            raise MalformedRequest(f"no change of kind {change[0]} has {len(change)} fields")
        for value, allowed in zip(change[1:], shape, strict=True):
            if type(value) not in allowed:
                raise MalformedRequest(f"a change: {type(value).__name__} in the wrong place")
            if type(value) is int:
                _check_number(value)
            elif type(value) is str and len(value) > TEXT_CHARACTERS_MAX:
                raise MalformedRequest(f"a text of {len(value)} characters is too long")
        if change[0] in _WITH_ROLE and change[2] not in tuple(Role):
            raise MalformedRequest(f"unknown role {change[2]!r}")
        if change[0] == ChangeKind.ENROLL and len(changes) > 1:
            raise MalformedRequest("an enrollment is a request of its own")


def _check_number(value: int) -> None:
    if not 0 <= value < 1 << 64:
        raise MalformedRequest(f"{value} is no number of 64 bits")
