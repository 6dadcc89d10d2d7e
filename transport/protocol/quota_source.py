"""Where a node's quota comes from. Nodes and the readers of their status share these rules."""

from enum import StrEnum

# The Python objects of a key and of a lease, which the footprint adds to the stored bytes.
KEY_BYTES = 300
LEASE_BYTES = 600


class QuotaSource(StrEnum):
    """The limit that has determined a quota. The values appear in the status and the log."""

    SETTING = "setting"
    DEFAULT = "default"  # the fixed maximum, if the memory and the volume allow more
    DISK = "disk"
    # The remaining values name the tightest memory limit, as in `MemoryLimit.source`.
    RAM = "RAM"
    CGROUP = "cgroup"
    RLIMIT_DATA = "RLIMIT_DATA"
    RLIMIT_AS = "RLIMIT_AS"


def limits_footprint(source: str, supported_bytes: int) -> bool:
    """Returns whether a quota also counts the memory overhead of each key and lease.

    This is true for the default quota of the memory engine; with RocksDB, `supported_bytes` is 0.
    `source` can be any string, because a later release may report a new source.
    """
    return source != QuotaSource.SETTING and supported_bytes > 0
