"""The results that the client's calls return, and their decoding.

They are made from the results that nodes send (transport/protocol/results.py).
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias, TypeVar, cast, get_origin, overload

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
from metastore.client.tokens import TokenList, token_list_of
from metastore.transport.addresses import NodeAddress
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import TokensOk
from metastore.transport.protocol.member_ops import (
    MemberInfo,
    MembersOk,
    MemberState,
    MoveOk,
    ReplicasOk,
    Role,
)
from metastore.transport.protocol.operations import Alarm, Flag, Operation, Put, Range, Txn
from metastore.transport.protocol.results import (
    AddOk,
    AlarmsOk,
    ClaimOk,
    Code,
    DeleteOk,
    ExtendedPutOk,
    Failure,
    GrantOk,
    HashOk,
    HitOk,
    KeepAliveOk,
    LeasesOk,
    Ok,
    PutOk,
    RangeOk,
    Result,
    Row,
    SettleOk,
    StoreOk,
    TimeToLiveOk,
    TxnOk,
)

Value = TypeVar("Value")
Step = TypeVar("Step", bound="TxnStepResult")
Json: TypeAlias = "dict[str, Json] | list[Json] | str | int | float | bool | None"


class HasValue:
    """Reads `value` as text or as JSON."""

    __slots__ = ()
    value: bytes

    @property
    def text(self) -> str:
        """The value as text.

        Raises:
            UnicodeDecodeError: The value is not UTF-8.
        """
        return self.value.decode()

    @overload
    def json(self) -> Json: ...
    @overload
    def json(self, kind: type[Value]) -> Value: ...
    def json(self, kind: type[object] = object) -> object:
        """Parses the value as JSON.

        Args:
            kind: The expected type, such as `dict`, which a type checker then takes as the type of
                the result. Of `list[int]`, only `list` is checked.

        Raises:
            ValueError: The value is not valid JSON, or has another type than `kind`.
        """
        found = json.loads(self.value)
        kind = get_origin(kind) or kind
        if kind is float and type(found) is int:  # JSON has only one kind of number
            return float(found)
        if not isinstance(found, kind) or (kind is int and type(found) is bool):
            raise ValueError(f"the value is not of type {kind.__name__}: {found!r:.60}")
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
class HitResult:
    """The result of `ops.hit`. It is false if the hit was above the limit of a sliding window.

    Attributes:
        revision: The revision of the store.
        is_allowed: Whether the hit was counted.
        count: The hits of the current window, including this one if it was counted.
        previous_count: The hits of the previous window, if the window slides.
        reset_in_s: The seconds until the current window ends; 0 if there is no counter.
    """

    revision: int
    is_allowed: bool
    count: int
    previous_count: int
    reset_in_s: float

    def __bool__(self) -> bool:
        return self.is_allowed


@dataclass(frozen=True, slots=True)
class ClaimResult:
    """The messages that a queue has claimed; the fields are those of ClaimOk."""

    revision: int
    now_ms: int
    due_ms: int | None
    messages: Sequence[tuple[bytes, int, bytes, bytes]]
    is_full: bool


@dataclass(frozen=True, slots=True)
class SettleResult:
    """The end of a claim. The result is false if the claim had already ended."""

    revision: int
    is_settled: bool

    def __bool__(self) -> bool:
        return self.is_settled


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

        Raises:
            TypeError: The operation at this position has another kind of result.
        """
        found = self.results[position]
        if not isinstance(found, kind):
            raise TypeError(f"result {position} is a {type(found).__name__}, not a {kind.__name__}")
        return found


# The results of the operations that a transaction can contain.
TxnStepResult: TypeAlias = PutResult | AddResult | DeleteResult | RangeResult | TxnResult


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

    Attributes:
        role: "voter" or "learner" (receives all data, does not vote).
        state: "member", "joining" (a learner that will vote when it has caught up), "awaited" (has
            not joined yet) or "leaving" (votes until the current change is complete).
        peer: Its socket for other nodes, in the format of ZeroMQ ("tcp://host:port").
        client: Its socket for clients.
        status: Its socket for status requests.
        snapshot: Its socket for snapshots.
        directory_id: The number of the data directory, or 0 if the node has not registered yet.
        priority: The Raft leadership moves to the voter with the highest priority.
        name: A name for people, or "" if the node has none.
        client_urls: The URLs of the etcd gateway of this node. Empty if the node has no gateway.
        peer_urls: Its peer URLs as etcd's flags or clients gave them. Empty for other members.
        is_leader: Whether the node is the Raft leader.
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

    Attributes:
        verdict: "agrees", "differs", "silent" (has not replied), "undecided" (no majority has equal
            data) or "other format" (the node has another release).
        digest: A hash of the data. Empty if the replica has not replied, and all zeros if the node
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
    | ClaimResult
    | SettleResult
    | HitResult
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


def _of_keys(operation: Operation, result: Result) -> TxnStepResult | None:
    match result:
        case PutOk() if isinstance(operation, Put):
            return PutResult(result.revision, _item_or_none(result.previous), operation.key)
        case RangeOk() if isinstance(operation, Range):
            items, is_count_only = _items(result.rows), bool(operation.flags & Flag.COUNT_ONLY)
            return RangeResult(result.revision, items, result.more, result.count, is_count_only)
        case TxnOk() if isinstance(operation, Txn):
            steps = operation.success if result.succeeded else operation.failure
            results = cast("tuple[TxnStepResult, ...]", tuple(map(_of_keys, steps, result.results)))
            return TxnResult(result.revision, result.succeeded, results)
        case ExtendedPutOk():
            return PutResult(result.revision, _item_or_none(result.previous), result.key)
        case DeleteOk():
            return DeleteResult(result.revision, result.deleted, _items(result.previous))
        case AddOk():
            return AddResult(result.revision, result.number)
    return None


def _item_or_none(row: Row | None) -> KeyValue | None:
    return None if row is None else KeyValue(*row)


def _items(rows: Sequence[Row]) -> tuple[KeyValue, ...]:
    return tuple([KeyValue(*row) for row in rows])


def _of_store(result: StoreOk) -> BatchResult:
    revision = result.revision
    match result:
        case HitOk(_, is_allowed, count, previous_count, left_ms):
            return HitResult(revision, is_allowed, count, previous_count, left_ms / 1000)
        case SettleOk():
            return SettleResult(revision, result.is_settled)
        case ClaimOk():
            return ClaimResult(
                revision, result.now_ms, result.due_ms, result.messages, result.is_full
            )
        case GrantOk():
            return LeaseGrant(revision, result.lease, result.ttl_s)
        case KeepAliveOk():
            return KeepAlive(revision, result.ttl_s)
        case TimeToLiveOk():
            return TimeToLive(revision, result.ttl_s, result.granted_ttl_s, result.keys)
        case LeasesOk():
            return LeaseList(revision, tuple(result.leases))
        case HashOk():
            return HashResult(revision, result.hash, result.compact_revision, result.hash_revision)
        case AlarmsOk():
            return AlarmList(revision, tuple(map(Alarm, result.alarms)), result.quarantined)
        case TokensOk():
            return token_list_of(result)
    return RevisionResult(revision)


def _of_members(result: Ok) -> BatchResult:
    match result:
        case MembersOk(leader_id=leader_id):
            members = tuple(_member(info, leader_id) for info in sorted(result.members))
            return MemberList(leader_id, result.cluster_id, members)
        case MoveOk():
            return LeaderMoved(result.leader_id)
        case ReplicasOk():
            replicas = tuple(ReplicaState(*row) for row in result.replicas)
            return ReplicaCheck(result.leader_id, result.index, replicas)
    raise WrongVersion(f"the node replied with an unexpected {type(result).__name__}")


def _member(info: MemberInfo, leader_id: int) -> Member:
    if info.role not in tuple(Role) or info.state not in tuple(MemberState):
        raise WrongVersion(  # operators act on the result, so it must be understood completely
            "cannot decode the node's member list (unknown role or state); the node may be "
            "running a different version, and a requested change may have been applied"
        )
    fields = info._asdict()
    for name in ("client_urls", "peer_urls"):
        fields[name] = tuple(filter(None, fields[name].split(",")))
    return Member(**fields, is_leader=info.node_id == leader_id)


def decode_only(results: list[BatchResult], expected: type[Value]) -> Value:
    """Returns the only result of a request with one operation. Raises the error of this operation
    if the cluster refused it."""
    result = results[0]
    raise_if_refused(result)
    if not isinstance(result, expected):
        raise WrongVersion(f"the node replied with an unexpected {type(result).__name__}")
    return result


def decode_result(operation: Operation, result: Result) -> BatchResult:
    """Decodes the result of one operation. Returns ErrorResult if the operation was refused."""
    if (of_keys := _of_keys(operation, result)) is not None:
        return of_keys
    if isinstance(result, Failure):
        return ErrorResult(result.code, plain_words(result.message))
    return _of_store(result) if isinstance(result, StoreOk) else _of_members(result)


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
