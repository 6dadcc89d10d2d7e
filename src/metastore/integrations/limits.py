"""Storage backends for the `limits` package, which Flask-Limiter and slowapi use.

Importing this module registers the `metastore://` and `async+metastore://` schemes. The store does
the counting, keeps the time and deletes old counters (see `ops.hit`), so a backend has no thread.
"""

import hashlib
import inspect
import time
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, cast

from metastore.client import ops
from metastore.client.arguments import to_bytes
from metastore.client.errors import BatchError, MetastoreError, OperationalError, RequestRefused
from metastore.client.process.coroutine_runner import run
from metastore.client.results import BatchResult, HitResult
from metastore.integrations.counter_budget import CounterBudget
from metastore.integrations.options import ignore_unknown, namespace_of
from metastore.integrations.urls import URL_OPTION, open_async_store, open_store

try:
    from limits import storage
    from limits.aio import storage as aio_storage
except ModuleNotFoundError as error:
    raise ImportError("this module requires the package limits: pip install limits") from error
if "elastic_expiry" in inspect.signature(storage.Storage.incr).parameters:
    raise ImportError("this module requires limits 5 or later: pip install -U limits")

PREFIX = "_limits/"
INDEX = PREFIX + "~"  # key prefix of the counters' expiry index, which sorts after all counters
TIMEOUT_S = 0.8  # short, so that web requests do not hang while the cluster has no quorum
RESET_KEYS_MAX = 1_000  # keys deleted per request; a large delete would block other requests
OPTIONS = (URL_OPTION, "namespace", "key_prefix", "timeout_s", "counters_max", "wrap_exceptions")


class _Requests:
    """The part that both storages share."""

    def __init__(self, counters_max: int | None, namespace: str) -> None:
        self.budget = CounterBudget(counters_max, to_bytes(namespace or "", "namespace"))
        self.hit("", 1, 0)  # validates `counters_max` without sending a request

    def hit(self, key: str, expiry: int, amount: int, limit: int | None = None) -> ops.Operation:
        return ops.hit(
            PREFIX,
            _name(key),
            amount,
            window_s=expiry,
            limit=limit,
            counters_max=self.budget.counters_max,
        )

    def cleanup(self) -> ops.Operation:
        """Returns a read, which a full store accepts, and which deletes expired counters."""
        return self.hit("", 1, 0)


class MetastoreStorage(storage.Storage, storage.SlidingWindowCounterSupport):
    """Stores the counters for the fixed window and sliding window counter strategies.

    Args:
        uri: `metastore:///path` opens that folder, like `metastore.open`. `metastore://` uses the
            cluster given by `secret_url` or by the METASTORE_* environment variables.
        wrap_exceptions: If True, raises `limits.errors.StorageError` instead of MetastoreError.
        secret_url: The URL or the addresses of a cluster.
        namespace: A prefix for all keys, for example to match a token's permissions.
        timeout_s: The timeout for a hit in seconds. Defaults to 0.8.
        counters_max: The maximum number of counters. A hit that needs another one raises
            RequestRefused. Defaults to what fits into three quarters of the store's quota, and at
            most 250,000.
        **redis_options: `key_prefix` is treated as `namespace`. Other options are ignored with a
            warning.

    Raises:
        SettingsInvalid: The URL is invalid, or an option is misspelled.

    Attributes:
        client: The client, which is closed when the process exits.
    """

    STORAGE_SCHEME = ["metastore"]  # noqa: RUF012 - `limits` expects a list on the class

    def __init__(
        self,
        uri: str = "metastore://",
        wrap_exceptions: bool = False,
        *,
        secret_url: str | None = None,
        namespace: str = "",
        timeout_s: float | timedelta = TIMEOUT_S,
        counters_max: int | None = None,
        **redis_options: Any,
    ) -> None:
        super().__init__(uri, wrap_exceptions)
        namespace = _check_options(namespace, redis_options)
        self._requests = _Requests(counters_max, namespace)
        self.client = open_store(uri, secret_url, timeout_s=timeout_s)
        self._store = self.client.namespace(namespace) if namespace else self.client

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions` wraps."""
        return MetastoreError

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Adds to the counter of a fixed window of `expiry` seconds, and returns its count."""
        return self._hit(key, expiry, amount).count

    def get(self, key: str) -> int:
        """Returns the count of the current window."""
        return self._hit(key, 1, 0).count

    def get_expiry(self, key: str) -> float:
        """Returns the end of the current window, by the clock of this machine."""
        return self._hit(key, 1, 0).reset_in_s + time.time()

    def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Counts the hit and returns True, unless it would exceed the limit."""
        return self._hit(key, expiry, amount, limit).is_allowed

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Returns the count and the remaining seconds of the previous and the current window."""
        return _windows(self._hit(key, 1, 0), expiry)

    def clear(self, key: str) -> None:
        """Deletes one counter."""
        self._store.delete(PREFIX + _name(key))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Deletes one counter."""
        self.clear(key)

    def check(self) -> bool:
        """Returns whether the store has a quorum."""
        try:
            self._store.get(INDEX)
        except OperationalError:
            return False
        return True

    def reset(self) -> int:
        """Deletes all counters, and returns their number."""
        # Delete the index first, so that no new counter is left unindexed.
        self._delete(INDEX, INDEX + "~")
        return self._delete(PREFIX, INDEX)

    def _delete(self, start: str | bytes, end: str) -> int:
        deleted, store = 0, self._store
        while page := store.range(start, end, **_PAGE).items:
            start = page[-1].key + b"\0"
            deleted += store.delete_range(page[0].key, start).deleted
        return deleted

    def _hit(self, key: str, expiry: int, amount: int, limit: int | None = None) -> HitResult:
        """With the amount 0, only reads the counter."""
        budget = self._requests.budget
        left_s = run(budget.refresh(self.client.admin)) if budget.is_outdated else None
        operation = self._requests.hit(key, expiry, amount, limit)
        try:
            return _only(self._store.batch([operation], timeout_s=left_s))
        except BatchError as error:
            cause = error.failures[0].error
        if isinstance(cause, RequestRefused):
            # Expired counters could otherwise keep the store full.
            self._store.batch([self._requests.cleanup()], return_errors=True)
        raise cause


class AsyncMetastoreStorage(aio_storage.Storage, aio_storage.SlidingWindowCounterSupport):
    """The storage for `limits.aio`, with the arguments and the methods of MetastoreStorage."""

    STORAGE_SCHEME = ["async+metastore"]  # noqa: RUF012 - `limits` expects a list on the class

    def __init__(
        self,
        uri: str = "async+metastore://",
        wrap_exceptions: bool = False,
        *,
        secret_url: str | None = None,
        namespace: str = "",
        timeout_s: float | timedelta = TIMEOUT_S,
        counters_max: int | None = None,
        **redis_options: Any,
    ) -> None:
        super().__init__(uri, wrap_exceptions)
        namespace = _check_options(namespace, redis_options)
        self._requests = _Requests(counters_max, namespace)
        self.client = open_async_store(uri.removeprefix("async+"), secret_url, timeout_s=timeout_s)
        self._store = self.client.namespace(namespace) if namespace else self.client

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions` wraps."""
        return MetastoreError

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Adds to the counter of a fixed window of `expiry` seconds, and returns its count."""
        return (await self._hit(key, expiry, amount)).count

    async def get(self, key: str) -> int:
        """Returns the count of the current window."""
        return (await self._hit(key, 1, 0)).count

    async def get_expiry(self, key: str) -> float:
        """Returns the end of the current window, by the clock of this machine."""
        return (await self._hit(key, 1, 0)).reset_in_s + time.time()

    async def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Counts the hit and returns True, unless it would exceed the limit."""
        return (await self._hit(key, expiry, amount, limit)).is_allowed

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Returns the count and the remaining seconds of the previous and the current window."""
        return _windows(await self._hit(key, 1, 0), expiry)

    async def clear(self, key: str) -> None:
        """Deletes one counter."""
        await self._store.delete(PREFIX + _name(key))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Deletes one counter."""
        await self.clear(key)

    async def check(self) -> bool:
        """Returns whether the store has a quorum."""
        try:
            await self._store.get(INDEX)
        except OperationalError:
            return False
        return True

    async def reset(self) -> int:
        """Deletes all counters, and returns their number."""
        await self._delete(INDEX, INDEX + "~")
        return await self._delete(PREFIX, INDEX)

    async def _delete(self, start: str | bytes, end: str) -> int:
        deleted, store = 0, self._store
        while page := (await store.range(start, end, **_PAGE)).items:
            start = page[-1].key + b"\0"
            deleted += (await store.delete_range(page[0].key, start)).deleted
        return deleted

    async def _hit(self, key: str, expiry: int, amount: int, limit: int | None = None) -> HitResult:
        budget = self._requests.budget
        left_s = await budget.refresh(self.client.admin) if budget.is_outdated else None
        operation = self._requests.hit(key, expiry, amount, limit)
        try:
            return _only(await self._store.batch([operation], timeout_s=left_s))
        except BatchError as error:
            cause = error.failures[0].error
        if isinstance(cause, RequestRefused):
            await self._store.batch([self._requests.cleanup()], return_errors=True)
        raise cause


_PAGE: dict[str, Any] = {"limit": RESET_KEYS_MAX, "keys_only": True, "no_count": True}


def _check_options(namespace: str, redis_options: dict[str, Any]) -> str:
    """Returns the namespace. Without their `key_prefix`, two applications would share counters."""
    ignore_unknown("storage option", redis_options, OPTIONS)
    return namespace_of(namespace, "key_prefix", redis_options.get("key_prefix"))


def _name(key: str) -> str:
    """A visitor can choose the key. Its hash is short, and shows no API key to an operator."""
    return hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()[:32]


def _only(results: Sequence[BatchResult]) -> HitResult:
    return cast(HitResult, results[0])


def _windows(result: HitResult, expiry: int) -> tuple[int, float, int, float]:
    previous_s = result.reset_in_s if result.previous_count else 0.0
    current_s = result.reset_in_s + expiry if result.count else 0.0
    return result.previous_count, previous_s, result.count, current_s
