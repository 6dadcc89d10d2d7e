"""Drops root's privileges while a command works in another user's directory.

The owner can replace any file in the directory with a link at any time, and the engines open their
files by name, so no check could protect root. Inside each `with as_owner_…` block, the directory is
the working directory of the process, and its owner is the effective user. For users other than
root, neither changes.
"""

import os
import shlex
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import click

from metastore.base import system, trusted_paths
from metastore.base.atomic_files import NamelessFile
from metastore.base.private_files import DIRECTORY_MODE
from metastore.embedded import permissions

# What the commands import late. The owner of a folder may be unable to read root's installation.
_LATE_IMPORTS = (
    "encodings.idna",
    "click._termui_impl",
    "rich.progress",
    "rich._emoji_codes",
    "yaml",
    "metastore.offline.etcd.importing",
    "metastore.engines.rocksdb.rocksdict_binding",
    "metastore.engines.rocksdb.rocksdb_module_binding",
)


class Place(NamedTuple):
    """The path of a directory outside a `with as_owner_…` block, and the path to use inside it."""

    outside: Path
    inside: Path

    def path(self, absolute: Path) -> Path:
        """Returns the path to use inside the block. Make the argument absolute before the block,
        which can change the working directory."""
        if absolute.is_relative_to(self.outside):
            return self.inside / absolute.relative_to(self.outside)
        return absolute


@contextmanager
def as_owner_of_folder(folder: Path) -> Iterator[Place]:
    """Makes root work inside the --dir folder, as its owner."""
    if os.geteuid() != 0:
        yield Place(folder, folder)
        return
    with _working_directory(folder), _as_owner():
        yield Place(folder, Path())


@contextmanager
def as_owner_of_data_directory(data_dir: Path) -> Iterator[Place]:
    """Makes root work inside a data directory, as its owner, if another user can change it. Raises
    click.UsageError if the owner cannot write the files in it."""
    if not _is_exposed(data_dir):
        yield Place(data_dir, data_dir)
        return
    data_dir = data_dir.absolute()
    with _working_directory(data_dir), _as_owner():
        # A directory that is a mount point contains lost+found, which belongs to root.
        names = set(os.listdir()) - {"lost+found"}
        if not all(os.access(name, os.W_OK, effective_ids=True) for name in names):
            user, shown = os.geteuid(), shlex.quote(str(data_dir))
            raise click.UsageError(
                f"root acts as the owner of {data_dir}, but user {user} cannot write the files in "
                f"it; run `chown -R {user} {shown}`, or `chown root {shown}` if the node runs as "
                "root"
            )
        yield Place(data_dir, _name_of_working_directory(data_dir))


@contextmanager
def as_owner_with_backup(directory: Path, backup: Path) -> Iterator[tuple[Place, Path]]:
    """Makes root create a directory and work inside it, as its owner, if another user can change
    it. Also yields the path of the backup, which is a temporary copy if only root can read the
    original."""
    if _is_exposed(directory):
        trusted_paths.make_directories(directory, DIRECTORY_MODE)
    # A directory that root has just created, for example in /tmp, may no longer be exposed.
    if not _is_exposed(directory):
        yield Place(directory, directory), backup
        return
    directory, backup = directory.absolute(), backup.absolute()
    with ExitStack() as stack:
        with trusted_paths.open_to_read(backup) as original:
            stack.enter_context(_working_directory(directory))
            # The copy has no name, so the directory's owner cannot read a file that is refused.
            copy = stack.enter_context(closing(NamelessFile(Path()))).file
            os.fchmod(copy.fileno(), 0o444)
            stack.enter_context(_as_owner())
            if not os.access(backup, os.R_OK, effective_ids=True):
                shutil.copyfileobj(original, copy)
                copy.flush()
                backup = Path(f"/dev/fd/{copy.fileno()}")
        yield Place(directory, _name_of_working_directory(directory)), backup


def _name_of_working_directory(path: Path) -> Path:
    """Returns the full path, which is clearer in messages, unless root would be the one to follow
    it or the owner cannot reach it."""
    with suppress(OSError):
        if os.geteuid() != 0 and path.samefile("."):
            return path
    return Path()


def _is_exposed(directory: Path) -> bool:
    """Returns whether this process is root, and another user could put links into its way."""
    return os.geteuid() == 0 and not trusted_paths.is_controlled_by_root(directory)


@contextmanager
def _working_directory(directory: Path) -> Iterator[None]:
    """Changes into the directory, so that relative paths keep working if the owner cannot reach the
    directory, or replaces it."""
    with ExitStack() as undo:
        former = os.open(".", system.SEARCH_DIRECTORY)
        undo.callback(os.close, former)
        undo.callback(os.fchdir, former)
        descriptor = trusted_paths.open_path(directory, system.SEARCH_DIRECTORY)
        try:
            if os.fstat(descriptor).st_uid != 0:
                _import_late_modules()
            os.fchdir(descriptor)
        finally:
            os.close(descriptor)
        yield


def _import_late_modules() -> None:
    for name in _LATE_IMPORTS:
        # The module may belong to an extra that is not installed.
        with suppress(ImportError):
            import_module(name)


@contextmanager
def _as_owner() -> Iterator[None]:
    """Acts as the owner of the working directory."""
    with ExitStack() as undo:
        if user := permissions.node_user(Path()):
            # Only root can change the groups, so the user is set last and restored first.
            undo.callback(os.setgroups, os.getgroups())
            undo.callback(os.setegid, os.getegid())
            undo.callback(os.seteuid, 0)
            os.setgroups(user["extra_groups"])
            os.setegid(user["group"])
            os.seteuid(user["user"])
        yield
