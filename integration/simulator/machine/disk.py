"""The disk of a simulated machine. Its data survives the processes that run on the machine.

The disk offers two interfaces: files.py for the memory engine and snapshots, and rocks.py for the
RocksDB engine. node.py creates one disk for each machine. The disk takes all random numbers from
the stream that it receives. After each event, this remains:

    kill           everything written; a database loses unflushed writes that bypassed its log
    power loss     of a file, what was synced, and of the rest nothing, a prefix, or any pages (512
                   or 4096 bytes); of a database, what was synced or flushed, and the first few
                   later batches; files.py has the rules for padding and names
    failed sync    not the data that it should have written, which are lost at once or at the next
                   power loss; the next sync succeeds
    full disk      a write up to where the space ends
    bit rot        durable data with one flipped bit
"""

import math
import random
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path

from integration.simulator.machine.files import (
    Directory,
    DiskFaults,
    FileTree,
    NameChange,
    PowerLost,
    SimulatedFile,
    SimulatedFiles,
)
from integration.simulator.machine.rocks import SimulatedBinding
from integration.simulator.machine.rocks_database import RocksDatabase
from metastore.engines.contract import StorageFailed

__all__ = ["PowerLost", "SimulatedDisk"]

# The shortest and longest duration in seconds of a group of writes and its sync.
LATENCY_S = (0.0003, 0.003)
# Every hundredth group takes up to 0.05 s longer, as on real disks.
HICCUP_SHARE, HICCUP_S = 0.01, 0.05


class SimulatedDisk:
    """`files` is for the engines, and `binding` is for the RocksDB engine. `slowness_s` is the
    additional time in seconds that the slowest group of operations takes.

    The gray faults affect only the syncs of the log. A sync takes `sync_s()` seconds longer, writes
    at most `bytes_per_s`, and does not end while `is_hanging`."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._faults = DiskFaults()
        self._tree = FileTree()
        self._bindings: list[SimulatedBinding] = []
        self.files = SimulatedFiles(self._tree, self._faults)
        self.slowness_s = 0.0
        self.sync_s: Callable[[], float] = lambda: 0.0
        self.bytes_per_s = math.inf
        self.is_hanging = False
        self.space_bytes = 64 << 30  # see Environment.disk_bytes

    def binding(self, path: Path, *, read_only: bool = False) -> SimulatedBinding:
        """Opens the database in the directory `path`. Creates the database if it does not exist,
        unless `read_only` is set. Raises StorageFailed or StorageDamaged if the database cannot be
        opened."""
        binding = SimulatedBinding(
            path,
            self._database(path, makes=not read_only),
            self._faults,
            lambda other: self.binding(other, read_only=True),
            self._place,
            read_only=read_only,
        )
        self._bindings = [other for other in self._bindings if not other.is_closed]
        self._bindings.append(binding)
        return binding

    def copy(self, rng: random.Random) -> SimulatedDisk:
        """Returns a disk with the files that a kill would leave now."""
        copied = deepcopy(self, {id(self._rng): rng})
        copied.kill()
        return copied

    # Whole files, for the transfer of snapshots

    def read_file(self, path: Path) -> bytes:
        """Returns the content of a file. Raises OSError if there is no such file."""
        return self._tree.file(path).read()

    def write_file(self, path: Path, data: bytes) -> None:
        """Writes a file and syncs its content and its name. Raises OSError if the disk fails."""
        self.files.make_directory(path.parent)
        descriptor = self.files.create(path)
        try:
            self.files.write(descriptor, data)
            self.files.sync(descriptor)
        finally:
            self.files.close(descriptor)
        self.files.sync_directory(path.parent)

    def remove(self, path: Path) -> None:
        self.files.remove(path)

    def exists(self, path: Path) -> bool:
        return self.files.exists(path)

    def paths(self) -> list[Path]:
        """Returns the paths of all files in order. Files of databases are not included."""
        return [path for path, node in self._tree.walk() if type(node) is SimulatedFile]

    def is_synced(self, folder: Path) -> bool:
        """Returns whether the database in this folder, or else each of its files, is synced."""
        directory = self._tree.directory(folder)
        if directory.database is not None:
            return directory.database.is_synced
        return all(isinstance(one, Directory) or one.is_synced for one in directory.names.values())

    def write_back(self) -> None:
        """Writes the cached contents of all files to the disk, as a kernel may at any time."""
        self._tree.write_back()

    # Ends of processes

    def kill(self) -> None:
        """Closes all descriptors and bindings, because the process has ended. The data that the
        process has written stays."""
        self.files.kill()
        for binding in self._bindings:
            binding.close()
        self._bindings.clear()
        self._faults.restore_power()

    def lose_power(self, *, keeps_nothing: bool = False) -> None:
        """Simulates a loss of power. A random part of the unsynced data survives, or nothing if
        `keeps_nothing` is set."""
        self.kill()
        self._tree.lose_power(None if keeps_nothing else self._rng)

    # Faults

    def cut_power_after(self, operations: int, first: str = "") -> None:
        """Cuts the power after this number of further file operations, and writes and syncs of
        databases. The next operation raises PowerLost. All later operations raise PowerLost too,
        until `kill` or `lose_power` is called. With `first`, the count begins at the next operation
        of that name."""
        self._faults.cut_power_after(operations, first)

    def fail_next(self, operation: str, error: OSError, *, keeps_pages: bool = False) -> None:
        """Lets the next call of `operation` raise `error`. `operation` is the name of a method of
        Files or Binding that changes data. A failed sync also drops the data that it should have
        written. With `keeps_pages`, this data stays readable until the power fails. The fault
        applies only to the current process."""
        self._faults.keeps_pages = keeps_pages
        self._faults.fail_next(operation, error)

    @property
    def errors_count(self) -> int:
        """How many operations have failed because of `fail_next` or `free_bytes`."""
        return self._faults.errors_count

    @property
    def free_bytes(self) -> int | None:
        """The free space in bytes, or None if the space is unlimited. A write that does not fit is
        cut off at the end of the space, and fails."""
        return self._faults.free_bytes

    @free_bytes.setter
    def free_bytes(self, count: int | None) -> None:
        self._faults.free_bytes = count

    def calm(self) -> None:
        """Removes all planned faults. The disk is neither full nor slow, and the power stays on."""
        self._faults.calm()
        self.slowness_s = 0.0
        self.sync_s = lambda: 0.0
        self.bytes_per_s = math.inf
        self.is_hanging = False

    def lie(self) -> None:
        """Lets all syncs report success without making anything durable. Used to test whether the
        checkers notice this."""
        self._faults.lies = True

    def rot(self) -> str:
        """Flips one bit in durable data. Returns where, or "" if there is no durable data."""
        databases, files = [], []
        for path, node in self._tree.walk():
            if type(node) is SimulatedFile and node.bytes_that_rot:
                files.append((path, node))
            elif type(node) is Directory and node.database is not None:
                databases.append((path, node.database))
        if databases and (not files or self._rng.random() < 0.7):
            path, database = self._rng.choice(databases)
            return f"{path}: {database.rot(self._rng)}"
        if not files:
            return ""
        path, file = self._rng.choice(files)
        return f"{path}: byte {file.rot(self._rng)}"

    def latency_s(self) -> float:
        """Returns a random duration in seconds for the next group of operations."""
        rng = self._rng
        latency_s = rng.uniform(*LATENCY_S)
        if rng.random() < HICCUP_SHARE:
            latency_s += rng.random() * HICCUP_S
        return latency_s + self.slowness_s * rng.random()

    def _database(self, path: Path, *, makes: bool) -> RocksDatabase:
        if makes:
            self.files.make_directory(path)
        found = self._tree.node_or_none(path)
        directory = found if type(found) is Directory else None
        if directory is not None and directory.database is None and makes:
            directory.database = RocksDatabase()
        if directory is None or directory.database is None:
            raise StorageFailed(f"opening {path}: there is no database")
        return directory.database

    def _place(self, path: Path, database: RocksDatabase) -> None:
        """Puts a database into a new directory. The name of the directory is not synced."""
        parent = self._tree.directory(path.parent)
        if path.name in parent.names:
            raise FileExistsError(17, "File exists", str(path))
        directory = Directory()
        directory.database = database
        parent.change(NameChange(directory, added=path.name))
