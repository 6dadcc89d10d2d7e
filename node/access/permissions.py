"""Decides whether the role and the key prefixes of a client allow a frame.

This is the lowest module of node/access, without side effects. If an operation or a frame is not
listed here, it requires the role admin. Requests are decoded with the same decoders that the node
uses to carry them out. A check of the first bytes alone could misjudge a request with an unusual
encoding.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple, TypeAlias

from metastore.engines.auth.ranges import KeySet
from metastore.transport.protocol.auth_ops import AuthAction
from metastore.transport.protocol.envelope import ClientFrame, Hello, Request
from metastore.transport.protocol.member_ops import MEMBERS, decode_member_request
from metastore.transport.protocol.schema import (
    ATOMIC_OPERATIONS,
    MalformedRequest,
    Op,
    Operation,
    decode_request,
    is_read_only,
    prefix_end,
    ranges_of,
)
from metastore.transport.protocol.watch_frames import Cancel, Credit, ProgressRequest, Watch

NO_END = b"\x00"  # as range_end: all keys from `key` on
PREFIXES_SHOWN_MAX = 4  # in an error message

KeysOfLease: TypeAlias = Callable[[int], Sequence[bytes]]  # the keys are in ascending order


class AccessRole(StrEnum):
    """The role of a client. Each role includes the permissions of the roles before it."""

    READ = "read"
    WRITE = "write"
    ADMIN = "admin"


class Reason(StrEnum):
    """The reason of a refusal, as a short word for the counters."""

    ROLE = "role"
    PREFIX = "prefix"
    # Reasons of RequestAdmission, which do not depend on the frame:
    KEY = "key"  # an unknown key, or not the key of the connection
    MALFORMED = "malformed"
    CONNECTIONS = "connections"
    IN_FLIGHT = "in_flight"


class Denial(NamedTuple):
    """Why a frame is not allowed. `text` is for the client and the log."""

    reason: Reason
    text: str


@dataclass(frozen=True, slots=True)
class Grants:
    """The permissions of the client `name`. Without prefixes, the client may use all keys. The role
    admin has no prefixes."""

    name: str
    role: AccessRole
    prefixes: tuple[bytes, ...] = ()


# The lowest role that may carry out each operation.
_ROLES: dict[int, AccessRole] = {
    **dict.fromkeys(
        map(
            int,
            (
                Op.RANGE,
                Op.FILTERED_RANGE,
                Op.LEASE_TIME_TO_LIVE,
                Op.LEASES,
                Op.HASH,
                Op.ALARMS,
                Op.SESSION,
                Op.SESSION_OPEN,
                Op.SESSION_CLOSE,
                MEMBERS,
                Op.AS,
            ),
        ),
        AccessRole.READ,
    ),
    **dict.fromkeys(
        map(
            int,
            (
                Op.PUT,
                Op.DELETE_RANGE,
                Op.TXN,
                *ATOMIC_OPERATIONS,
                Op.LEASE_GRANT,
                Op.SHARED_LEASE_GRANT,
                Op.LEASE_REVOKE,
                Op.LEASE_KEEP_ALIVE,
            ),
        ),
        AccessRole.WRITE,
    ),
}
# The actions on users and roles that do not require the role admin. The results only show whether
# users exist, and the permissions of a user whose name the client already has.
_ACTIONS_TO_READ = frozenset(map(int, (AuthAction.STATUS, AuthAction.CHECK)))
# Operations of the roles read and write that use no keys. A new lease has no keys, and the renewal
# of a lease changes none. ALARMS shows only that there is an alarm, and MEMBERS only what every
# greeting contains. AS is a header. The operations after it are checked as if AS were missing,
# because in the state machine a user name can only reduce the permissions.
_KEYLESS = frozenset(
    map(
        int,
        (
            Op.LEASE_GRANT,
            Op.SHARED_LEASE_GRANT,
            Op.LEASE_KEEP_ALIVE,
            Op.SESSION,
            Op.SESSION_OPEN,
            Op.SESSION_CLOSE,
            Op.ALARMS,
            MEMBERS,
            Op.AS,
            Op.AUTH,
        ),
    )
)
_RANGES = frozenset(map(int, (Op.DELETE_RANGE, Op.RANGE, Op.FILTERED_RANGE)))
_PUT, _TXN, _LEASES, _HASH = int(Op.PUT), int(Op.TXN), int(Op.LEASES), int(Op.HASH)
_REVOKE, _TIME_TO_LIVE = int(Op.LEASE_REVOKE), int(Op.LEASE_TIME_TO_LIVE)
_AUTH = int(Op.AUTH)


def why_not(grants: Grants, frame: ClientFrame, keys_of_lease: KeysOfLease) -> Denial | None:
    """Returns why the client may not send the frame, or None if the client may.

    Raises MalformedRequest for a request that no node could carry out. Requests of admins are not
    decoded here. The part of the node that carries them out reports such an error."""
    if grants.role is AccessRole.ADMIN:
        return None
    if isinstance(frame, Request):
        return _why_not_request(grants, _decode(frame.request), keys_of_lease)
    if isinstance(frame, Watch):
        return why_not_range(grants, frame.key, frame.range_end)
    if isinstance(frame, Hello | Credit | Cancel | ProgressRequest):
        return None  # greetings, and frames about a watch that was already allowed
    return _role_denial(grants)


def why_not_range(grants: Grants, key: bytes, range_end: bytes) -> Denial | None:
    """Returns why the client may not use this range of keys, or None if the client may. `key` and
    `range_end` are the same as in a RANGE (schema.py)."""
    if not grants.prefixes or _is_inside(grants.prefixes, key, range_end):
        return None
    return _prefix_denial(grants, "touch keys")


def _decode(data: bytes) -> Sequence[Operation]:
    """Returns the operations as the store decodes them. If that fails, decodes a request about
    members."""
    try:
        return decode_request(data)
    except MalformedRequest as error:
        try:
            return ((decode_member_request(data).operation,),)
        except MalformedRequest:
            raise error from None


def _why_not_request(
    grants: Grants, operations: Sequence[Operation], keys_of_lease: KeysOfLease
) -> Denial | None:
    for operation in operations:
        denial = _why_not_role(grants, operation)
        if denial is None and grants.prefixes:
            denial = _why_not_keys(grants, operation, keys_of_lease)
        if denial is not None:
            return denial
    return None


def _why_not_role(grants: Grants, operation: Operation) -> Denial | None:
    required_role = _ROLES.get(operation[0], AccessRole.ADMIN)
    if operation[0] == _AUTH and operation[1] in _ACTIONS_TO_READ:
        required_role = AccessRole.READ
    if required_role is AccessRole.ADMIN:
        return _role_denial(grants)
    if required_role is AccessRole.READ or grants.role is AccessRole.WRITE:
        return None
    if operation[0] == _TXN and is_read_only((operation,)):
        return None
    return Denial(Reason.ROLE, f"client {grants.name!r} may read, not write")


def _why_not_keys(
    grants: Grants, operation: Operation, keys_of_lease: KeysOfLease
) -> Denial | None:
    code = operation[0]
    if code in _KEYLESS:
        return None
    if code == _PUT:
        return why_not_range(grants, operation[1], b"")
    if code in _RANGES:
        return why_not_range(grants, operation[1], operation[2])
    if code in ATOMIC_OPERATIONS:
        denials = (why_not_range(grants, *keys) for keys in ranges_of(operation))
        return next(filter(None, denials), None)
    if code == _TXN:
        return _why_not_txn(grants, operation, keys_of_lease)
    if code == _TIME_TO_LIVE:
        if not operation[2] or _keys_with(grants.prefixes).covers_all(keys_of_lease(operation[1])):
            return None
        return _prefix_denial(grants, "see a lease's keys")
    if code == _REVOKE:
        if _keys_with(grants.prefixes).covers_all(keys_of_lease(operation[1])):
            return None
        return _prefix_denial(grants, "end a lease that has keys")
    if code == _LEASES:
        return _prefix_denial(grants, "list the leases, which may have keys")
    # A hash of the whole store would reveal every change, and would allow a client to verify
    # guesses about other keys.
    action = "ask for the hash of keys" if code == _HASH else "touch keys"
    return _prefix_denial(grants, action)


def _why_not_txn(grants: Grants, txn: Operation, keys_of_lease: KeysOfLease) -> Denial | None:
    """Checks both branches, because the result of the comparisons is not known yet."""
    for compare in txn[1]:
        denial = why_not_range(grants, compare[2], compare[3])
        if denial is not None:
            return denial
    for operation in (*txn[2], *txn[3]):
        denial = _why_not_keys(grants, operation, keys_of_lease)
        if denial is not None:
            return denial
    return None


@lru_cache(maxsize=1024)
def _keys_with(prefixes: tuple[bytes, ...]) -> KeySet:
    """Returns the set of all keys that begin with one of the prefixes."""
    return KeySet((prefix, prefix_end(prefix)) for prefix in prefixes)


def _is_inside(prefixes: Sequence[bytes], key: bytes, range_end: bytes) -> bool:
    """Returns whether one of the prefixes contains the whole range."""
    for prefix in prefixes:
        if not key.startswith(prefix):
            continue
        end = prefix_end(prefix)
        if not range_end or end == NO_END or (range_end != NO_END and range_end <= end):
            return True
    return False


def _role_denial(grants: Grants) -> Denial:
    may = "read" if grants.role is AccessRole.READ else "read and write"
    return Denial(Reason.ROLE, f"client {grants.name!r} may {may}; this takes the role admin")


def _prefix_denial(grants: Grants, action: str) -> Denial:
    prefixes = [repr(prefix.decode(errors="replace")) for prefix in grants.prefixes]
    if len(prefixes) > PREFIXES_SHOWN_MAX:
        prefixes[PREFIXES_SHOWN_MAX:] = ["..."]
    text = f"client {grants.name!r} may not {action} outside of {', '.join(prefixes)}"
    return Denial(Reason.PREFIX, text)
