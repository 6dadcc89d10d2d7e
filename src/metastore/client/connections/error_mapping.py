"""From what a node answered, or failed to, to the error that the caller gets.

Read with routing.py. Pure.
"""

import msgpack

from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import (
    AnswerTooLarge,
    InvalidRequest,
    MetastoreError,
    OutcomeUnknown,
    PermissionDenied,
    RequestRefused,
    WrongCluster,
    WrongVersion,
)
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import MEMBER_OPERATIONS

FRAME_HEAD_BYTES = 64  # hold the version, the kind and the request id of any frame

_REFUSALS: dict[str, type[InvalidRequest | RequestRefused]] = {
    ErrorCode.INVALID: InvalidRequest,
    ErrorCode.TOO_LARGE: AnswerTooLarge,
    ErrorCode.PERMISSION_DENIED: PermissionDenied,
    ErrorCode.WRONG_CLUSTER: WrongCluster,
    ErrorCode.WRONG_VERSION: WrongVersion,
}


def end(call: PendingRequest, error: MetastoreError, reason: str) -> None:
    """Ends a call with `error`. If the operations may have been applied, ends it with
    OutcomeUnknown and the text `reason` instead."""
    call.fail(unknown_of(call, reason) if call.may_have_happened() else error)


def unknown_of(call: PendingRequest, reason: str) -> OutcomeUnknown:
    """Returns the error for a call whose outcome is not known."""
    if call.operations[0][0] not in MEMBER_OPERATIONS:
        return unknown(reason)
    return OutcomeUnknown(
        f"{reason}; the members or the leader may have changed or may yet: look at the list of the "
        "members before going on"
    )


def unknown(reason: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"{reason}; the write may have been applied or may still be: read the keys before "
        "repeating it"
    )


def refusal(code: str, text: str) -> InvalidRequest | RequestRefused:
    """The error of a node's refusal; a code not known here is a refusal all the same."""
    return _REFUSALS.get(code, InvalidRequest)(text)


def too_large(size_bytes: int) -> AnswerTooLarge:
    return AnswerTooLarge(
        f"the answer has {size_bytes} bytes, too many for one; read with a limit, or scan"
    )


def peek_request_id(frame: bytes) -> int:
    """Returns the request id of a frame that is too large to be decoded, or 0 if it has none."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(frame[:FRAME_HEAD_BYTES])
    try:
        unpacker.read_array_header()
        _, _, request_id = (unpacker.unpack() for _ in range(3))
    except Exception:  # the decoder's own errors have no common base
        return 0
    return request_id if isinstance(request_id, int) else 0
