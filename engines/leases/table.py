"""The table of leases with their attached keys. operations.py has the operations on it.

This module uses no clock, so its state is the same on every replica. The leader measures the time
and proposes a log entry when a lease has expired.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from itertools import chain
from typing import Any
from weakref import WeakSet

from msgspec import Struct, field
from msgspec.structs import replace

from metastore.engines.contract import FromLaterRelease, LeaseChange, StorageDamaged
from metastore.engines.leases.key_listing import KeyListing
from metastore.engines.leases.leased_keys import (
    KEY_OFFSET,
    LEASE_ID,
    LEASED_ROW,
    Attached,
    KeysInDatabase,
    KeysInMemory,
    LeasedKeys,
    LeasedRows,
)
from metastore.engines.meta_rows import MetaRow, decode_owner, encode_owner, in_order
from metastore.engines.meter import Meter
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Stamp

LEASE_ROW = b"lease/"

_LEASE = struct.Struct(">qqqB")
_STAMP = struct.Struct(">qqq")
_IS_IMPLICIT, _HAS_STAMP = 1, 2  # flag bits for `is_implicit` and `stamp` in an encoded StoredLease
_U64 = (1 << 64) - 1


class StoredLease(Struct):
    """One lease.

    `renewed_at` is the index of the log entry that granted the lease or last renewed it. This index
    also distinguishes the lease from an earlier lease with the same id. `remaining_s` is the last
    checkpoint of the remaining time, or 0 if the whole `ttl_s` is left. The object was created in
    the epoch `epoch` of its table, see Leases. A lease with `is_implicit` was created for a key
    with a TTL, and is removed once it has no key.

    `owner` is the user whose token has granted the lease, or ADMINISTRATOR. A lease of the etcd API
    has no owner.

    `stamp` is a time that is not before the grant or the last renewal. Only a sole voter records
    it, and only for leases with an owner."""

    ttl_s: int
    renewed_at: int
    remaining_s: int = 0
    is_implicit: bool = False
    owner: str | None = None
    keys: Any = field(default_factory=list)  # a handle for LeasedKeys; see Leases.keys_of
    epoch: int = 0
    stamp: Stamp | None = None

    @property
    def to_live_s(self) -> int:
        return self.remaining_s or self.ttl_s

    def elapsed_ms(self, now: Stamp) -> int:
        """Returns a time that has certainly passed since the grant or the last renewal."""
        if self.stamp is None:
            return 0
        return max(0, _elapsed_ms(self.stamp, now, trusts_wall_clock=self.is_implicit))


class Leases:
    """The table of leases.

    Each call of `meta_rows` begins a new epoch. Another thread may still read the StoredLease
    objects of earlier epochs, so these objects never change. Before a change, a copy replaces the
    object.

    `stored` are the meta rows of the keys, if the engine has a database. The table changes these
    rows directly, so they are not among the `changed_rows`."""

    def __init__(self, stored: LeasedRows | None = None) -> None:
        self._keys: LeasedKeys[Any] = KeysInMemory() if stored is None else KeysInDatabase(stored)
        self._leases: dict[int, StoredLease] = {}
        self._epoch = 0
        self.salt = 0  # makes lease IDs differ after a restore, when log indexes can repeat
        # {lease id: seconds left, or 0 if the lease is gone}, in the order of the last changes. The
        # lease clock of the node takes these changes.
        self.changes: dict[int, int] = {}
        # Metadata rows to write, by name (None deletes the row). The attribute itself is None
        # unless the engine tracks changes.
        self.changed_rows: dict[bytes, bytes | None] | None = None
        # A heap that includes every lease that was created for a key's TTL and now has no key.
        self.emptied: list[int] = []
        # The leases that the next stamp must examine. None stands for all, and needs no memory.
        self._unstamped: set[int] | None = None
        # Weak references, because the node can abandon a paused read without notice.
        self._listings: WeakSet[KeyListing] = WeakSet()

    def __len__(self) -> int:
        return len(self._leases)

    def get(self, lease: int) -> StoredLease | None:
        return self._leases.get(lease)

    def ids(self) -> list[int]:
        return sorted(self._leases)

    def keys_of(self, lease: int, start: bytes = b"", limit: int = 0) -> list[bytes]:
        """Returns the keys of the lease from `start` on, in ascending order, and at most `limit`;
        0 means no limit. A lease that does not exist has no keys."""
        found = self._leases.get(lease)
        if found is None:
            return []
        return self._keys.read(lease, found.keys, start, limit)

    def begin_listing(self, meter: Meter) -> KeyListing:
        self._listings.add(listing := KeyListing(self.keys_of, meter))
        return listing

    def is_attached(self, lease: int, key: bytes) -> bool:
        return self.keys_of(lease, key, 1) == [key]

    def _is_emptied(self, lease: int) -> bool:
        """Returns whether the lease belonged to a key with a TTL that was replaced or deleted."""
        found = self._leases.get(lease)
        if found is None or not found.is_implicit:
            return False
        return self._keys.is_empty(lease, found.keys)

    # Methods for the key space

    def exists(self, lease: int) -> bool:
        return lease in self._leases

    def attach(self, lease: int, key: bytes) -> None:
        """The key must not be attached to the lease yet."""
        if self._listings:
            self._tell_listings(lease, (key,), were_attached=False)
        changed = self._copy_on_write(lease)
        changed.keys = self._keys.attach(lease, changed.keys, key)

    def detach(self, lease: int, keys: Sequence[bytes]) -> None:
        """Detaches at least one key. The keys must be in ascending order."""
        if self._listings:
            self._tell_listings(lease, keys, were_attached=True)
        changed = self._copy_on_write(lease)
        changed.keys = self._keys.detach(lease, changed.keys, keys)
        if self._is_emptied(lease):
            heappush(self.emptied, lease)

    def _tell_listings(self, lease: int, keys: Sequence[bytes], *, were_attached: bool) -> None:
        for listing in self._listings:
            listing.note_change(lease, keys, were_attached=were_attached)

    @property
    def is_full(self) -> bool:
        return len(self._leases) >= rules.LEASES_MAX

    def add_implicit(self, ttl_s: int, revision: int, owner: str | None) -> int:
        """Adds the lease for a key with a TTL that is put at `revision`. Returns its id."""
        lease = self.unused_id(revision, -len(self._leases))
        self.add(lease, max(ttl_s, rules.LEASE_TTL_MIN_S), owner=owner, is_implicit=True)
        return lease

    def remove_emptied(self, entry_bytes: int) -> None:
        """Removes emptied leases, those with the lowest ids first. Otherwise, a key that is put
        often would use up all leases. Must be called at the end of each entry.

        The limit is higher than the number of puts in the entry. Only a large delete leaves leases
        for later entries, because removing all of them would block the node."""
        left = rules.EMPTIED_AT_ONCE + entry_bytes // rules.PUT_BYTES_MIN
        while self.emptied and left:
            lease = heappop(self.emptied)
            if self._is_emptied(lease):
                self.remove(lease)
                left -= 1

    def unused_id(self, first: int, second: int) -> int:
        """Returns an id that depends only on the two numbers, the salt and the table."""
        mixed = _mix(first ^ _mix(second ^ self.salt))
        while mixed >> 1 < rules.CHOSEN_LEASE_MIN or self.exists(mixed >> 1):
            mixed = _mix(mixed)
        return mixed >> 1

    # Methods for the lease operations

    def add(
        self,
        lease: int,
        ttl_s: int,
        index: int = 0,
        *,
        owner: str | None = None,
        is_implicit: bool = False,
    ) -> None:
        """Adds a lease. `index` is the index of the entry that grants the lease.

        `index` is 0 if no entry of this log granted the lease."""
        self._leases[lease] = added = StoredLease(ttl_s, index, 0, is_implicit, owner)
        added.epoch = self._epoch
        self._note(lease, added)

    def remove(self, lease: int) -> None:
        """Removes a lease. The caller must delete the attached keys first."""
        del self._leases[lease]
        self._note(lease, None)

    def renew(self, lease: int, index: int) -> int | None:
        """Renews a lease for its whole TTL. `index` is the index of the entry that renews it.

        Returns the TTL in seconds, or None if the lease does not exist."""
        if lease not in self._leases:
            return None
        renewed = self._copy_on_write(lease)
        renewed.renewed_at = index
        renewed.remaining_s = 0
        renewed.stamp = None
        self._note(lease, renewed)
        return renewed.ttl_s

    def set_remaining(self, lease: int, renewed_at: int, remaining_s: int) -> None:
        """Sets the remaining time of a lease to the value that the leader measured.

        The value is ignored in three cases: the lease does not exist, the value would prolong the
        lease, or `renewed_at` does not match. In the last case, the lease was renewed or granted
        again after the measurement, so its whole TTL is left."""
        kept = self._leases.get(lease)
        if kept is None or kept.renewed_at != renewed_at:
            return
        if 0 < remaining_s < kept.to_live_s:
            kept = self._copy_on_write(lease)
            kept.remaining_s = remaining_s
            self._note(lease, kept)

    def stamp_new(self, now: Stamp) -> None:
        """Gives the stamp to all leases that have an owner and no stamp."""
        leases, self._unstamped = self._unstamped, set()
        for lease in self.ids() if leases is None else sorted(leases):
            if self._leases[lease].owner is not None and self._leases[lease].stamp is None:
                stamped = self._copy_on_write(lease)
                stamped.stamp = now
                self._note_row(lease, stamped)

    def count_time(self, lease: int, now: Stamp, *, is_protected: bool = False) -> bool:
        """Subtracts the time since the stamp of a lease. Returns False if no time is left. A
        protected lease keeps one second, after which the leader decides about it."""
        kept = self._leases[lease]
        if kept.stamp is None:
            return True
        elapsed_ms = kept.elapsed_ms(now)
        left_ms = kept.ttl_s * 1000 - elapsed_ms
        if left_ms < 0 and not is_protected:
            return False
        kept = self._copy_on_write(lease)
        kept.remaining_s = min(kept.to_live_s, max(0, left_ms) // 1000 + 1)
        # The same moment by the current clocks. So many short runs add no rounding errors.
        kept.stamp = Stamp(now.boot_id, now.uptime_ms - elapsed_ms, now.wall_ms - elapsed_ms)
        self._note(lease, kept)
        return True

    def _copy_on_write(self, lease: int) -> StoredLease:
        """Returns the object of an existing lease for a change."""
        kept = self._leases[lease]
        if kept.epoch == self._epoch:
            return kept
        copy = replace(kept, keys=self._keys.copy(kept.keys), epoch=self._epoch)
        self._leases[lease] = copy
        return copy

    def take_changes(self) -> list[LeaseChange]:
        changes = [LeaseChange(lease, ttl_s) for lease, ttl_s in self.changes.items()]
        self.changes.clear()
        return changes

    # Meta rows: the stored form of the table

    def meta_rows(self, *, with_keys: bool = True) -> Iterator[MetaRow]:
        """Returns the table as meta rows (name, value), by ascending name, as it is at this call.

        Another thread may read the result while the table changes."""
        self._epoch += 1
        leases = dict(self._leases)
        if not with_keys:
            return _lease_rows(leases)
        return chain(_lease_rows(leases), self._keys.meta_rows(_handles(leases)))

    def load(self, meta_rows: Iterable[MetaRow], attached: Attached = ()) -> None:
        """Fills an empty table from meta rows in ascending order, followed by the `stored` ones.
        `attached` replaces the rows of the keys, which a snapshot does not have.

        `take_changes` then returns every lease. Raises StorageDamaged if a meta row is invalid."""
        prefix = b""
        keys: list[bytes] = []
        for name, value in chain(meta_rows, self._keys.first_rows()):
            try:
                if name.startswith(LEASE_ROW):
                    self._leases[LEASE_ID.unpack(name[len(LEASE_ROW) :])[0]] = _decode(value)
                    continue
                if name[:KEY_OFFSET] != prefix:
                    prefix, keys = name[:KEY_OFFSET], []
                    self._leases[LEASE_ID.unpack_from(name, len(LEASED_ROW))[0]].keys = keys
            except KeyError, struct.error, ValueError:
                raise StorageDamaged(f"invalid lease row: {name!r}") from None
            keys.append(name[KEY_OFFSET:])
        for lease, keys in attached:
            if lease not in self._leases:
                raise StorageDamaged(f"a key refers to lease {lease:x}, which does not exist")
            self._leases[lease].keys = keys
        for kept in self._leases.values():
            kept.keys = self._keys.handle_for(kept.keys)
        self.changes = {lease: kept.to_live_s for lease, kept in sorted(self._leases.items())}
        self.emptied = [lease for lease in self.changes if self._is_emptied(lease)]

    def _note(self, lease: int, kept: StoredLease | None) -> None:
        self.changes.pop(lease, None)  # reinserting moves the lease to the end of the dict
        self.changes[lease] = 0 if kept is None else kept.to_live_s
        if self._unstamped is not None:
            (self._unstamped.discard if kept is None else self._unstamped.add)(lease)
        self._note_row(lease, kept)

    def _note_row(self, lease: int, kept: StoredLease | None) -> None:
        if self.changed_rows is not None:
            value = None if kept is None else _encode(kept)
            self.changed_rows[LEASE_ROW + LEASE_ID.pack(lease)] = value


def _lease_rows(leases: Mapping[int, StoredLease]) -> Iterator[MetaRow]:
    for name in in_order(map(LEASE_ID.pack, leases)):
        yield LEASE_ROW + name, _encode(leases[LEASE_ID.unpack(name)[0]])


def _handles(leases: Mapping[int, StoredLease]) -> Iterator[tuple[int, Any]]:
    for name in in_order(map(LEASE_ID.pack, leases)):
        (lease,) = LEASE_ID.unpack(name)
        yield lease, leases[lease].keys


def _mix(number: int) -> int:
    """Returns one step of SplitMix64, a hash that gives close numbers very different results."""
    number = (number + 0x9E3779B97F4A7C15) & _U64
    number = ((number ^ number >> 30) * 0xBF58476D1CE4E5B9) & _U64
    number = ((number ^ number >> 27) * 0x94D049BB133111EB) & _U64
    return number ^ number >> 31


def _elapsed_ms(stamp: Stamp, now: Stamp, *, trusts_wall_clock: bool) -> int:
    """Returns the time between the stamps. After a reboot, only the wall clock has it. This clock
    may have been set forward, so it must not end a lease on which a holder can rely."""
    if stamp.boot_id == now.boot_id:
        return now.uptime_ms - stamp.uptime_ms
    return now.wall_ms - stamp.wall_ms if trusts_wall_clock else 0


def _encode(lease: StoredLease) -> bytes:
    stamp = b"" if lease.stamp is None else _STAMP.pack(*lease.stamp)
    flags = (_IS_IMPLICIT if lease.is_implicit else 0) | (_HAS_STAMP if stamp else 0)
    numbers = _LEASE.pack(lease.ttl_s, lease.renewed_at, lease.remaining_s, flags)
    return numbers + stamp + encode_owner(lease.owner)


def _decode(value: bytes) -> StoredLease:
    """Raises struct.error or ValueError if `_encode` has not made the value."""
    ttl_s, renewed_at, remaining_s, flags = _LEASE.unpack_from(value)
    if flags & ~(_IS_IMPLICIT | _HAS_STAMP):
        raise FromLaterRelease("the state", f"a lease has the flags {flags}")
    lease = StoredLease(ttl_s, renewed_at, remaining_s, bool(flags & _IS_IMPLICIT))
    end = _LEASE.size
    if flags & _HAS_STAMP:
        lease.stamp = Stamp(*_STAMP.unpack_from(value, end))
        end += _STAMP.size
    lease.owner = decode_owner(value[end:])
    return lease
