"""Derives from the quota how many counters a storage of limits.py may keep.

A flood of visitors must end at `counters_max`, and not at the quota, where the store would also
refuse the application's messages and keys.
"""

import math

from metastore.base import clock
from metastore.client.admin import BaseAdmin
from metastore.client.ops import COUNTERS_MAX
from metastore.transport.protocol.detailed_status import StoreStatus
from metastore.transport.protocol.quota_source import KEY_BYTES

QUOTA_SHARE = 3 / 4  # below the 80% at which the store reports that it is almost full
# A counter is two keys. This is the stored size of both, without their namespace.
COUNTER_BYTES = 280
REFRESH_S = 300.0  # a restart or a new leader can change the quota
RETRY_S_MIN = 1.0
TIMEOUT_SHARE = 1 / 2  # the part of a hit's timeout that may pass while it waits for the status


def counters_that_fit(store: StoreStatus, namespace: bytes) -> int:
    if not store.quota_bytes:
        return COUNTERS_MAX
    counter_bytes = COUNTER_BYTES + 2 * len(namespace)
    if store.is_quota_derived:
        counter_bytes += 2 * KEY_BYTES
    return max(1, min(COUNTERS_MAX, int(QUOTA_SHARE * store.quota_bytes / counter_bytes)))


class CounterBudget:
    """The `counters_max` of one storage. Any thread may use it."""

    def __init__(self, given: int | None, namespace: bytes) -> None:
        self.counters_max = COUNTERS_MAX if given is None else given
        self._namespace = namespace
        self._due_s = -math.inf if given is None else math.inf
        self._retry_s = RETRY_S_MIN

    @property
    def is_outdated(self) -> bool:
        return clock.now() >= self._due_s

    async def refresh(self, admin: BaseAdmin) -> float:
        """Reads the quota within the timeout of a hit, and returns the seconds that remain for the
        hit. Meanwhile, and if the node does not send its status, hits use the previous value."""
        began_s, timeout_s = clock.now(), admin._limit(None)
        status_s = TIMEOUT_SHARE * timeout_s
        # The backoff keeps an unreachable status port from delaying many hits.
        self._due_s = began_s + self._retry_s
        self._retry_s = min(2 * self._retry_s, REFRESH_S)
        if (store := await admin._store_status_or_none(status_s)) is not None:
            self.counters_max = counters_that_fit(store, self._namespace)
            self._due_s, self._retry_s = clock.now() + REFRESH_S, RETRY_S_MIN
        return timeout_s - min(status_s, clock.now() - began_s)
