"""A link for tests of the services, with the real state machine in the same process.

Replies with more than `answer_keys_max` keys are refused, as by the client library. All requests
are recorded.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.protocol.messages import rpc
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Op, Operation

CLUSTER_ID, NODE_ID, TERM = 77, 3, 5
CALLER = Caller()
PLAY_S = 20.0  # longer than any test takes


class EngineLink:
    """Replaces NodeClient for the services of keys and leases."""

    def __init__(self) -> None:
        self.state = State(MemoryRecords())
        self.asked: list[tuple[Caller | None, Operation, ReadLevel]] = []
        self.requests_count = 0
        self.answer_keys_max = 1 << 30
        self.before_ask: list[Any] = []  # functions to call, one before each of the next requests
        self.failure: Exception | None = None  # error of all further requests
        self.together_gate: asyncio.Event | None = None  # combined requests wait for it
        self._index = 0

    async def ask(
        self, caller: Caller, operation: Operation, *, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> Sequence[Any]:
        if self.before_ask:
            self.before_ask.pop(0)()
        if self.failure is not None:
            raise self.failure
        self.asked.append((caller, operation, level))
        (result,) = self.apply(operation)
        if result[0]:
            raise ApiError(Status(result[0]), result[1])
        is_range = operation[0] in (Op.RANGE, Op.FILTERED_RANGE)
        if is_range and len(result[2]) > self.answer_keys_max:
            raise ResultTooLarge("too many bytes for one")
        return result

    def ask_shared(
        self,
        caller: Caller,
        operation: Operation,
        take: Callable[[Any], None],
        is_dropped: Callable[[], bool],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        writes: bool = False,
    ) -> bool:
        self.asked.append((caller, operation, level))
        (result,) = self.apply(operation)
        take(ApiError(Status(result[0]), result[1]) if result[0] else result)
        return True

    async def ask_as_gateway(self, operation: Operation) -> Sequence[Any]:
        return await self.ask(CALLER, operation)

    async def ask_together(self, operations: Sequence[Operation]) -> Sequence[Any]:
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
        return schema.decode_results(reply)

    def fill_header(self, header: Any, revision: int) -> None:
        header.cluster_id, header.member_id, header.raft_term = CLUSTER_ID, NODE_ID, TERM
        header.revision = revision


def play(service: Any, body: Callable[[EngineLink, Any], Coroutine[Any, Any, Any]]) -> Any:
    """Runs the body with a new link and a new instance of the service class."""

    async def main() -> Any:
        link = EngineLink()
        async with asyncio.timeout(PLAY_S):
            return await body(link, service(link))

    return asyncio.run(main())


def header(revision: int) -> Any:
    return rpc.ResponseHeader(
        cluster_id=CLUSTER_ID, member_id=NODE_ID, raft_term=TERM, revision=revision
    )


def fill(link: EngineLink, count: int) -> None:
    """Writes k000, k001 and so on. The values are in the opposite order of the keys."""
    for number in range(count):
        link.apply(schema.put(b"k%03d" % number, b"v%03d" % (count - number)))
