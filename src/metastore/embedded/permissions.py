"""Access control for a folder: anyone with write access to it can use the store.

The socket and the files are readable and writable for exactly the classes of users (owner, group,
others) that can write to the folder. Other users may have put anything there, so this module
changes files only through descriptors and never follows symbolic links.
"""

import grp
import os
import pwd
import shutil
import stat
import time
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from metastore.base import system
from metastore.base.atomic_files import UNFINISHED, atomic_write
from metastore.base.private_files import DIRECTORY_MODE, FILE_MODE

# For a file that another user can replace. Opening a named pipe would block without O_NONBLOCK.
UNTRUSTED_FLAGS = os.O_NOFOLLOW | os.O_NONBLOCK
_UNCHANGED = -1  # tells chown to leave an ID unchanged
_NO_GROUP = 65534  # the ID of the unprivileged group `nogroup` or `nobody`
# Long enough for the clock behind a file's ctime to advance, except on file systems with coarse
# timestamps, such as whole seconds.
_CLOCK_TICK_S = 0.02

type _Version = tuple[
    int, ...
]  # a file's identity, owner, link count and ctime; see system.version_of


class UnsafeFolder(OSError):
    """This process must not use the folder. The message completes the sentence "the folder X
    ..."."""


def check_user(folder: Path) -> None:
    """Raises UnsafeFolder unless this process may use the folder, or another OSError."""
    status = folder.stat()
    if os.statvfs(folder).f_flag & os.ST_RDONLY:
        raise UnsafeFolder(
            "is on a read-only mount; mount it read-write, even if you only read from the store"
        )
    if not os.access(folder, os.W_OK | os.X_OK, effective_ids=True):
        raise UnsafeFolder(
            f"is not writable for user {os.geteuid()}; run as its owner (user {status.st_uid}), "
            "or make it writable for a group that both users belong to"
        )
    is_shared = _is_member(status.st_gid) and _may_write(system.effective_mode(folder) >> 3)
    # Anybody could have prepared a folder that everybody can write, for example in /tmp.
    if status.st_uid not in (0, os.geteuid()) and not is_shared and not _is_root(status):
        raise UnsafeFolder(
            f"belongs to user {status.st_uid} and is not shared with any group of user "
            f"{os.geteuid()}; run as its owner, or make it writable for a group that both users "
            "belong to"
        )


def check_same(folder: Path, owner: int | None) -> int:
    """Returns the owner of a folder whose path was resolved earlier.

    `owner` is the previous result. Raises UnsafeFolder if the path may now lead to another user's
    store, or another OSError. Only root requires the owner to be unchanged, because a shared folder
    belongs to whichever user restores it.
    """
    status = folder.lstat()
    if stat.S_ISLNK(status.st_mode) or folder.resolve() != folder:
        raise UnsafeFolder(
            "was replaced by a symbolic link; put the folder back, or restart the application"
        )
    if os.geteuid() == 0 and owner not in (None, status.st_uid):
        raise UnsafeFolder(f"no longer belongs to user {owner}; restart the application")
    return status.st_uid


def node_user(folder: Path) -> dict[str, Any]:
    """Returns the arguments of subprocess.Popen that choose the user of the node. Raises OSError.

    Root starts the node as the owner of the folder. Otherwise the owner could make root write to
    any file, and could no longer start the node after a command with sudo."""
    status = folder.stat()
    if status.st_uid == 0 or not _is_root(status):
        return {}
    # The folder's group proves no membership: after `mkdir` and `chown USER`, it is root's group.
    # A group without a name, such as an fsGroup, has no list of members that could be checked.
    groups = [] if _has_name(status.st_gid) else [status.st_gid]
    with suppress(KeyError):  # in a container, a user often has no passwd entry
        entry = pwd.getpwuid(status.st_uid)
        groups = [entry.pw_gid, *os.getgrouplist(entry.pw_name, entry.pw_gid), *groups]
    is_shared = status.st_gid in groups and _may_write(system.effective_mode(folder) >> 3)
    shared = [status.st_gid] if is_shared else []
    return {"user": status.st_uid, "group": (*groups, _NO_GROUP)[0], "extra_groups": shared}


def _has_name(group: int) -> bool:
    try:
        grp.getgrgid(group)
    except KeyError:
        return group == 0  # group 0 is root's group, even if /etc/group does not list it
    return True


def can_node_read(folder: Path, file: Path) -> bool:
    """Returns False if this process is root, and the owner of the folder cannot read the file.
    Raises OSError."""
    if not (user := node_user(folder)):
        return True
    status = file.stat()
    is_in_group = status.st_gid in (user["group"], *user["extra_groups"])
    bits = stat.S_IROTH | (stat.S_IRGRP if is_in_group else 0)
    return status.st_uid == user["user"] or bool(status.st_mode & bits)


def _is_root(folder: os.stat_result) -> bool:
    """Root counts as an ordinary user if it cannot act as the owner of the folder."""
    return system.can_become(folder.st_uid)


def _is_member(group: int) -> bool:
    return group in (os.getegid(), *os.getgroups())


def _may_write(bits: int) -> bool:
    return bits & 0o3 == 0o3  # the write and execute bits


class Access(NamedTuple):
    """The permissions for the contents of a folder. `mode` is the mode of a directory, and files
    get it without the search bits. An id of -1 leaves the owner or the group as it is."""

    mode: int
    owner: int
    group: int

    @classmethod
    def of(cls, folder: Path) -> Access:
        """Returns the permissions for the contents of a folder. Raises OSError."""
        status, bits = folder.stat(), system.effective_mode(folder)
        is_root = _is_root(status)
        owner = status.st_uid if is_root and status.st_uid else _UNCHANGED
        mode = DIRECTORY_MODE
        mode |= stat.S_IRWXG if _may_write(bits >> 3) else 0
        mode |= stat.S_IRWXO if _may_write(bits) else 0
        if mode != DIRECTORY_MODE and (is_root or _is_member(status.st_gid)):
            return cls(mode, owner, status.st_gid)
        # The files have another group than the folder, which must not gain access through them.
        return cls(mode if mode == 0o777 else DIRECTORY_MODE, owner, _UNCHANGED)

    @property
    def is_shared(self) -> bool:
        return self.mode != DIRECTORY_MODE

    @classmethod
    def of_secret(cls, folder: Path) -> Access:
        """Returns the permissions for the secret. A node refuses a secret that users can read but
        not replace, as in a folder with the sticky bit. Raises OSError."""
        access = cls.of(folder)
        is_sticky = folder.stat().st_mode & stat.S_ISVTX
        return access._replace(mode=DIRECTORY_MODE) if is_sticky else access

    def fits(self, status: os.stat_result) -> bool:
        return self.has_ids(status) and stat.S_IMODE(status.st_mode) == self._mode_for(status)

    def fits_socket(self, name: str) -> bool:
        with suppress(OSError):
            status = os.lstat(name)
            return stat.S_IMODE(status.st_mode) == self.mode and self.has_ids(status)
        return False

    def apply(self, descriptor: int) -> None:
        """Gives these permissions to an open file or directory, as far as this process may."""
        self._apply(descriptor, os.fstat(descriptor), ())

    def _apply(
        self, descriptor: int, status: os.stat_result, contained: Container[_Version]
    ) -> None:
        """A file with hard links gains no permissions, unless it is one of the `contained` files,
        whose names are all in the folder. Another user can link a private file into the folder."""
        mode = self._mode_for(status)
        with suppress(OSError):  # fails for another user's file, or on a file system without modes
            if _has_hard_links(status) and system.version_of(status) not in contained:
                mode &= status.st_mode
            else:
                if not self.has_ids(status):
                    os.fchown(descriptor, self.owner, self.group)
                # Otherwise, chmod would extend the group's permissions to the ACL's entries.
                system.remove_acl(descriptor)
            if mode != stat.S_IMODE(status.st_mode):
                os.fchmod(descriptor, mode)

    def _mode_for(self, status: os.stat_result) -> int:
        if not stat.S_ISDIR(status.st_mode):
            return self.mode & 0o666
        # With this bit, new files get the group of the directory.
        return self.mode | (stat.S_ISGID if self.group != _UNCHANGED else 0)

    def has_ids(self, status: os.stat_result) -> bool:
        has_owner = self.owner in (_UNCHANGED, status.st_uid)
        return has_owner and self.group in (_UNCHANGED, status.st_gid)

    def write(self, path: Path, data: bytes) -> None:
        """Atomically replaces a file. Raises OSError."""
        with atomic_write(path, follows_link=False) as file:
            self.apply(file.fileno())
            file.write(data)

    def apply_to_all(self, folder: Path, names: Sequence[str]) -> None:
        """Applies these permissions recursively to the given names in the folder."""
        if self._apply_once(folder, names, ()) and (contained := _contained_files(folder, names)):
            self._apply_once(folder, names, contained)

    def _apply_once(
        self, folder: Path, names: Sequence[str], contained: Container[_Version]
    ) -> bool:
        """Returns whether a file with hard links had other permissions."""
        has_found_links = False
        for parent, name, status in _walk(folder, names):
            is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
            fits = self.fits(status)
            # The status does not show an access control list. These entries guard all others.
            if is_plain and (name in names or not fits) and os.geteuid() in (0, status.st_uid):
                has_found_links |= _has_hard_links(status) and not fits
                with suppress(OSError), _opened(parent, name) as descriptor:
                    # A hard link that is removed right after the open would pass for an only name.
                    if _is_same(status, opened := os.fstat(descriptor)):
                        self._apply(descriptor, opened, contained)
        return has_found_links


def _has_hard_links(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_nlink > 1


def _is_same(listed: os.stat_result, opened: os.stat_result) -> bool:
    has_lost_name = _has_hard_links(listed) and opened.st_nlink < listed.st_nlink
    return os.path.samestat(listed, opened) and not has_lost_name


def _contained_files(folder: Path, names: Sequence[str]) -> set[_Version]:
    """Returns the files with hard links that have no name outside `names`, such as the files that
    RocksDB shares with its checkpoints.

    Another user could rename a link during the count, so that it is counted twice. That changes the
    file's ctime, but only once the clock has advanced, so a second count must confirm the first."""
    if found := _count_names(folder, names):
        time.sleep(_CLOCK_TICK_S)
        found &= _count_names(folder, names)
    return found


def _count_names(folder: Path, names: Sequence[str]) -> set[_Version]:
    """Returns the files with hard links for which one walk finds every name."""
    places: dict[_Version, set[tuple[int, str]]] = defaultdict(set)
    complete = set()
    for parent, name, status in _walk(folder, names):
        if _has_hard_links(status):
            version = system.version_of(status)
            # Identify the parent by its inode, so that a moved directory is not counted twice.
            places[version].add((os.fstat(parent).st_ino, name))
            if len(places[version]) == status.st_nlink:
                complete.add(version)
    return complete


def check_entries(folder: Path, names: Iterable[str]) -> None:
    """Raises UnsafeFolder if another user has left a symbolic link or special file under these
    names. The node would write through such a link with this process's permissions."""
    for _, name, status in _walk(folder, names):
        is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
        if not is_plain and status.st_uid not in (0, os.geteuid()):
            raise UnsafeFolder(
                f"contains {name!r}, a symbolic link or special file owned by user "
                f"{status.st_uid}; remove it"
            )


def take_over_files(folder: Path, name: str) -> None:
    """Replaces files that this process can read but not write with copies that it owns.

    RocksDB creates such files, and another user's node may have died before correcting their modes.
    Empty directories that this process cannot write to are removed. Anything that can be neither
    replaced nor removed is skipped: it is usually a temporary file, and the node reports any file
    that it does need.

    The node must not be running. Raises OSError.
    """
    for parent, child, status in _walk(folder, [name]):
        is_foreign = status.st_uid != os.geteuid()
        if not is_foreign or os.access(child, os.W_OK, dir_fd=parent, effective_ids=True):
            continue
        if stat.S_ISREG(status.st_mode):
            with suppress(PermissionError):
                _replace_by_copy(parent, child)
        elif stat.S_ISDIR(status.st_mode):
            with suppress(OSError):
                os.rmdir(child, dir_fd=parent)


def _replace_by_copy(parent: int, name: str) -> None:
    aside = name + UNFINISHED
    with _opened(parent, name) as source:
        with suppress(FileNotFoundError):
            os.unlink(aside, dir_fd=parent)
        created = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE, dir_fd=parent)
        with open(created, "wb") as copy, open(source, "rb", closefd=False) as original:
            shutil.copyfileobj(original, copy)
            copy.flush()
            os.fchmod(created, stat.S_IMODE(os.fstat(parent).st_mode) & 0o666)
            system.sync_file(created)
    os.rename(aside, name, src_dir_fd=parent, dst_dir_fd=parent)
    system.sync_file(parent)


@contextmanager
def _opened(parent: int, name: str, flags: int = 0) -> Iterator[int]:
    descriptor = os.open(name, os.O_RDONLY | UNTRUSTED_FLAGS | flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _walk(folder: Path, names: Iterable[str]) -> Iterator[tuple[int, str, os.stat_result]]:
    """Yields the descriptor of the parent, the name and the status of each entry, a directory
    before its contents. Skips the entries that vanish or cannot be read."""
    top = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield from _walk_below(top, names)
    finally:
        os.close(top)


def _walk_below(parent: int, names: Iterable[str]) -> Iterator[tuple[int, str, os.stat_result]]:
    for name in names:
        with suppress(OSError), ExitStack() as stack:
            status = os.stat(name, dir_fd=parent, follow_symlinks=False)
            yield parent, name, status
            if stat.S_ISDIR(status.st_mode):
                directory = stack.enter_context(_opened(parent, name, os.O_DIRECTORY))
                yield from _walk_below(directory, os.listdir(directory))
