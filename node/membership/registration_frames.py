"""Encodes the registration of a node, and decodes the answer of the leader.

registration.py sends and receives these messages. This module has no side effects. Any process may
listen at a former address of the cluster, so the answers are not trusted.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, TypeAlias

from metastore.base.decoding import decode
from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.member_record import MemberRecord
from metastore.node.membership.enrollment import Enrolled, list_digest, place_or_none
from metastore.node.settings.values import NODE_ID_MAX
from metastore.node.storage.identity import (
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedByRecovery,
    RemovedFromCluster,
)
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol import schema
from metastore.transport.protocol.member_ops import (
    LOST_DATA,
    OTHER_BOOTSTRAP,
    RECOVERED_AT,
    REMOVED,
    ChangeKind,
    Enrollment,
    MemberChange,
    MemberInfo,
    Registration,
    member_change,
)

_PREFIX = "metastore: "
TEXT_CHARACTERS_MAX = 1000  # limit for texts from other nodes, in the log and in errors
# The results of member_ops.py
_Error: TypeAlias = tuple[int, str]
_Members: TypeAlias = tuple[int, int, int, int, tuple[MemberInfo, ...]]
_NodeId: TypeAlias = Annotated[int, range(1, NODE_ID_MAX + 1)]
_Places: TypeAlias = tuple[int, int, list[tuple[_NodeId, int]]]


@quick_dataclass(frozen=True, slots=True)
class Registered:
    """The leader's member list contains this node with its current addresses. `members` are all
    members."""

    members: tuple[MemberInfo, ...]
    leader_id: int
    index: int = 0  # log index of the last change of the member list


class Application:
    """Encodes the request of a node to the cluster, and interprets the answers.

    `listed` is None for a node that has its place. Otherwise, the node asks for a place, and
    `listed` contains the members with which it may bootstrap a cluster. `own.node_id` is then the
    id that the node demands, or 0, and `place` is its id in the setting `members`."""

    def __init__(
        self, own: MemberRecord, listed: Sequence[MemberRecord] | None = None, place: int = 0
    ) -> None:
        self.own = own
        self._listed = listed
        self.place = place
        self.is_recovered = False  # whether `metastore recover` has made this node the only member

    @property
    def is_enrollment(self) -> bool:
        return self._listed is not None

    def encode(self, bootstrap: BootstrapId | None) -> bytes:
        """Returns the request. `bootstrap` is that of the node's log, or None without a log."""
        own = self.own
        sender = (own.node_id, own.role, *own.addresses, own.directory_id)
        change: MemberChange
        if self._listed is None:
            shown = (own.name, own.client_urls, own.peer_urls)
            change = Registration(ChangeKind.JOIN, *sender, *shown, own.version_max, bootstrap)
        else:
            change = Enrollment(ChangeKind.ENROLL, *sender, self.place, list_digest(self._listed))
        return schema.encode_request([member_change([change])])

    def understand(self, data: bytes) -> Registered | Enrolled | Exception | str:
        """Returns the success, the error for which the node must stop, or the reason why it must
        ask again."""
        answer = decode_answer_or_none(data)
        if isinstance(answer, tuple):
            is_temporary = self.is_enrollment and not _is_final_for_applicant(*answer)
            error = None if is_temporary else final_error_or_none(*answer, self.own.node_id)
            if isinstance(error, OtherBootstrap) and self.is_recovered:
                # The operator has chosen this node. The old nodes stop when they reach it.
                return "a node from before the recovery answers"
            return error or shortened(answer[1].removeprefix(_PREFIX))
        success = answer if self._listed is None else self._place_or_none(self._listed, data)
        return success or "its response could not be decoded"

    def _place_or_none(self, listed: Sequence[MemberRecord], data: bytes) -> Enrolled | None:
        try:
            ((_, origin, directories),) = decode(tuple[_Places], data)
        except ValueError:
            return None
        return place_or_none(listed, self.own.directory_id, origin, dict(directories))


def _is_final_for_applicant(code: int, message: str) -> bool:
    """Other refusals depend on which members run, so they can end without a new start."""
    return code == schema.Code.INVALID_ARGUMENT or message.startswith(REMOVED)


def decode_answer_or_none(data: bytes) -> Registered | tuple[int, str] | None:
    """Returns Registered or the error as (code, message). Returns None if `data` is no answer to a
    registration."""
    with suppress(ValueError):
        (result,) = decode(tuple[_Error | _Members], data)
        if len(result) == 2:
            return None if result[0] == schema.Code.OK else result
        code, leader_id, _, index, members = result
        if code == schema.Code.OK:
            return Registered(members, leader_id, index)
    return None


def final_error_or_none(code: int, message: str, node_id: int) -> Exception | None:
    """Returns the error for which the node must stop, or None if the same request may succeed
    later.

    OtherBootstrap is valid only for the node that answered. A single such answer must not stop this
    node, because either of the two bootstraps may be the mistake."""
    text = shortened(message.removeprefix(_PREFIX))
    if found := re.fullmatch(RECOVERED_AT.format(*[r"(\d{1,20})"] * 2), message):
        return RemovedByRecovery(node_id, *map(int, found.groups()))
    if message.startswith(REMOVED):
        return RemovedFromCluster(node_id)
    if message.startswith(LOST_DATA):
        return LostData(text)
    if message.startswith(OTHER_BOOTSTRAP):
        return OtherBootstrap(text)
    return None if code == schema.Code.RESOURCE_EXHAUSTED else JoinRefused(text)


def shortened(text: str) -> str:
    return text if len(text) <= TEXT_CHARACTERS_MAX else text[:TEXT_CHARACTERS_MAX] + "..."
