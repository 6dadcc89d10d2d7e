"""The results that the client's calls return, and their decoding.

transport.schema describes the arrays that nodes send as results.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias, TypeVar, cast, get_origin, overload

from metastore.base.decoding import checked
from metastore.client.errors import (
    BatchError,
    ClusterCorrupt,
    Compacted,
    FailedItem,
    InvalidRequest,
    MetastoreError,
    PermissionDenied,
    RequestRefused,
    WrongVersion,
)
from metastore.client.tokens import TokenList, decode_tokens
from metastore.transport.addresses import NodeAddress
from metastore.transport.protocol import member_ops, schema
from metastore.transport.protocol.member_ops import MemberInfo, MemberState, Role
from metastore.transport.protocol.schema import Alarm, Code, Flag, Op, Operation

_COUNT_ONLY = int(Flag.COUNT_ONLY)

Value = TypeVar("Value")
Step = TypeVar("Step", bound="TxnStepResult")
Json: TypeAlias = "dict[str, Json] | list[Json] | str | int | float | bool | None"


class HasValue:
    """Reads `value` as text or as JSON."""

    __slots__ = ()
    value: bytes

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()

    @overload
    def json(self) -> Json: ...
    @overload
    def json(self, kind: type[Value]) -> Value: ...
    def json(self, kind: type[object] = object) -> object:
        """Parses the value as JSON. Raises ValueError if it is not valid JSON.

        kind: the expected type, such as `dict`, which a type checker then takes as the type of the
            result. Raises ValueError if the value has another type. Of `list[int]`, only `list` is
            checked.
        """
        found = json.loads(self.value)
        kind = get_origin(kind) or kind
        if kind is float and type(found) is int:  # JSON has only one kind of number
            return float(found)
        if not isinstance(found, kind) or (kind is int and type(found) is bool):
            raise ValueError(f"the value is not a {kind.__name__}, but {found!r:.60}")
        return found


@dataclass(frozen=True, slots=True)
class KeyValue(HasValue):
    """One key with its value. The revisions and `version` have the same meaning as in etcd. `lease`
    is the id of a lease, or 0 if the key has none."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


@dataclass(frozen=True, slots=True)
class PutResult:
    """The result of a put. `previous` is the replaced version of the key, or None if the key did
    not exist. `previous` is also None if `prev_kv` was not set.

    `key` is the stored key, with its number after `ops.put_next`. If `if_absent` has found the key,
    `key` is None and the result is false."""

    revision: int
    previous: KeyValue | None
    key: bytes | None

    def __bool__(self) -> bool:
        return self.key is not None


@dataclass(frozen=True, slots=True)
class AddResult:
    """The result of `ops.add`. `number` is the new value of the key."""

    revision: int
    number: int


@dataclass(frozen=True, slots=True)
class ClaimResult:
    """The result of `ops.claim`. `item` is the claimed key, or None if no key was free. `count` is
    how often the key has been claimed, or 0 if the claims are not counted. The result is false if
    no key was free."""

    revision: int
    item: KeyValue | None
    count: int

    def __bool__(self) -> bool:
        return self.item is not None


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The result of a delete. `deleted` is the number of deleted keys. `previous` contains the
    deleted keys, but only if they were requested. The result is false if nothing was deleted."""

    revision: int
    deleted: int
    previous: tuple[KeyValue, ...]

    def __bool__(self) -> bool:
        return self.deleted > 0


@dataclass(frozen=True, slots=True)
class RangeResult:
    """The keys of a range, in the requested order. Like a tuple of its `items`, the result can be
    iterated, indexed and counted with `len`, and it is false if it is empty. With `count_only`
    there are no items, so `len` and the truth value are those of `count`.

    `more` is True if the range contains more keys than the limit allowed. `count` is the number of
    keys in the whole range. If the request had `no_count`, `count` is the number of `items`.
    """

    revision: int
    items: tuple[KeyValue, ...]
    more: bool
    count: int
    is_count_only: bool = field(default=False, repr=False, compare=False)

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.items)

    def __len__(self) -> int:
        return self.count if self.is_count_only else len(self.items)

    @overload
    def __getitem__(self, position: int) -> KeyValue: ...
    @overload
    def __getitem__(self, position: slice) -> tuple[KeyValue, ...]: ...
    def __getitem__(self, position: int | slice) -> KeyValue | tuple[KeyValue, ...]:
        return self.items[position]


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The result of a transaction. `succeeded`, and the result itself, are true if all comparisons
    held. `results` contains the results of the applied operations, in their order."""

    revision: int
    succeeded: bool
    results: "tuple[TxnStepResult, ...]"

    def __bool__(self) -> bool:
        return self.succeeded

    def result(self, position: int, kind: type[Step]) -> Step:
        """Returns `results[position]` with its exact type, for example `result(0, RangeResult)`.
        Raises TypeError if the operation at this position has another kind of result."""
        found = self.results[position]
        if not isinstance(found, kind):
            raise TypeError(f"result {position} is a {type(found).__name__}, not a {kind.__name__}")
        return found


# The results of the operations that a transaction can contain.
TxnStepResult: TypeAlias = (
    PutResult | AddResult | ClaimResult | DeleteResult | RangeResult | TxnResult
)


@dataclass(frozen=True, slots=True)
class RevisionResult:
    """The result of operations that return only the revision of the store, for example of a
    compaction or the end of a lease."""

    revision: int


@dataclass(frozen=True, slots=True)
class LeaseGrant:
    """A new lease. `ttl_s` is the granted time to live in seconds, which can be more than was
    requested."""

    revision: int
    lease: int
    ttl_s: int


@dataclass(frozen=True, slots=True)
class KeepAlive:
    """The result of renewing a lease. `ttl_s` is its time to live in seconds from now, or 0 if the
    lease does not exist."""

    revision: int
    ttl_s: int


@dataclass(frozen=True, slots=True)
class TimeToLive:
    """The remaining time of a lease (`ttl_s`) and its granted time to live, both in seconds.

    If the lease does not exist, `ttl_s` is -1 and the result is false. `keys` contains the keys
    attached to the lease, but only if they were requested.
    """

    revision: int
    ttl_s: int
    granted_ttl_s: int
    keys: tuple[bytes, ...]

    def __bool__(self) -> bool:
        return self.ttl_s >= 0


@dataclass(frozen=True, slots=True)
class LeaseList:
    revision: int
    leases: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class HashResult:
    """The hash of all data visible at `hash_revision`, which is equal on all nodes.
    `compact_revision` is -1 if the store was never compacted."""

    revision: int
    hash: int
    compact_revision: int
    hash_revision: int


@dataclass(frozen=True, slots=True)
class AlarmList:
    """The active alarms of the whole cluster. The `name` of an alarm is "NOSPACE" if the store is
    full, and "CORRUPT" if the replicas differ.

    `quarantined` contains (node id, directory id) of each replica that serves no clients because
    its data differ from those of the other replicas. The result is false if both are empty.
    """

    revision: int
    alarms: tuple[Alarm, ...]
    quarantined: tuple[tuple[int, int], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.alarms or self.quarantined)


@dataclass(frozen=True, slots=True)
class ErrorResult:
    """An operation of a batch that the cluster refused. This does not undo the other operations of
    the batch. `code` is a status code of gRPC."""

    code: int
    message: str


@dataclass(frozen=True, slots=True)
class Member:
    """One node of the cluster. `address` names it in endpoints and settings.

    role: "voter" or "learner" (receives all data, does not vote).
    state: "member", "joining" (a learner that will vote when it has caught up), "awaited" (has not
        joined yet) or "leaving" (votes until the current change is complete).
    peer, client, status, snapshot: its four sockets, in the format of ZeroMQ ("tcp://host:port").
    directory_id: the number of the data directory, or 0 if the node has not registered yet.
    priority: the Raft leadership moves to the voter with the highest priority.
    name: a name for people, or "" if the node has none.
    client_urls: the URLs of the etcd gateway of this node. Empty if the node has no gateway.
    peer_urls: its peer URLs as etcd's flags or clients gave them. Empty for other members.
    is_leader: whether the node is the Raft leader.
    """

    node_id: int
    role: str
    state: str
    peer: str
    client: str
    status: str
    snapshot: str
    directory_id: int
    priority: int
    name: str
    client_urls: tuple[str, ...]
    peer_urls: tuple[str, ...]
    is_leader: bool

    @property
    def address(self) -> str:
        """The address of the node, or "" for a restored member that has not started yet."""
        return str(NodeAddress(self.peer, self.client, self.status, self.snapshot))


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members of the cluster. `leader_id` is 0 if the node that answered has no leader."""

    leader_id: int
    cluster_id: int
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class LeaderMoved:
    leader_id: int


@dataclass(frozen=True, slots=True)
class ReplicaState:
    """The result of a comparison for one replica.

    verdict: "agrees", "differs", "silent" (has not answered), "undecided" (no majority has equal
        data) or "other format" (the node has another release).
    digest: a hash of the data. Empty if the replica has not answered, and all zeros if the node
        cannot read its own data.
    """

    node_id: int
    verdict: str
    digest: bytes


@dataclass(frozen=True, slots=True)
class ReplicaCheck:
    """The replicas, compared at the log entry `index`. The cluster automatically quarantines a
    replica that differs."""

    leader_id: int
    index: int
    replicas: tuple[ReplicaState, ...]

    @property
    def is_alike(self) -> bool:
        """True if all replicas that have answered have the same data."""
        return len({replica.digest for replica in self.replicas if replica.digest}) <= 1


BatchResult: TypeAlias = (
    TxnStepResult
    | RevisionResult
    | LeaseGrant
    | KeepAlive
    | TimeToLive
    | LeaseList
    | HashResult
    | AlarmList
    | MemberList
    | LeaderMoved
    | ReplicaCheck
    | TokenList
    | ErrorResult
)


def _put(operation: Operation, result: Sequence[Any]) -> BatchResult:
    key = operation[1] if len(result) == 3 else result[3]
    return PutResult(result[1], None if result[2] is None else KeyValue(*result[2]), key)


def _claim(operation: Operation, result: Sequence[Any]) -> BatchResult:
    return ClaimResult(result[1], None if result[2] is None else KeyValue(*result[2]), result[3])


def _delete(operation: Operation, result: Sequence[Any]) -> BatchResult:
    return DeleteResult(result[1], result[2], tuple(KeyValue(*kv) for kv in result[3]))


def _range(operation: Operation, result: Sequence[Any]) -> BatchResult:
    items = tuple(KeyValue(*kv) for kv in result[2])
    return RangeResult(result[1], items, result[3], result[4], bool(operation[5] & _COUNT_ONLY))


def _txn(operation: Operation, result: Sequence[Any]) -> BatchResult:
    pairs = zip(operation[2] if result[2] else operation[3], result[3], strict=True)
    results = tuple(decode_result(*pair) for pair in pairs)
    return TxnResult(result[1], result[2], cast("tuple[TxnStepResult, ...]", results))


def _done(operation: Operation, result: Sequence[Any]) -> BatchResult:
    return RevisionResult(result[1])


def _replicas(operation: Operation, result: Sequence[Any]) -> ReplicaCheck:
    _, leader_id, index, rows = checked(
        tuple[int, int, int, list[tuple[int, str, bytes]]], result, _unreadable
    )
    return ReplicaCheck(leader_id, index, tuple(ReplicaState(*row) for row in rows))


def _leader_moved(operation: Operation, result: Sequence[Any]) -> LeaderMoved:
    return LeaderMoved(checked(tuple[int, int], result, _unreadable)[1])


def _members(operation: Operation, result: Sequence[Any]) -> MemberList:
    """Decodes strictly, because operators act on the result."""
    _, leader_id, cluster_id, _, infos = checked(
        tuple[int, int, int, int, list[MemberInfo]], result, _unreadable
    )
    return MemberList(
        leader_id, cluster_id, tuple(_member(one, leader_id) for one in sorted(infos))
    )


def _member(info: MemberInfo, leader_id: int) -> Member:
    checked(tuple[Role, MemberState], (info.role, info.state), _unreadable)
    client_urls, peer_urls = (tuple(filter(None, text.split(","))) for text in info[-2:])
    return Member(*info[:-2], client_urls, peer_urls, is_leader=info.node_id == leader_id)


def _unreadable(reason: str) -> WrongVersion:
    return WrongVersion(
        f"the node's answer about the members cannot be read ({reason}); is it of another "
        "version? A change that was requested may have been applied"
    )


_DECODERS: dict[int, Callable[[Operation, Sequence[Any]], BatchResult]] = {
    Op.PUT: _put,
    Op.EXTENDED_PUT: _put,
    Op.ADD: lambda _, result: AddResult(*result[1:]),
    Op.CLAIM: _claim,
    Op.SHARED_LEASE_GRANT: lambda _, result: LeaseGrant(*result[1:]),
    Op.DELETE_RANGE: _delete,
    Op.RANGE: _range,
    Op.FILTERED_RANGE: _range,
    Op.TXN: _txn,
    Op.COMPACT: _done,
    Op.LEASE_GRANT: lambda _, result: LeaseGrant(*result[1:]),
    Op.LEASE_REVOKE: _done,
    Op.LEASE_KEEP_ALIVE: lambda _, result: KeepAlive(*result[1:]),
    Op.LEASE_TIME_TO_LIVE: lambda _, result: TimeToLive(*result[1:]),
    Op.LEASES: lambda _, result: LeaseList(*result[1:]),
    Op.HASH: lambda _, result: HashResult(*result[1:]),
    Op.ALARMS: lambda _, result: AlarmList(result[1], tuple(map(Alarm, result[2])), *result[3:]),
    Op.ALARM_CHANGE: _done,
    Op.UNQUARANTINE: _done,
    Op.SESSION_OPEN: _done,
    Op.SESSION_CLOSE: _done,
    Op.AUTH: lambda operation, result: (
        decode_tokens(operation, result) or RevisionResult(result[1])
    ),
    member_ops.MEMBERS: _members,
    member_ops.MEMBER_CHANGE: _members,
    member_ops.MOVE_LEADER: _leader_moved,
    member_ops.CHECK_REPLICAS: _replicas,
}


def decode_only(results: list[BatchResult], expected: type[Value]) -> Value:
    """Returns the only result of a request with one operation. Raises the error of this operation
    if the cluster refused it."""
    result = results[0]
    raise_if_refused(result)
    if not isinstance(result, expected):
        raise WrongVersion(f"the node answered with a {type(result).__name__}")
    return result


def decode_result(operation: Operation, result: Sequence[Any]) -> BatchResult:
    """Decodes the result of one operation. Returns ErrorResult if the operation was refused."""
    if result[0] != Code.OK:
        return ErrorResult(int(result[0]), plain_words(str(result[1])))
    return _DECODERS[operation[0]](operation, result)


def raise_if_refused(result: BatchResult) -> None:
    """Raises the error of a refused operation (see `error_of`). Otherwise, does nothing."""
    if isinstance(result, ErrorResult):
        raise error_of(result)


def error_of(refused: ErrorResult) -> MetastoreError:
    """Returns the error for a refused operation: InvalidRequest if the operation can never succeed,
    else RequestRefused or one of its subclasses."""
    code, message = refused.code, refused.message
    if message == plain_words(schema.COMPACTED):
        return Compacted(message)
    if code == Code.DATA_LOSS:
        return ClusterCorrupt(message)
    if code == Code.PERMISSION_DENIED:
        return PermissionDenied(message)
    # etcd reports a missing key as an invalid argument, although the state is the reason.
    is_of_state = message == plain_words(schema.KEY_NOT_FOUND)
    if code in (Code.INVALID_ARGUMENT, Code.UNIMPLEMENTED) and not is_of_state:
        return InvalidRequest(message, code)
    return RequestRefused(message, code)


def plain_words(message: str) -> str:
    """Returns the message without the prefixes that only clients of etcd expect."""
    if message == schema.NO_SPACE:
        return "database space exceeded; delete keys, or raise the setting quota_bytes"
    if message == schema.TOO_MANY_OPERATIONS:
        return f"a transaction has too many operations; at most {schema.TXN_OPERATIONS_MAX}"
    return message.removeprefix("etcdserver: ").removeprefix("mvcc: ")


def decode_get(results: list[BatchResult]) -> KeyValue | None:
    items = decode_only(results, RangeResult).items
    return items[0] if items else None


def check_batch(operations: Sequence[Operation], results: list[BatchResult]) -> list[BatchResult]:
    """Returns the results. Raises BatchError if the cluster refused any of the operations."""
    failures = []
    for number, result in enumerate(results):
        try:
            raise_if_refused(result)
        except MetastoreError as error:
            plain = error.with_traceback(None)
            failures.append(FailedItem(number, [operations[number]], plain))
    if failures:
        raise BatchError(f"{len(failures)} of {len(results)} operations failed", failures)
    return results
