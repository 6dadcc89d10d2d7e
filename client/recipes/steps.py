"""The requests that locks and elections consist of, as steps for the threaded and the asyncio
client.

The algorithms (lock_queue.py, queue_holder.py, election.py) are coroutines that call these steps.
The steps of the threaded client are in coordination.py, those of the asyncio client in
aio/client.py, and those of the etcd gateway in api/services/queue_waiting.py.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from metastore.client.comparisons import Comparison
from metastore.client.recipes.lease import LeaseState
from metastore.client.results import RangeResult, TxnResult
from metastore.client.watches.watch import Event, Feed
from metastore.transport.protocol.schema import Operation

GRANT_S_MIN = 1.0  # for the request of a lease, even if the lock has a shorter limit


def grant_limit(default_s: float, timeout_s: float | None) -> float:
    """Returns the time limit in seconds for the request that creates the lease of a lock or an
    election. `timeout_s` is the limit of the lock or the election, `default_s` the default limit of
    the client."""
    if timeout_s is None:
        return default_s
    return min(default_s, max(timeout_s, GRANT_S_MIN))


class WatchSteps(Protocol):
    async def get(self, timeout_s: float | None = None) -> Event | None: ...


class QueueSteps(Protocol):
    """The steps that a queue needs. Each step does the same as the client's method with this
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
    ) -> AbstractAsyncContextManager[WatchSteps]: ...


class Steps(QueueSteps, Protocol):
    """All steps that the recipes need."""

    async def sleep(self, seconds: float) -> None: ...

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        """Opens a watch for a mirror."""
        ...

    async def receive(self) -> None:
        """Receives the events that have arrived, without waiting for more."""

    async def lease(self, ttl_s: int, timeout_s: float | None) -> LeaseState:
        """Creates a lease and renews it. `timeout_s` is the limit of the lock or the election, and
        may be too short for the request."""

    async def revoke(self, lease: LeaseState, deletion: Operation) -> bool:
        """Deletes the entry of a lock and revokes its lease. Returns False if the entry did not
        exist any more."""
        ...


class LockingClient(Protocol):
    """A client that can use locks and elections."""

    def lock_steps(self) -> Steps: ...
