"""Leases that many results share, because a store has at most 500,000 leases.

Time is divided into periods. The id of a lease follows from the period, so all processes use the
same one without asking for it. Each process renews the lease at its first use. So a key lives at
least for its time, whatever the clocks show, and at most two periods longer.
"""

import hashlib
import math
import time
from collections.abc import Callable
from typing import TypeVar

from metastore.client import ops
from metastore.client.client import Client
from metastore.client.errors import PermissionDenied, RequestRefused
from metastore.client.results import ErrorResult, KeepAlive
from metastore.transport.protocol.results import Code

PERIODS = 2000  # within the time of a key. More periods mean fewer keys that are deleted at once.
USERS_MAX = 64  # a lease belongs to one user, so each of them needs its own

T = TypeVar("T")


class SharedLeases:
    """The leases of one store. Any thread can use them, also after a fork."""

    def __init__(self, store: Client) -> None:
        self._store = store
        self._known: dict[float, tuple[int, int]] = {}  # the period and the lease for each time

    def write(self, expires_s: float | None, write: Callable[[int], T]) -> T:
        """Calls `write` with the id of a lease that lasts for `expires_s`, or 0 for no limit."""
        if not expires_s:
            return write(0)
        period_s = math.ceil(expires_s / PERIODS)
        period = int(time.time() // period_s)
        known_period, lease = self._known.get(expires_s, (0, 0))
        if known_period == period:
            try:
                return write(lease)
            except RequestRefused as error:
                if error.code != Code.NOT_FOUND:  # for example, after a restore
                    raise
        lease = self._grant(math.ceil(expires_s) + period_s, period)
        self._known[expires_s] = period, lease
        return write(lease)

    def _grant(self, ttl_s: int, period: int) -> int:
        for user in range(USERS_MAX):
            digest = hashlib.sha256(f"results {ttl_s} {period} {user}".encode()).digest()
            lease = int.from_bytes(digest[:8]) >> 1
            # The grant fails if the lease exists.
            both = [ops.lease_grant(ttl_s, lease), ops.lease_keep_alive(lease)]
            try:
                granted, renewed = self._store.batch(both, return_errors=True)
            except PermissionDenied:
                continue
            if isinstance(renewed, KeepAlive) and renewed.ttl_s > 0:
                return lease
            if isinstance(granted, ErrorResult) and granted.code == Code.RESOURCE_EXHAUSTED:
                raise RequestRefused(granted.message, granted.code)
        return self._store.lease(ttl_s, keep_alive=False).id
