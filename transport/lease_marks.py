"""The record locks with which a process protects a lease in its folder.

    a lease         begins at the lease's ID. Its length is 1 if the protection has no time limit,
                    and otherwise 2 plus the limit, in seconds of base/clock.py
    a waiting key   one byte, at a hash of the key

IDs and hashes are random numbers of 63 bits, so the ranges do not meet in practice.

See docs/internals/client.md#protected-leases.
"""

import math
from hashlib import blake2b
from typing import Protocol

from metastore.base.system import RecordLock


class RecordLocksInterface(Protocol):
    """The methods of base/record_locks.py. The simulator has its own implementation."""

    def follow_path(self) -> None: ...
    def set(self, start: int, length: int) -> bool: ...
    def find(self, start: int) -> RecordLock | None: ...
    def starts(self) -> list[int]: ...


def length_for(until: float) -> int:
    """Returns the length of the mark that protects a lease until this time, or 0 for -infinity."""
    if math.isinf(until):
        return int(until > 0)
    return 2 + math.ceil(until)


def protected_until(length: int) -> float:
    return math.inf if length == 1 else length - 2


def offset_of(waiting_key: bytes) -> int:
    return int.from_bytes(blake2b(waiting_key, digest_size=8).digest()) >> 1
