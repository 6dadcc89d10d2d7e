"""Calls that read and change keys: put, get, range, delete and transactions.

Client inherits from KeyCalls. The module ops.py encodes the operations.
"""

from collections.abc import Iterator, Sequence
from typing import Any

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
from metastore.client.calls.caller import Caller
from metastore.client.comparisons import Comparison
from metastore.client.coroutine_runner import SharedIterator, run_each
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


class KeyCalls(Caller):
    """Calls that read and change keys. Keys and values are bytes, or text that the client encodes
    as UTF-8.

    level: the consistency of a read. "linearizable" (the default) returns the newest data. "lease"
        does the same with fewer messages, but relies on the clock of the Raft leader. "local"
        returns the data of the node that answers, which can be outdated.
    timeout_s: the time limit of a call in seconds. If None, the limit of the client applies.

    Client lists the errors that every call can raise.
    """

    def put(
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
        """Stores a value under a key. With `prev_kv`, the result contains the previous value.

        json: an object to store as JSON in place of `value`. `KeyValue.json` reads it.
        lease: a Lease or its id. The cluster deletes the key when this lease ends.
        ttl_s: the cluster deletes the key after this number of seconds, at least 2, also if the
            program has ended. A later put of the key replaces this time.
        if_absent: stores nothing if the key exists. The result is then false.
        ignore_value, ignore_lease: the key keeps its current value or lease. The key must exist.

        Raises InvalidRequest if the value is missing without `ignore_value`. Raises RequestRefused
        if the lease does not exist, or if a key that must exist does not.
        """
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
        return decode_put(self._do([operation], timeout_s))

    def get(
        self,
        key: str | bytes,
        *,
        revision: int = 0,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> KeyValue | None:
        """Returns the key with its value, or None if the key does not exist. `revision` 0 means the
        newest one. Raises Compacted if the revision was compacted."""
        operation = ops.get(key, revision=revision)
        return decode_get(self._do([operation], timeout_s, to_level(level)))

    def range(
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
        Without `range_end` and `prefix`, returns only `key`. Use `scan` for large ranges.

        limit: the maximum number of keys. 0 means no limit.
        revision: the revision to read. 0 means the newest one.
        keys_only, count_only: returns the keys without values, or only the number of keys.
        no_count: does not count the keys beyond the limit.
        min_..., max_...: returns only keys whose revisions are within these bounds. 0 means no
            bound.
        sort_order: "none", "ascend" or "descend".
        sort_target: "key", "version", "create", "mod" or "value".

        Raises Compacted if the revision was compacted. Raises AnswerTooLarge if the result does not
        fit one message.
        """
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
        return decode_range(self._do([operation], timeout_s, to_level(level)))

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
    ) -> Iterator[KeyValue]:
        """Yields the keys of [key, range_end), or with `prefix` all keys that start with `key`, in
        order.

        The client reads the keys in pages. All pages show the same revision: the given one or, if
        `revision` is 0, the newest one at the first page. Raises Compacted if this revision is
        compacted before the last page was read. `timeout_s` is the time limit of each page, in
        seconds. If several threads read the iterator, each key goes to one of them.
        """
        start, end = key_range(key, range_end, prefix=prefix)
        check_number("revision", revision)
        to_level(level)
        check_timeout(timeout_s)

        async def read(*arguments: bytes, **options: Any) -> RangeResult:
            return self.range(*arguments, **options, timeout_s=timeout_s)

        pages = scan_pages(read, start, end, revision=revision, keys_only=keys_only, level=level)
        return SharedIterator(item for page in run_each(pages) for item in page)

    def delete(
        self,
        key: str | bytes,
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | None = None,
    ) -> DeleteResult:
        """Deletes the key, or with `prefix` all keys that start with it. With `prev_kv`, the result
        contains the deleted keys and their values."""
        return self.delete_range(key, prefix=prefix, prev_kv=prev_kv, timeout_s=timeout_s)

    def delete_range(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | None = None,
    ) -> DeleteResult:
        """Deletes the keys of [key, range_end), or with `prefix` all keys that start with `key`.
        With `prev_kv`, the result contains the deleted keys and their values."""
        operation = ops.delete(key, range_end, prefix=prefix, prev_kv=prev_kv)
        return decode_delete(self._do([operation], timeout_s))

    def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation] = (),
        failure: Sequence[Operation] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Applies the operations of `success` if all comparisons hold, otherwise those of
        `failure`.

        All operations are applied at one revision, without other writes in between. `ops` creates
        operations. `value`, `version`, `create_revision`, `mod_revision` and `lease_of` create
        comparisons:

            client.txn(version("k") == 0, [ops.put("k", "v")], [ops.get("k")])
        """
        return decode_txn(self._do([ops.txn(compares, success, failure)], timeout_s))

    def batch(
        self,
        operations: Sequence[Operation],
        *,
        return_refused: bool = False,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> list[BatchResult]:
        """Applies operations in order, each at its own revision. `ops` creates operations. A batch
        is not a transaction.

        Raises RequestsFailed if the cluster refused some of the operations. The other operations
        were applied. With `return_refused`, the results contain a Refused for each refused
        operation instead.
        """
        check_operations("operations", operations)
        results = self._do(operations, timeout_s, to_level(level))
        return results if return_refused else check_batch(operations, results)
