"""Creates logs with given terms, for tests of the log. Contains no tests."""

from typing import Any

from metastore.node.raft.events import EventKind
from metastore.node.raft.log import RaftLog
from metastore.node.raft.model import NO_LIMIT, ConfigurationState, Entry, Snapshot
from metastore.node.raft.storage import MemoryStorage, SnapshotOutOfDate

type Terms = tuple[int, ...]


def entries(first: int, *terms: int) -> tuple[Entry, ...]:
    return tuple(Entry(term, first + position) for position, term in enumerate(terms))


def create_snapshot(
    storage: MemoryStorage, index: int, configuration: ConfigurationState, data: bytes = b""
) -> None:
    """Gives the storage a snapshot at `index`, without changing its log."""
    if index <= storage.snapshot().index:
        raise SnapshotOutOfDate(f"snapshot {index} is not newer than the stored snapshot")
    storage._snapshot = Snapshot(index, storage.term(index), configuration, data)


class Log(RaftLog):
    """A log that starts after the given snapshot position. It contains stable and then unstable
    entries of the given terms, and records its events."""

    def __init__(
        self, *terms: int, stable: Terms = (), after: tuple[int, int] = (0, 0), commit: int = 0
    ) -> None:
        self.storage = MemoryStorage()
        if after[0]:
            self.storage.apply_snapshot(Snapshot(*after))
        self.storage.append(entries(after[0] + 1, *stable))
        self.events: list[tuple[EventKind, dict[str, Any]]] = []
        super().__init__(self.storage, NO_LIMIT, lambda *event: self.events.append(event))
        self.append(entries(self.last_index + 1, *terms))
        self.commit_to(commit)

    @property
    def terms(self) -> Terms:
        return tuple(entry.term for entry in self.entries(self.first_index))
