"""The results of refused operations, and the reasons for which an operation can be refused.

Programs decide by the reason, and never by the message, which any release may reword. A Failure
contains no message at all, so that it can be part of the replicated state.
"""

from enum import Enum, IntEnum, unique
from typing import Annotated

from msgspec import Meta, Struct

from metastore.transport.protocol.rules import KEY_BYTES_MAX, READ_BYTES_MAX, READ_KEYS_MAX


class Code(IntEnum):
    """The status of a result. The non-zero values are gRPC status codes, used as in etcd."""

    OK = 0
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    DATA_LOSS = 15


class Failure(Struct, array_like=True, frozen=True):
    """The result of a refused operation. `code` is a Code and `name` is the name of a Reason,
    unless a later release has added them."""

    code: Annotated[int, Meta(ge=1)]
    name: str

    @property
    def reason(self) -> Reason | None:
        return Reason.__members__.get(self.name)

    @property
    def message(self) -> str:
        return self.name if self.reason is None else self.reason.message


class DetailedFailure(Failure, frozen=True):
    """A Failure with a more specific message than its reason has. Sessions store only the Failure.
    `numbers` are facts that a program needs, as described at the reason."""

    detail: str
    numbers: tuple[int, ...] = ()

    @property
    def message(self) -> str:
        return self.detail


_INVALID, _REFUSED = Code.INVALID_ARGUMENT, Code.FAILED_PRECONDITION
_DENIED, _EXHAUSTED = Code.PERMISSION_DENIED, Code.RESOURCE_EXHAUSTED


@unique
class Reason(Enum):
    """Why an operation was refused. The name and the code are part of the protocol.

    The gateway passes the messages on, and clients of etcd compare those that begin with
    "etcdserver", so these must stay as they are in etcd."""

    def __init__(self, code: Code, message: str) -> None:
        self.message = message
        self.failure = Failure(code, self.name)

    def detailed(self, message: str, *numbers: int) -> DetailedFailure:
        return DetailedFailure(self.failure.code, self.name, message, numbers)

    INVALID_REQUEST = _INVALID, "metastore: the request is invalid"
    NOT_POSSIBLE = _REFUSED, "metastore: the state of the cluster does not allow the request"
    NO_SPACE = _EXHAUSTED, "etcdserver: mvcc: database space exceeded"
    CORRUPT_CLUSTER = Code.DATA_LOSS, "etcdserver: corrupt cluster"
    HASH_ELSEWHERE = Code.UNIMPLEMENTED, "metastore: a hash must be the only operation in a request"
    READS_TOO_MUCH = (
        _INVALID,
        f"metastore: this write request would also read or return more than {READ_KEYS_MAX} keys "
        f"or {READ_BYTES_MAX >> 20} MiB, or compare or count too many keys; move the reads to a "
        "separate request, split the request, or delete without prev_kv",
    )

    # Keys
    KEY_NOT_PROVIDED = _INVALID, "etcdserver: key is not provided"
    KEY_TOO_LONG = (
        _INVALID,
        f"metastore: a key would be longer than {KEY_BYTES_MAX} bytes, including its namespace and "
        "any generated suffix; use a shorter name, such as a hash, and put the rest into the value",
    )
    KEY_NOT_FOUND = _INVALID, "etcdserver: key not found"
    VALUE_PROVIDED = _INVALID, "etcdserver: value is provided"
    LEASE_PROVIDED = _INVALID, "etcdserver: lease is provided"
    DUPLICATE_KEY = _INVALID, "etcdserver: duplicate key given in txn request"
    FUTURE_REVISION = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
    COMPACTED = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
    NOT_A_NUMBER = _INVALID, "value is not an integer"
    NUMBER_TOO_LARGE = _INVALID, "the result would overflow a 64-bit integer"
    NOT_AN_INDEX_KEY = _INVALID, "not a valid index key of a queue"
    NO_LIMIT_NAME = _INVALID, "a rate limit requires a prefix and a name without a leading '~'"
    TOO_MANY_COUNTERS = (
        _EXHAUSTED,
        "metastore: too many rate limit counters; wait for some to expire, or raise counters_max",
    )

    # Leases and sessions
    LEASE_NOT_FOUND = Code.NOT_FOUND, "etcdserver: requested lease not found"
    LEASE_EXISTS = _REFUSED, "etcdserver: lease already exists"
    LEASE_TTL_TOO_LARGE = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"
    TOO_MANY_LEASES = (
        _EXHAUSTED,
        "metastore: too many leases; each key with ttl_s has its own, so use a shorter ttl_s, or "
        "attach many keys to one lease",
    )
    SESSION_NOT_FOUND = _REFUSED, "metastore: session not found"
    SESSION_ANSWERED = _REFUSED, "metastore: the reply to this request was already acknowledged"
    REPLY_TOO_LARGE = _REFUSED, "metastore: the request was applied, but its reply was not stored"

    # Users, roles and tokens
    PERMISSION_DENIED = _DENIED, "etcdserver: permission denied"
    USER_EMPTY = _INVALID, "etcdserver: user name is empty"
    ROLE_EMPTY = _INVALID, "etcdserver: role name is empty"
    USER_EXISTS = _REFUSED, "etcdserver: user name already exists"
    USER_NOT_FOUND = _REFUSED, "etcdserver: user name not found"
    ROLE_EXISTS = _REFUSED, "etcdserver: role name already exists"
    ROLE_NOT_FOUND = _REFUSED, "etcdserver: role name not found"
    ROLE_NOT_GRANTED = _REFUSED, "etcdserver: role is not granted to the user"
    PERMISSION_NOT_GRANTED = _REFUSED, "etcdserver: permission is not granted to the role"
    ROOT_NOT_FOUND = _REFUSED, "etcdserver: root user does not exist"
    ROOT_ROLE_NOT_FOUND = _REFUSED, "etcdserver: root user does not have root role"
    INVALID_MANAGEMENT = _INVALID, "etcdserver: invalid auth management"
    AUTH_OLD_REVISION = _INVALID, "etcdserver: revision of auth store is old"
    AUTH_TOO_LARGE = _EXHAUSTED, "metastore: users, roles or permissions exceed the size limit"
    TOKEN_EXISTS = _REFUSED, "a token with this key already exists; create another token"
    TOKEN_NOT_FOUND = Code.NOT_FOUND, "the user has no such token"
    ROLE_CONFLICT = _REFUSED, "this name cannot have a role of its own; choose another name"
    UNKNOWN_TOKEN = (
        _DENIED,
        "this token was revoked, or belongs to another cluster; request a new token",
    )

    # Members
    NO_SUCH_MEMBER = Code.NOT_FOUND, "metastore: there is no such member"
    TOO_MANY_MEMBERS = _EXHAUSTED, "metastore: the cluster has too many members"
    PEER_IN_USE = _REFUSED, "metastore: another member has this peer address"
    WOULD_LOSE_QUORUM = _REFUSED, "metastore: the change would lose the quorum"
    LOST_DATA = _REFUSED, "metastore: this node has lost its data"
    OTHER_BOOTSTRAP = _REFUSED, "metastore: this node's log comes from another bootstrap"
    # After a recovery, the numbers are the last index and term of the log that was kept.
    REMOVED = _REFUSED, "metastore: this node was removed from the cluster"
