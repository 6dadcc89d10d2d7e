"""The exit code and the description of each failure of a node."""

import errno
import os

from metastore.base.etcd_options import TlsFilesInvalid
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.node.exit_codes import ExitCode
from metastore.node.raft.model import LeaderLacksEntries, LogLost, RaftFailed
from metastore.node.settings.schema import NetworkMissing, SettingsInvalid
from metastore.node.storage.identity import (
    DataDirectoryForeign,
    DataDirectoryLocked,
    DataDirectoryUnusable,
    DataDirectoryWiped,
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedFromCluster,
)
from metastore.transport.errors import BadAddress, BindFailed, InvariantViolated, SecretFileInvalid

_DISK_IS_FULL = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT))
_NO_DESCRIPTORS = (os.strerror(errno.EMFILE), os.strerror(errno.ENFILE))

# Grouped by what an operator must do; see ExitCode. An OSError that reaches this module comes from
# the disk.
_EXITS: tuple[tuple[ExitCode, tuple[type[BaseException], ...]], ...] = (
    (ExitCode.NETWORK, (BindFailed, NetworkMissing)),  # before its base class SettingsInvalid
    (
        ExitCode.CONFIGURATION,
        (
            SettingsInvalid,
            BadAddress,
            SecretFileInvalid,
            TlsFilesInvalid,
            JoinRefused,
        ),
    ),
    (
        ExitCode.IDENTITY,
        (
            DataDirectoryForeign,
            DataDirectoryLocked,
            LostData,
            OtherBootstrap,
            LogLost,
            LeaderLacksEntries,
        ),
    ),
    (ExitCode.REMOVED, (RemovedFromCluster,)),
    (ExitCode.INVARIANT, (RaftFailed, InvariantViolated)),
    (
        ExitCode.STORAGE,
        (StorageDamaged, StorageFailed, DataDirectoryUnusable, DataDirectoryWiped, OSError),
    ),
)


def describe(error: BaseException) -> tuple[ExitCode, str]:
    """Returns the exit code of a failure and a description in one line."""
    text = " ".join(str(error).split()) or type(error).__name__
    if any(reason in text for reason in _NO_DESCRIPTORS):
        return ExitCode.DESCRIPTORS, f"{text}; raise the limit of open files (ulimit -n)"
    for code, kinds in _EXITS:
        if not isinstance(error, kinds):
            continue
        # Only the text of an error of RocksDB contains the reason.
        if code is ExitCode.STORAGE and any(full in text for full in _DISK_IS_FULL):
            return ExitCode.DISK_FULL, f"{text}; free space on this disk, then start the node again"
        # A port below 1024 also needs a permission, but has no owner.
        if code is not ExitCode.NETWORK and os.strerror(errno.EACCES) in text:
            text += "; give the file to the user that runs the node (chown)"
        return code, text
    return ExitCode.INTERNAL, f"{type(error).__name__}: {text}"
