"""etcd's KV service: reads, writes and transactions.

A request becomes one operation of the node (translation.py). A long range becomes several
operations (ranges.py). Reads are linearizable unless the request accepts old data.
"""

from collections.abc import AsyncIterator
from functools import partial
from typing import Any

from metastore.base import clock
from metastore.etcd.calls import ApiError, Caller, DirectCall, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import ranges
from metastore.etcd.services.translation import (
    check_size,
    fill_delete_range,
    fill_put,
    fill_range,
    fill_txn,
    is_serializable,
    to_delete_range,
    to_put,
    to_range,
    to_txn,
)
from metastore.etcd.shared_requests import Outcome
from metastore.transport.protocol import validation
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import (
    Flag,
    Operation,
    SortOrder,
    SortTarget,
    is_read_only,
)

# Keys in the first message of a stream; small, so that the reader can start early.
STREAM_KEYS_FIRST = 100
SHARED_BYTES_MAX = 4096  # a larger key or value gets a request of its own
# After a read of a large value, each read gets a request of its own for this time. Many large
# values together do not fit into one reply of the node.
ALONE_S = 1.0
# The texts of etcd 3.7, without the prefix of its other errors.
NO_SORTED_STREAM = "RangeStream does not support custom sort orders"
NO_FILTERED_STREAM = "RangeStream does not support revision filters"

_RANGE = validation.RANGE
_COUNT_ONLY = int(Flag.COUNT_ONLY)


class KvService:
    """Implements `etcdserverpb.KV`."""

    def __init__(self, link: NodeClient) -> None:
        self._link = link
        self._alone_until = 0.0  # see ALONE_S

    async def range(self, request: Any, caller: Caller) -> Any:
        operation = to_range(request)
        level = ReadLevel.LOCAL if request.serializable else ReadLevel.LINEARIZABLE
        ask = partial(self._link.ask, caller, level=level)
        reply = rpc.RangeResponse()
        if operation[0] == _RANGE and operation[2] and not operation[5] & _COUNT_ONLY:
            result = await ranges.collect(ask, operation, partial(fill_range, reply), reply.Clear)
        else:
            try:
                result = await ask(operation)
            except ResultTooLarge:
                if operation[0] == _RANGE:
                    raise
                result = await ranges.collect_sorted(ask, operation)
            fill_range(reply, result)
        self._link.fill_header(reply.header, result[1])
        return reply

    async def range_stream(self, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """Sends a range as a stream, as etcd 3.7 does. Together, the parts are one RangeResponse.
        The last part contains the header, the count and `more`."""
        operation = _to_stream(request)
        level = ReadLevel.LOCAL if request.serializable else ReadLevel.LINEARIZABLE
        ask = partial(self._link.ask, caller, level=level)
        if operation[5] & _COUNT_ONLY:
            held = await ask(operation)
        else:
            parts = ranges.pages(ask, operation, STREAM_KEYS_FIRST)
            held = await anext(parts)
            async for part in parts:
                reply = rpc.RangeStreamResponse()
                fill_range(reply.range_response, (0, 0, held[2], False, 0))
                yield reply
                held = part
        last = rpc.RangeStreamResponse()
        fill_range(last.range_response, held)
        self._link.fill_header(last.range_response.header, held[1])
        yield last

    def start_range(self, request: Any, caller: Caller, call: DirectCall) -> bool:
        """Starts the read of one key."""
        operation = to_range(request)
        is_single = operation[0] == _RANGE and not operation[2]
        if not is_single or len(operation[1]) > SHARED_BYTES_MAX or clock.now() < self._alone_until:
            return False

        def take(outcome: Outcome) -> None:
            if isinstance(outcome, Exception):
                call.answer(outcome)
                return
            found = outcome[2]
            if found and len(found[0][1]) > SHARED_BYTES_MAX:
                self._alone_until = clock.now() + ALONE_S
            reply = rpc.RangeResponse()
            self._link.fill_header(reply.header, outcome[1])
            fill_range(reply, outcome)
            call.answer(reply)

        level = ReadLevel.LOCAL if request.serializable else ReadLevel.LINEARIZABLE
        return self._link.ask_shared(caller, operation, take, call.has_ended, level=level)

    def start_put(self, request: Any, caller: Caller, call: DirectCall) -> bool:
        """Starts a small put that returns no previous value."""
        operation = to_put(request)
        if operation[4] or len(operation[1]) + len(operation[2]) > SHARED_BYTES_MAX:
            return False

        def take(outcome: Outcome) -> None:
            if isinstance(outcome, Exception):
                call.answer(outcome)
                return
            reply = rpc.PutResponse()
            self._link.fill_header(reply.header, outcome[1])
            call.answer(reply)

        return self._link.ask_shared(caller, operation, take, call.has_ended, writes=True)

    async def put(self, request: Any, caller: Caller) -> Any:
        result = await self._link.ask(caller, to_put(request))
        reply = rpc.PutResponse()
        self._link.fill_header(reply.header, result[1])
        fill_put(reply, result)
        return reply

    async def delete_range(self, request: Any, caller: Caller) -> Any:
        result = await self._link.ask(caller, to_delete_range(request))
        reply = rpc.DeleteRangeResponse()
        self._link.fill_header(reply.header, result[1])
        fill_delete_range(reply, result)
        return reply

    async def txn(self, request: Any, caller: Caller) -> Any:
        operation = to_txn(request)
        level = ReadLevel.LINEARIZABLE
        if not is_read_only((operation,)):
            check_size(request)
        elif is_serializable(request):
            level = ReadLevel.LOCAL
        result = await self._link.ask(caller, operation, level=level)
        reply = rpc.TxnResponse()
        self._link.fill_header(reply.header, result[1])
        fill_txn(reply, result, operation)
        return reply

    async def compact(self, request: Any, caller: Caller) -> Any:
        result = await self._link.ask(
            caller, (validation.COMPACT, request.revision, request.physical)
        )
        return rpc.CompactionResponse(header=self._link.header(result[1]))


def _to_stream(request: Any) -> Operation:
    """Returns a plain range. Raises ApiError if the whole result must be sorted or filtered."""
    operation = to_range(request)
    if operation[0] == _RANGE:
        return operation
    order, target, *bounds = operation[6:]
    # A sort target without an order is ignored here, as in etcd.
    if order != SortOrder.NONE and (order, target) != (SortOrder.ASCEND, SortTarget.KEY):
        raise ApiError(Status.UNIMPLEMENTED, NO_SORTED_STREAM)
    if any(bounds):
        raise ApiError(Status.UNIMPLEMENTED, NO_FILTERED_STREAM)
    return (_RANGE, *operation[1:6])
