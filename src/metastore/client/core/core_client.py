"""The threaded client's calls for keys, watches and administration.

They are apart from the recipes, jobs and queues of client.py, so that a short command such as
`metastore get` need not import those. An application imports all of them at once: it can outlive an
upgrade of the package, and a later import would then mix two releases.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Self, overload

from metastore.client import ops
from metastore.client.admin import Admin
from metastore.client.arguments import (
    NOT_GIVEN,
    Level,
    check_number,
    scan_range,
    to_level,
    to_operations,
    to_timeout,
)
from metastore.client.comparisons import Comparison
from metastore.client.connections.driver import Predicate
from metastore.client.connections.request import PendingRequest, results_of
from metastore.client.connections.watch_state import QueueWait
from metastore.client.core.base_client import BaseClient
from metastore.client.core.raft_status import read_raft_status
from metastore.client.leases.cancellation import CancelScope, block
from metastore.client.leases.closing import in_use_except_by
from metastore.client.leases.gate import Place
from metastore.client.ops import Operation
from metastore.client.pipeline import WINDOW_COUNT, Pipeline
from metastore.client.process.coroutine_runner import SharedIterator, run, run_each
from metastore.client.recipes.backend import Backend
from metastore.client.requests.namespace import WHOLE_STORE
from metastore.client.requests.paging import scan_pages
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    TimeToLive,
    TxnResult,
    check_batch,
    decode_get,
    decode_only,
)
from metastore.client.watch import Event, EventKind, Feed, Watch, make_watch_state, open_watch
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.raft_status import RaftStatus


class CoreClient(BaseClient):
    """The part of `Client` that needs no recipe."""

    @property
    def admin(self) -> Admin:
        """Cluster administration: status, members, tokens, compaction and alarms."""
        return Admin(BlockingBackend(self))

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
        timeout_s: float | timedelta | None = None,
    ) -> PutResult:
        """Stores a value under a key.

        Args:
            key: The key.
            value: The value.
            json: An object to store as JSON instead of `value`. It may contain dataclasses,
                pydantic models, datetimes and UUIDs. Read it back with `get_json`.
            lease: A Lease or a lease ID. The key is deleted when the lease expires or is revoked.
            ttl_s: Deletes the key after this many seconds, even if this process has exited. Must be
                an integer of at least 1 or a timedelta; the cluster raises 1 to 2. A later put of
                the key replaces the TTL. Cannot be combined with `lease`.
            if_absent: If True and the key exists, nothing is stored and the result is false.
            prev_kv: If True, the result includes the previous value.
            ignore_value: If True, the key keeps its current value. The key must exist.
            ignore_lease: If True, the key keeps its current lease. The key must exist.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            InvalidRequest: Neither a value nor `ignore_value` was given, or the request is too
                large.
            RequestRefused: The lease or a required key does not exist, or the store is full.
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
        return decode_only(self._do([operation], timeout_s), PutResult)

    def get(
        self,
        key: str | bytes,
        *,
        revision: int = 0,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> KeyValue | None:
        """Returns the key with its value, or None if the key does not exist.

        Args:
            key: The key.
            revision: The revision to read at, or 0 for the latest.
            level: The consistency level, "linearizable" or "local".
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            Compacted: The revision has been compacted.
        """
        operation = ops.get(key, revision=revision)
        return decode_get(self._do([operation], timeout_s, to_level(level)))

    @overload
    def get_text(
        self, key: str | bytes, *, level: Level = ..., timeout_s: float | timedelta | None = ...
    ) -> str | None: ...
    @overload
    def get_text[T](
        self,
        key: str | bytes,
        default: T,
        *,
        level: Level = ...,
        timeout_s: float | timedelta | None = ...,
    ) -> str | T: ...
    def get_text(
        self,
        key: str | bytes,
        default: object = None,
        *,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> object:
        """Returns the value of a key as text, or `default` if the key does not exist.

        Args:
            key: The key.
            default: The value to return if the key does not exist.
            level: The consistency level, "linearizable" or "local".
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            UnicodeDecodeError: The value is not UTF-8.
        """
        item = self.get(key, level=level, timeout_s=timeout_s)
        return default if item is None else item.text

    @overload
    def get_json[Value](
        self,
        key: str | bytes,
        *,
        kind: type[Value],
        level: Level = ...,
        timeout_s: float | timedelta | None = ...,
    ) -> Value | None: ...
    @overload
    def get_json[T, Value](
        self,
        key: str | bytes,
        default: T,
        *,
        kind: type[Value],
        level: Level = ...,
        timeout_s: float | timedelta | None = ...,
    ) -> Value | T: ...
    @overload
    def get_json(
        self,
        key: str | bytes,
        default: object = ...,
        *,
        kind: object = ...,
        level: Level = ...,
        timeout_s: float | timedelta | None = ...,
    ) -> Any: ...
    def get_json(
        self,
        key: str | bytes,
        default: object = None,
        *,
        kind: object = object,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> object:
        """Returns the value of a key parsed as JSON, or `default` if the key does not exist.

        Args:
            key: The key.
            default: The value to return if the key does not exist. A stored `null` is returned as
                None.
            kind: The expected type of the value; see `KeyValue.json`.
            level: The consistency level, "linearizable" or "local".
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            ValueError: The value is not valid JSON, or is not of type `kind`.
        """
        item = self.get(key, level=level, timeout_s=timeout_s)
        return default if item is None else item.json(kind)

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
        timeout_s: float | timedelta | None = None,
    ) -> RangeResult:
        """Returns the keys of a range. Use `scan` for large ranges.

        Args:
            key: The key, or the start of the range.
            range_end: The exclusive end of the range. If empty, only `key` is selected.
            prefix: If True, selects all keys that start with `key`.
            limit: The maximum number of keys to return, or 0 for no limit.
            revision: The revision to read at, or 0 for the latest.
            keys_only: If True, omits the values.
            count_only: If True, returns only the number of keys.
            no_count: If True, skips counting the keys beyond `limit`.
            sort_order: "none", "ascend" or "descend".
            sort_target: "key", "version", "create", "mod" or "value".
            min_mod_revision: Omits keys last modified before this revision.
            max_mod_revision: Omits keys last modified after this revision. 0 means no bound.
            min_create_revision: Omits keys created before this revision.
            max_create_revision: Omits keys created after this revision. 0 means no bound.
            level: The consistency level, "linearizable" or "local".
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            Compacted: The revision has been compacted.
            ResponseTooLarge: The result is too large for one reply.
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
        return decode_only(self._do([operation], timeout_s, to_level(level)), RangeResult)

    def scan(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        revision: int = 0,
        keys_only: bool = False,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> Iterator[KeyValue]:
        """Yields the keys of a range in order.

        The keys are read in pages. Without `revision`, the scan reads the revision at which it
        began, and continues at the newest one if that is compacted. It yields every key that exists
        throughout exactly once, and no key that was created after it began.

        If several threads share the iterator, each key goes to only one of them.

        Args:
            key: The prefix, or the start of the range.
            range_end: The exclusive end of the range. Required unless `prefix` is True.
            prefix: If True, selects all keys that start with `key`.
            revision: If given, all keys are read at this revision, for a consistent view.
            keys_only: If True, omits the values.
            level: The consistency level, "linearizable" or "local".
            timeout_s: The timeout for each page in seconds. Defaults to the client's timeout.

        Raises:
            Compacted: The given `revision` was compacted before the last page was read.
            InvalidRequest: Neither `prefix=True` nor `range_end` was given.
        """
        start, end = scan_range(key, range_end, prefix=prefix)
        check_number("revision", revision)
        to_level(level)
        timeout_s = to_timeout(timeout_s)

        async def read(key: bytes, range_end: bytes, **options: Any) -> RangeResult:
            return self.range(key, range_end, **options, timeout_s=timeout_s)

        pages = scan_pages(
            read,
            start,
            end,
            revision=revision,
            keys_only=keys_only,
            level=level,
            survives_compaction=not revision,
        )
        return SharedIterator(item for page in run_each(pages) for item in page)

    def delete(
        self,
        key: str | bytes,
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> DeleteResult:
        """Deletes a key, or all keys with a prefix.

        Args:
            key: The key.
            prefix: If True, deletes all keys that start with `key`.
            prev_kv: If True, the result includes the deleted keys and their values.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.
        """
        return self.delete_range(key, prefix=prefix, prev_kv=prev_kv, timeout_s=timeout_s)

    def delete_range(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> DeleteResult:
        """Deletes the keys of a range.

        Args:
            key: The key, or the start of the range.
            range_end: The exclusive end of the range. If empty, only `key` is selected.
            prefix: If True, selects all keys that start with `key`.
            prev_kv: If True, the result includes the deleted keys and their values.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.
        """
        operation = ops.delete(key, range_end, prefix=prefix, prev_kv=prev_kv)
        return decode_only(self._do([operation], timeout_s), DeleteResult)

    def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation] = (),
        failure: Sequence[Operation] = (),
        *,
        timeout_s: float | timedelta | None = None,
    ) -> TxnResult:
        """Atomically applies `success` if all comparisons hold, and `failure` otherwise.

        All changes get the same revision, and no other write can come between them:

            client.txn(version("k") == 0, [ops.put("k", "v")], [ops.get("k")])

        Args:
            compares: One or more comparisons built with `value`, `version`, `create_revision`,
                `mod_revision` or `lease_of`.
            success: The operations, from `metastore.ops`, to apply if all comparisons hold.
            failure: The operations to apply otherwise.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Returns:
            A TxnResult, which is true if all comparisons held.
        """
        operation = ops.txn(compares, success, failure)
        return decode_only(self._do([operation], timeout_s), TxnResult)

    def batch(
        self,
        operations: Sequence[Operation],
        *,
        return_errors: bool = False,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> list[BatchResult]:
        """Applies several operations in order, using one request.

        A batch is not a transaction: each write gets its own revision, and can fail on its own.

        Args:
            operations: Operations from `metastore.ops`.
            return_errors: If True, a refused operation yields an ErrorResult instead of raising
                BatchError.
            level: The consistency level of the reads, "linearizable" or "local".
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Returns:
            One result for each operation. An empty batch sends nothing and returns an empty list.

        Raises:
            BatchError: The cluster refused some of the operations. The others were applied.
        """
        operations = to_operations("operations", operations)
        results = self._do(operations, timeout_s, to_level(level))
        return results if return_errors else check_batch(operations, results)

    def pipeline(
        self, *, window: int = WINDOW_COUNT, timeout_s: float | timedelta | None = None
    ) -> Pipeline:
        """Returns a pipeline, which sends requests without waiting for each reply.

        Leaving the pipeline's `with` block waits for all replies.

        Args:
            window: The maximum number of requests in flight, at least 1. Defaults to 512.
            timeout_s: The timeout for each request in seconds, not counting the time that it waits
                for capacity in the window. Defaults to the client's timeout.
        """
        timeout_s = to_timeout(timeout_s)

        def make_request(operations: Sequence[Operation], level: ReadLevel) -> PendingRequest:
            return self._make_request(operations, timeout_s, level)

        return Pipeline(self._driver, make_request, window, self._namespace)

    def time_to_live(
        self,
        lease: ops.LeaseLike,
        *,
        keys: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> TimeToLive:
        """Returns the remaining and the granted TTL of a lease, as seen by the cluster.

        Args:
            lease: A Lease or a lease ID.
            keys: If True, the result includes the keys attached to the lease.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Returns:
            A TimeToLive, which is false if the lease does not exist.
        """
        operation = ops.lease_time_to_live(lease, keys=keys)
        return decode_only(self._do([operation], timeout_s), TimeToLive)

    def watch(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        exclude: EventKind | Sequence[EventKind] = (),
        progress: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> Watch:
        """Starts watching a key or a range, and returns once a node has accepted the watch.

        Args:
            key: The key, or the start of the range.
            range_end: The exclusive end of the range. If empty, only `key` is selected.
            prefix: If True, selects all keys that start with `key`.
            start_revision: The first revision to deliver. With 0, the watch starts after the node's
                current revision, or after the latest revision that this client has seen if that is
                newer.
            prev_kv: If True, events include the previous value.
            exclude: The kinds of events to omit: "put", "delete" or both.
            progress: If True, `Watch.revisions` also yields progress notifications.
            timeout_s: How many seconds to wait for a node. Defaults to the client's timeout.

        Raises:
            Unavailable: No node accepted the watch in time.
        """
        watch_state = make_watch_state(
            key,
            range_end,
            self._namespace,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            exclude=exclude,
            progress=progress,
        )
        return open_watch(self._driver, watch_state, self._limit(timeout_s), self._namespace)

    def get_raft_status(
        self, node_id: int | None = None, *, timeout_s: float | timedelta | None = None
    ) -> RaftStatus:
        """Returns the Raft term, leader and state as one node sees them. Works without a quorum.

        Use `admin.status` for the detailed status of all nodes.

        Args:
            node_id: The node to ask. Defaults to the folder's own node if this client has opened a
                folder, and otherwise to any node that replies (for a pinned client, any of its
                endpoints).
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            InvalidRequest: No known member has this ID.
            Unavailable: The node did not reply in time.
            PermissionDenied: This client's token has been revoked.
        """
        return run(read_raft_status(BlockingBackend(self), node_id, self._limit(timeout_s)))

    def close(self, timeout_s: float | timedelta | None = None) -> None:
        """Closes the connections. Unlike a `Client`, this class holds nothing to wait for."""
        if self._origin is None:
            self._renewer.close(partial(self._renewer.release, in_use_except_by(None)))
            self._driver.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _make_backend(self) -> Backend:
        """Returns the backend of the recipes; see recipes/backend.py."""
        return BlockingBackend(self)

    def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | timedelta | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        if (namespace := self._namespace) is WHOLE_STORE:
            return results_of(self._perform(operations, timeout_s, level))
        request = self._perform(namespace.whole_operations(operations), timeout_s, level)
        return namespace.relative_results(results_of(request))

    def _perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | timedelta | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> PendingRequest:
        request = self._make_request(operations, timeout_s, level)
        if not request.is_done:
            self._driver.submit([request])
            self._driver.wait_for_end(request)
        return request


class BlockingBackend(Backend):
    """The backend of the recipes and of `admin` for the threaded client. Each call blocks the
    thread and never suspends the coroutine (see process/coroutine_runner.py)."""

    def __init__(self, client: CoreClient) -> None:
        self._client = client._origin or client
        self.namespace = client._namespace
        self.renewer = client._renewer
        self.discovery = client._discovery

    async def sleep(self, seconds: float) -> None:
        driver = self._client._driver
        block(driver, lambda: False, driver.now() + seconds)

    def cancel_scope(self) -> CancelScope:
        return CancelScope(self._client._driver)

    async def wait_for_admission(self, place: Place, deadline: float) -> None:
        driver = self._client._driver
        place.wake = driver.wake
        block(driver, lambda: not place.is_held_back, deadline)

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        return Feed(self._client.watch(key, range_end, start_revision=start_revision))

    async def open_wait(self, wait: QueueWait) -> Feed:
        return Feed(open_watch(self._client._driver, wait, self.renewer.timeout_s, WHOLE_STORE))

    async def receive(self) -> None:
        self._client._driver.pump()

    async def perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        return self._client._do(operations, timeout_s, level)

    async def probe_nodes(self, is_done: Predicate, limit_s: float) -> bool:
        return self._client._driver.wait(is_done, self.now() + limit_s, probe_nodes=True)

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]:
        client = self._client
        return client._environment.ask_statuses(addresses, limit_s, client._security)

    async def ask_raft_status(self, address: str, limit_s: float) -> dict[str, Any]:
        environment = self._client._environment
        security = self._client._security
        return await environment.ask_raft_status(address, limit_s, security, self.sleep)

    def is_refused(self) -> bool:
        return self.discovery.is_refused

    def caller(self) -> object:
        return threading.current_thread()

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        return partial(_call_in_thread, function, self.renewer.environment.has_threads)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> BlockingWatch:
        return BlockingWatch(self._client.watch(key, range_end, start_revision=start_revision))


class BlockingWatch:
    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    async def get(self, timeout_s: float | None = None) -> Event | None:
        return self._watch.get(timeout_s)

    async def __aenter__(self) -> BlockingWatch:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._watch.close()


def _call_in_thread(function: Callable[[], object], has_threads: bool) -> None:
    """A function of the application can take long, and must not delay the renewal of leases."""
    if has_threads:
        with suppress(RuntimeError):  # at interpreter exit, no thread can start
            threading.Thread(target=function, name="metastore-lost", daemon=True).start()
            return
    function()
