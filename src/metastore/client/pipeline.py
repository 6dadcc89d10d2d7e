"""Pipelines, which keep many requests in flight, and the futures for their results.

`Client.pipeline()` creates a Pipeline. All I/O goes through the driver.
"""

import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

from metastore.client import ops
from metastore.client.arguments import NOT_GIVEN, Level, to_level, to_operations, to_timeout
from metastore.client.comparisons import Comparison
from metastore.client.connections.driver import Driver
from metastore.client.connections.request import PendingRequest, results_of
from metastore.client.errors import (
    BatchError,
    ClientClosed,
    ClientMisused,
    FailedItem,
    InvalidRequest,
    MetastoreError,
    Unavailable,
)
from metastore.client.process.process_bound import ProcessBound, check_process
from metastore.client.requests.namespace import WHOLE_STORE, Namespace
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    TxnResult,
    check_batch,
    decode_get,
    decode_only,
)
from metastore.transport.protocol.envelope import ReadLevel

PIPELINE_BYTES_MAX = 8 << 20  # limit on bytes in flight; more would only queue at the leader
WINDOW_COUNT = 512  # default limit on the number of in-flight requests per pipeline
# A full pipeline that has stopped getting replies refuses new requests for this long.
REFUSAL_S = 1.0

type Decoder[Value] = Callable[[list[BatchResult]], Value]
type MakeRequest = Callable[[Sequence[ops.Operation], ReadLevel], PendingRequest]


class Future[Value](ProcessBound):
    """The pending result of a pipelined request.

    A future is thread-safe. In a forked process, it raises ClientMisused unless it had completed
    before the fork.
    """

    __slots__ = ("_decode", "_driver", "_is_failure_received", "_origin", "_process_id", "_request")

    def __init__(
        self,
        driver: Driver,
        request: PendingRequest,
        decode: Decoder[Value],
        origin: tuple[int, Sequence[ops.Operation]],
    ) -> None:
        # Its position in the pipeline, and the operations of the application.
        self._origin = origin
        self._is_failure_received = False  # whether `result` has raised the error
        self._driver = driver
        self._request = request
        self._decode = decode
        self._process_id = os.getpid()

    def __repr__(self) -> str:
        request = self._request
        state = "pending" if not request.is_done else "failed" if request.has_failure else "done"
        return f"<Future {state}>"

    def is_done(self) -> bool:
        """Returns whether the request has completed. Does not wait for or receive replies."""
        if not self._request.is_done:
            check_process(self._process_id)
        return self._request.is_done

    def result(self, timeout_s: float | timedelta | None = None) -> Value:
        """Waits for the request to complete, then returns its result or raises its error.

        Args:
            timeout_s: How many seconds to wait. If None, only the request's own timeout applies.

        Raises:
            TimeoutError: The request did not complete in time. It is still in flight.
        """
        timeout_s = to_timeout(timeout_s)
        request, is_done = self._request, self.is_done()
        if not (is_done or request.is_sent):
            # The request's own error is more useful: it says whether a write may have applied.
            with suppress(ClientClosed):
                # Send the request from this thread, because the polling thread may be blocked.
                self._driver.push()
        try:
            if not request.is_done:
                if timeout_s is None:
                    self._driver.wait_for_end(request)
                elif not self._driver.wait(lambda: request.is_done, self._driver.now() + timeout_s):
                    raise TimeoutError(
                        f"no result within {timeout_s} s; the request is still in flight"
                    )
            return self._decode(results_of(request))
        except MetastoreError:
            self._is_failure_received = True
            raise

    def exception(self) -> MetastoreError | None:
        """Waits for the request to complete, then returns its error, or None if it succeeded."""
        self.is_done()  # raises ClientMisused after a fork, which the `try` below would catch
        try:
            self.result()
        except MetastoreError as error:
            return error
        return None


class Pipeline(ProcessBound):
    """Sends requests without waiting for the replies to earlier ones.

    At most `window` requests, or 8 MiB, are in flight at a time. Adding more blocks the caller.
    Requests are sent in batches, within a few milliseconds of being added.

    Leaving the `with` block waits for all requests and raises BatchError if any of them failed. A
    failure that you have already received through `Future.result` or `Future.exception` is not
    raised again. If the block itself raises an exception, that exception propagates and unsent
    requests are dropped. After the block, adding a request raises ClientMisused. If you do not use
    a `with` block, you must call `finish`.

    The writes of a pipeline are applied in order as long as the Raft leader stays the same and is
    not overloaded. After a redirect or a temporary refusal, a retried request can be applied after
    later ones. A read may miss an earlier write whose result has not arrived yet.

    A pipeline is thread-safe. In a forked process, it raises ClientMisused.
    """

    def __init__(
        self, driver: Driver, make_request: MakeRequest, window: int, namespace: Namespace
    ) -> None:
        if window < 1:
            raise InvalidRequest(f"window must be at least 1, not {window}")
        self._driver = driver
        self._make_request = make_request
        self._window = window
        self._namespace = namespace
        self._process_id = os.getpid()
        self._lock = threading.RLock()
        self._under_way: deque[Future[Any]] = deque()
        self._size_bytes = 0  # total size of the requests in `_under_way`
        self._held_count = 0  # requests that were added since the last `send`
        self._added_count = 0
        self._failed: list[Future[Any]] = []
        self._has_block_ended = False
        # When a request was last found to have ended, except by its time limit.
        self._progress_at = driver.now()
        self._refuses_until = 0.0

    def __repr__(self) -> str:
        return f"<Pipeline with {self._added_count} requests, window={self._window}>"

    def put(
        self,
        key: str | bytes,
        value: str | bytes | None = None,
        *,
        json: object = NOT_GIVEN,
        lease: ops.LeaseLike = None,
        ttl_s: int | timedelta | None = None,
        if_absent: bool = False,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
    ) -> Future[PutResult]:
        """Adds a request that stores a value. See Client.put."""
        operation = ops.put(
            key,
            value,
            json=json,
            lease=lease,
            ttl_s=ttl_s,
            if_absent=if_absent,
            prev_kv=prev_kv,
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )
        return self._add([operation], partial(decode_only, expected=PutResult))

    def get(self, key: str | bytes, *, level: Level = "linearizable") -> Future[KeyValue | None]:
        """Adds a request that reads a key. See Client.get."""
        return self._add([ops.get(key)], decode_get, to_level(level))

    def delete(self, key: str | bytes) -> Future[DeleteResult]:
        """Adds a request that deletes a key. See Client.delete."""
        return self._add([ops.delete(key)], partial(decode_only, expected=DeleteResult))

    def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[ops.Operation] = (),
        failure: Sequence[ops.Operation] = (),
    ) -> Future[TxnResult]:
        """Adds a transaction. See Client.txn."""
        return self._add(
            [ops.txn(compares, success, failure)], partial(decode_only, expected=TxnResult)
        )

    def batch(
        self,
        operations: Sequence[ops.Operation],
        *,
        return_errors: bool = False,
        level: Level = "linearizable",
    ) -> Future[list[BatchResult]]:
        """Adds a batch of operations in one request. See Client.batch."""
        operations = to_operations("operations", operations)

        def decode(results: list[BatchResult]) -> list[BatchResult]:
            return results if return_errors else check_batch(operations, results)

        return self._add(operations, decode, to_level(level))

    def finish(self) -> None:
        """Waits until every request has completed.

        Raises:
            BatchError: Some requests failed, and their errors have not been received through their
                futures.
        """
        with suppress(ClientClosed):  # `close` has already failed the pending requests
            self.send()
        with self._lock:
            self._wait_below(1)
            failed, self._failed = self._failed, []
        # Remove the tracebacks, which show only internal functions of this client.
        found = [
            FailedItem(*future._origin, error.with_traceback(None))
            for future in failed
            if not future._is_failure_received and (error := future.exception())
        ]
        if found:
            raise BatchError(f"{len(found)} of {self._added_count} requests failed", found)

    def send(self) -> None:
        """Sends all added requests now instead of a few milliseconds later. Does not wait for
        replies."""
        check_process(self._process_id)
        self._held_count = 0
        self._driver.push()

    def __enter__(self) -> Pipeline:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._has_block_ended = True
        if error_type is None:
            self.finish()
            return
        error = Unavailable(
            "request not sent because the pipeline's `with` block raised an exception"
        )
        with suppress(ClientMisused):  # for example, the client was closed in the block
            check_process(self._process_id)
            with self._lock:
                self._driver.withdraw([future._request for future in self._under_way], error)

    def _add[Value](
        self,
        operations: Sequence[ops.Operation],
        decode: Decoder[Value],
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> Future[Value]:
        check_process(self._process_id)
        sent = operations
        if self._namespace is not WHOLE_STORE:
            sent = self._namespace.whole_operations(operations)
            decode = partial(_decode_short, self._namespace, decode)
        # Start the timeout only after taking the lock, which another thread may hold for long.
        with self._lock:
            request = self._make_request(sent, level)
            future = Future(self._driver, request, decode, (self._added_count, operations))
            return self._add_future(future)

    def _add_future[Value](self, future: Future[Value]) -> Future[Value]:
        request = future._request
        if self._has_block_ended:
            raise ClientMisused("this pipeline's `with` block has exited; create a new pipeline")
        if request.is_done:  # an empty batch
            self._added_count += 1
            return future
        size = len(request.plain_encoded)
        if len(self._under_way) >= self._window or self._size_bytes + size > PIPELINE_BYTES_MAX:
            self._wait_for_capacity(request)
        if self._driver.now() < self._refuses_until:
            request.fail(Unavailable("request not sent because earlier requests timed out"))
            self._failed.append(future)
            self._added_count += 1
            return future
        self._driver.add(request)
        self._size_bytes += size
        self._added_count += 1
        self._under_way.append(future)
        self._held_count += 1
        # Send a quarter of the window in one message. A large message needs few system calls, and
        # the node always has requests to process.
        if self._held_count * 4 >= self._window:
            self.send()
        return future

    def _wait_for_capacity(self, request: PendingRequest) -> None:
        """Waits until the request can be sent. Its time limit starts after the wait.

        If the cluster serves nothing, each full window ends only by its time limit. So that the
        application does not wait for one window after the other, the pipeline then refuses requests
        for a moment.
        """
        self.send()
        started_at = self._driver.now()
        limit_s = request.deadline - started_at
        has_waited = self._wait_below(self._window, PIPELINE_BYTES_MAX - len(request.plain_encoded))
        now = self._driver.now()
        request.deadline += now - started_at
        # Half of the limit, because requests in flight are older than the last reply.
        if has_waited and now - self._progress_at > limit_s / 2:
            self._refuses_until = now + REFUSAL_S

    def _wait_below(self, count: int, bytes_max: int = PIPELINE_BYTES_MAX) -> bool:
        """Waits until fewer than `count` requests with at most `bytes_max` bytes are in flight, or
        none at all. Returns False if this was already the case."""

        def has_capacity() -> bool:
            return not self._under_way or (
                len(self._under_way) < count and self._size_bytes <= bytes_max
            )

        def is_below() -> bool:
            while self._under_way and self._under_way[0]._request.is_done:
                self._note_end(self._under_way.popleft())
            if not has_capacity():
                futures, self._under_way = self._under_way, deque()
                for future in futures:
                    if future._request.is_done:
                        self._note_end(future)
                    else:
                        self._under_way.append(future)
            return has_capacity()

        has_waited = False
        while self._under_way and not is_below():
            has_waited = True
            last = max(
                (future._request for future in self._under_way),
                key=lambda request: request.deadline,
            )
            if not self._driver.wait(is_below, last.deadline):
                self._driver.wait_for_end(last)
        return has_waited

    def _note_end(self, future: Future[Any]) -> None:
        request = future._request
        self._size_bytes -= len(request.plain_encoded)
        if request.has_failure:
            self._failed.append(future)
        now = self._driver.now()
        if request.error is None or now < request.deadline:
            self._progress_at = now


def _decode_short[Value](
    namespace: Namespace, decode: Decoder[Value], results: list[BatchResult]
) -> Value:
    return decode(namespace.relative_results(results))
