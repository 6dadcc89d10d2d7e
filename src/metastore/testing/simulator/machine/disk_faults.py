"""The planned faults of a simulated disk: failing operations, lost power, full disk, ineffective
syncs.

files.py and rocks.py check for faults before each operation. This module draws no random numbers
and stores no data.
"""

import errno
import os


class PowerLost(BaseException):
    """Raised when the simulated machine has lost its power. No code of the node may catch this
    error, because a real node cannot react to a loss of power either."""

    is_simulated = True  # caused by the simulation, not by the program that runs it


class DiskFaults:
    """`is_quiet` is True if no fault is planned; then callers can skip `before`. Operations have
    the names of the methods in engines/files.py and engines/rocksdb/binding.py."""

    def __init__(self) -> None:
        self.is_quiet = True
        self.lies = False  # syncs report success without making anything durable
        self.keeps_pages = False  # data that a failed sync did not write stays readable
        self._failures: dict[str, OSError] = {}
        self._operations_left: int | None = None
        self._free_bytes: int | None = None

    def fail_next(self, operation: str, error: OSError) -> None:
        self._failures[operation] = error
        self._look()

    def cut_power_after(self, operations: int) -> None:
        """Allows this number of further operations. All later operations raise PowerLost."""
        self._operations_left = operations
        self._look()

    def restore_power(self) -> None:
        self._operations_left = None
        self._look()

    def calm(self) -> None:
        """Removes all planned faults."""
        self._failures.clear()
        self._free_bytes = None
        self.restore_power()

    @property
    def free_bytes(self) -> int | None:
        """The free space in bytes, or None if the space is unlimited."""
        return self._free_bytes

    @free_bytes.setter
    def free_bytes(self, count: int | None) -> None:
        self._free_bytes = count
        self._look()

    def before(self, operation: str) -> None:
        """Must be called before each operation. Raises PowerLost if the power is off, or the
        planned OSError."""
        if self.is_quiet:
            return
        if self._operations_left is not None:
            if self._operations_left == 0:
                raise PowerLost(operation)
            self._operations_left -= 1
        if operation in self._failures:
            error = self._failures.pop(operation)
            self._look()
            raise error

    def take_space(self, size_bytes: int) -> int:
        """Reserves space for a write. Returns how many of the bytes fit."""
        if self._free_bytes is None:
            return size_bytes
        fitting = min(size_bytes, self._free_bytes)
        self._free_bytes -= fitting
        return fitting

    def give_space(self, size_bytes: int) -> None:
        if self._free_bytes is not None:
            self._free_bytes += size_bytes

    def _look(self) -> None:
        planned = self._failures or self._operations_left is not None
        self.is_quiet = not planned and self._free_bytes is None


def disk_full() -> OSError:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
