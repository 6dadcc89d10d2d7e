"""Derives the quota of the memory engine from the memory that the node may use.

docs/decisions/0044-quota-from-memory.md has the measurements behind these numbers.
"""

from collections.abc import Iterable
from typing import NamedTuple

from metastore.base.system import MemoryLimit
from metastore.engines.store import Store
from metastore.node.settings.schema import Settings

QUOTA_BYTES_MIN, QUOTA_BYTES_MAX = 8 << 20, 2 << 30
LOG_BYTES_MAX = 64 << 20
# The minimum fits the 8 MiB that a pipeline has in flight. A refusal could reorder its writes.
WAITING_BYTES_MIN, WAITING_BYTES_MAX = 10 << 20, 64 << 20
UNCOMMITTED_BYTES_MAX = 256 << 20
# The memory that does not grow with the data. An rlimit also counts reserved memory: the stacks of
# the threads, and for RLIMIT_AS the libraries and the arenas of malloc.
FIXED_BYTES = 64 << 20
RESERVED_BYTES = {"RLIMIT_DATA": 64 << 20, "RLIMIT_AS": 768 << 20}
# With its history and log, a full store takes up to twice its quota. The other half is
# for the application, or for the second copy of the state while a follower installs a snapshot.
# Accepted work can use much of that half; see `ceiling_bytes` and `has_room_for`.
MEMORY_PER_QUOTA_BYTE = 4
# The Python objects of a key and of a lease, in addition to the bytes that the store counts.
KEY_BYTES = 300
LEASE_BYTES = 600


class Capacity(NamedTuple):
    """How much data a node accepts while it leads, and how much fits into its memory."""

    quota_bytes: int  # 0 means no limit
    source: str = "setting"  # or "default", or the source of the memory limit
    memory_limit_bytes: int = 0  # 0 for RocksDB, whose data need not fit into memory
    supported_bytes: int = 0  # the largest footprint that fits into this memory

    @property
    def is_derived(self) -> bool:
        """Whether the quota limits the footprint, and not only the size of keys and values."""
        return self.source not in ("setting", "default")

    @property
    def ceiling_bytes(self) -> int:
        """The size at which accepted work waits for space, or 0 without a quota."""
        return self.quota_bytes + self._fitted(self.quota_bytes, 1)

    @property
    def log_bytes(self) -> int:
        """The default for `snapshot_bytes`. The log is in memory, too."""
        return self._fitted(LOG_BYTES_MAX, 4)

    def has_room_for(self, store: Store, file_bytes: int) -> bool:
        """Returns whether a snapshot can be loaded beside the store. There is room for two full
        stores. A file understates the memory of small keys, so the store's size is its minimum."""
        if not self.supported_bytes:
            return True
        own_bytes = store.size_bytes + overhead_bytes(store)
        full_bytes = self.supported_bytes + self.log_bytes
        return own_bytes + max(own_bytes, file_bytes) <= 2 * full_bytes

    def _fitted(self, bytes_max: int, divisor: int) -> int:
        """Follows the memory and not the quota, so that setting a quota never raises the result."""
        return min(bytes_max, self.supported_bytes // divisor or bytes_max)

    @property
    def waiting_bytes(self) -> int:
        """The limit for the writes that wait for the disk, or on a follower for the leader. Each is
        in memory several times, and the quota does not count it yet."""
        return max(WAITING_BYTES_MIN, self._fitted(WAITING_BYTES_MAX, 8))

    @property
    def uncommitted_bytes(self) -> int:
        """The limit for the entries that a leader has proposed and not yet applied."""
        return max(2 * WAITING_BYTES_MIN, self._fitted(UNCOMMITTED_BYTES_MAX, 2))


def capacity_of(settings: Settings, limits: Iterable[MemoryLimit]) -> Capacity:
    given = settings.quota_bytes
    if settings.engine != "memory":
        return Capacity(QUOTA_BYTES_MAX, "default") if given is None else Capacity(given)
    limit = min(limits, key=_supported_bytes)
    supported_bytes = _supported_bytes(limit)
    if given is not None:
        return Capacity(given, "setting", limit.size_bytes, supported_bytes)
    quota_bytes = min(supported_bytes, QUOTA_BYTES_MAX)
    return Capacity(quota_bytes, limit.source, limit.size_bytes, supported_bytes)


def _supported_bytes(limit: MemoryLimit) -> int:
    usable_bytes = limit.size_bytes - FIXED_BYTES - RESERVED_BYTES.get(limit.source, 0)
    return max(QUOTA_BYTES_MIN, usable_bytes // MEMORY_PER_QUOTA_BYTE)


def overhead_bytes(store: Store) -> int:
    """Returns what the memory engine needs in addition to the size of the store. The sum of both is
    the *footprint*."""
    return store.key_count * KEY_BYTES + store.lease_count * LEASE_BYTES
