"""The calls about keys, for asyncio: names, results and errors of the threaded client.

Operations are made by ops.py and results decoded by futures.py, as for threads; what the arguments
mean is written in metastore/client/calls/key_calls.py.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Sequence
from functools import partial

from metastore.client import ops
from metastore.client.arguments import (
    NOT_GIVEN,
    Level,
    check_number,
    check_operations,
    check_timeout,
    key_range,
    to_level,
)
from metastore.client.comparisons import Comparison
from metastore.client.ops import Operation
from metastore.client.paging import scan_pages
from metastore.client.pipeline import (
    check_batch,
    decode_delete,
    decode_get,
    decode_put,
    decode_range,
    decode_txn,
)
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    TxnResult,
)
from metastore.transport.protocol.envelope import ReadLevel


class KeyCalls(ABC):
    """Keys and values: text (as UTF-8) or bytes. What the store refuses is InvalidRequest."""

    @abstractmethod
    async def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        """The results of a request, waited for at most `timeout_s` seconds."""

    async def put(
        self,
        key: str | bytes,
        value: str | bytes | None = None,
        *,
        json: object = NOT_GIVEN,
        lease: ops.LeaseLike = None,
        ttl_s: int | None = None,
        if_absent: bool = False,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout_s: float | None = None,
    ) -> PutResult:
        """Stores a value under a key. See metastore.Client.put."""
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
        return decode_put(await self._do([operation], timeout_s))

    async def get(
        self,
        key: str | bytes,
        *,
        revision: int = 0,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> KeyValue | None:
        """Returns the key with its value, or None if the key does not exist. See
        metastore.Client.get."""
        operation = ops.get(key, revision=revision)
        return decode_get(await self._do([operation], timeout_s, to_level(level)))

    async def range(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        limit: int = 0,
        revision: int = 0,
        keys_only: bool = False,
        count_only: bool = False,
        no_count: bool = False,
        sort_order: ops.Order = "none",
        sort_target: ops.OrderBy = "key",
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> RangeResult:
        """Returns the keys of [key, range_end), or with `prefix` all keys that start with `key`.
        See metastore.Client.range."""
        operation = ops.range(
            key,
            range_end,
            prefix=prefix,
            limit=limit,
            revision=revision,
            keys_only=keys_only,
            count_only=count_only,
            no_count=no_count,
            sort_order=sort_order,
            sort_target=sort_target,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
        )
        return decode_range(await self._do([operation], timeout_s, to_level(level)))

    def scan(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        revision: int = 0,
        keys_only: bool = False,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> AsyncGenerator[KeyValue, None]:
        """Yields the keys of [key, range_end), or with `prefix` all keys that start with `key`, in
        order. See metastore.Client.scan."""
        start, end = key_range(key, range_end, prefix=prefix)
        check_number("revision", revision)
        to_level(level)
        check_timeout(timeout_s)
        read = partial(self.range, timeout_s=timeout_s)
        pages = scan_pages(read, start, end, revision=revision, keys_only=keys_only, level=level)
        return _each(pages)

    async def delete(
        self,
        key: str | bytes,
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | None = None,
    ) -> DeleteResult:
        """Deletes the key, or with `prefix` all keys that start with it. See
        metastore.Client.delete."""
        return await self.delete_range(key, prefix=prefix, prev_kv=prev_kv, timeout_s=timeout_s)

    async def delete_range(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | None = None,
    ) -> DeleteResult:
        """Deletes the keys of [key, range_end), or with `prefix` all keys that start with `key`.
        See metastore.Client.delete_range."""
        operation = ops.delete(key, range_end, prefix=prefix, prev_kv=prev_kv)
        return decode_delete(await self._do([operation], timeout_s))

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation] = (),
        failure: Sequence[Operation] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Applies the operations of `success` if all comparisons hold, otherwise those of
        `failure`. See metastore.Client.txn."""
        return decode_txn(await self._do([ops.txn(compares, success, failure)], timeout_s))

    async def batch(
        self,
        operations: Sequence[Operation],
        *,
        return_refused: bool = False,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> list[BatchResult]:
        """Applies operations in order, each at its own revision. See metastore.Client.batch."""
        check_operations("operations", operations)
        results = await self._do(operations, timeout_s, to_level(level))
        return results if return_refused else check_batch(operations, results)


async def _each(
    pages: AsyncGenerator[tuple[KeyValue, ...], None],
) -> AsyncGenerator[KeyValue, None]:
    async for page in pages:
        for item in page:
            yield item
