"""Encodes the requests that the registrar sends, and interprets the replies. Does no I/O.

Any process may listen at a former address of the cluster, so the replies are not trusted.
"""

from collections.abc import Sequence

from msgspec import Struct

from metastore.node.member_record import MemberRecord
from metastore.node.membership.enrollment import Enrolled, enrolled_or_none, list_digest
from metastore.node.settings.values import NODE_ID_MAX
from metastore.node.storage.identity import (
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedByRecovery,
    RemovedFromCluster,
)
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import DetailedFailure, Reason
from metastore.transport.protocol.member_ops import (
    Enrollment,
    EnrollmentOk,
    JoinRequest,
    MemberChange,
    MemberInfo,
    MembersOk,
    ProbeOk,
    ProbeReply,
    Role,
    member_change,
)
from metastore.transport.protocol.results import Code, Failure, Ok

_PREFIX = "metastore: "
TEXT_CHARACTERS_MAX = 1000  # text from other nodes is truncated to this length in logs and errors


class Registered(Struct, frozen=True):
    """The leader's member list contains this node with its current addresses. `members` are all
    members."""

    members: tuple[MemberInfo, ...]
    leader_id: int
    index: int = 0  # log index of the last change of the member list


class PermanentRefusal(Struct, frozen=True):
    """A permanent refusal: RemovedFromCluster, LostData, OtherBootstrap or JoinRefused."""

    error: Exception


class NotAccepted(Struct, frozen=True):
    """This address did not accept the registration. A later attempt may succeed."""

    reason: str
    is_foreign: bool = False  # whether the reply came from another cluster
    # Set if the replying leader was bootstrapped separately.
    other_bootstrap: OtherBootstrap | None = None


_UNDECODABLE = NotAccepted("its reply could not be decoded")


class MemberRequest(Struct, frozen=True):
    """The request of an enrolled node to record its current addresses in the member list."""

    own: MemberRecord

    @property
    def logged_id(self) -> int:
        return self.own.node_id

    def encode(self, bootstrap: BootstrapId | None, voter_index: int = 0) -> bytes:
        """The arguments are the fields of JoinRequest that change while the node runs."""
        own = self.own
        details = (own.name, own.client_urls, own.peer_urls, own.version_max)
        return encode_change(JoinRequest(*_sender(own), *details, bootstrap, voter_index))

    def interpret(self, data: bytes) -> Registered | NotAccepted | PermanentRefusal:
        result = decode_result_or_none(data)
        if isinstance(result, Failure):
            return _interpret_failure(result, self.own.node_id)
        return result or _UNDECODABLE


class EnrollmentRequest(Struct, frozen=True):
    """The request of an empty node for a member ID (enrollment.py)."""

    own: MemberRecord  # its `node_id` is the ID that the node requires, or 0
    listed: Sequence[MemberRecord]  # the members with which the node may bootstrap a cluster
    position: int  # the node's ID according to the `members` setting

    @property
    def logged_id(self) -> int:
        return self.own.node_id or self.position

    def encode(self, bootstrap: BootstrapId | None, voter_index: int = 0) -> bytes:
        """Ignores the arguments, because an empty node belongs to no store."""
        digest = list_digest(self.listed)
        return encode_change(Enrollment(*_sender(self.own), self.position, digest))

    def interpret(self, data: bytes) -> Enrolled | NotAccepted | PermanentRefusal:
        result = _result_or_none(EnrollmentOk, data)
        if isinstance(result, Failure):
            if _is_final_for_applicant(result):
                return _interpret_failure(result, self.own.node_id)
            return NotAccepted(_message_of(result))
        # Checked by hand, because msgspec constraints cannot express such a high limit.
        if result is None or any(node_id > NODE_ID_MAX for node_id, _ in result.directories):
            return _UNDECODABLE
        bootstrap, directories = BootstrapId(*result.bootstrap), dict(result.directories)
        enrolled = enrolled_or_none(self.listed, self.own.directory_id, bootstrap, directories)
        return enrolled or _UNDECODABLE


type RegistrationRequest = MemberRequest | EnrollmentRequest


def encode_change(change: MemberChange) -> bytes:
    return schema.encode_request([member_change([change])])


def _sender(own: MemberRecord) -> tuple[int, Role, str, str, str, str, int]:
    return (own.node_id, Role(own.role), *own.addresses, own.directory_id)


def _interpret_failure(failure: Failure, node_id: int) -> NotAccepted | PermanentRefusal:
    error = final_error_or_none(failure, node_id)
    if error is None:
        return NotAccepted(_message_of(failure))
    if isinstance(error, OtherBootstrap):
        return NotAccepted(str(error), is_foreign=True, other_bootstrap=error)
    return PermanentRefusal(error)


def _is_final_for_applicant(failure: Failure) -> bool:
    """Other refusals depend on which members run, so they can end without a new start."""
    return failure.code == Code.INVALID_ARGUMENT or failure.reason is Reason.REMOVED


def decode_result_or_none(data: bytes) -> Registered | Failure | None:
    """Returns the result of a registration, or None if `data` is not such a result."""
    found = _result_or_none(MembersOk, data)
    if isinstance(found, MembersOk):
        return Registered(found.members, found.leader_id, found.index)
    return found


def _result_or_none[Success: Ok](kind: type[Success], data: bytes) -> Success | Failure | None:
    try:
        return schema.decode_only_result(kind, data)
    except schema.MalformedResults:
        return None


def decode_probe_reply_or_none(data: bytes) -> ProbeReply | None:
    found = _result_or_none(ProbeOk, data)
    return found.answer if isinstance(found, ProbeOk) else None


def final_error_or_none(failure: Failure, node_id: int) -> Exception | None:
    """Returns the error for which the node must stop, or None if the same request may succeed
    later.

    OtherBootstrap is valid only for the node that replied. A single such reply must not stop this
    node, because either of the two bootstraps may be the mistake."""
    text = _message_of(failure)
    if failure.reason is Reason.REMOVED:
        if isinstance(failure, DetailedFailure) and len(failure.numbers) == 2:
            return RemovedByRecovery(node_id, *failure.numbers)
        return RemovedFromCluster(node_id)
    if failure.reason is Reason.LOST_DATA:
        return LostData(text)
    if failure.reason is Reason.OTHER_BOOTSTRAP:
        return OtherBootstrap(text)
    return None if failure.code == Code.RESOURCE_EXHAUSTED else JoinRefused(text)


def _message_of(failure: Failure) -> str:
    return shortened(failure.message.removeprefix(_PREFIX))


def shortened(text: str) -> str:
    return text if len(text) <= TEXT_CHARACTERS_MAX else text[:TEXT_CHARACTERS_MAX] + "..."
