"""Lets the client library's lock queue read, write and watch through a NodeClient."""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any

from metastore.base import clock
from metastore.client import errors, ops
from metastore.client.comparisons import Comparison
from metastore.client.results import (
    BatchResult,
    KeyValue,
    RangeResult,
    TxnResult,
    decode_only,
    decode_result,
)
from metastore.client.watch import Event
from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.failures import ResultTooLarge, WatchCompacted
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol.envelope import WatchEvent, WatchFlag
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation


class NodeClientBackend:
    """Implements client/recipes/backend.py for one caller. Raises ApiError for most failures."""

    def __init__(self, node_client: NodeClient, caller: Caller) -> None:
        self._node_client = node_client
        self._caller = caller
        self.now = clock.now

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation],
        failure: Sequence[Operation] = (),
    ) -> TxnResult:
        return decode_only([await self._execute(ops.txn(compares, success, failure))], TxnResult)

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        options.pop("level", None)
        return decode_only([await self._execute(ops.range(key, range_end, **options))], RangeResult)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> NodeClientWatch:
        return NodeClientWatch(self._node_client, [(key, range_end)], start_revision)

    async def _execute(self, operation: Operation) -> BatchResult:
        try:
            return decode_result(
                operation, await self._node_client.execute(self._caller, operation)
            )
        except ResultTooLarge as error:
            raise errors.ResponseTooLarge(error.message) from None
        except ApiError as error:
            if error.reason is Reason.COMPACTED:
                raise errors.Compacted(error.message) from None
            raise


class NodeClientWatch:
    """Watches several ranges. At the end of the context, the watches are closed."""

    def __init__(
        self, node_client: NodeClient, ranges: Sequence[tuple[bytes, bytes]], start_revision: int
    ) -> None:
        self._node_client = node_client
        self._updated = asyncio.Event()
        self._unread: deque[WatchEvent] = deque()
        self._watches = [
            node_client.follow_watch(
                key, range_end, start_revision, WatchFlag.CURRENT, self._updated.set
            )
            for key, range_end in ranges
        ]

    async def get(self, timeout_s: float | None = None) -> Event:
        """Waits for the next change and returns it. `timeout_s` is ignored. Raises Compacted or
        ApiError."""
        while not self._unread:
            self._updated.clear()
            for watch in self._watches:
                while watch.waiting:
                    self._unread.extend(watch.pop().events)
                if isinstance(watch.error, WatchCompacted):
                    raise errors.Compacted(Reason.COMPACTED.message, watch.error.compact_revision)
                if watch.error is not None:
                    raise watch.error
            if not self._unread:
                await self._updated.wait()
        kv, _ = self._unread.popleft()
        item = KeyValue(*kv)
        return Event("put" if item.version else "delete", item, None)

    async def __aenter__(self) -> NodeClientWatch:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._node_client.close_watches(self._watches)
