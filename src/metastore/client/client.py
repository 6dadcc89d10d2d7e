"""The client of a cluster: one object for all calls and for any number of threads.

Users start here. errors.py explains the errors, and connections/routing.py decides which requests
are sent again. The calls of `client.admin` are in admin.py.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from datetime import timedelta, tzinfo
from functools import partial
from typing import Any, Self, TypeVar, cast, overload

import zmq

from metastore.activity.job_listing import JobKind
from metastore.activity.survey import Activity
from metastore.base import redirection
from metastore.client import ops
from metastore.client.activity.job_control import Job, JobControl
from metastore.client.activity.reading import activity_of
from metastore.client.admin import Admin
from metastore.client.arguments import (
    NOT_GIVEN,
    Level,
    check_callback,
    check_default_timeout,
    check_number,
    check_operations,
    check_timeout,
    key_range,
    to_level,
)
from metastore.client.comparisons import Comparison
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.connection import PendingRequest, decode_call
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver, Predicate
from metastore.client.connections.routing import HEADER_BYTES_MAX
from metastore.client.coroutine_runner import SharedIterator, run, run_each
from metastore.client.errors import InvalidRequest
from metastore.client.jobs import periodic
from metastore.client.jobs.handles import finish_runs, must_close_later
from metastore.client.jobs.once import Once
from metastore.client.jobs.periodic import PeriodicJob
from metastore.client.jobs.tick import GivenFunction, JobFunction
from metastore.client.leases.background import BackgroundEnvironment
from metastore.client.leases.renewer import RELEASE_S, LeaseRenewer, in_use_except_by
from metastore.client.machines.replicated import GivenMachine, ReplicatedMachine
from metastore.client.namespace import WHOLE_STORE, Namespace
from metastore.client.ops import Operation
from metastore.client.paging import scan_pages
from metastore.client.pipeline import WINDOW_COUNT, Pipeline
from metastore.client.process_bound import ProcessBound
from metastore.client.queues.queue import ATTEMPTS_MAX, RETRY_DELAY_S, Queue
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.barrier import Barrier
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.counter import Counter
from metastore.client.recipes.election import Election
from metastore.client.recipes.leader import Leader, Leadership, ThreadedCampaign
from metastore.client.recipes.lease import BaseLease, Lease
from metastore.client.recipes.lock import Lock, Semaphore
from metastore.client.recipes.mirror import Mirror
from metastore.client.recipes.registry import Registry
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    Json,
    KeyValue,
    PutResult,
    RangeResult,
    TimeToLive,
    TxnResult,
    Value,
    check_batch,
    decode_get,
    decode_only,
)
from metastore.client.system_environment import SocketEnvironment
from metastore.client.target import Target, find_target
from metastore.client.watch import Event, EventKind, Feed, Watch, make_stream, open_watch
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel

TIMEOUT_S = 5.0
# Each request has room for a session header, which counts as one operation.
OPERATIONS_MAX = schema.OPERATIONS_MAX - 1
REQUEST_BYTES_MAX = schema.REQUEST_BYTES_MAX - HEADER_BYTES_MAX


T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Scope:
    """Takes the place of the endpoints for a client that uses the connections of another one."""

    origin: "BaseClient"
    namespace: Namespace


class BaseClient(ProcessBound):
    """The state that the threaded and the asyncio client both have. It sends nothing."""

    _namespace: Namespace
    _origin: Self | None  # in a namespace, the client that the program has created
    _environment: BackgroundEnvironment
    _security: ClientSecurity | None
    _discovery: Discovery
    _driver: Driver
    _renewer: LeaseRenewer

    def __init__(
        self,
        endpoints: str | Sequence[str] | Target | Scope | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
        context: "zmq.Context[zmq.Socket[bytes]] | None" = None,
        environment: BackgroundEnvironment | None = None,
    ) -> None:
        check_default_timeout(timeout_s)
        self._timeout_s = timeout_s
        self._use_sessions = use_sessions
        if isinstance(endpoints, Scope):
            origin = cast("Self", endpoints.origin)
            self._origin = origin
            self._namespace = endpoints.namespace
            self._environment = origin._environment
            self._security = origin._security
            self._discovery = origin._discovery
            self._driver = origin._driver
            self._renewer = origin._renewer
        else:
            self._origin = None
            self._namespace = WHOLE_STORE
            self._environment = environment or SocketEnvironment(context)
            target = find_target(endpoints, secret_file)
            self._security = target.security
            self._discovery = Discovery(target.endpoints, is_pinned)
            self._driver = Driver(self._environment, self._discovery, self._security)
            self._renewer = LeaseRenewer(self._driver, self._environment, timeout_s)
        self._set_up()
        if redirection.active and self._origin is None:
            redirection.active.adopt(self)

    def _set_up(self) -> None:
        """Adds the state that only one of the two clients has."""

    def __repr__(self) -> str:
        scope = f" namespace={self._namespace.prefix!r}" if self._namespace.prefix else ""
        closed = " closed" if self._renewer.is_closing else ""
        return f"<{type(self).__name__} of {self._discovery.addresses}{scope}{closed}>"

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called, or the program is ending."""
        return self._renewer.is_closing

    def namespace(self, prefix: str | bytes) -> Self:
        """Returns a client that sees only the keys that start with `prefix`, and sees them without
        it.

        `client.namespace("shop/").put("a", "1")` writes the key `shop/a`. This holds for all calls,
        watches and recipes, except those of `admin`. Namespaces can be nested. A namespace shares
        the connections and the leases of this client, and ends with it. Its own `close` does
        nothing. Only a token can prevent access to the other keys.
        """
        scope = Scope(self._origin or self, self._namespace.nested(prefix))
        return type(self)(scope, timeout_s=self._timeout_s, use_sessions=self._use_sessions)

    def _limit(self, timeout_s: float | None) -> float:
        """Returns the seconds that a call may take. Raises InvalidRequest if `timeout_s` is not a
        number."""
        if timeout_s is None:
            return self._timeout_s
        check_timeout(timeout_s)
        return timeout_s

    def _make_call(
        self, operations: Sequence[Operation], timeout_s: float | None, level: ReadLevel
    ) -> PendingRequest:
        deadline = self._driver.now() + self._limit(timeout_s)
        return make_call(operations, deadline, level, use_sessions=self._use_sessions)


class Client(BaseClient):
    """A client of one cluster, for any number of threads.

    One address is enough, because the nodes report the addresses of the other nodes. The client
    sends nothing before the first call. Keys, values and names are bytes, or text that the client
    encodes as UTF-8.

    Reads have a `level` of consistency:

    * "linearizable" returns the newest data.
    * "local" returns the data of the node that replies, which can be outdated.

    Every call can raise these errors:

    * InvalidRequest if an argument is wrong.
    * Unavailable if no node served the request in time. Nothing was changed.
    * OutcomeUnknown if no reply to a write arrived in time. The write may have been applied.
    * RequestRefused if the current state of the cluster does not allow the request.
    * ClientClosed if the client was closed before the call.

    Args:
        endpoints: Addresses of nodes (HOST or HOST:PORT, as in `members`) in order of preference,
            as a sequence or as one string with commas. If None, the client uses METASTORE_ENDPOINTS
            or, if this variable is not set, 127.0.0.1:7001.
        timeout_s: The time limit of a call in seconds, unless the call has its own. Default: 5.
        is_pinned: Connects only to the given endpoints.
        use_sessions: Numbers the writes. The client can then send a write without a reply again
            until its time limit, and the cluster applies the write once. If False, a write without
            a reply raises OutcomeUnknown.
        secret_file: The file with the secret of the cluster, which makes this client the
            administrator (docs/operations/security.md). Ignored if the URL has a token. The file
            is read again for each connection. If the endpoints come from METASTORE_ENDPOINTS or are
            the default, the default is METASTORE_SECRET_FILE.
        context: A ZeroMQ context to share. If None, the client uses the global context of the
            process.
        environment: Replaces sockets, clock and threads in a simulation.

    Raises:
        InvalidRequest: An endpoint, the URL or the secret file is invalid.
        Unavailable: The process has too few file descriptors left.
    """

    @property
    def admin(self) -> Admin:
        """The administration of the cluster: status, members, tokens, compaction and alarms."""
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
        timeout_s: float | None = None,
    ) -> PutResult:
        """Stores a value under a key.

        Args:
            key: The key.
            value: The value.
            json: An object to store as JSON in place of `value`. It can contain dataclasses,
                pydantic models, datetimes and UUIDs. `get_json` reads it.
            lease: A Lease or its id. The cluster deletes the key when this lease ends.
            ttl_s: The cluster deletes the key after this number of whole seconds, also if the
                program has ended. The minimum is 1, which the cluster raises to 2. A later put of
                the key replaces this time.
            if_absent: Stores nothing if the key exists. The result is then false.
            prev_kv: The result contains the previous value.
            ignore_value: The key, which must exist, keeps its current value.
            ignore_lease: The key, which must exist, keeps its current lease.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            InvalidRequest: The value is missing without `ignore_value`.
            RequestRefused: The lease does not exist, or a key that must exist does not.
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
        timeout_s: float | None = None,
    ) -> KeyValue | None:
        """Returns the key with its value, or None if the key does not exist.

        Args:
            key: The key.
            revision: The revision to read. 0 means the newest one.
            level: The consistency of the read; see Client.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            Compacted: The revision was compacted.
        """
        operation = ops.get(key, revision=revision)
        return decode_get(self._do([operation], timeout_s, to_level(level)))

    @overload
    def get_text(
        self, key: str | bytes, *, level: Level = ..., timeout_s: float | None = ...
    ) -> str | None: ...
    @overload
    def get_text(
        self, key: str | bytes, default: T, *, level: Level = ..., timeout_s: float | None = ...
    ) -> str | T: ...
    def get_text(
        self,
        key: str | bytes,
        default: object = None,
        *,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> object:
        """Returns the value of a key as text, or `default` if the key does not exist.

        Args:
            key: The key.
            default: The result if the key does not exist.
            level: The consistency of the read; see Client.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            UnicodeDecodeError: The value is not UTF-8.
        """
        item = self.get(key, level=level, timeout_s=timeout_s)
        return default if item is None else item.text

    @overload
    def get_json(
        self,
        key: str | bytes,
        *,
        kind: type[Value],
        level: Level = ...,
        timeout_s: float | None = ...,
    ) -> Value | None: ...
    @overload
    def get_json(
        self,
        key: str | bytes,
        default: T,
        *,
        kind: type[Value],
        level: Level = ...,
        timeout_s: float | None = ...,
    ) -> Value | T: ...
    @overload
    def get_json(
        self, key: str | bytes, *, level: Level = ..., timeout_s: float | None = ...
    ) -> Json: ...
    @overload
    def get_json(
        self, key: str | bytes, default: T, *, level: Level = ..., timeout_s: float | None = ...
    ) -> "Json | T": ...
    def get_json(
        self,
        key: str | bytes,
        default: object = None,
        *,
        kind: type[object] = object,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> object:
        """Returns the value of a key parsed as JSON, or `default` if the key does not exist.

        Args:
            key: The key.
            default: The result if the key does not exist. A stored `null` is returned as None.
            kind: The expected type of a stored value, as for `KeyValue.json`.
            level: The consistency of the read; see Client.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            ValueError: The value is not valid JSON, or has another type than `kind`.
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
        timeout_s: float | None = None,
    ) -> RangeResult:
        """Returns the keys of a range. Use `scan` for large ranges.

        Args:
            key: The key, or the start of the range.
            range_end: The end of the range, which is not part of it. If empty, only `key` is meant.
            prefix: Selects all keys that start with `key`.
            limit: The maximum number of keys. 0 means no limit.
            revision: The revision to read. 0 means the newest one.
            keys_only: Returns the keys without their values.
            count_only: Returns only the number of keys.
            no_count: Does not count the keys beyond the limit.
            sort_order: "none", "ascend" or "descend".
            sort_target: "key", "version", "create", "mod" or "value".
            min_mod_revision: Leaves out keys whose last change is older.
            max_mod_revision: Leaves out keys whose last change is newer. 0 means no bound.
            min_create_revision: Leaves out keys that were created earlier.
            max_create_revision: Leaves out keys that were created later. 0 means no bound.
            level: The consistency of the read; see Client.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            Compacted: The revision was compacted.
            ResponseTooLarge: The result does not fit into one message.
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
        timeout_s: float | None = None,
    ) -> Iterator[KeyValue]:
        """Yields the keys of a range in order.

        The client reads the keys in pages, which all show the same revision. If several threads
        read the iterator, each key goes to one of them.

        Args:
            key: The key, or the start of the range.
            range_end: The end of the range, which is not part of it. If empty, only `key` is meant.
            prefix: Selects all keys that start with `key`.
            revision: The revision to read. 0 means the newest one at the first page.
            keys_only: Yields the keys without their values.
            level: The consistency of the read; see Client.
            timeout_s: The time limit of each page in seconds. Default: that of the client.

        Raises:
            Compacted: The revision was compacted before the last page was read.
        """
        start, end = key_range(key, range_end, prefix=prefix)
        check_number("revision", revision)
        to_level(level)
        check_timeout(timeout_s)

        async def read(key: bytes, range_end: bytes, **options: Any) -> RangeResult:
            return self.range(key, range_end, **options, timeout_s=timeout_s)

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
        """Deletes a key, or all keys with a prefix.

        Args:
            key: The key.
            prefix: Deletes all keys that start with `key`.
            prev_kv: The result contains the deleted keys and their values.
            timeout_s: The time limit in seconds. Default: that of the client.
        """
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
        """Deletes the keys of a range.

        Args:
            key: The key, or the start of the range.
            range_end: The end of the range, which is not part of it. If empty, only `key` is meant.
            prefix: Selects all keys that start with `key`.
            prev_kv: The result contains the deleted keys and their values.
            timeout_s: The time limit in seconds. Default: that of the client.
        """
        operation = ops.delete(key, range_end, prefix=prefix, prev_kv=prev_kv)
        return decode_only(self._do([operation], timeout_s), DeleteResult)

    def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation] = (),
        failure: Sequence[Operation] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Applies `success` if all comparisons hold, and otherwise `failure`.

        All operations are applied at one revision, without other writes in between:

            client.txn(version("k") == 0, [ops.put("k", "v")], [ops.get("k")])

        Args:
            compares: One or several comparisons of `value`, `version`, `create_revision`,
                `mod_revision` or `lease_of`.
            success: Operations from `metastore.ops`.
            failure: Operations from `metastore.ops`.
            timeout_s: The time limit in seconds. Default: that of the client.
        """
        operation = ops.txn(compares, success, failure)
        return decode_only(self._do([operation], timeout_s), TxnResult)

    def batch(
        self,
        operations: Sequence[Operation],
        *,
        return_errors: bool = False,
        level: Level = "linearizable",
        timeout_s: float | None = None,
    ) -> list[BatchResult]:
        """Applies operations in order, each at its own revision. A batch is not a transaction.

        Args:
            operations: Operations from `metastore.ops`.
            return_errors: Returns an ErrorResult for each refused operation in place of raising
                BatchError.
            level: The consistency of the reads; see Client.
            timeout_s: The time limit in seconds. Default: that of the client.

        Returns:
            One result for each operation.

        Raises:
            BatchError: The cluster refused some of the operations. The others were applied.
        """
        check_operations("operations", operations)
        results = self._do(operations, timeout_s, to_level(level))
        return results if return_errors else check_batch(operations, results)

    def pipeline(self, *, window: int = WINDOW_COUNT, timeout_s: float | None = None) -> Pipeline:
        """Returns a pipeline, which sends requests without waiting for each reply.

        The end of its `with` block waits for all replies.

        Args:
            window: The maximum number of requests in flight, at least 1. Default: 512.
            timeout_s: The time limit of each request in seconds, which starts when fewer than
                `window` requests are in flight. Default: that of the client.
        """

        def make_call(operations: Sequence[Operation], level: ReadLevel) -> PendingRequest:
            return self._make_call(operations, timeout_s, level)

        return Pipeline(self._driver, make_call, window, self._namespace)

    # Leases, watches and recipes

    def lease(
        self,
        ttl_s: int | timedelta,
        lease_id: int = 0,
        *,
        keep_alive: bool = True,
        on_lost: Callable[[], object] | None = None,
        timeout_s: float | None = None,
    ) -> Lease:
        """Creates a lease, and renews it until `revoke` or `close`.

        Args:
            ttl_s: The time to live in whole seconds, at least 1. The cluster can grant more.
            lease_id: The id of the new lease. 0 means that the cluster chooses the id.
            keep_alive: If False, the client does not renew the lease, which then expires.
            on_lost: Called once, by another thread, if the lease ends without `revoke`.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            RequestRefused: A lease with this id already exists.
        """
        check_callback("on_lost", on_lost)
        return run(
            Lease._grant(self._make_backend(), ttl_s, lease_id, keep_alive, on_lost, timeout_s)
        )

    def time_to_live(
        self, lease: ops.LeaseLike, *, keys: bool = False, timeout_s: float | None = None
    ) -> TimeToLive:
        """Returns the remaining and the granted seconds of a lease, as stored in the cluster.

        Args:
            lease: A Lease or its id.
            keys: Also returns the keys that are attached to the lease.
            timeout_s: The time limit in seconds. Default: that of the client.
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
        filters: EventKind | Sequence[EventKind] = (),
        progress: bool = False,
        timeout_s: float | None = None,
    ) -> Watch:
        """Returns a watch of a key or a range, as soon as a node has accepted it.

        Args:
            key: The key, or the start of the range.
            range_end: The end of the range, which is not part of it. If empty, only `key` is meant.
            prefix: Selects all keys that start with `key`.
            start_revision: The first revision that the watch delivers. With 0, the watch starts
                after the current revision of its node. If this client has already received a newer
                revision, the watch starts after that one.
            prev_kv: Events contain the previous key and value.
            filters: The kinds of events to leave out, "put" or "delete".
            progress: `revisions` of the watch also yields progress notifications.
            timeout_s: The seconds to wait for a node. Default: the time limit of the client.

        Raises:
            Unavailable: No node has accepted the watch in time.
        """
        stream = make_stream(
            key,
            range_end,
            self._namespace,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            filters=filters,
            progress=progress,
        )
        return open_watch(self._driver, stream, self._limit(timeout_s), self._namespace)

    def _make_backend(self) -> Backend:
        """Returns the backend of the recipes; see recipes/backend.py."""
        return BlockingBackend(self)

    def lock(
        self,
        name: str | bytes,
        *,
        blocking: bool = True,
        ttl_s: int | timedelta = TTL_S,
        lease: BaseLease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
        etcd_compatible: bool = False,
    ) -> Lock:
        """Returns a lock, which is not acquired yet.

        Lock describes what it cannot guarantee.

        Args:
            name: The name of the lock. Its keys begin with `_locks/<name>/`.
            blocking: If False, nothing waits for another holder. If the lock is taken, `acquire`
                returns None, and `with` raises TimedOut without running its block.
            ttl_s: The seconds after which another client gets the lock if this process fails.
                Default: 10.
            lease: A lease of the program to use in place of `ttl_s`. By default, all locks, queue
                messages and registrations of this client with the same `ttl_s` share one lease.
            timeout_s: The seconds that `acquire` and a `with` block wait for the lock. None means
                no limit. After this time, a `with` block raises TimedOut, which names the holder.
            on_lost: Called by another thread, once for each acquisition that is lost.
            etcd_compatible: If True, the keys begin with `<name>/`, so that the lock excludes etcd
                clients such as `etcdctl lock`. All users of the lock must give the same value.
        """
        check_callback("on_lost", on_lost)
        return Lock(
            self,
            name,
            blocking=blocking,
            ttl_s=ttl_s,
            lease=lease,
            timeout_s=timeout_s,
            on_lost=on_lost,
            etcd_compatible=etcd_compatible,
        )

    def election(
        self,
        name: str | bytes,
        *,
        value: str | bytes = b"",
        ttl_s: int | timedelta = TTL_S,
        lease: BaseLease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
        etcd_compatible: bool = False,
    ) -> Election:
        """Returns an election, in which the program can be a candidate or only read who leads.

        Every client can read the `value` of the leader. The keys begin with `_elections/<name>/`.
        The other arguments are those of `lock`.
        """
        check_callback("on_lost", on_lost)
        return Election(
            self,
            name,
            value=value,
            ttl_s=ttl_s,
            lease=lease,
            timeout_s=timeout_s,
            on_lost=on_lost,
            etcd_compatible=etcd_compatible,
        )

    def semaphore(
        self,
        name: str | bytes,
        limit: int,
        *,
        blocking: bool = True,
        ttl_s: int | timedelta = TTL_S,
        lease: BaseLease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Semaphore:
        """Returns a lock that up to `limit` clients hold at the same time.

        The keys begin with `_semaphores/<name>/`. The other arguments are those of `lock`.
        """
        check_callback("on_lost", on_lost)
        return Semaphore(
            self,
            name,
            limit,
            blocking=blocking,
            ttl_s=ttl_s,
            lease=lease,
            timeout_s=timeout_s,
            on_lost=on_lost,
        )

    def lead(
        self,
        name: str | bytes,
        work: Callable[[Leadership], T],
        *,
        value: str | bytes = b"",
        ttl_s: int | timedelta = TTL_S,
        timeout_s: float | None = None,
    ) -> T:
        """Waits until this process leads, calls `work`, and returns its result.

        Of all processes that call `lead` with this name, only one runs its function at a time. The
        leadership ends when `work` returns or raises an exception.

        Args:
            name: The name of the election. Its keys begin with `_elections/<name>/`.
            work: Gets a Leadership, and must return soon after `leadership.lost` is set. `lead`
                then waits until this process leads again, and calls `work` again.
            value: What other clients can read while this process leads.
            ttl_s: The seconds after which another process takes over if this one fails. Default:
                10.
            timeout_s: The seconds to wait for the leadership. None means no limit.

        Raises:
            TimedOut: Another process has led for `timeout_s` seconds.
            ClientClosed: `close` has set `lost`, and `work` has returned.
        """
        campaign = ThreadedCampaign(self, name, work, value=value, ttl_s=ttl_s, timeout_s=timeout_s)
        result: T = run(campaign.lead())
        return result

    def lead_in_background(
        self,
        name: str | bytes,
        work: Callable[[Leadership], object],
        *,
        value: str | bytes = b"",
        ttl_s: int | timedelta = TTL_S,
    ) -> Leader:
        """Runs `lead` in the background, and returns at once an object with the method `stop`.

        If `work` raises an exception, the client logs it, and takes part in the election again.
        """
        return Leader(ThreadedCampaign(self, name, work, value=value, ttl_s=ttl_s))

    @overload
    def every(
        self,
        schedule: float | timedelta | str,
        function: JobFunction,
        *,
        name: str | None = None,
        timezone: str | tzinfo = "UTC",
        time_limit_s: float | None = None,
        at_most_once: bool = False,
        ttl_s: int | timedelta = TTL_S,
    ) -> PeriodicJob: ...

    @overload
    def every(
        self,
        schedule: float | timedelta | str,
        *,
        name: str | None = None,
        timezone: str | tzinfo = "UTC",
        time_limit_s: float | None = None,
        at_most_once: bool = False,
        ttl_s: int | timedelta = TTL_S,
    ) -> Callable[[GivenFunction], GivenFunction]: ...

    def every(
        self,
        schedule: float | timedelta | str,
        function: object = NOT_GIVEN,
        *,
        name: str | None = None,
        timezone: str | tzinfo = "UTC",
        time_limit_s: float | None = None,
        at_most_once: bool = False,
        ttl_s: int | timedelta = TTL_S,
    ) -> object:
        """Runs `function` at each tick of a schedule, in one of all processes that make this call.

        Args:
            schedule: A period in seconds or as a timedelta, whose multiples since 1970 are the
                ticks. Or a cron expression such as "30 9 * * MON-FRI". Ticks that were missed in an
                outage or during a long run cause one run.
            function: A plain function or a coroutine function, without a parameter or with one for
                the Tick. It runs in a thread. An exception is logged and stored, and ends the tick.
                Without this argument, `every` is a decorator that leaves the function as it is.
            name: Identifies the job in the cluster. Default: the name of the function.
            timezone: The zone of a cron expression and of `tick.time`, such as "Europe/Berlin".
            time_limit_s: A run fails after this number of seconds: `tick.stop` is set, a coroutine
                is cancelled, and the next tick runs. None means no limit.
            at_most_once: A run that was interrupted, for example by a crash, is not repeated.
                Otherwise a tick has three attempts.
            ttl_s: The seconds after which another process takes over if this one fails. Default:
                10.

        Returns:
            The job, with the method `stop`. The call returns at once, also without a cluster.

        Raises:
            InvalidRequest: An argument is wrong, or this process has another job with this name.
                All other errors go to the logger `metastore.jobs`.
        """
        return periodic.every(
            PeriodicJob,
            self,
            schedule,
            function,
            timezone,
            name=name,
            time_limit_s=time_limit_s,
            at_most_once=at_most_once,
            ttl_s=ttl_s,
        )

    def once(
        self,
        name: str,
        function: JobFunction,
        *,
        timeout_s: float | None = None,
        ttl_s: int | timedelta = TTL_S,
    ) -> bool:
        """Returns when `function` has succeeded in any process, now or at any earlier time.

        One process calls its function, and the others wait. If the function raises an exception, so
        does this call, and the next process tries.

        Args:
            name: Identifies the job in the cluster.
            function: A function as for `every`. It has no time limit.
            timeout_s: The seconds to wait for other processes and for the cluster. None means no
                limit.
            ttl_s: The seconds after which another process takes over if this one fails. Default:
                10.

        Returns:
            True in the process whose function has succeeded, and False in all others.

        Raises:
            TimedOut: `timeout_s` has passed.
        """
        return run(Once(self, name, function, ttl_s, timeout_s).ensure())

    def counter(self, key: str | bytes) -> Counter:
        """Returns a counter, which several clients can change at the same time."""
        return Counter(self, key)

    def queue(
        self,
        name: str | bytes,
        *,
        ttl_s: int | timedelta = TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: float = RETRY_DELAY_S,
    ) -> Queue:
        """Returns a queue of messages. The options apply to the messages that this object takes.

        Args:
            name: The name of the queue. Its keys begin with `_queues/<name>/#`.
            ttl_s: The seconds after which the message of a failed process returns to the queue.
                Default: 10.
            max_attempts: A message that has failed so often becomes a dead letter. None means no
                limit. Default: 10.
            retry_delay_s: The seconds between the first failure and the next attempt. The delay
                doubles with each failure, up to an hour. Default: 2.
        """
        return Queue(
            self, name, ttl_s=ttl_s, max_attempts=max_attempts, retry_delay_s=retry_delay_s
        )

    def job(self, name: str | bytes, *, kind: JobKind | None = None) -> Job:
        """Returns a job of the cluster, to show, start, pause, resume or remove it.

        This process does not need to have the job, and the call sends nothing.

        Args:
            name: The name of the job in this namespace.
            kind: "every" or "once". It is needed only if both have a job with this name.
        """
        backend = self._make_backend()
        clock, first = self._environment.wall_time, partial(periodic.first_record_or_none, backend)
        return Job(JobControl(backend, backend.namespace.prefix, name, kind, clock, first))

    def activity(self) -> Activity:
        """Returns the jobs and the queues of this namespace and of those within it.

        Its `findings` are the problems that `metastore jobs`, `queues` and `locks` report.
        """
        return run(activity_of(self._make_backend()))

    def registry(self, name: str | bytes) -> Registry:
        """Returns a registry, in which workers announce themselves."""
        return Registry(self, name)

    def barrier(
        self, name: str | bytes, parties: int, *, ttl_s: int | timedelta = TTL_S
    ) -> Barrier:
        """Returns a barrier, at which clients wait until all of them have arrived.

        Args:
            name: The name of the barrier. Its keys begin with `_barriers/<name>/`.
            parties: The number of clients to wait for.
            ttl_s: The seconds after which a failed client is not counted any more. Default: 10.
        """
        return Barrier(self, name, parties, ttl_s)

    def state_machine(
        self, name: str | bytes, machine: GivenMachine
    ) -> ReplicatedMachine[GivenMachine]:
        """Returns a replicated state machine.

        Args:
            name: The name of the state machine, which is the prefix of its keys.
            machine: Its copy in this process. StateMachine describes the methods.

        Raises:
            ClientMisused: Another open state machine uses the same object.
        """
        return ReplicatedMachine(self, name, machine)

    def mirror(self, prefix: str | bytes) -> Mirror:
        """Returns a dict of the keys below `prefix`, without it, which follows the cluster."""
        return Mirror(self, prefix)

    def close(self, timeout_s: float | None = None) -> None:
        """Releases all that this client holds, and closes its connections.

        This covers locks, leaderships, queue messages, registrations and renewed leases. A normal
        end of the program does the same. In a namespace, `close` does nothing, because other code
        may use the same connections.

        First stops the jobs and consumers, and waits for their runs. Then sets `lost` for the work
        of `lead`, and waits until it has returned. What is still in use is not released, and ends
        by its time to live. In use is whatever a `with` block or another thread holds.

        Running calls end with Unavailable or, if a write was already sent, with OutcomeUnknown.
        Emits a ResourceWarning if requests of a pipeline are among them. Any thread and any signal
        handler can call this method. If it has interrupted this client, a run or the work of
        `lead`, it returns at once, and the client is closed in the background.

        Args:
            timeout_s: The seconds for each of the two waits. Default: 20 for the runs, and the time
                limit of the client for `lead`.
        """
        if self._origin is not None:
            return
        limit_s, thread = self._limit(timeout_s), threading.current_thread()
        renewer, driver = self._renewer, self._driver
        if must_close_later(renewer):
            later = partial(Context().run, self.close, timeout_s)
            threading.Thread(target=later, name="metastore-close", daemon=True).start()
            return
        for pause_s in finish_runs(renewer, timeout_s):
            time.sleep(pause_s)
        if driver.is_interrupted() or renewer.has_work_of(thread):
            if renewer.close(in_use_except_by(None), limit_s, driver.close) is not None:
                return
        elif (closed := renewer.close(in_use_except_by(thread), limit_s)) is not None:
            closed.wait(limit_s + 2 * RELEASE_S)
        driver.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        if (namespace := self._namespace) is WHOLE_STORE:
            return decode_call(self._perform(operations, timeout_s, level))
        call = self._perform(namespace.whole_operations(operations), timeout_s, level)
        return namespace.short_results(decode_call(call))

    def _perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> PendingRequest:
        call = self._make_call(operations, timeout_s, level)
        self._driver.submit([call])
        self._driver.wait_for_end(call)
        return call


def make_call(
    operations: Sequence[Operation],
    deadline: float,
    level: ReadLevel,
    *,
    use_sessions: bool,
) -> PendingRequest:
    """Returns the call for one request. `deadline` is in seconds of the driver's `now()`. Raises
    InvalidRequest if the request has no operations, too many operations or too many bytes."""
    if not operations:
        raise InvalidRequest("a request needs at least one operation")
    if len(operations) > OPERATIONS_MAX:
        raise InvalidRequest(
            f"too many operations in one request: {len(operations)} (at most {OPERATIONS_MAX})"
        )
    call = PendingRequest(operations, level, deadline, use_sessions=use_sessions)
    if len(call.request) > REQUEST_BYTES_MAX:
        text = f"the request is {len(call.request)} bytes, but no node accepts more than "
        raise InvalidRequest(text + "10 MiB; split large values across several keys")
    return call


class BlockingBackend(Backend):
    """The backend of the recipes and of `admin` for the threaded client. Each call blocks the
    thread and never suspends the coroutine (see coroutine_runner.py)."""

    def __init__(self, client: Client) -> None:
        self._client = client._origin or client
        self.namespace = client._namespace
        self.renewer = client._renewer
        self.discovery = client._discovery

    async def sleep(self, seconds: float) -> None:
        driver = self._client._driver
        driver.wait(lambda: False, driver.now() + seconds)

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        return Feed(self._client.watch(key, range_end, start_revision=start_revision))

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
        return self._client._driver.wait(is_done, self.now() + limit_s, asks=True)

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]:
        client = self._client
        return client._environment.ask_statuses(addresses, limit_s, client._security)

    def caller(self) -> object:
        return threading.current_thread()

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        return partial(_call_in_thread, function, self.renewer.environment.has_threads)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> "BlockingWatch":
        return BlockingWatch(self._client.watch(key, range_end, start_revision=start_revision))


class BlockingWatch:
    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    async def get(self, timeout_s: float | None = None) -> Event | None:
        return self._watch.get(timeout_s)

    async def __aenter__(self) -> "BlockingWatch":
        return self

    async def __aexit__(self, *_: object) -> None:
        self._watch.close()


def _call_in_thread(function: Callable[[], object], has_threads: bool) -> None:
    """A function of the program can take long, and must not delay the renewal of leases."""
    if has_threads:
        with suppress(RuntimeError):  # at the end of the program, no thread can start
            threading.Thread(target=function, name="metastore-lost", daemon=True).start()
            return
    function()
