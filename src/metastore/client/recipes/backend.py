"""The backend interface, through which the recipes reach the cluster and the clock.

Recipes are coroutines that call a backend. The implementations are in client.py (threads),
aio/client.py (asyncio), runs/runner.py (jobs) and etcd/services/lock_backend.py (the gateway).
"""

import math
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from metastore.client import ops
from metastore.client.arguments import to_level
from metastore.client.comparisons import Comparison
from metastore.client.connections.watch_state import QueueWait
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.cancellation import CancelScope, TaskCancelScope
from metastore.client.leases.gate import Place
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.requests.namespace import Namespace
from metastore.client.results import BatchResult, RangeResult, TxnResult, decode_only
from metastore.client.watch import Event, Feed
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import Operation


class EventSource(Protocol):
    """An open watch of a backend."""

    async def get(self, timeout_s: float | None = None) -> Event | None: ...


class LockQueueBackend(Protocol):
    """The calls that the queue of a lock needs. Each does the same as the client's method with this
    name."""

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation],
        failure: Sequence[Operation] = (),
    ) -> TxnResult: ...

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult: ...

    def now(self) -> float: ...

    def watch(
        self, key: bytes, range_end: bytes, start_revision: int
    ) -> AbstractAsyncContextManager[EventSource]: ...


class Backend(LockQueueBackend, Protocol):
    """All calls that the recipes need. They take and return whole keys, so a recipe must put its
    name into the `namespace` of its client."""

    renewer: LeaseRenewer
    namespace: Namespace

    async def perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        """Sends one request. A refused operation has the result ErrorResult."""
        ...

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation],
        failure: Sequence[Operation] = (),
    ) -> TxnResult:
        return decode_only(await self.perform([ops.txn(compares, success, failure)]), TxnResult)

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        level = to_level(options.pop("level", "linearizable"))
        results = await self.perform([ops.range(key, range_end, **options)], None, level)
        return decode_only(results, RangeResult)

    def now(self) -> float:
        return self.renewer.now()

    def deadline(self, timeout_s: float | None) -> float:
        """Returns the end of a wait that starts now. Without a timeout, it is infinite."""
        return math.inf if timeout_s is None else self.now() + timeout_s

    def is_refused(self) -> bool:
        """Returns whether the nodes keep refusing the client's secret or token."""
        return False

    def caller(self) -> object:
        """Identifies the current thread or asyncio task."""
        ...

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        """Returns a function that any thread can call, and that does not wait. It makes a new
        thread call `function`, or the event loop that is running now."""
        ...

    async def sleep(self, seconds: float) -> None: ...

    def cancel_scope(self) -> CancelScope | TaskCancelScope:
        """Returns the context for a wait that ends if the run around it is abandoned. This default
        is for an event loop."""
        return TaskCancelScope()

    async def wait_for_admission(self, place: Place, deadline: float) -> None:
        """Waits while a gate holds the caller back, at most until the deadline. This default is
        for an event loop. It does not poll, because any number of tasks can be waiting."""
        admitted = AsyncSignal()
        place.wake = admitted.set
        if place.is_held_back and (remaining_s := deadline - self.now()) > 0:
            await admitted.wait(None if remaining_s == math.inf else remaining_s)

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        """Opens a watch for a mirror."""
        ...

    async def open_wait(self, wait: QueueWait) -> Feed:
        """Opens a wait for the messages of some queues."""
        ...

    async def receive(self) -> None:
        """Receives the events that have arrived, without waiting for more."""


class HasBackend(Protocol):
    """A client on which recipes can run."""

    def _make_backend(self) -> Backend: ...


def wall_ms(backend: Backend) -> int:
    """Returns the client's Unix time in milliseconds, for the records that it stores."""
    return max(0, int(backend.renewer.environment.wall_time() * 1000))
