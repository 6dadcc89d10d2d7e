"""etcd's rules for membership changes, and its texts for refused changes.

Used by cluster.py. The functions are pure, and check a member list and the nodes that are running.
The leader of the cluster has its own rules and makes the final decision. The rules here are checked
first, so that a client gets the same error as from etcd's `strict-reconfig-check`.
"""

from collections.abc import Collection, Sequence

from metastore.etcd.calls import ApiError, Status
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.etcd_options import LEARNERS_MAX
from metastore.transport.protocol.member_ops import (
    NO_SUCH_MEMBER,
    TEXT_CHARACTERS_MAX,
    WOULD_LOSE_QUORUM,
    MemberInfo,
    MemberState,
    Role,
)
from metastore.transport.urls import Url, parse_url

PEER_URLS_EXIST = "etcdserver: Peer URLs already exists"
MEMBER_EXISTS = "etcdserver: member ID already exist"
BAD_URLS = "etcdserver: given member URLs are invalid"
MEMBER_NOT_FOUND = "etcdserver: member not found"
NOT_LEARNER = "etcdserver: can only promote a learner member"
LEARNER_NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"
TOO_MANY_LEARNERS = "etcdserver: too many learner members in cluster"
NOT_ENOUGH_STARTED = "etcdserver: re-configuration failed due to not enough started members"
UNHEALTHY = "etcdserver: unhealthy cluster"


def parse_peer_urls(urls: Sequence[str]) -> Sequence[Url]:
    """Returns the parsed URLs, at least one. Spaces around them are removed, as in etcd. Raises
    ApiError."""
    try:
        found = [parse_url(url.strip()) for url in urls]
    except BadAddress:
        found = []
    is_too_long = len(",".join(urls)) > TEXT_CHARACTERS_MAX
    if not found or is_too_long or any(url.address.is_wildcard for url in found):
        raise ApiError(Status.INVALID_ARGUMENT, BAD_URLS)
    return found


def find_member(members: Sequence[MemberInfo], node_id: int) -> MemberInfo:
    for member in members:
        if member.node_id == node_id:
            return member
    raise ApiError(Status.NOT_FOUND, MEMBER_NOT_FOUND)


def check_may_add(
    members: Sequence[MemberInfo],
    alive: Collection[int],
    urls: Collection[Url],
    *,
    is_learner: bool,
    learners_max: int = LEARNERS_MAX,
) -> None:
    """Raises ApiError if etcd would refuse the new member. As in etcd, dangerous changes are
    checked before invalid ones."""
    voters = _voters(members)
    started = sum(map(_is_started, voters))
    # A cluster with one voter may always add a second one.
    is_second = len(voters) == started == 1
    if not is_learner and not is_second and started < (len(voters) + 1) // 2 + 1:
        raise _not_enough_started()
    if any(voter.node_id not in alive for voter in voters):
        raise ApiError(Status.UNAVAILABLE, UNHEALTHY)
    check_places(members, urls, is_new_learner=is_learner)
    learners = len(members) - len(voters)
    if is_learner and learners >= learners_max:
        raise ApiError(Status.FAILED_PRECONDITION, TOO_MANY_LEARNERS)


def check_places(
    members: Sequence[MemberInfo], urls: Collection[Url], *, is_new_learner: bool = False
) -> None:
    """Raises ApiError if a member already uses one of these URLs.

    etcd derives the id of a member from its URLs and the time in seconds. A learner that is added
    again before it has started counts as the same id, so the error is MEMBER_EXISTS."""
    addresses = {str(url.address) for url in urls}
    for member in members:
        if member.peer in addresses:
            is_same = is_new_learner and member.role == Role.LEARNER and not _is_started(member)
            text = MEMBER_EXISTS if is_same else PEER_URLS_EXIST
            raise ApiError(Status.FAILED_PRECONDITION, text)


def check_may_remove(members: Sequence[MemberInfo], leaving: MemberInfo) -> None:
    """Raises ApiError if too few started voters would remain. The leader checks whether enough
    voters are running."""
    if leaving.role == Role.LEARNER:
        return
    staying = [voter for voter in _voters(members) if voter.node_id != leaving.node_id]
    if sum(map(_is_started, staying)) < len(staying) // 2 + 1:
        raise _not_enough_started()


def check_may_promote(members: Sequence[MemberInfo], learner: MemberInfo) -> None:
    if learner.role != Role.LEARNER:
        raise ApiError(Status.FAILED_PRECONDITION, NOT_LEARNER)
    if not _is_started(learner):
        raise ApiError(Status.FAILED_PRECONDITION, LEARNER_NOT_READY)
    voters = _voters(members)
    if sum(map(_is_started, voters)) + 1 < (len(voters) + 1) // 2 + 1:
        raise _not_enough_started()


def in_etcds_words(error: ApiError, *, is_promotion: bool = False, peer: str = "") -> ApiError:
    """Returns etcd's error for a change that the leader refused, if etcd has one. `peer` is the
    requested peer address."""
    text = error.message
    if text.startswith(NO_SUCH_MEMBER):
        return ApiError(Status.NOT_FOUND, MEMBER_NOT_FOUND)
    if text.startswith(WOULD_LOSE_QUORUM):
        return ApiError(Status.UNAVAILABLE, UNHEALTHY)
    if peer and text.startswith(f"metastore: {peer} is an address of node"):
        return ApiError(Status.FAILED_PRECONDITION, PEER_URLS_EXIST)
    if is_promotion and error.code == Status.FAILED_PRECONDITION:
        return ApiError(Status.FAILED_PRECONDITION, LEARNER_NOT_READY)
    return ApiError(error.code, text.replace("tcp://", "")) if "tcp://" in text else error


def _voters(members: Sequence[MemberInfo]) -> Sequence[MemberInfo]:
    """Returns all members that vote or will vote. As in etcd, a new voter counts before it has
    caught up."""
    return [member for member in members if member.role != Role.LEARNER]


def _is_started(member: MemberInfo) -> bool:
    return member.state != MemberState.AWAITED


def _not_enough_started() -> ApiError:
    # etcd defines a better code for this error, but its server does not use it.
    return ApiError(Status.UNKNOWN, NOT_ENOUGH_STARTED)
