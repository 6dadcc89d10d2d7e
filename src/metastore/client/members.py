"""Membership changes as values, so that several can be applied at once:

    from metastore import members
    client.admin.member_change([members.remove(2), members.remove(3)])

These functions send nothing, and raise InvalidRequest if an argument is invalid. The leader checks
everything that depends on the state of the cluster.
"""

from collections.abc import Collection, Sequence
from typing import Literal, TypeAlias

from metastore.client.arguments import check_number, to_priority
from metastore.client.errors import InvalidRequest
from metastore.transport.addresses import NodeAddress, parse_node_address
from metastore.transport.errors import BadAddress
from metastore.transport.protocol import member_ops
from metastore.transport.protocol.member_ops import (
    CHANGES_MAX,
    PRIORITY_MAX,
    Announcement,
    ChangeMembers,
    MemberChange,
    MemberUpdate,
    MoveLeader,
    Promote,
    Remove,
    Role,
)
from metastore.transport.protocol.operations import Operation

NODE_ID_MAX = (1 << 64) - 1

MemberRole: TypeAlias = Literal["voter", "learner"]
Change: TypeAlias = MemberChange


def add(node_id: int, address: str, *, role: MemberRole = "voter", priority: int = 0) -> Change:
    """Returns a change that adds a new node at this address. The node becomes a member when it
    joins. `role` is "voter" or "learner"."""
    if role not in tuple(Role):
        raise InvalidRequest(f"role must be one of {', '.join(Role)}, not {role!r}")
    return Announcement(_id(node_id), Role(role), *_address(address), _priority(priority), "")


def promote(node_id: int) -> Change:
    """Returns a change that makes a learner a voter. The learner must have caught up."""
    return Promote(_id(node_id))


def remove(node_id: int) -> Change:
    """Returns a change that removes a member. The ID can never be used again."""
    return Remove(_id(node_id))


def update(node_id: int, *, address: str | None = None, priority: int | None = None) -> Change:
    """Returns a change that updates a member's address or priority. None keeps the current
    value."""
    if priority is None and address is None:
        raise InvalidRequest("nothing to update; specify an address or a priority")
    addresses = NodeAddress("", "", "", "") if address is None else _address(address)
    chosen = None if priority is None else _priority(priority)
    return MemberUpdate(_id(node_id), *addresses, chosen, "")


def change_of(changes: Sequence[Change], *, force: bool) -> ChangeMembers:
    """Returns an operation that applies all changes or none. Raises InvalidRequest unless there are
    1 to 16 changes."""
    if not isinstance(changes, Collection):
        raise InvalidRequest(f"changes must be a list of member changes, not {changes!r:.60}")
    if not 1 <= len(changes) <= CHANGES_MAX:
        raise InvalidRequest(f"expected 1 to {CHANGES_MAX} changes, got {len(changes)}")
    return member_ops.member_change(changes, is_forced=bool(force))


def move_of(node_id: int) -> Operation:
    """Returns an operation that transfers the leadership to `node_id`. If `node_id` is 0, the
    leader chooses the most suitable member."""
    check_number("node_id", node_id, maximum=NODE_ID_MAX)
    return MoveLeader(node_id)


def _id(node_id: int) -> int:
    check_number("node_id", node_id, minimum=1, maximum=NODE_ID_MAX)
    return node_id


def _priority(priority: int) -> int:
    return to_priority(priority, 0, PRIORITY_MAX)


def _address(text: str) -> NodeAddress:
    try:
        return parse_node_address(text)
    except BadAddress as error:
        raise InvalidRequest(str(error)) from None
