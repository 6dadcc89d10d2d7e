"""Checks frames from unauthenticated clients on a node that serves only its own gateway.

Such a node replaces an etcd with http peer URLs (the `insecure_plaintext` setting). It has no
secret, so the other nodes are unauthenticated too. They must still be able to register, to the
extent that etcd allows it: a new node needs `member add` first, and no member can move or replace
another member.

A member proves its identity with the random ID of its data directory, so the node never reveals
this ID to an unauthenticated client. As in etcd, anyone can claim a member between `member add` and
the member's first start, but not afterwards.
"""

from msgspec import structs
from msgspec.structs import replace

from metastore.node.member_record import Membership
from metastore.node.membership.enrollment import id_for
from metastore.transport.protocol import member_ops, schema
from metastore.transport.protocol.envelope import ClientFrame, Hello, Request
from metastore.transport.protocol.member_ops import (
    ChangeMembers,
    Enrollment,
    JoinRequest,
    MemberChange,
    Probe,
    addresses_in,
)

ONLY_THE_GATEWAY = (
    "this node serves clients only through its etcd API; to use the native protocol, configure a "
    "secret on all members (METASTORE_SECRET_FILE)"
)
NOT_ADDED = (
    "no member has been added with this address; run `etcdctl member add` first. If an existing "
    "member has lost its data, run `etcdctl member remove` before adding it again"
)


def with_own_directory(membership: Membership, node_id: int, directory_id: int) -> Membership:
    """Returns the member list for `admitted_or_refusal`. A restored sole member knows its directory
    before it has registered, so it can move and no unauthenticated client can impersonate it."""
    if [(member.node_id, member.directory_id) for member in membership.members] != [(node_id, 0)]:
        return membership
    return replace(membership, members=(replace(membership.members[0], directory_id=directory_id),))


def admitted_or_refusal(
    frame: ClientFrame, membership: Membership, *, has_leader: bool
) -> ClientFrame | str:
    """Returns the frame that the node should execute, or why it is refused."""
    if isinstance(frame, Hello):
        # Allowed although the reply lists the members, because etcd's peer port also reveals them.
        return frame
    if not isinstance(frame, Request):
        return ONLY_THE_GATEWAY
    try:
        operation, *_ = schema.decode_client_request(frame.request)
    except schema.MalformedRequest:
        return ONLY_THE_GATEWAY
    changes = operation.changes if isinstance(operation, ChangeMembers) else ()
    # A probe is safe to allow, because its reply reveals no directory ID.
    if len(changes) == 1 and isinstance(changes[0], Probe):
        return frame
    if len(changes) != 1 or not isinstance(changes[0], Enrollment | JoinRequest):
        return ONLY_THE_GATEWAY
    change = _registration_or_none(changes[0], membership)
    if change is None:
        return NOT_ADDED if has_leader else _refusal_without_leader(membership)
    if isinstance(change, JoinRequest):
        change = replace(change, voter_index=0)  # anyone could claim to be a newer voter
    request = schema.encode_request((member_ops.member_change((change,)),))
    return Request(frame.request_id, frame.read_level, request)


def _refusal_without_leader(membership: Membership) -> str:
    """This node may have missed the sender's addition, so NOT_ADDED could make an operator remove a
    healthy voter."""
    voters = ", ".join(map(str, sorted(membership.voter_ids)))
    return (
        f"a node without a leader does not know this member, and counts the voters {voters}; start "
        "more of these voters, or see docs/operations/runbooks/lost-quorum.md"
    )


def _registration_or_none(
    change: Enrollment | JoinRequest, membership: Membership
) -> MemberChange | None:
    node_id, addresses, directory_id = change.node_id, addresses_in(change), change.directory_id
    if not membership.index:
        return change  # safe, because a new cluster takes its addresses from its settings
    if isinstance(change, Enrollment):
        if any(member.directory_id == directory_id != 0 for member in membership.members):
            return change  # an existing member is only asking for its node ID
        node_id = id_for(change, membership)
    if node_id in membership.removed:
        return change  # the leader will refuse, which tells the removed node to stop
    member = membership.get(node_id)
    if member is None:
        return None
    if isinstance(change, JoinRequest) and member.directory_id == directory_id != 0:
        # As in etcd, only `member update` moves a member. A sole one registers with itself.
        kept = addresses if len(membership.members) == 1 else member.addresses
        peer, client, status, snapshot = kept
        return structs.replace(change, peer=peer, client=client, status=status, snapshot=snapshot)
    # A restored member is active, but has no directory until it registers.
    is_restored = isinstance(change, JoinRequest) and not member.directory_id
    is_free = is_restored or node_id not in membership.active_ids
    return change if is_free and addresses == member.addresses else None
