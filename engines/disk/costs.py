"""Estimates of how long a start takes: the replay of the log, and the loading of a snapshot.

The estimates count work instead of reading a clock, so they do not depend on the load of the
machine and are reproducible in the simulator. They decide only when a node takes a snapshot, and
may differ between replicas. The prices are CPU times on a server core.
"""

from typing import NamedTuple

# Replaying the log. In addition, each unit of a request's budget (meter.py) takes about 1 ns.
ENTRY_NS = 40_000  # the cost of reading an entry and passing it through Raft
ENTRY_BYTE_NS = 4
OPERATION_NS = 4_000
# The extra cost of an operation that can pause, such as a transaction or a range delete.
COMPOUND_OPERATION_NS = 50_000
CHANGE_NS = 5_000  # the cost of putting or deleting one key

# What an entry takes in addition to its data. The renewal of a lease has only about 20 bytes.
ENTRY_DISK_BYTES = 60  # log record headers, assuming a hard state record for every two entries
ENTRY_MEMORY_BYTES = 220  # the Python objects that hold the entry during startup

# Snapshots. Writing includes the verification.
LOAD_RECORD_NS = 2_500
LOAD_BYTE_NS = 1
WRITE_NS = 20_000_000  # the fixed cost of creating, syncing and removing snapshot files
WRITE_RECORD_NS = 6_000
WRITE_BYTE_NS = 3

ROW_BYTES = 64  # the typical size of a metadata row (meta_rows.py)


class SnapshotSize(NamedTuple):
    """The approximate size of a snapshot. `records` counts versions and meta rows."""

    records: int
    size_bytes: int

    @property
    def load_s(self) -> float:
        return (self.records * LOAD_RECORD_NS + self.size_bytes * LOAD_BYTE_NS) / 1e9

    @property
    def write_s(self) -> float:
        return (WRITE_NS + self.records * WRITE_RECORD_NS + self.size_bytes * WRITE_BYTE_NS) / 1e9
