"""The file operations of the engines, on a disk in memory that can fail and lose data.

A file has the bytes that programs see, and the bytes that are durable:

    data      [ durable .......... | not synced ............. ]
                                   ^ _synced
    _cut_off  durable bytes from _synced on that an unsynced truncation has removed

Extending a file adds padding: zeros behind `data`, which later writes replace. The padded size and
the data reach the disk independently, so that writes can be torn or reordered inside the padding.

A loss of power can undo any directory change that was not synced, while other changes survive, in
any order. A rename is one change and never loses the file that it moves. File descriptors are
numbers, and none is used twice.
"""

import errno
import io
import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from integration.simulator.machine.rocks_database import RocksDatabase
from metastore.engines.disk.files import Files


class PowerLost(BaseException):
    """Raised when the simulated machine has lost its power. No code of the node may catch this
    error, because a real node cannot react to a loss of power either."""

    is_simulated = True  # caused by the simulation, not by the program that runs it


class DiskFaults:
    """`is_quiet` is True if no fault is planned; then callers can skip `before`. Operations have
    the names of the methods in engines/disk/files.py and engines/rocksdb/binding.py."""

    def __init__(self) -> None:
        self.is_quiet = True
        self.lies = False  # syncs report success without making anything durable
        self.keeps_pages = False  # data that a failed sync did not write stays readable
        self.errors_count = 0  # of the operations that a planned fault has failed
        self._failures: dict[str, OSError] = {}
        self._operations_left: int | None = None
        self._first_counted = ""
        self._free_bytes: int | None = None

    def fail_next(self, operation: str, error: OSError) -> None:
        self._failures[operation] = error
        self._look()

    def cut_power_after(self, operations: int, first: str = "") -> None:
        """Allows this number of further operations. All later operations raise PowerLost. With
        `first`, the count begins at the next operation of that name."""
        self._operations_left, self._first_counted = operations, first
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
        if self._operations_left is not None and self._first_counted in ("", operation):
            self._first_counted = ""
            if self._operations_left == 0:
                raise PowerLost(operation)
            self._operations_left -= 1
        if operation in self._failures:
            error = self._failures.pop(operation)
            self.errors_count += 1
            self._look()
            raise error

    def take_space(self, size_bytes: int) -> int:
        """Reserves space for a write. Returns how many of the bytes fit."""
        if self._free_bytes is None:
            return size_bytes
        fitting = min(size_bytes, self._free_bytes)
        self._free_bytes -= fitting
        self.errors_count += fitting < size_bytes
        return fitting

    def give_space(self, size_bytes: int) -> None:
        if self._free_bytes is not None:
            self._free_bytes += size_bytes

    def _look(self) -> None:
        planned = self._failures or self._operations_left is not None
        self.is_quiet = not planned and self._free_bytes is None


def disk_full() -> OSError:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


PAGE_BYTES = (512, 4096)  # possible units in bytes that a disk writes completely or not at all


class SimulatedFile:
    __slots__ = ("_cut_off", "_is_rewritten", "_missing", "_padded", "_starts", "_synced", "data")

    def __init__(self) -> None:
        self.data = bytearray()
        self._synced = 0
        self._cut_off = b""
        self._starts: list[int] = []  # the offset of each write
        # Start and end of the bytes that a failed sync did not write. The page cache still shows
        # these bytes, but no later sync writes them.
        self._missing = (0, 0)
        self._is_rewritten = False
        # The padded sizes since the last sync, from the durable to the current; 0 means no padding.
        self._padded = [0]

    def read(self) -> bytes:
        return bytes(self.data).ljust(self._padded[-1], b"\0")

    def seek_end(self) -> None:
        """Lets the next write begin behind the padding."""
        self.data = self.data.ljust(self._padded[-1], b"\0")

    def append(self, data: bytes) -> None:
        if self._missing[1] == len(self.data):  # this append writes the last, shared page again
            self._miss(self._missing[0], len(self.data) // PAGE_BYTES[-1] * PAGE_BYTES[-1])
        self._starts.append(len(self.data))
        self.data += data

    def truncate(self, size_bytes: int) -> None:
        if size_bytes > len(self.data):
            self._padded.append(size_bytes)
        else:
            self._padded.append(0)
            self._cut_data(size_bytes)

    def _cut_data(self, size_bytes: int) -> None:
        if size_bytes < self._synced:
            self._cut_off = bytes(self.data[size_bytes : self._synced]) + self._cut_off
            self._synced = size_bytes
        self._miss(self._missing[0], min(self._missing[1], size_bytes))
        del self.data[size_bytes:]
        self._forget_starts()

    def rewrite(self, start: int, data: bytes) -> None:
        """Writes the existing bytes from `start` to the end again. This repairs a failed sync only
        if `start` is not behind the first missing byte. Raises ValueError if the bytes differ."""
        if self.data[start:] != data:
            raise ValueError("only what stands there can be written again")
        self._is_rewritten = start <= self._missing[0]

    def sync(self) -> None:
        del self._padded[:-1]
        self._synced = len(self.data)
        self._cut_off = b""
        if self._is_rewritten:
            self._miss(0, 0)

    def fail_to_sync(self) -> None:
        """Fails as on ext4 and XFS: the data that could not be written stays readable and counts as
        written."""
        if self._cut_off or self._synced == len(self.data):
            return self.lose_unsynced()
        start = self._missing[0] if self._missing[1] else self._synced
        self._synced = len(self.data)
        self._miss(start, len(self.data))

    def _miss(self, start: int, end: int) -> None:
        self._missing, self._is_rewritten = (start, end) if start < end else (0, 0), False

    @property
    def is_synced(self) -> bool:
        return self._synced == len(self.data)

    @property
    def durable(self) -> bytes:
        start, end = self._missing
        synced = self.data[: self._synced]
        return bytes(synced[:start] + bytes(end - start) + synced[end:]) + self._cut_off

    def lose_unsynced(self) -> None:
        """Drops all bytes that were not synced. A failed sync does the same if the kernel drops the
        pages that it could not write."""
        del self._padded[1:]
        self._become(self.durable)

    def lose_power(self, rng: random.Random) -> None:
        """Simulates a loss of power for the unsynced bytes. Either none survive, or all up to some
        byte, or any of the pages. In the last case the file has a length that it had at some
        moment. Any of the padded sizes survives."""
        if any(self._padded):
            self._padded = [rng.choice(self._padded)]
        if self._synced == len(self.data) and not self._cut_off and not self._missing[1]:
            return
        fate = rng.random()
        if fate < 0.25 or self._missing[1]:
            self.lose_unsynced()
        elif fate < 0.5 and not self._cut_off:
            self._cut_data(rng.randint(self._synced, len(self.data)))
        else:
            self._become(self._mixture(rng))
        self.sync()

    @property
    def bytes_that_rot(self) -> int:
        """The number of durable bytes in which `rot` may damage a bit. The last write is excluded
        unless it is the only one. Damage in the last write looks like an interrupted write."""
        return min(self._synced, (self._starts and self._starts[-1]) or len(self.data))

    def rot(self, rng: random.Random) -> int:
        """Flips one bit. Returns the offset of its byte."""
        place = rng.randrange(self.bytes_that_rot)
        self.data[place] ^= 1 << rng.randrange(8)
        return place

    def _mixture(self, rng: random.Random) -> bytes:
        old, new = self.durable, bytes(self.data)
        ends = [start for start in self._starts if start > self._synced]
        size = rng.choice((len(old), len(new), *ends))
        page_bytes = rng.choice(PAGE_BYTES)
        old_share = rng.choice((0.1, 0.5, 0.9))
        mixed = bytearray(size)
        for start in range(0, size, page_bytes):
            source = old if rng.random() < old_share else new
            page = source[start : min(start + page_bytes, size)]
            mixed[start : start + len(page)] = page
        return bytes(mixed)

    def _become(self, durable: bytes) -> None:
        self.data = bytearray(durable)
        self._miss(0, 0)
        self._forget_starts()
        self.sync()

    def _forget_starts(self) -> None:
        while self._starts and self._starts[-1] >= len(self.data):
            self._starts.pop()


class NameChange:
    """One change of one directory. A rename to another directory consists of two changes. Then
    `other` is the change in the target directory. If the old name is gone after a loss of power,
    the new name exists."""

    __slots__ = ("added", "node", "other", "removed", "survives")

    def __init__(
        self,
        node: Node,
        *,
        removed: str | None = None,
        added: str | None = None,
        other: tuple[Directory, NameChange] | None = None,
    ) -> None:
        self.node = node
        self.removed = removed
        self.added = added
        self.other = other
        self.survives = False  # set while the consequences of a loss of power are drawn

    def apply(self, names: dict[str, Node]) -> None:
        if self.removed is not None and names.get(self.removed) is self.node:
            del names[self.removed]
        if self.added is not None:
            names[self.added] = self.node


class Directory:
    """`database` is the simulated RocksDB database in this directory. Its files are not part of
    this tree."""

    __slots__ = ("_durable", "_unsynced", "database", "names")

    def __init__(self) -> None:
        self.names: dict[str, Node] = {}
        self.database: RocksDatabase | None = None
        self._durable: dict[str, Node] = {}
        self._unsynced: list[NameChange] = []

    def change(self, change: NameChange) -> None:
        change.apply(self.names)
        self._unsynced.append(change)

    def sync(self) -> None:
        self._settle(len(self._unsynced))

    def sync_change(self, change: NameChange) -> None:
        """Makes this change and all earlier changes durable, if they are not durable yet."""
        if change in self._unsynced:
            self._settle(self._unsynced.index(change) + 1)

    def _settle(self, count: int) -> None:
        changes, self._unsynced = self._unsynced[:count], self._unsynced[count:]
        for change in changes:
            change.apply(self._durable)
            if change.other is not None:
                directory, arrival = change.other
                directory.sync_change(arrival)

    def draw_survivors(self, rng: random.Random) -> None:
        """Chooses which unsynced changes survive a loss of power: none, the first few, or any."""
        fate, changes = rng.random(), self._unsynced
        if fate < 0.25:
            return
        share = rng.choice((0.1, 0.5, 0.9))
        first = rng.randint(0, len(changes))
        for place, change in enumerate(changes):
            if place < first if fate < 0.5 else rng.random() < share:
                change.survives = True
                if change.other is not None:
                    change.other[1].survives = True

    def lose_power(self) -> None:
        """Drops the unsynced changes that do not survive. Call this after `draw_survivors` of all
        directories."""
        for change in self._unsynced:
            if change.survives:
                change.apply(self._durable)
        self._unsynced.clear()
        self.names = dict(self._durable)

    @property
    def children(self) -> list[Node]:
        """The files and directories under all names, visible or durable."""
        found = {id(node): node for node in (*self.names.values(), *self._durable.values())}
        return list(found.values())


type Node = SimulatedFile | Directory


class FileTree:
    """A tree of directories and files. Paths are either all absolute or all relative to the same
    directory. Raises FileNotFoundError, NotADirectoryError, IsADirectoryError and so on, as a
    kernel does."""

    def __init__(self) -> None:
        self.root = Directory()

    def node(self, path: Path) -> Node:
        found: Node = self.root
        for part in path.parts:
            if type(found) is not Directory or part not in found.names:
                raise FileNotFoundError(2, "No such file or directory", str(path))
            found = found.names[part]
        return found

    def node_or_none(self, path: Path) -> Node | None:
        try:
            return self.node(path)
        except FileNotFoundError:
            return None

    def directory(self, path: Path) -> Directory:
        found = self.node(path)
        if type(found) is not Directory:
            raise NotADirectoryError(20, "Not a directory", str(path))
        return found

    def file(self, path: Path) -> SimulatedFile:
        found = self.node(path)
        if type(found) is not SimulatedFile:
            raise IsADirectoryError(21, "Is a directory", str(path))
        return found

    def make_directory(self, path: Path, notify: Callable[[Directory, NameChange], None]) -> None:
        """Creates a directory and its missing parents. Calls `notify` for each new directory."""
        found = self.root
        for part in path.parts:
            child = found.names.get(part)
            if child is None:
                child = Directory()
                change = NameChange(child, added=part)
                found.change(change)
                notify(found, change)
            if type(child) is not Directory:
                raise FileExistsError(17, "File exists", str(path))
            found = child

    def rename(self, source: Path, target: Path) -> None:
        """Moves a file or directory. Replaces a file or an empty directory at the target."""
        node = self.node(source)
        old_parent, new_parent = self.directory(source.parent), self.directory(target.parent)
        replaced = new_parent.names.get(target.name)
        if type(replaced) is Directory and (replaced.names or replaced.database is not None):
            raise OSError(errno.ENOTEMPTY, "Directory not empty", str(target))
        if old_parent is new_parent:
            old_parent.change(NameChange(node, removed=source.name, added=target.name))
            return
        arrival = NameChange(node, added=target.name)
        new_parent.change(arrival)
        old_parent.change(NameChange(node, removed=source.name, other=(new_parent, arrival)))

    def remove(self, path: Path) -> Node:
        node = self.node(path)
        self.directory(path.parent).change(NameChange(node, removed=path.name))
        return node

    def walk(self) -> Iterator[tuple[Path, Node]]:
        """Yields all visible paths and their files or directories, in order."""
        waiting: list[tuple[Path, Node]] = [(Path(), self.root)]
        while waiting:
            path, node = waiting.pop()
            if path.parts:
                yield path, node
            if type(node) is Directory:
                below = sorted(node.names.items(), reverse=True)
                waiting += ((path / name, child) for name, child in below)

    def all(self) -> Iterator[Node]:
        """Yields every visible or durable file and directory once, always in the same order."""
        seen = set[int]()
        waiting: list[Node] = [self.root]
        while waiting:
            node = waiting.pop()
            if id(node) in seen:
                continue
            seen.add(id(node))
            yield node
            if type(node) is Directory:
                waiting += node.children

    def write_back(self) -> None:
        """Makes the contents of all files and databases durable, but not their names."""
        for node in self.all():
            if isinstance(node, SimulatedFile):
                node.sync()
            elif node.database is not None:
                node.database.sync()

    def lose_power(self, rng: random.Random | None) -> None:
        """Drops data that was not synced. `rng` decides which part of it survives. Without
        `rng`, nothing of it survives."""
        nodes = list(self.all())
        directories = [node for node in nodes if type(node) is Directory]
        if rng is not None:
            for directory in directories:
                directory.draw_survivors(rng)
        for node in nodes:
            if type(node) is SimulatedFile:
                if rng is None:
                    node.lose_unsynced()
                else:
                    node.lose_power(rng)
            elif type(node) is Directory:
                node.lose_power()
                if node.database is not None:
                    node.database.lose_power(rng)


class SimulatedFiles(Files):
    """Each operation that changes something can fail. The power can also fail after any
    operation."""

    def __init__(self, tree: FileTree, faults: DiskFaults) -> None:
        self._tree = tree
        self._faults = faults
        self._open: dict[int, SimulatedFile] = {}
        self._last_descriptor = 2

    def kill(self) -> None:
        """Closes all descriptors, because the process has ended."""
        self._open.clear()

    # Looking

    def names(self, directory: Path) -> list[str]:
        found = self._tree.directory(directory).names.items()
        return sorted(name for name, node in found if type(node) is SimulatedFile)

    def entries(self, directory: Path) -> list[str]:
        return sorted(self._tree.directory(directory).names)

    def exists(self, path: Path) -> bool:
        return self._tree.node_or_none(path) is not None

    def is_directory(self, path: Path) -> bool:
        return type(self._tree.node_or_none(path)) is Directory

    def open_read(self, path: Path) -> BinaryIO:
        return io.BytesIO(self._tree.file(path).read())

    # Files

    def create(self, path: Path) -> int:
        self._faults.before("create")
        directory = self._tree.directory(path.parent)
        file = directory.names.get(path.name)
        if file is None:
            file = SimulatedFile()
            directory.change(NameChange(file, added=path.name))
        else:
            file = self._tree.file(path)
            file.truncate(0)
        return self._descriptor(file)

    def open_append(self, path: Path) -> int:
        file = self._tree.file(path)
        file.seek_end()
        return self._descriptor(file)

    def write(self, descriptor: int, data: bytes) -> None:
        faults = self._faults
        file = self._open[descriptor]
        if faults.is_quiet:
            file.append(data)
            return
        faults.before("write")
        fitting = faults.take_space(len(data))
        file.append(data[:fitting])
        if fitting < len(data):
            raise disk_full()

    def pad(self, descriptor: int, start: int, end: int) -> None:
        self._faults.before("pad")
        self._open[descriptor].truncate(end)

    def rewrite(self, path: Path, start: int, data: bytes) -> None:
        self._faults.before("write")
        self._tree.file(path).rewrite(start, data)

    def sync(self, descriptor: int) -> None:
        """Makes the content of a file durable. A failed sync drops the data that it could not
        write, or leaves the data readable in the cache. The next sync does not report the earlier
        failure."""
        file = self._open[descriptor]
        try:
            self._faults.before("sync")
        except OSError:
            if self._faults.keeps_pages:
                file.fail_to_sync()
            else:
                file.lose_unsynced()
            raise
        if not self._faults.lies:
            file.sync()

    def truncate(self, descriptor: int, size_bytes: int) -> None:
        self._faults.before("truncate")
        file = self._open[descriptor]
        self._faults.give_space(max(0, len(file.data) - size_bytes))
        file.truncate(size_bytes)

    def close(self, descriptor: int) -> None:
        self._open.pop(descriptor, None)

    # Names

    def make_directory(self, directory: Path) -> None:
        self._tree.make_directory(directory, self._sync_made)

    def rename(self, source: Path, target: Path) -> None:
        self._faults.before("rename")
        self._tree.rename(source, target)

    def remove(self, path: Path) -> None:
        self._faults.before("remove")
        self._faults.give_space(len(self._tree.file(path).data))
        self._tree.remove(path)

    def remove_tree(self, directory: Path) -> None:
        for name in self.entries(directory):
            path = directory / name
            if self.is_directory(path):
                self.remove_tree(path)
            else:
                self.remove(path)
        self._faults.before("remove")
        self._tree.remove(directory)

    def sync_directory(self, directory: Path) -> None:
        self._faults.before("sync_directory")
        found = self._tree.directory(directory)
        if not self._faults.lies:
            found.sync()

    def _sync_made(self, parent: Directory, change: NameChange) -> None:
        if not self._faults.lies:
            parent.sync_change(change)

    def _descriptor(self, file: SimulatedFile) -> int:
        self._last_descriptor += 1
        self._open[self._last_descriptor] = file
        return self._last_descriptor
