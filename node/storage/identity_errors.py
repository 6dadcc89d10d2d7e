"""The reasons why a node must not run: its data directory is unusable, or the cluster refuses it.

identity.py raises the errors of the directory. membership/registration.py reports the refusals of
the cluster. process.py maps all of them to exit codes.
"""

from pathlib import Path
from typing import TypeAlias


class DataDirectoryLocked(Exception):
    """Raised if another process uses the directory. Two writers would destroy the log."""


class DataDirectoryForeign(Exception):
    """Raised if the directory belongs to another node, cluster or engine, or if its owner is
    unknown."""


class NotYetJoined(DataDirectoryForeign):
    """Raised if a node that must join a cluster has no address of a member.

    The node has not joined yet, so it has no member list, and it was started without --join."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"data directory {path} was to join a cluster and has not yet; start it with "
            "--join ADDRESS"
        )


class DataDirectoryWiped(Exception):
    """Raised if the directory has its identity file but has lost the log with the node's votes."""


class DataDirectoryUnusable(Exception):
    """Raised if the directory cannot be created, read or written."""


class RemovedFromCluster(Exception):
    """Raised if the cluster has removed this node. The removal is permanent."""

    def __init__(self, node_id: int) -> None:
        super().__init__(
            f"node {node_id} was removed from the cluster, and its number does not come back; to "
            "use this machine again, start it with an empty data_dir and without node_id"
        )
        self.node_id = node_id


class RemovedByRecovery(RemovedFromCluster):
    """Raised if the cluster was recovered from the log of another node, which ended at `index` and
    `term`. Both are 0 if they are not known. This node can have the only copy of later writes."""

    def __init__(self, node_id: int, index: int, term: int) -> None:
        super().__init__(node_id)
        self._kept = (term, index)
        self._comparison = "can hold writes that the cluster lacks"

    def compare(self, last_index: int, last_term: int, commit_index: int) -> None:
        """Adds to the text how the log of this node differs from the one that was kept."""
        term, index = self._kept
        if not index:
            return
        # As in an election, the log with the later last entry has all committed entries (§5.4.1).
        if (last_term, last_index) <= (term, index):
            self._comparison = "holds no committed entries that the cluster lacks"
        elif commit_index > index:
            self._comparison = (
                f"holds committed entries that the cluster lacks ({index + 1} to {commit_index}), "
                "which can be acknowledged writes"
            )

    def __str__(self) -> str:
        return (
            f"`metastore recover` on another node has removed node {self.node_id} from the "
            f"cluster. This data_dir {self._comparison}. Keep it: `metastore inspect` shows its "
            "entries. To use this machine again, start it with a new data_dir and without node_id"
        )


class LostData(Exception):
    """Raised if the cluster has registered another data directory for this node.

    The text comes from the leader and contains the command for the repair."""


class OtherBootstrap(Exception):
    """Raised if this node's log and the cluster's log begin in two different bootstraps.

    The text describes the repair."""


IdentityRefused: TypeAlias = RemovedFromCluster | LostData | OtherBootstrap


class JoinRefused(Exception):
    """Raised if the cluster does not accept this node with its current settings.

    The text contains the reason that the cluster sent."""
