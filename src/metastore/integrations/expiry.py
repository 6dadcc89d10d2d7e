"""Leases that are shared by many results, because a store can have at most 500,000 leases.

Time is divided into periods. The first process that needs a lease in a period grants it, and
attaches this key to it, through which the other processes find the lease:

    <prefix>leases/<time to live>/<period>/<number of the user>

The lease ID must be unpredictable. Otherwise any token could grant it first, and would then control
the lifetime of keys that it may not write. Each process renews the lease at its first use. A key
therefore lives for at least its TTL, whatever the clocks show, and at most two periods longer.
"""

import math
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from metastore.client import ops
from metastore.client.arguments import INT64_MAX
from metastore.client.client import Client
from metastore.client.comparisons import version
from metastore.client.errors import PermissionDenied, RequestRefused
from metastore.client.requests.admission import exempt
from metastore.client.results import KeepAlive, decode_only, raise_if_refused
from metastore.transport.protocol.operations import SharedLeaseGrant
from metastore.transport.protocol.results import Code

# A key's lifetime is divided into this many periods, each with its own lease. More periods mean
# that fewer keys expire at once.
PERIODS = 2000
USERS_MAX = 64  # maximum number of shared leases per period; different users cannot share a lease


class SharedLeases:
    """The leases of one store. Any thread can use them, also after a fork."""

    def __init__(self, store: Client) -> None:
        self._store = store
        # Maps (prefix, expiry) to (period, lease ID).
        self._known: dict[tuple[str, float], tuple[int, int]] = {}

    def write[T](self, prefix: str, expires_s: float | None, write: Callable[[int], T]) -> T:
        """Calls `write` with the ID of a lease that lasts for `expires_s`, or 0 for no limit.
        All keys that `write` attaches to the lease must begin with `prefix`."""
        if not expires_s:
            return write(0)
        period_s = math.ceil(expires_s / PERIODS)
        period = int(time.time() // period_s)
        known_period, lease = self._known.get((prefix, expires_s), (0, 0))
        if known_period == period:
            try:
                return write(lease)
            except RequestRefused as error:
                # NOT_FOUND means that the cached lease is gone, as after a restore, so get another.
                if error.code != Code.NOT_FOUND:
                    raise
        ttl_s = math.ceil(expires_s) + period_s
        lease = self._find_or_grant(f"{prefix}leases/{ttl_s}/{period}/", ttl_s)
        self._known[prefix, expires_s] = period, lease
        return write(lease)

    def _find_or_grant(self, keys: str, ttl_s: int) -> int:
        store = self._store
        for user in range(USERS_MAX):
            key = f"{keys}{user}"
            if (found := store.get(key)) is None:
                lease = self._grant(ttl_s)
                if self._publish(key, lease):
                    return lease
                found = store.get(key)  # another process published its lease first
            if found is not None and self._renew(found.lease) == ttl_s:
                return found.lease
        return self._grant(ttl_s)

    def _publish(self, key: str, lease: int) -> bool:
        """Attaches the key to a new lease. Revokes the lease if the key exists or is refused."""
        revoke = partial(self._store.batch, [ops.lease_revoke(lease)], return_errors=True)
        try:
            if self._store.txn(version(key) == 0, [exempt(ops.put(key, "", lease=lease))]):
                return True
        except RequestRefused:
            revoke()
            raise
        revoke()
        return False

    def _grant(self, ttl_s: int) -> int:
        lease = 1 + secrets.randbelow(INT64_MAX)
        grant = SharedLeaseGrant(lease, ttl_s)  # accepted even when the store is full
        raise_if_refused(self._store.batch([grant], return_errors=True)[0])
        return lease

    def _renew(self, lease: int) -> int:
        """Returns the time to live, or 0 if the lease has ended or belongs to another user."""
        with suppress(PermissionDenied):
            results = self._store.batch([ops.lease_keep_alive(lease)], return_errors=True)
            return decode_only(results, KeepAlive).ttl_s
        return 0
