"""Translates messages of etcd's KV service to operations of the node, and results back to messages.

Used by kv.py. Errors that do not depend on the stored data are found here, before the node gets a
request. Their order and texts are etcd's. The functions are pure. `to_x` converts a request to an
operation. `fill_x` writes a result into a response. The caller fills the header of the response.
"""

from collections.abc import Callable, Iterable
from typing import cast

from google.protobuf.message import Message

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import INVALID_SORT_OPTION, TOO_LARGE, TOO_MANY_OPERATIONS
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.transport.limits import RequestLimits
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRange,
    Put,
    Range,
    SortOrder,
    SortTarget,
    Txn,
    TxnStep,
)
from metastore.transport.protocol.results import DeleteOk, PutOk, RangeOk, Row, TxnOk
from metastore.transport.protocol.schema import compare, delete_range, filtered_range, put, range_

# etcd limits the size that a request has in its log. There it has an envelope of 18 bytes, or up to
# three bytes less, because one of the ids in the envelope can be shorter.
ENVELOPE_BYTES = 18
# Upper bound on the encoded size of a put or delete, excluding its key, value and range end.
SMALL_BYTES = 128

_ORDER_MAX, _TARGET_MAX = max(SortOrder), max(SortTarget)
_RESULT_MAX, _COMPARED_MAX = max(CompareResult), max(CompareTarget)
# The field of etcd's Compare message that holds the operand, indexed by CompareTarget.
_OPERANDS = ("version", "create_revision", "mod_revision", "value", "lease")
_NO_VERSION = -1  # no key has this version, so comparing with it gives a constant result


def _invalid_argument(message: str) -> ApiError:
    return ApiError(Status.INVALID_ARGUMENT, message)


def check_size(request: Message, limits: RequestLimits) -> None:
    """Checks the size of a request that will be written to the log. Raises ApiError if it is too
    large."""
    if request.ByteSize() + ENVELOPE_BYTES > limits.size_bytes:
        raise _invalid_argument(TOO_LARGE)


# Requests


def to_put(request: rpc.PutRequest, limits: RequestLimits) -> Put:
    key, value, lease = request.key, request.value, request.lease
    ignore_value, ignore_lease = request.ignore_value, request.ignore_lease
    if not key:
        raise _invalid_argument(Reason.KEY_NOT_PROVIDED.message)
    if ignore_value and value:
        raise _invalid_argument(Reason.VALUE_PROVIDED.message)
    if ignore_lease and lease:
        raise _invalid_argument(Reason.LEASE_PROVIDED.message)
    # Computing the exact size costs as much as encoding the request. So this is done only if it
    # matters.
    if len(key) + len(value) > limits.size_bytes - SMALL_BYTES:
        check_size(request, limits)
    return put(
        key,
        value,
        lease=lease,
        prev_kv=request.prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )


def to_delete_range(request: rpc.DeleteRangeRequest, limits: RequestLimits) -> DeleteRange:
    key, range_end = request.key, request.range_end
    if not key:
        raise _invalid_argument(Reason.KEY_NOT_PROVIDED.message)
    if len(key) + len(range_end) > limits.size_bytes - SMALL_BYTES:
        check_size(request, limits)
    return delete_range(key, range_end, prev_kv=request.prev_kv)


def to_range(request: rpc.RangeRequest) -> Range:
    key = request.key
    if not key:
        raise _invalid_argument(Reason.KEY_NOT_PROVIDED.message)
    plain = range_(
        key,
        request.range_end,
        limit=request.limit,
        revision=request.revision,
        keys_only=request.keys_only,
        count_only=request.count_only,
    )
    if not (
        request.sort_order
        or request.sort_target
        or request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        return plain
    order, target = request.sort_order, request.sort_target
    if not 0 <= order <= _ORDER_MAX or not 0 <= target <= _TARGET_MAX:
        raise _invalid_argument(INVALID_SORT_OPTION)
    return filtered_range(
        plain,
        sort_order=SortOrder(order),
        sort_target=SortTarget(target),
        min_mod_revision=request.min_mod_revision,
        max_mod_revision=request.max_mod_revision,
        min_create_revision=request.min_create_revision,
        max_create_revision=request.max_create_revision,
    )


def to_txn(request: rpc.TxnRequest, limits: RequestLimits) -> Txn:
    """Converts a transaction. As in etcd, the length of its longest list is subtracted from the
    limit for nested transactions."""
    compares, success, failure = request.compare, request.success, request.failure
    left = limits.txn_operations - max(len(compares), len(success), len(failure))
    if left < 0:
        raise _invalid_argument(TOO_MANY_OPERATIONS)
    inner = RequestLimits(limits.size_bytes, left)
    return Txn(
        tuple(map(_to_compare, compares)),
        tuple([_to_part(part, inner) for part in success]),
        tuple([_to_part(part, inner) for part in failure]),
    )


def is_serializable(request: rpc.TxnRequest) -> bool:
    """Returns whether a read-only transaction allows stale data, which requires that all of its
    reads do."""
    parts = (*request.success, *request.failure)
    return bool(parts) and all(part.request_range.serializable for part in parts)


def _to_part(part: rpc.RequestOp, limits: RequestLimits) -> TxnStep:
    kind = part.WhichOneof("request")
    if kind == "request_put":
        return to_put(part.request_put, limits)
    if kind == "request_range":
        return to_range(part.request_range)
    if kind == "request_delete_range":
        return to_delete_range(part.request_delete_range, limits)
    if kind == "request_txn":
        return to_txn(part.request_txn, limits)
    raise _invalid_argument(Reason.KEY_NOT_FOUND.message)  # etcd's error for an empty operation


def _to_compare(comparison: rpc.Compare) -> Compare:
    key = comparison.key
    if not key:
        raise _invalid_argument(Reason.KEY_NOT_PROVIDED.message)
    result, target, range_end = comparison.result, comparison.target, comparison.range_end
    if not 0 <= result <= _RESULT_MAX or not 0 <= target <= _COMPARED_MAX:
        return _undefined_comparison(result, target, key, range_end)
    # If the union contains a field that does not fit the target, this is 0 or b"", as in etcd.
    operand = getattr(comparison, _OPERANDS[target])
    # etcd's enum values equal MetaStore's, and casting avoids two enum lookups per comparison.
    return Compare(
        cast(CompareResult, result), cast(CompareTarget, target), key, range_end, operand
    )


def _undefined_comparison(result: int, target: int, key: bytes, range_end: bytes) -> Compare:
    """Converts a comparison whose result or target is an undefined number. In etcd, an unknown
    comparison is always true, and an unknown target is equal to any value."""
    version = CompareTarget.VERSION
    if 0 <= target <= _COMPARED_MAX:
        # A value comparison fails for a missing key, so test only that the key exists.
        if target == CompareTarget.VALUE:
            return compare(version, CompareResult.GREATER, key, 0, range_end)
        holds = True
    else:
        holds = result == CompareResult.EQUAL or not 0 <= result <= _RESULT_MAX
    always = CompareResult.NOT_EQUAL if holds else CompareResult.EQUAL
    return compare(version, always, key, _NO_VERSION, range_end)


# Results


def fill_kv(m: mvcc.KeyValue, kv: Row) -> None:
    m.key, m.value, m.create_revision, m.mod_revision, m.version, m.lease = kv


def fill_put(reply: rpc.PutResponse, result: PutOk) -> None:
    if result.previous is not None:
        fill_kv(reply.prev_kv, result.previous)


def fill_delete_range(reply: rpc.DeleteRangeResponse, result: DeleteOk) -> None:
    reply.deleted = result.deleted
    _add_kvs(reply.prev_kvs.add, result.previous)


def fill_range(reply: rpc.RangeResponse, result: RangeOk) -> None:
    """Adds the keys to those that the response already has."""
    _add_kvs(reply.kvs.add, result.rows)
    reply.more, reply.count = result.more, result.count


def fill_txn(reply: rpc.TxnResponse, result: TxnOk) -> None:
    """Fills the response of a transaction. The headers of nested responses contain only a revision.
    The headers of nested transactions are empty."""
    reply.succeeded = result.succeeded
    responses = reply.responses
    nested: rpc.PutResponse | rpc.DeleteRangeResponse | rpc.RangeResponse | rpc.TxnResponse
    for step in result.results:
        response = responses.add()
        match step:
            case PutOk():
                nested = response.response_put
                fill_put(nested, step)
            case DeleteOk():
                nested = response.response_delete_range
                fill_delete_range(nested, step)
            case RangeOk():
                nested = response.response_range
                fill_range(nested, step)
            case TxnOk():
                nested = response.response_txn
                nested.header.SetInParent()
                fill_txn(nested, step)
                continue
        nested.header.revision = step.revision


def _add_kvs(add: Callable[[], mvcc.KeyValue], found: Iterable[Row]) -> None:
    for kv in found:
        m = add()
        m.key, m.value, m.create_revision, m.mod_revision, m.version, m.lease = kv
