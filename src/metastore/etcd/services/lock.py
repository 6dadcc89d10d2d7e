"""etcd's Lock service (v3lock): calls that take and release locks.

Calls wait in a queue (queue_waiting.py). A call that is cancelled while it waits leaves the queue.
A lock is held as long as its lease exists, even if the call ends or this gateway fails.
"""

from typing import Any

from metastore.client.errors import LeaseLost, RequestRefused
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import lock
from metastore.etcd.services.queue_waiting import Waiters, as_concurrency_error
from metastore.transport.protocol.schema import KEY_NOT_PROVIDED, delete_range

SESSION_EXPIRED = "mutex: session is expired"


class Lock:
    """Implements `v3lockpb.Lock`, for one event loop."""

    def __init__(self, link: NodeClient) -> None:
        self._link = link
        self._waiters = Waiters(link)

    async def lock(self, request: Any, caller: Caller) -> Any:
        """Returns when the lease holds the lock. Raises ApiError with the code Unknown, as etcd
        does. If the lease ends while the call waits, the call fails immediately. etcd notices this
        only at the front of the queue."""
        try:
            place = await self._waiters.wait_for_front(caller, request.name, request.lease, b"")
        except LeaseLost:
            raise ApiError(Status.UNKNOWN, SESSION_EXPIRED) from None
        except (ApiError, RequestRefused) as error:
            raise as_concurrency_error(error) from None
        return lock.LockResponse(header=self._link.header(place.seen_revision), key=place.key)

    async def unlock(self, request: Any, caller: Caller) -> Any:
        """Deletes the key, even if it belongs to another client, as etcd does."""
        if not request.key:
            raise ApiError(Status.UNKNOWN, KEY_NOT_PROVIDED)
        try:
            result = await self._link.ask(caller, delete_range(request.key))
        except ApiError as error:
            raise as_concurrency_error(error) from None
        return lock.UnlockResponse(header=self._link.header(result[1]))
