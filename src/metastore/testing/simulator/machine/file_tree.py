"""The directories of a simulated disk: the names that programs see, and the names that are durable.

This module is between files.py and file_content.py. A loss of power can undo any directory change
that was not synced, while other changes survive, in any order. A rename is one change and never
loses the file that it moves.
"""

import errno
import random
from collections.abc import Callable, Iterator
from pathlib import Path

from metastore.testing.simulator.machine.file_content import SimulatedFile
from metastore.testing.simulator.machine.rocks_database import RocksDatabase


class NameChange:
    """One change of one directory. A rename to another directory consists of two changes. Then
    `other` is the change in the target directory. If the old name is gone after a loss of power,
    the new name exists."""

    __slots__ = ("added", "node", "other", "removed", "survives")

    def __init__(
        self,
        node: "Node",
        *,
        removed: str | None = None,
        added: str | None = None,
        other: "tuple[Directory, NameChange] | None" = None,
    ) -> None:
        self.node = node
        self.removed = removed
        self.added = added
        self.other = other
        self.survives = False  # set while the consequences of a loss of power are drawn

    def apply(self, names: "dict[str, Node]") -> None:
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

    def draw_survivors(self, chance: random.Random) -> None:
        """Chooses which unsynced changes survive a loss of power: none, the first few, or any."""
        fate, changes = chance.random(), self._unsynced
        if fate < 0.25:
            return
        share = chance.choice((0.1, 0.5, 0.9))
        first = chance.randint(0, len(changes))
        for place, change in enumerate(changes):
            if place < first if fate < 0.5 else chance.random() < share:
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
    def children(self) -> "list[Node]":
        """The files and directories under all names, visible or durable."""
        found = {id(node): node for node in (*self.names.values(), *self._durable.values())}
        return list(found.values())


Node = SimulatedFile | Directory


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

    def lose_power(self, chance: random.Random | None) -> None:
        """Drops data that was not synced. `chance` decides which part of it survives. Without
        `chance`, nothing of it survives."""
        nodes = list(self.all())
        directories = [node for node in nodes if type(node) is Directory]
        if chance is not None:
            for directory in directories:
                directory.draw_survivors(chance)
        for node in nodes:
            if type(node) is SimulatedFile:
                if chance is None:
                    node.lose_unsynced()
                else:
                    node.lose_power(chance)
            elif type(node) is Directory:
                node.lose_power()
                if node.database is not None:
                    node.database.lose_power(chance)
