"""Simulated files: the file system operations of the engines, on a disk in memory that can lose
data.

Implements engines/files.py on top of file_tree.py. The files are a part of SimulatedDisk (disk.py).
File descriptors are numbers, as in a real kernel. No descriptor is used twice.
"""

import io
from pathlib import Path
from typing import BinaryIO

from metastore.engines.files import Files
from metastore.testing.simulator.machine.disk_faults import DiskFaults, disk_full
from metastore.testing.simulator.machine.file_content import SimulatedFile
from metastore.testing.simulator.machine.file_tree import Directory, FileTree, NameChange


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
        return io.BytesIO(bytes(self._tree.file(path).data))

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
        return self._descriptor(self._tree.file(path))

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
