"""Permissions of new files, and the folder for temporary files.

Files that nodes, commands and test clusters write are readable only by their owner. The only
exception is the node of a folder that several users share (embedded/permissions.py).

MetaStore's own processes set their umask once, when they start. Only the umask protects the files
of RocksDB, because RocksDB creates files with the default mode. Code that runs in a user's process
must not change the umask. Such code passes `opener` and `DIRECTORY_MODE` instead.
"""

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from metastore.base import system, trusted_paths

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
_UMASK = 0o077
_UNCHANGED = -1  # `umask=-1` tells subprocess.Popen to leave the umask unchanged

_inherited_umask = _UNCHANGED
_shared_mode = 0  # the permission bits that new files grant to the group and to others


def make_new_files_private() -> None:
    """Sets the umask of this process, so that new files are readable only by their owner. Only
    MetaStore's own processes may call this function, not a user's application."""
    global _inherited_umask
    _inherited_umask = os.umask(_UMASK)


def share_new_files(directory_mode: int) -> None:
    """Gives the group and others the permissions in `directory_mode` for new data files.
    Only the node of a folder may call this function."""
    global _shared_mode
    _shared_mode = directory_mode & _UMASK
    os.umask(_UMASK & ~_shared_mode)


def data_file_mode() -> int:
    """Returns the mode for a new file in a data directory."""
    return FILE_MODE | (_shared_mode & 0o666)


def share_directory(path: Path) -> None:
    """Applies `share_new_files` to a directory of RocksDB, which lets only the owner write. Raises
    OSError."""
    if _shared_mode:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            os.fchmod(descriptor, stat.S_IMODE(os.fstat(descriptor).st_mode) | _shared_mode)
        finally:
            os.close(descriptor)


def inherited_umask() -> int:
    """Returns the umask that this process had at its start, or -1 if the umask is unchanged.
    Pass the value as `umask` to subprocess.Popen when starting a user's command."""
    return _inherited_umask


def opener(path: str, flags: int) -> int:
    """Opens a file and returns its descriptor. A new file is readable only by its owner.
    Pass this function as `opener` to open()."""
    return trusted_paths.open_path(path, flags, FILE_MODE)


def keep_mode(descriptor: int, replaced: Path) -> None:
    """Gives an open file the group and the permissions of the file that it will replace. Does
    nothing if `replaced` does not exist. The operator may have allowed other users to read the old
    file. If this process cannot keep the group, the new group gets only what all users get."""
    try:
        status = replaced.stat()
    except FileNotFoundError:
        return
    mode = status.st_mode & 0o777  # drop the setuid bit, because the owner may change
    # Set the group before the mode, or the wrong group could briefly open the file.
    with suppress(OSError):
        os.fchown(descriptor, -1, status.st_gid)
    if os.fstat(descriptor).st_gid == status.st_gid:
        system.copy_acl(replaced, descriptor)
    else:
        mode = mode & ~stat.S_IRWXG | (mode & stat.S_IRWXO) << 3
    os.fchmod(descriptor, mode)


def temporary_folder(fallback: Path) -> Path:
    """Returns the system's folder for temporary files. Returns `fallback` if the process cannot
    write to any such folder, for example in a container with a read-only root file system."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        return fallback
