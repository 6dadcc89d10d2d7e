"""Sorts more items than fit into memory (external merge sort)."""

import heapq
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO, Self

import msgpack

RUN_BYTES = 32 << 20  # total size of the items that are sorted in memory at a time
ITEM_OVERHEAD_BYTES = 300  # estimated memory per item, in addition to the bytes that it contains
RUNS_MAX = 768  # limits the open files, one per sorted run; enough to sort 24 GB
_READ_BYTES = 64 << 10

type Item = tuple[Any, ...]


class TooMuchToSort(OSError):
    """The items do not fit into RUNS_MAX files."""


class ExternalSorter:
    """Sorts tuples of numbers and bytes. Use an instance as a context manager.

    Tuples are compared as in Python, so the elements that decide the order must come first. When
    `run_bytes` are reached, the items are sorted and written to a temporary file in `folder`. The
    files have no names, so the system removes them at the end of the process, even after a crash.
    The methods raise OSError if a file cannot be written or read.
    """

    def __init__(self, folder: Path, *, run_bytes: int = RUN_BYTES) -> None:
        self._folder = folder
        self._run_bytes = run_bytes
        self._items: list[Item] = []
        self._size_bytes = 0
        self._runs: list[BinaryIO] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._items.clear()
        for file in self._runs:
            file.close()

    def add(self, item: Item, size_bytes: int) -> None:
        """Adds an item. `size_bytes` is the total length of the bytes objects in the item.
        Raises TooMuchToSort if RUNS_MAX files are full."""
        self._items.append(item)
        self._size_bytes += size_bytes + ITEM_OVERHEAD_BYTES
        if self._size_bytes >= self._run_bytes:
            self._spill()

    def sorted(self) -> Iterator[Item]:
        """Returns all items in order. Call this only once, after the last call of `add`."""
        self._items.sort()
        return heapq.merge(*map(_read, self._runs), self._items)

    def _spill(self) -> None:
        if len(self._runs) >= RUNS_MAX:
            raise TooMuchToSort(f"more than {RUNS_MAX * self._run_bytes} bytes to sort")
        self._items.sort()
        file: BinaryIO = tempfile.TemporaryFile(dir=self._folder)  # noqa: SIM115
        self._runs.append(file)
        file.writelines(map(msgpack.Packer().pack, self._items))
        file.seek(0)
        self._items.clear()
        self._size_bytes = 0


def _read(file: BinaryIO) -> Iterator[Item]:
    # By default, the unpacker refuses more than 100 MB, even for a single value.
    yield from msgpack.Unpacker(  # noqa: TID251 - trusted input, written by this process
        file, use_list=False, read_size=_READ_BYTES, max_buffer_size=(1 << 31) - 1
    )
