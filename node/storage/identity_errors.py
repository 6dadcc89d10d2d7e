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


class LostData(Exception):
    """Raised if the cluster has registered another data directory for this node.

    The text comes from the leader and contains the command for the repair."""


class OtherFounding(Exception):
    """Raised if this node's log and the cluster's log begin in two different foundings.

    The text describes the repair."""


IdentityRefused: TypeAlias = RemovedFromCluster | LostData | OtherFounding


class JoinRefused(Exception):
    """Raised if the cluster does not accept this node with its current settings.

    The text contains the reason that the cluster sent."""
