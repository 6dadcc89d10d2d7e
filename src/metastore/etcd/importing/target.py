"""Writes the imported keys to the cluster, in order, after granting their leases.

Third module of importing/. Only one request runs at a time. So the revisions have the same order as
in the source, even if the leader changes.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, TypeVar

from metastore.client import ops
from metastore.client.client import Client
from metastore.client.errors import InvalidRequest, OutcomeUnknown, Unavailable
from metastore.client.results import (
    BatchResult,
    KeepAlive,
    LeaseGrant,
    Refused,
    TimeToLive,
    decode_only,
    plain_words,
)
from metastore.etcd.importing.plan import Batch, Put
from metastore.transport.protocol.schema import LEASE_EXISTS, Operation

PATIENCE_S = 60.0  # without a successful request, before the import fails
RETRY_S = 0.5
LEASES_AT_ONCE = 128  # in one request
RENEWALS_PER_TTL = 3

Item = TypeVar("Item")


class Granted(NamedTuple):
    """The granted leases. `ids` maps each lease of the source to a lease of the cluster. The two
    ids differ if the id was already in use."""

    ids: Mapping[int, int]
    ttl_s_min: int  # 0: there are no leases


class Target:
    """The cluster that receives the keys. The caller must close `client`. The methods raise
    MetastoreError."""

    def __init__(
        self,
        client: Client,
        *,
        patience_s: float = PATIENCE_S,
        now: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._client = client
        self._patience_s = patience_s
        self._now = now
        self._sleep = sleep

    def has_keys(self, key: bytes, range_end: bytes) -> bool:
        """Returns whether the range already contains a key."""
        return bool(self._client.range(key, range_end, limit=1, keys_only=True).items)

    def grant(self, leases: Sequence[tuple[int, int]]) -> Granted:
        """Grants leases for pairs of (lease, time to live in seconds), with the same ids if they
        are free.

        A lease that exists with the same time to live counts as the same lease, because an
        interrupted import may have granted it. A lease with another time to live belongs to another
        client, so a new id is chosen."""
        ids: dict[int, int] = {}
        granted = []
        for chunk in _in_parts(leases):
            results = self._do([ops.lease_grant(ttl_s, lease) for lease, ttl_s in chunk])
            for (lease, ttl_s), result in zip(chunk, results, strict=True):
                if isinstance(result, Refused) and result.message == plain_words(LEASE_EXISTS):
                    result = self._reuse_or_grant(lease, ttl_s)
                created = decode_only([result], LeaseGrant)
                granted.append(created.ttl_s)
                ids[lease] = created.lease
        return Granted(ids, min(granted, default=0))

    def write(self, batch: Batch, ids: Mapping[int, int]) -> None:
        """Writes a batch in order, after all earlier writes. A change of several keys gets one
        revision."""
        operations = [_operation(change, ids) for change in batch]
        results = self._do(operations)
        for change, result in zip(batch, results, strict=True):
            if isinstance(result, Refused):
                raise InvalidRequest(f"key {change[0].key!r}: {result.message}", result.code)

    def keep_alive(self, leases: Iterable[int]) -> int:
        """Renews the leases, and returns how many of them no longer exist."""
        lost_count = 0
        for chunk in _in_parts(list(leases)):
            results = self._do([ops.lease_keep_alive(lease) for lease in chunk])
            lost_count += sum(decode_only([result], KeepAlive).ttl_s <= 0 for result in results)
        return lost_count

    def _reuse_or_grant(self, lease: int, ttl_s: int) -> BatchResult:
        existing = decode_only(self._do([ops.lease_time_to_live(lease)]), TimeToLive)
        if existing.granted_ttl_s == ttl_s:
            return LeaseGrant(existing.revision, lease, ttl_s)
        return self._do([ops.lease_grant(ttl_s)])[0]

    def _do(self, operations: Sequence[Operation]) -> list[BatchResult]:
        """Performs the operations, and repeats them while the cluster is not available. Operations
        that may have been applied are sent again as a whole. This writes the same keys again, in
        the same order."""
        give_up_at = self._now() + self._patience_s
        while True:
            try:
                return self._client.batch(operations, return_refused=True)
            except (Unavailable, OutcomeUnknown):
                if self._now() > give_up_at:
                    raise
            self._sleep(RETRY_S)


class Renewing:
    """Keeps the granted leases alive. The caller must call `renew_if_due` often enough, between two
    batches."""

    def __init__(
        self, target: Target, granted: Granted, *, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._target = target
        self._granted = granted
        self._now = now
        self._renewed_at = now()

    def renew_if_due(self) -> None:
        ttl_s = self._granted.ttl_s_min
        if ttl_s and self._now() - self._renewed_at >= ttl_s / RENEWALS_PER_TTL:
            self.renew()

    def renew(self) -> int:
        """Renews all leases, and returns how many of them no longer exist."""
        self._renewed_at = self._now()
        return self._target.keep_alive(self._granted.ids.values())


def _in_parts(items: Sequence[Item]) -> Iterator[Sequence[Item]]:
    for start in range(0, len(items), LEASES_AT_ONCE):
        yield items[start : start + LEASES_AT_ONCE]


def _operation(change: Sequence[Put], ids: Mapping[int, int]) -> Operation:
    puts = [ops.put(put.key, put.value, lease=ids.get(put.lease)) for put in change]
    return puts[0] if len(puts) == 1 else ops.txn([], puts)
