"""The exit codes of a node, one for each class of failure. The supervisor of the node reads them.

A supervisor may restart the node after NETWORK, DISK_FULL, DESCRIPTORS and INTERNAL. After any
other failure, an operator must act first.
"""

import errno
import os
from enum import IntEnum

from metastore.base.etcd_options import TlsFilesInvalid
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.node.address_check import AddressChanged
from metastore.node.raft.model import LeaderLacksEntries, LogLost, RaftFailed
from metastore.node.settings.schema import NetworkMissing, NodeSettingsInvalid
from metastore.node.storage.identity import (
    CopiedDirectory,
    DataDirectoryForeign,
    DataDirectoryLocked,
    DataDirectoryUnusable,
    DataDirectoryWiped,
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedFromCluster,
)
from metastore.transport.errors import (
    BadAddress,
    InvariantViolated,
    ListenFailed,
    SecretFileInvalid,
)


class NodeExitCode(IntEnum):
    OK = 0  # the node was asked to stop, and shut down cleanly
    CONFIGURATION = 2  # a setting is unknown, unusable or contradicts another
    STORAGE = 3  # a write or sync failed, damage was found, or a later release wrote the data
    INVARIANT = 4  # a bug caused an impossible state; keep the data directory for a bug report
    NETWORK = 5  # the node cannot listen, its address changed, or an address or route is missing
    IDENTITY = 6  # the data directory is locked, or does not match this node or its cluster
    REMOVED = 7  # this node is no longer a member; its node id must not be used again
    DISK_FULL = 8  # the data are intact; free some disk space, then restart the node
    DESCRIPTORS = 9  # the process could open no more files; the data are intact
    INTERNAL = 70  # an unexpected error; a traceback is printed before the final message


_DISK_IS_FULL = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT))
_NO_DESCRIPTORS = (os.strerror(errno.EMFILE), os.strerror(errno.ENFILE))

# Grouped by what an operator must do; see NodeExitCode. An OSError that reaches this module comes
# from the disk.
_EXITS: tuple[tuple[NodeExitCode, tuple[type[BaseException], ...]], ...] = (
    (
        NodeExitCode.NETWORK,
        (ListenFailed, NetworkMissing, AddressChanged),
    ),  # must precede CONFIGURATION, because NetworkMissing is a subclass of NodeSettingsInvalid
    (
        NodeExitCode.CONFIGURATION,
        (
            NodeSettingsInvalid,
            BadAddress,
            SecretFileInvalid,
            TlsFilesInvalid,
            JoinRefused,
        ),
    ),
    (
        NodeExitCode.IDENTITY,
        (
            DataDirectoryForeign,
            DataDirectoryLocked,
            CopiedDirectory,
            LostData,
            OtherBootstrap,
            LogLost,
            LeaderLacksEntries,
        ),
    ),
    (NodeExitCode.REMOVED, (RemovedFromCluster,)),
    (NodeExitCode.INVARIANT, (RaftFailed, InvariantViolated)),
    (
        NodeExitCode.STORAGE,
        (StorageDamaged, StorageFailed, DataDirectoryUnusable, DataDirectoryWiped, OSError),
    ),
)


def describe(error: BaseException) -> tuple[NodeExitCode, str]:
    """Returns the exit code of a failure and a description in one line."""
    text = " ".join(str(error).split()) or type(error).__name__
    if any(reason in text for reason in _NO_DESCRIPTORS):
        return NodeExitCode.DESCRIPTORS, f"{text}; raise the open file limit (ulimit -n)"
    for code, kinds in _EXITS:
        if not isinstance(error, kinds):
            continue
        # Only the text of an error of RocksDB contains the reason.
        if code is NodeExitCode.STORAGE and any(full in text for full in _DISK_IS_FULL):
            return (
                NodeExitCode.DISK_FULL,
                f"{text}; free space on this disk, then restart the node",
            )
        # A port below 1024 also needs a permission, but has no owner.
        if code is not NodeExitCode.NETWORK and os.strerror(errno.EACCES) in text:
            text += "; change the file's owner to the user that runs the node (chown)"
        return code, text
    return NodeExitCode.INTERNAL, f"{type(error).__name__}: {text}"
