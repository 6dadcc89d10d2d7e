"""The operations on leases: validates them, changes table.py, and builds results."""

from typing import Protocol

from msgspec import structs

from metastore.engines.leases.key_listing import KeyListing
from metastore.engines.leases.table import Leases
from metastore.engines.meter import Meter
from metastore.engines.records import Sliced
from metastore.engines.writing.validation import NO_SUCH_LEASE, TOO_MANY_LEASES, TTL_TOO_LARGE
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    DeleteRange,
    LeaseCheckpoint,
    LeaseEvict,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    LeaseStamp,
    LeaseTimeToLive,
    ListLeases,
    SharedLeaseGrant,
)
from metastore.transport.protocol.results import (
    GrantOk,
    KeepAliveOk,
    LeasesOk,
    Result,
    StoreOk,
    TimeToLiveOk,
)


class KeysOfLeases(Protocol):
    """The part of mvcc.KeySpace that the lease operations use."""

    revision: int

    def delete_leased(self, lease: int, /) -> Sliced[None]: ...
    def delete_range(self, operation: DeleteRange, /) -> Sliced[Result]: ...


class LeaseOperations:
    """Carries out the operations on leases and returns the same results as etcd."""

    def __init__(self, leases: Leases, keys: KeysOfLeases) -> None:
        self._leases = leases
        self._keys = keys

    def grant(self, operation: LeaseGrant, index: int, position: int, owner: str | None) -> Result:
        """Carries out a LeaseGrant. If the request has no lease id, an id is chosen.

        `index` is the index of the log entry. `position` is the operation's position in it.
        The chosen id depends on both, so it is the same on every replica."""
        lease, ttl_s = operation.lease, operation.ttl_s
        if ttl_s > rules.LEASE_TTL_MAX_S:
            return TTL_TOO_LARGE
        if self._leases.exists(lease):
            return Reason.LEASE_EXISTS.failure
        extra = rules.SHARED_LEASES_EXTRA if isinstance(operation, SharedLeaseGrant) else 0
        if len(self._leases) >= rules.LEASES_MAX + extra:
            return TOO_MANY_LEASES
        ttl_s = max(ttl_s, rules.LEASE_TTL_MIN_S)
        if lease == 0:
            lease = self._leases.unused_id(index, position)
        self._leases.add(lease, ttl_s, index, owner=owner)
        return GrantOk(self._keys.revision, lease, ttl_s)

    def revoke(self, operation: LeaseRevoke) -> Sliced[Result]:
        lease = operation.lease
        if not self._leases.exists(lease):
            return NO_SUCH_LEASE
        yield from self._end(lease)
        return StoreOk(self._keys.revision)

    def keep_alive(self, operation: LeaseKeepAlive, index: int) -> Result:
        """Carries out a LeaseKeepAlive. `index` is the index of the log entry."""
        return KeepAliveOk(self._keys.revision, self._leases.renew(operation.lease, index) or 0)

    def time_to_live(
        self, operation: LeaseTimeToLive, listing: KeyListing, remaining_s: int | None = None
    ) -> Result | Sliced[Result]:
        """Carries out a LeaseTimeToLive. Returns slices if it lists keys. Raises BudgetExceeded if
        the result does not fit in the meter of `listing`, and so do the slices.

        `remaining_s` is the remaining time that the lease clock of this node measured. If
        `remaining_s` is None, the result has the last replicated value, which is the same on every
        replica."""
        lease = self._leases.get(operation.lease)
        if lease is None:
            result = TimeToLiveOk(self._keys.revision, -1, 0, ())
        else:
            left_s = lease.to_live_s if remaining_s is None else remaining_s
            result = TimeToLiveOk(self._keys.revision, left_s, lease.ttl_s, ())
            if operation.with_keys:
                return _with_keys(result, listing.keys_of(operation.lease), listing.meter)
        listing.meter.reserve_list(result)
        return result

    def list_all(self, _: ListLeases) -> Result:
        return LeasesOk(self._keys.revision, self._leases.ids())

    # Operations that only the leader itself proposes

    def expire(self, operation: LeaseExpire) -> Sliced[None]:
        """Revokes an expired lease, unless it was renewed or granted again after the leader's
        check.

        In that case, the client has already received a successful reply, so the lease must stay."""
        found = self._leases.get(operation.lease)
        if found is not None and found.renewed_at == operation.renewed_at:
            yield from self._end(operation.lease)

    def evict(self, operation: LeaseEvict) -> Sliced[None]:
        """Deletes one key of an overdue lease, unless the lease was renewed after the leader's
        check. In that case, the client relies on all of its keys again."""
        lease, key = operation.lease, operation.key
        found = self._leases.get(lease)
        is_overdue = found is not None and found.renewed_at == operation.renewed_at
        if is_overdue and self._leases.is_attached(lease, key):
            yield from self._keys.delete_range(schema.delete_range(key))

    def set_remaining(self, operation: LeaseCheckpoint) -> None:
        self._leases.set_remaining(operation.lease, operation.renewed_at, operation.remaining_s)

    def stamp(self, operation: LeaseStamp) -> None:
        self._leases.stamp_new(operation.stamp)

    def resume(self, operation: LeaseResume) -> Sliced[None]:
        """Revokes the leases whose time has run out since their stamp, and shortens the others."""
        now, protected = operation.stamp, set(operation.protected)
        for lease in self._leases.ids():
            if not self._leases.count_time(lease, now, is_protected=lease in protected):
                yield from self._end(lease)
        self._leases.stamp_new(now)

    def _end(self, lease: int) -> Sliced[None]:
        """Removes a lease and deletes all its keys in ascending order, at one revision."""
        yield from self._keys.delete_leased(lease)
        self._leases.remove(lease)


def _with_keys(result: TimeToLiveOk, keys: Sliced[list[bytes]], meter: Meter) -> Sliced[Result]:
    result = structs.replace(result, keys=tuple((yield from keys)))
    meter.reserve_list(result)
    return result
