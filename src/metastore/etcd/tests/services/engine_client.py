"""A node client for tests of the services, with the real state machine in the same process.

Replies with more than `answer_keys_max` keys are refused, as by the client library. All requests
are recorded.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.etcd.batcher import Batcher
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.services.watch_client import FakeWatch
from metastore.transport.limits import DEFAULT_LIMITS
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel, WatchFlag
from metastore.transport.protocol.operations import (
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Operation,
    Txn,
)
from metastore.transport.protocol.results import Failure, RangeOk

CLUSTER_ID, NODE_ID, TERM = 77, 3, 5
CALLER = Caller()


class EngineNodeClient:
    """Replaces NodeClient for the services of keys, leases, locks and elections."""

    limits = DEFAULT_LIMITS

    def __init__(self) -> None:
        self.state = State(MemoryRecords())
        self.asked: list[tuple[Caller | None, Operation, ReadLevel]] = []
        self.requests_count = 0
        self.answer_keys_max = 1 << 30
        self.before_ask: list[Any] = []  # functions to call, one before each of the next requests
        self.failure: Exception | None = None  # error of all further requests
        self.together_gate: asyncio.Event | None = None  # combined requests wait for it
        self.slow_txns: asyncio.Event | None = None  # the replies to transactions wait for it
        self.watches: list[FakeWatch] = []
        self.state.keys.events = []
        self._index = 0
        self.renewals = Batcher(self.execute_batch, self.execute)

    async def execute(
        self, caller: Caller, operation: Operation, *, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> Any:
        if self.before_ask:
            self.before_ask.pop(0)()
        if self.failure is not None:
            raise self.failure
        self.asked.append((caller, operation, level))
        (result,) = self.apply(operation)
        if isinstance(result, Failure):
            raise ApiError(Status(result.code), result.message, result.reason)
        if isinstance(result, RangeOk) and len(result.rows) > self.answer_keys_max:
            raise ResultTooLarge("too many bytes for one")
        if self.slow_txns is not None and type(operation) is Txn:
            await self.slow_txns.wait()
        return result

    async def execute_unchecked(self, operation: Operation) -> Any:
        return await self.execute(Caller(), operation)

    def submit(
        self,
        caller: Caller,
        operation: Operation,
        on_result: Callable[[Any], None],
        is_dropped: Callable[[], bool],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> bool:
        if isinstance(operation, LeaseKeepAlive):
            self.renewals.add(operation, caller, on_result, is_dropped)
            return True
        self.asked.append((caller, operation, level))
        (result,) = self.apply(operation)
        on_result(
            ApiError(Status(result.code), result.message) if isinstance(result, Failure) else result
        )
        return True

    async def execute_batch(self, operations: Sequence[Operation]) -> Sequence[Any]:
        self.requests_count += 1
        if self.together_gate is not None:
            await self.together_gate.wait()
        if self.failure is not None:
            raise self.failure
        self.asked += [(None, operation, ReadLevel.LINEARIZABLE) for operation in operations]
        return self.apply(*operations)

    def apply(self, *operations: Operation) -> Sequence[Any]:
        """Applies the operations immediately as one request. Returns their results."""
        self._index += 1
        data = schema.encode_batch([schema.encode_request(operations)])
        (reply,) = self.state.apply(LogRecord(TERM, self._index, 0, data))
        events, self.state.keys.events = self.state.keys.events or [], []
        for kv, _ in events:
            for watch in list(self.watches):
                if _is_for(watch, kv):
                    watch.send_events(kv[3], (kv, None))
        return schema.decode_results(operations, reply)

    def header(self, revision: int) -> Any:
        return header(revision)

    def fill_header(self, message: Any, revision: int) -> None:
        message.CopyFrom(header(revision))

    def follow_watch(self, *arguments: Any) -> FakeWatch:
        self.watches.append(FakeWatch(*arguments))
        return self.watches[-1]

    def close_watches(self, watches: Iterable[FakeWatch]) -> None:
        for watch in watches:
            watch.is_closed = True
            self.watches.remove(watch)

    # For tests

    def lease(self, lease: int) -> int:
        self.apply(LeaseGrant(lease, 60))
        return lease

    def revoke(self, lease: int) -> None:
        self.apply(LeaseRevoke(lease))

    def keys(self) -> list[bytes]:
        """Returns all keys in the order of the queue, oldest first."""
        found = self.apply(schema.range_(b"\0", b"\0"))[0].rows
        return [kv[0] for kv in sorted(found, key=lambda kv: int(kv[2]))]


def _is_for(watch: FakeWatch, kv: Any) -> bool:
    is_inside = kv[0] == watch.key or watch.key <= kv[0] < watch.range_end
    is_wanted = not (watch.flags & WatchFlag.NO_PUT and kv[4])
    return is_inside and is_wanted and kv[3] >= watch.start


async def cancelled(call: asyncio.Future[Any]) -> None:
    call.cancel()
    await asyncio.gather(call, return_exceptions=True)
    assert call.cancelled()


def header(revision: int) -> Any:
    return rpc.ResponseHeader(
        cluster_id=CLUSTER_ID, member_id=NODE_ID, raft_term=TERM, revision=revision
    )


def fill(node_client: EngineNodeClient, count: int) -> None:
    """Writes k000, k001 and so on. The values are in the opposite order of the keys."""
    for number in range(count):
        node_client.apply(schema.put(b"k%03d" % number, b"v%03d" % (count - number)))
