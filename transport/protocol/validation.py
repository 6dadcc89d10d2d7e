"""Checks the format of every operation of a request, field by field.

Read together with schema.py, which describes the operations. The checks are strict and complete, so
the engine can apply a checked request without checking types again. The functions raise only
MalformedRequest. Its text gives the reason in one sentence.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, TypeAlias

from msgspec import Meta

from metastore.base.decoding import checked
from metastore.transport.protocol import auth_ops
from metastore.transport.protocol.auth_ops import (
    KEY_CHARACTERS,
    SECRET_BYTES,
    AuthAction,
    Need,
    Permission,
)

NUMBERS = range(-(1 << 63), 1 << 63)
IDS = range(1 << 64)  # of nodes and data directories

NAME_CHARACTERS_MAX = 1024  # of the name of a user or a role
PASSWORD_HASH_BYTES_MAX = 1024

_PasswordHash: TypeAlias = Annotated[bytes, Meta(max_length=PASSWORD_HASH_BYTES_MAX)]
# The types of the fields after the action.
_ARGUMENTS: Mapping[int, Any] = {
    AuthAction.ENABLE: tuple[
        Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]
    ],
    AuthAction.DISABLE: tuple[()],
    AuthAction.STATUS: tuple[()],
    AuthAction.USER_ADD: tuple[str, _PasswordHash],
    AuthAction.USER_DELETE: tuple[str],
    AuthAction.USER_CHANGE_PASSWORD: tuple[str, _PasswordHash],
    AuthAction.USER_GRANT: tuple[str, str],
    AuthAction.USER_REVOKE: tuple[str, str],
    AuthAction.USER_GET: tuple[str],
    AuthAction.USER_LIST: tuple[()],
    AuthAction.ROLE_ADD: tuple[str],
    AuthAction.ROLE_DELETE: tuple[str],
    AuthAction.ROLE_GRANT: tuple[str, Permission, bytes, bytes],
    AuthAction.ROLE_REVOKE: tuple[str, bytes, bytes],
    AuthAction.ROLE_GET: tuple[str],
    AuthAction.ROLE_LIST: tuple[()],
    AuthAction.CREDENTIALS: tuple[str],
    AuthAction.CHECK: tuple[Need, bytes, bytes],
    AuthAction.TOKEN_ADD: tuple[str, str, tuple[tuple[Permission, bytes, bytes], ...]],
    AuthAction.TOKEN_REVOKE: tuple[str, int],
    AuthAction.TOKEN_LIST: tuple[()],
    AuthAction.TOKEN_GET: tuple[str],
}

OPERATIONS_MAX = 4096  # per request, without the header that a node adds for a token
NESTING_MAX = 16  # levels of transactions inside transactions

PUT, DELETE_RANGE, RANGE, FILTERED_RANGE, TXN = 1, 2, 3, 4, 5
COMPACT, LEASE_GRANT, LEASE_REVOKE, LEASE_KEEP_ALIVE, LEASE_TIME_TO_LIVE = 6, 7, 8, 9, 10
LEASES, HASH, SESSION, SESSION_OPEN, SESSION_CLOSE, ALARMS = 11, 12, 13, 14, 15, 16
AS, AS_TOKEN = auth_ops.AS, auth_ops.AS_TOKEN
AUTH = auth_ops.AUTH  # see _ARGUMENTS
ALARM_CHANGE, UNQUARANTINE = 19, 20
EXTENDED_PUT, ADD, CLAIM, SHARED_LEASE_GRANT = 21, 22, 23, 24
LEASE_EXPIRE, LEASE_CHECKPOINT, ALARM, QUARANTINE, CHECK = 32, 33, 34, 35, 36
LEASE_STAMP, LEASE_RESUME, NEW_HISTORY = 37, 38, 39

SHAPES: dict[int, tuple[type, ...]] = {
    PUT: (int, bytes, bytes, int, int),
    DELETE_RANGE: (int, bytes, bytes, int),
    RANGE: (int, bytes, bytes, int, int, int),
    FILTERED_RANGE: (int, bytes, bytes, int, int, int, int, int, int, int, int, int),
    TXN: (int, tuple, tuple, tuple),
    COMPACT: (int, int, bool),
    LEASE_GRANT: (int, int, int),
    LEASE_REVOKE: (int, int),
    LEASE_KEEP_ALIVE: (int, int),
    LEASE_TIME_TO_LIVE: (int, int, bool),
    LEASES: (int,),
    HASH: (int, int),
    SESSION: (int, int, int, int),
    SESSION_OPEN: (int, int),
    SESSION_CLOSE: (int, int),
    ALARMS: (int,),
    ALARM_CHANGE: (int, int, bool),
    UNQUARANTINE: (int, int),
    AS: (int, str, int),
    AS_TOKEN: (int, str),
    EXTENDED_PUT: (int, bytes, bytes, int, int, int),
    ADD: (int, bytes, int, int),
    CLAIM: (int, bytes, bytes, bytes, int),
    SHARED_LEASE_GRANT: (int, int, int),
}
# Only for entries that the leader itself proposes (schema.encode_internal). Clients cannot send
# these operations, except COMPACT.
INTERNAL_SHAPES: dict[int, tuple[type, ...]] = {
    LEASE_EXPIRE: (int, int, int),
    LEASE_CHECKPOINT: (int, int, int, int),
    LEASE_STAMP: (int, int, int, int),
    LEASE_RESUME: (int, int, int, int),
    NEW_HISTORY: (int, int),
    ALARM: (int, int, bool),
    QUARANTINE: (int, int, int, bool),
    CHECK: (int,),
    COMPACT: SHAPES[COMPACT],
}
# The position of the flags. Unknown flags are refused, not ignored. A later release may define
# them, and replicas of different releases would then apply the same entry differently.
_FLAGS_AT = {PUT: 4, DELETE_RANGE: 3, RANGE: 5, FILTERED_RANGE: 5, EXTENDED_PUT: 4, ADD: 3}
_FLAGS_END = 1 << 9
_IN_TXN = (PUT, DELETE_RANGE, RANGE, FILTERED_RANGE, TXN, EXTENDED_PUT, ADD, CLAIM)
_HEADERS = (SESSION, AS, AS_TOKEN)
_HEADER_PAIRS = ((SESSION, AS), (SESSION, AS_TOKEN), (AS_TOKEN, SESSION))
_WITH_IDS = (UNQUARANTINE, QUARANTINE)
_ALARM_CHANGES, _ALARM_MAX = (ALARM, ALARM_CHANGE), 2
_COMPARE = (int, int, bytes, bytes)  # the operand follows
_RESULT_MAX, _TARGET_MAX, _VALUE_TARGET = 3, 4, 3
_ORDER_MAX, _SORT_TARGET_MAX = 2, 4

# The headers that name the user of a request change nothing, so they count as reads.
_READS = frozenset((AS, AS_TOKEN, RANGE, FILTERED_RANGE, LEASE_TIME_TO_LIVE, LEASES, HASH, ALARMS))
_READING_ACTIONS = frozenset(
    (
        AuthAction.STATUS,
        AuthAction.CREDENTIALS,
        AuthAction.CHECK,
        AuthAction.USER_GET,
        AuthAction.USER_LIST,
        AuthAction.ROLE_GET,
        AuthAction.ROLE_LIST,
        AuthAction.TOKEN_LIST,
        AuthAction.TOKEN_GET,
    )
)


class MalformedRequest(ValueError):
    """The bytes are not a valid request. The message describes what is wrong."""


class UnknownOperation(MalformedRequest):
    """The request contains an operation that only a later release can know."""


_SIMPLE = {SHAPES[code]: code for code in (DELETE_RANGE, RANGE)}  # the last field is the flags


def check_operations(operations: Sequence[Any]) -> None:
    """Checks all operations of a request. Raises MalformedRequest if one is not valid."""
    count = len(operations)
    if count > OPERATIONS_MAX and count > OPERATIONS_MAX + (_code_of(operations[0]) == AS_TOKEN):
        raise MalformedRequest(f"{count} operations, at most {OPERATIONS_MAX}")
    for position, operation in enumerate(operations):
        # The frequent cases need few comparisons. The check of other operations may be slower.
        if _is_simple(operation):
            continue
        if not _is_usual_header(operation):
            check_operation(operation)
        if operation[0] in _HEADERS:
            if position or count == 1:
                _check_header(operations, position)
        elif operation[0] == AUTH:
            _check_credentials(operations[: min(position, 2)], operation)


def _code_of(operation: Any) -> Any:
    return operation[0] if type(operation) is tuple and operation else None


def _check_header(operations: Sequence[Any], position: int) -> None:
    """Checks whether the header at `position` is allowed there. The operations up to `position`
    must have been checked."""
    is_pair = position == 1 and (operations[0][0], operations[1][0]) in _HEADER_PAIRS
    if is_pair and len(operations) > 2:
        return
    if operations[position][0] == SESSION:
        raise MalformedRequest("a session's header comes first, with operations after it")
    raise MalformedRequest("a user's header comes right before operations, once")


def _check_credentials(headers: Sequence[Any], operation: Sequence[Any]) -> None:
    """Refuses a CREDENTIALS operation in a user's request. The gateway needs credentials to check
    passwords and logins, but must never return them to a user."""
    is_secret = operation[1] == auth_ops.AuthAction.CREDENTIALS
    if is_secret and any(header[0] in auth_ops.USER_HEADERS for header in headers):
        raise MalformedRequest("credentials cannot be read in a user's name")


def _is_simple(operation: Any) -> bool:
    """Returns whether this is a valid PUT, DELETE_RANGE or RANGE operation."""
    if type(operation) is not tuple:
        return False
    if len(operation) == 5:  # PUT is the most frequent operation, so no tuple of types is made
        code, key, value, lease, flags = operation
        return (
            code == PUT
            and type(key) is type(value) is bytes
            and type(code) is type(lease) is type(flags) is int
            and 0 <= flags < _FLAGS_END
        )
    code = _SIMPLE.get(tuple(map(type, operation)))
    return code is not None and code == operation[0] and 0 <= operation[-1] < _FLAGS_END


def _is_usual_header(operation: Any) -> bool:
    """Returns whether this is a valid header."""
    if type(operation) is not tuple:
        return False
    if len(operation) == 4:  # almost every write has a SESSION header, so no tuple of types is made
        code, session, sequence, below = operation
        is_numbers = type(code) is type(session) is type(sequence) is type(below) is int
        return is_numbers and code == SESSION and max(operation) in NUMBERS
    if len(operation) == 2:
        code, key = operation
        return code == AS_TOKEN and type(code) is int and type(key) is str and is_key(key)
    return (
        tuple(map(type, operation)) == SHAPES[AS]
        and operation[0] == AS
        and len(operation[1]) <= NAME_CHARACTERS_MAX
        and 0 <= operation[2] < 1 << 63
    )


def check_operation(operation: Any, depth: int = 0, shapes: Any = SHAPES) -> None:
    """Checks one operation. `depth` is the number of transactions around the operation. `shapes` is
    SHAPES or INTERNAL_SHAPES. Raises MalformedRequest if the operation is not valid."""
    if type(operation) is not tuple or not operation or type(operation[0]) is not int:
        raise MalformedRequest("an operation is an array that starts with its code")
    if operation[0] == AUTH and shapes is SHAPES:
        check_auth(operation)
        return
    shape = shapes.get(operation[0])
    if shape is None:
        raise UnknownOperation(f"unknown operation {operation[0]}")
    numbers = IDS if operation[0] in _WITH_IDS else NUMBERS
    check_fields(operation, shape, f"operation {operation[0]}", numbers)
    if operation[0] in _FLAGS_AT and not 0 <= operation[_FLAGS_AT[operation[0]]] < _FLAGS_END:
        raise MalformedRequest(f"operation {operation[0]}: unknown flags")
    if operation[0] == TXN:
        _check_txn(operation, depth)
    elif operation[0] == FILTERED_RANGE:
        _check_sorting(operation[6], operation[7])
    elif operation[0] == AS:
        check_name(operation[1])
    elif operation[0] == AS_TOKEN:
        check_key(operation[1])
    elif operation[0] in _ALARM_CHANGES and not 0 < operation[1] <= _ALARM_MAX:
        raise MalformedRequest(f"unknown alarm {operation[1]}")


def _check_sorting(order: int, target: int) -> None:
    if not 0 <= order <= _ORDER_MAX or not 0 <= target <= _SORT_TARGET_MAX:
        raise MalformedRequest("unknown sort order or sort target")


def _check_txn(operation: Sequence[Any], depth: int) -> None:
    if depth >= NESTING_MAX:
        raise MalformedRequest(f"transactions nested more than {NESTING_MAX} deep")
    for compare in operation[1]:
        _check_compare(compare)
    for branch in operation[2:]:
        for nested in branch:
            if _is_simple(nested):  # all simple operations may be part of a transaction
                continue
            check_operation(nested, depth + 1)
            if nested[0] not in _IN_TXN:
                raise MalformedRequest(f"operation {nested[0]} cannot be part of a transaction")


def _check_compare(compare: Any) -> None:
    if type(compare) is not tuple or len(compare) != len(_COMPARE) + 1:
        raise MalformedRequest("a comparison is [result, target, key, range end, operand]")
    check_fields(compare[:-1], _COMPARE, "a comparison")
    if not 0 <= compare[0] <= _RESULT_MAX or not 0 <= compare[1] <= _TARGET_MAX:
        raise MalformedRequest("unknown comparison or target")
    check_fields(compare[-1:], (bytes if compare[1] == _VALUE_TARGET else int,), "a comparison")


def check_fields(
    fields: Sequence[Any], shape: Sequence[type], name: str, numbers: range = NUMBERS
) -> None:
    """Raises MalformedRequest if the number, the types or the ranges of the fields are wrong.

    `shape` contains the expected types and begins with that of the operation's code. `name` is
    the operation in the error message."""
    if len(fields) != len(shape):
        raise MalformedRequest(f"{name} takes {len(shape) - 1} fields")
    for value, expected in zip(fields, shape, strict=True):
        # Not isinstance, which would accept a bool as an int.
        if type(value) is not expected:
            found = type(value).__name__
            raise MalformedRequest(f"{name}: {found} where {expected.__name__} belongs")
        if isinstance(value, int) and value not in numbers:
            raise MalformedRequest(f"{name}: {value} does not fit 64 bits")


def check_name(name: str) -> None:
    """Raises MalformedRequest if the name of a user or a role is too long."""
    if len(name) > NAME_CHARACTERS_MAX:
        raise MalformedRequest(f"a name of {len(name)} characters, at most {NAME_CHARACTERS_MAX}")


def is_key(key: str) -> bool:
    return len(key) == KEY_CHARACTERS and key.isascii()


def check_key(key: str) -> None:
    """Raises MalformedRequest if the text cannot be the public key of a token."""
    if not is_key(key):
        raise MalformedRequest(f"the public key of a token has {KEY_CHARACTERS} characters of Z85")


def check_auth(operation: Sequence[Any]) -> None:
    """Raises MalformedRequest if the fields of an AUTH operation are wrong.

    `operation` must be an array that begins with AUTH."""
    action = operation[1] if len(operation) > 1 else None
    if type(action) is not int or (arguments := _ARGUMENTS.get(action)) is None:
        raise MalformedRequest(f"unknown action {action!r} on users and roles")
    name = f"action {action} on users and roles"
    checked(arguments, operation[2:], lambda problem: MalformedRequest(f"{name}: {problem}"))
    for value in operation[2:]:
        if isinstance(value, str):
            check_name(value)
    if action == AuthAction.TOKEN_ADD:
        check_key(operation[3])


def is_read_only(operations: Sequence[Sequence[Any]]) -> bool:
    """Returns whether all operations only read.

    `operations` is a whole request or one branch of a transaction. It must have been checked.
    """
    for operation in operations:  # not a generator, which would cost two calls for every read
        if not (
            operation[0] in _READS
            or (operation[0] == TXN and all(map(is_read_only, operation[2:])))
            or (operation[0] == AUTH and operation[1] in _READING_ACTIONS)
        ):
            return False
    return True
