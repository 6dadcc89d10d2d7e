"""A key space for tests, with the records of the memory engine."""

from collections.abc import Generator

from metastore.engines.leases.table import Leases
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meta_rows import Scalars
from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.records import KeyValue, at_once
from metastore.transport.protocol.operations import Range
from metastore.transport.protocol.results import Result

LEASE = 5


def leases_with(*ids: int) -> Leases:
    leases = Leases()
    for lease in ids:
        leases.add(lease, 60)
    return leases


def attached(leases: Leases) -> dict[int, set[bytes]]:
    return {lease: set(leases.keys_of(lease)) for lease in leases.ids()}


def empty_keys(leases: Leases | None = None) -> KeySpace:
    """Returns an empty key space at revision 1. By default, the leases LEASE and LEASE + 1
    exist."""
    return KeySpace(MemoryRecords(), leases or leases_with(LEASE, LEASE + 1), Scalars())


def range_of(keys: KeySpace, operation: Range) -> Result:
    result = keys.range(operation)
    return at_once(result) if isinstance(result, Generator) else result


def content(keys: KeySpace) -> dict[bytes, bytes]:
    """Returns the live keys and their values."""
    return {record[0]: record[1] for record in keys.records.select(b"", None, 0)}


def all_versions(keys: KeySpace) -> list[KeyValue]:
    return list(keys.records.versions())
