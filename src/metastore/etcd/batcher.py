"""Batches simple operations from many calls into one request to the node.

Used by node_client.py. An extra operation in a request costs much less than an extra request, so
new operations are collected while earlier requests are in flight.

The operations in a request are independent: each write gets its own revision, and each operation
its own result. A failed operation is retried alone, because the node rejects some requests as a
whole and another operation may have caused the error.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, cast

from metastore.base import clock
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation, Returning
from metastore.transport.protocol.results import Ok, Result

BATCH_SIZE_MAX = 128  # maximum number of operations batched into one request
REQUESTS_MAX = 2  # maximum number of requests in flight; more would only shrink the batches
WAIT_S = 7.0  # how long an operation may wait to be sent, for example during an election

_log = logging.getLogger("metastore.etcd")


class QueuedOperation(NamedTuple):
    """An operation of one call.

    on_result: gets the successful result or the error that ended the operation.
    is_dropped: returns whether the call has ended, so that the operation must not be sent any more.
    """

    operation: Operation
    caller: Caller
    on_result: Callable[[Any], None]
    is_dropped: Callable[[], bool]
    give_up_at: float


class Batcher:
    """The operations that may share a request, for one event loop.

    `execute` sends several operations in one request and returns their results. `execute_alone`
    sends one operation for its caller and returns its result. Both raise ApiError."""

    def __init__(
        self,
        execute: Callable[[Sequence[Operation]], Coroutine[Any, Any, Sequence[Result]]],
        execute_alone: Callable[[Caller, Operation], Coroutine[Any, Any, Ok]],
        batch_size_max: int = BATCH_SIZE_MAX,
    ) -> None:
        self._execute = execute
        self._execute_alone = execute_alone
        self._batch_size_max = batch_size_max
        self._waiting: list[QueuedOperation] = []
        self._requests: set[asyncio.Task[None]] = set()
        # Tasks that retry an operation individually.
        self._repeated: set[asyncio.Task[None]] = set()
        self._is_due = False

    @property
    def is_idle(self) -> bool:
        return not (self._waiting or self._requests or self._repeated)

    def add[Success: Ok](
        self,
        operation: Returning[Success],
        caller: Caller,
        on_result: Callable[[Success | Exception], None],
        is_dropped: Callable[[], bool],
    ) -> None:
        """Sends the operation with the next request. QueuedOperation describes the arguments."""
        give_up_at = clock.now() + WAIT_S
        queued = QueuedOperation(
            cast(Operation, operation), caller, on_result, is_dropped, give_up_at
        )
        self._waiting.append(queued)
        if not self._is_due and len(self._requests) < REQUESTS_MAX:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._send)

    def _send(self) -> None:
        self._is_due = False
        size = self._batch_size_max
        while self._waiting and len(self._requests) < REQUESTS_MAX:
            batch, self._waiting = self._waiting[:size], self._waiting[size:]
            if wanted := self._still_wanted(batch):
                task = asyncio.get_running_loop().create_task(self._serve(wanted))
                self._requests.add(task)
                task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._requests.discard(task)
        self._send()

    def _still_wanted(self, batch: Sequence[QueuedOperation]) -> Sequence[QueuedOperation]:
        """Returns the operations whose calls have not ended. Ends those that waited too long."""
        now, wanted = clock.now(), []
        for waiting in batch:
            if waiting.is_dropped():
                continue
            if now < waiting.give_up_at:
                wanted.append(waiting)
            else:
                _pass(waiting, ApiError(Status.UNAVAILABLE, TIMED_OUT))
        return wanted

    async def _serve(self, batch: Sequence[QueuedOperation]) -> None:
        results: Sequence[Result] = ()
        try:
            results = await self._execute([waiting.operation for waiting in batch])
        except Exception as error:
            if not _is_refusal(error):  # the writes may have been applied, so do not retry
                for waiting in batch:
                    _pass(waiting, error)
                return
        if len(results) != len(batch):  # the node refused the whole batch
            results = [Reason.NOT_POSSIBLE.failure] * len(batch)
        for waiting, result in zip(batch, results, strict=True):
            if isinstance(result, Ok):
                _pass(waiting, result)
            elif not waiting.is_dropped():
                task = asyncio.get_running_loop().create_task(self._serve_alone(waiting))
                self._repeated.add(task)
                task.add_done_callback(self._repeated.discard)

    async def _serve_alone(self, waiting: QueuedOperation) -> None:
        try:
            outcome: Ok | Exception = await self._execute_alone(waiting.caller, waiting.operation)
        except Exception as error:
            outcome = error
        _pass(waiting, outcome)


def _is_refusal(error: Exception) -> bool:
    """Returns whether the node has refused the request, and has carried out none of it."""
    if not isinstance(error, ApiError):
        return False
    return error.code not in (Status.UNAVAILABLE, Status.DATA_LOSS)


def _pass(waiting: QueuedOperation, outcome: Ok | Exception) -> None:
    try:
        waiting.on_result(outcome)
    except Exception as error:  # one failing callback must not affect the other operations
        _log.exception("could not deliver the result of a call")
        with suppress(Exception):
            waiting.on_result(error)
