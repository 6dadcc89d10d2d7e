"""A key space for tests, with the records of the memory engine and a simple table of leases."""

from collections.abc import Sequence

from metastore.engines.memory.records import MemoryRecords
from metastore.engines.mvcc import KeySpace
from metastore.engines.records import KeyValue
from metastore.transport.protocol.schema import Code, Result

LEASE = 5


class LeaseTable:
    """The keys of the leases that exist."""

    is_full = False

    def __init__(self, *leases: int) -> None:
        self.keys: dict[int, set[bytes]] = {lease: set() for lease in leases}

    def exists(self, lease: int) -> bool:
        return lease in self.keys

    def add_own(self, ttl_s: int, revision: int) -> int:
        self.keys[revision] = set()
        return revision

    def keys_of(self, lease: int) -> Sequence[bytes]:
        return sorted(self.keys[lease])

    def attach(self, lease: int, key: bytes) -> None:
        self.keys[lease].add(key)

    def detach_all(self, lease: int, keys: Sequence[bytes]) -> None:
        for key in keys:
            self.detach(lease, key)

    def detach(self, lease: int, key: bytes) -> None:
        self.keys[lease].remove(key)


def empty_keys(leases: LeaseTable | None = None) -> KeySpace:
    """Returns an empty key space at revision 1. By default, the leases LEASE and LEASE + 1
    exist."""
    return KeySpace(MemoryRecords(), leases or LeaseTable(LEASE, LEASE + 1))


def invalid(message: str) -> Result:
    return (Code.INVALID_ARGUMENT, message)


def out_of_range(message: str) -> Result:
    return (Code.OUT_OF_RANGE, message)


def content(keys: KeySpace) -> dict[bytes, bytes]:
    """Returns the live keys and their values."""
    return {record[0]: record[1] for record in keys.records.select(b"", None, 0)}


def all_versions(keys: KeySpace) -> list[KeyValue]:
    return list(keys.records.versions())
