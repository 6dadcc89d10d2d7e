"""Members that each lack one protection, for twin tests. Contains no tests."""

from metastore.node.raft.model import ConfigurationChange, Entry, EntryType
from metastore.node.raft.ready import Ready
from metastore.node.tests.raft.raft_server import Server


class Hasty(Server):
    """Applies a configuration when it is written, and keeps it after a truncation."""

    def _write(self, ready: Ready) -> None:
        for entry in ready.entries:
            if entry.type is EntryType.CONFIGURATION:
                self.core.apply_change(ConfigurationChange.decode(entry.data))
        super()._write(ready)


class AtOnce(Hasty):
    """Applies a configuration as soon as it is in the log, as in the Raft paper. The commit has no
    further effect.
    """

    def _apply(self, entry: Entry) -> None:
        is_normal = entry.type is EntryType.NORMAL
        super()._apply(entry if is_normal else Entry(entry.term, entry.index))


class Unsynced(Server):
    """Sends its promises before the disk has synced."""

    def _sync(self) -> None:
        pass


class Forgetful(Server):
    """Never writes a commit index that changed alone, not even with the next entries."""

    def _write(self, ready: Ready) -> None:
        super()._write(ready)
        self._held = None
