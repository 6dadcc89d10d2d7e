"""Records in a server's data directory that the cluster has removed the node.

The log is no reliable record, because the leader stops replicating to a removed node. Without this
file, a node that restarts and reaches nobody would wait for a quorum, and `recover` would revive
it. Other refusals are not recorded, because a corrected setting can end them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from metastore.engines.disk.files import UNFINISHED, Files
from metastore.node import logs
from metastore.node.storage.identity import DataDirectory, RemovedFromCluster

REMOVAL_FILE = "removed"  # marks the node as removed from its cluster; holds the error message


class RemovedEarlier(RemovedFromCluster):
    """Raised if an earlier start has recorded the removal. Repeats the recorded text."""

    def __init__(self, node_id: int, text: str) -> None:
        super().__init__(node_id)
        self._text = text

    def __str__(self) -> str:
        return self._text or super().__str__()


@contextmanager
def remembering_removal(directory: DataDirectory) -> Iterator[None]:
    """Records a RemovedFromCluster that ends the block. Raises RemovedEarlier instead of entering
    the block if there is a record, or OSError if the record cannot be read."""
    if is_removal_recorded(directory.path):
        text = (directory.path / REMOVAL_FILE).read_text("utf-8", errors="replace")
        raise RemovedEarlier(directory.identity.node_id, text.strip())
    try:
        yield
    except RemovedFromCluster as removal:
        # An empty node that asks for a removed ID was never a member, and has a wrong setting.
        if directory.identity.is_enrolled:
            _record(directory.path, removal)
        raise


def is_removal_recorded(path: Path) -> bool:
    return (path / REMOVAL_FILE).exists()


def forget_removal(path: Path) -> None:
    """Durably deletes the record, if there is one. Raises OSError."""
    if is_removal_recorded(path):
        (path / REMOVAL_FILE).unlink()
        Files().sync_directory(path)


def _record(path: Path, removal: RemovedFromCluster) -> None:
    try:
        (path / (REMOVAL_FILE + UNFINISHED)).unlink(missing_ok=True)
        Files().write_atomically(path / REMOVAL_FILE, [f"{removal}\n".encode()])
    except OSError as error:  # do not mask RemovedFromCluster, whose exit code prevents a restart
        logger = logs.get_logger(node_id=removal.node_id)
        logger.warning("cannot record the removal in the data directory", error=str(error))
