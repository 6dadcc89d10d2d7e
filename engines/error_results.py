"""The error results of key operations, and the checks of a put that do not depend on the state."""

from metastore.transport.protocol.schema import (
    COMPACTED,
    DUPLICATE_KEY,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    KEY_NOT_PROVIDED,
    LEASE_NOT_FOUND,
    LEASE_PROVIDED,
    LEASE_TTL_TOO_LARGE,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
    Code,
    Flag,
    Operation,
    Result,
)


def invalid(message: str) -> Result:
    return (int(Code.INVALID_ARGUMENT), message)


NO_KEY = invalid(KEY_NOT_PROVIDED)
NO_SUCH_KEY = invalid(KEY_NOT_FOUND)
NEEDLESS_VALUE = invalid(VALUE_PROVIDED)
NEEDLESS_LEASE = invalid(LEASE_PROVIDED)
KEY_TWICE = invalid(DUPLICATE_KEY)
TOO_MANY = invalid(TOO_MANY_OPERATIONS)
NO_SUCH_LEASE: Result = (int(Code.NOT_FOUND), LEASE_NOT_FOUND)
IN_THE_FUTURE: Result = (int(Code.OUT_OF_RANGE), FUTURE_REVISION)
COMPACTED_AWAY: Result = (int(Code.OUT_OF_RANGE), COMPACTED)
NOT_A_NUMBER = invalid("the value of the key is no whole number")
NUMBER_TOO_LARGE = invalid("the sum does not fit into 64 bits")
PREFIXES_OVERLAP = invalid("no prefix of a claim may begin with another one")
TTL_TOO_LARGE: Result = (int(Code.OUT_OF_RANGE), LEASE_TTL_TOO_LARGE)
TOO_MANY_LEASES: Result = (int(Code.RESOURCE_EXHAUSTED), "metastore: too many leases")

# Plain ints, because an operation with a member of Flag takes ten times as long.
_IGNORE_VALUE, _IGNORE_LEASE = int(Flag.IGNORE_VALUE), int(Flag.IGNORE_LEASE)
IGNORES = _IGNORE_VALUE | _IGNORE_LEASE


def put_refusal(operation: Operation) -> Result | None:
    """Returns an error if the put is not well-formed, else None."""
    _, key, value, lease, flags = operation
    if not key:
        return NO_KEY
    if flags & _IGNORE_VALUE and value:
        return NEEDLESS_VALUE
    if flags & _IGNORE_LEASE and lease:
        return NEEDLESS_LEASE
    return None
