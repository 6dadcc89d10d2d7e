"""Opens paths so that root follows only the symbolic links that root owns.

Otherwise, a user who can write to a directory on the path could make root read or overwrite any
file. Root therefore resolves a path one name at a time, relative to the descriptor of the previous
directory and with O_NOFOLLOW, so that a link cannot appear between the check and the use. For all
other users, the kernel resolves the path as usual.

Use this module for every path that comes from an argument or a setting. All functions raise
OSError, which is a ForeignLink if the path is refused.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from metastore.base import system

LINKS_MAX = 40  # maximum number of symbolic links in one path, as on Linux
FILE_BYTES_MAX = 4 << 20  # for keys and certificates; a bundle of all authorities has 0.2 MiB
SETTINGS_BYTES_MAX = 256 << 10
_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH

type FilePath = str | os.PathLike[str]


class ForeignLink(PermissionError):
    """Root's path leads through a symbolic link that another user may have placed there."""


class Entry(NamedTuple):
    """A name in an open directory. The file need not exist."""

    directory: int
    name: str


def open_path(path: FilePath, flags: int, mode: int = 0o666) -> int:
    """Does the same as os.open. Can be passed as `opener` to open()."""
    if os.geteuid() != 0:
        return os.open(path, flags, mode)
    with _Walk(path) as walk:
        return walk.open(walk.to_last_name(), flags, mode)


def open_from_start(path: FilePath, flags: int) -> int:
    """An `opener` for a file that is read more than once. On macOS, /dev/fd/N would otherwise
    continue at the position of that descriptor."""
    descriptor = open_path(path, flags)
    with suppress(OSError):  # a pipe is not seekable
        os.lseek(descriptor, 0, os.SEEK_SET)
    return descriptor


def open_to_read(path: FilePath, buffering: int = -1) -> BinaryIO:
    """Opens a file for reading from its first byte."""
    return open(path, "rb", buffering, opener=open_from_start)


def read_bytes(path: FilePath, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Returns the contents of a small file. Raises OSError for a larger one."""
    with open_to_read(path) as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        text = f"it is larger than {bytes_max >> 10:,} KiB; check that it is the right file"
        raise OSError(errno.EFBIG, text, os.fspath(path))
    return data


def read_text(path: FilePath) -> str:
    """Returns a file of settings. Also raises ValueError if it is not UTF-8."""
    return read_bytes(path, SETTINGS_BYTES_MAX).decode("utf-8-sig")


@contextmanager
def descriptor_path(path: Path) -> Iterator[Path]:
    """Yields a name that no other user can redirect, for a library that opens a file by itself.
    The name can be read once."""
    if os.geteuid() != 0:
        yield path
        return
    with open_to_read(path) as file:
        yield Path(f"/dev/fd/{file.fileno()}")


@contextmanager
def entry_of(path: Path, *, follows_link: bool = True) -> Iterator[Entry]:
    """Yields the directory and the name for creating, replacing or removing a file. With
    `follows_link`, a symbolic link stands for the file that it names."""
    if os.geteuid() != 0:
        path = behind_link(path) if follows_link else path
        entry = Entry(os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY), path.name)
    else:
        with _Walk(path) as walk:
            name = walk.to_last_name()
            while follows_link and (link := walk.trusted_link_or_none(name)):
                name = walk.follow(link)
            entry = Entry(walk.open(".", os.O_RDONLY), name)
    try:
        yield entry
    finally:
        os.close(entry.directory)


def behind_link(path: Path) -> Path:
    """Returns the file that a symbolic link names, without any check. Any other path stays as it
    is, because a process may be unable to reach its working directory by the absolute path."""
    return Path(os.path.realpath(path)) if path.is_symlink() else path


def make_directories(path: Path, mode: int = 0o777) -> None:
    """Creates a directory and its parents, unless they exist. The parents get the default mode."""
    if os.geteuid() != 0:
        path.mkdir(mode, parents=True, exist_ok=True)
        return
    for directory in (*reversed(path.parents), path):
        if not directory.is_dir():
            with _Walk(directory) as walk, suppress(FileExistsError):
                name = walk.to_last_name()
                os.mkdir(name, mode if directory == path else 0o777, dir_fd=walk.directory)
    os.close(open_path(path, system.SEARCH_DIRECTORY))


def check(path: FilePath) -> None:
    """Raises ForeignLink if the path is refused at this moment, and no other error. This gives an
    early error message, but does not protect a later use of the path."""
    try:
        if os.geteuid() == 0:
            os.close(open_path(path, system.SEARCH_DIRECTORY))
    except ForeignLink:
        raise
    except OSError, ValueError:
        pass


def is_controlled_by_root(directory: Path) -> bool:
    """Returns whether only root can change where the path leads, and what the directory contains.
    The directory need not exist. Returns False for a path with any symbolic link."""
    directory, is_shared = directory.absolute(), False
    for part in (*reversed(directory.parents), directory):
        try:
            status = part.lstat()
        except OSError:
            break
        is_shared = bool(status.st_mode & _WRITABLE_BY_OTHERS)
        can_be_replaced = is_shared and not status.st_mode & stat.S_ISVTX
        if status.st_uid != 0 or stat.S_ISLNK(status.st_mode) or can_be_replaced:
            return False
    return not is_shared


class _Walk:
    """The resolution of one path by root. `directory` is the descriptor of the current position."""

    def __init__(self, path: FilePath) -> None:
        self._path = os.fspath(path)
        self._links_count = 0

    def __enter__(self) -> _Walk:
        start = "/" if os.path.isabs(self._path) else "."
        self.directory = os.open(start, system.SEARCH_DIRECTORY)
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        os.close(self.directory)
        if isinstance(error, OSError):
            error.filename = self._path

    def to_last_name(self) -> str:
        """Moves to the directory that contains the last name of the path, and returns that name."""
        return self._descend(self._path) if self._path else ""

    def follow(self, link: system.Link) -> str:
        """Does the same as `to_last_name` for the target of a link in the current directory."""
        self._links_count += 1
        if self._links_count > LINKS_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        if os.path.isabs(link.target):
            self._move(os.open("/", system.SEARCH_DIRECTORY))
        return self._descend(link.target)

    def open(self, name: str, flags: int, mode: int = 0) -> int:
        """Opens a name in the current directory, or the file that a trusted link names."""
        follows_link = not flags & (os.O_NOFOLLOW | os.O_EXCL)
        while follows_link and (link := self.trusted_link_or_none(name)):
            # Let the kernel follow its own link, which can lead to a pipe or into another
            # container.
            if link.is_from_kernel:
                return os.open(name, flags, mode, dir_fd=self.directory)
            name = self.follow(link)
        return os.open(name, flags | os.O_NOFOLLOW, mode, dir_fd=self.directory)

    def trusted_link_or_none(self, name: str) -> system.Link | None:
        """Returns None if the name is not a symbolic link. Raises ForeignLink."""
        link = system.read_link_or_none(name, self.directory)
        if link is None:
            return None
        if not link.is_owned_by_root:
            problem = f"belongs to user {link.status.st_uid}"
        elif link.status.st_nlink > 1 and self._can_others_write():
            problem = "is a hard link that another user may have created"
        else:
            return link
        raise ForeignLink(
            errno.EACCES,
            f"root does not follow the symbolic link {name!r}, which {problem}; check where it "
            "leads and use that path, or run as another user",
        )

    def _can_others_write(self) -> bool:
        status = os.fstat(self.directory)
        return status.st_uid != 0 or bool(status.st_mode & _WRITABLE_BY_OTHERS)

    def _descend(self, path: str) -> str:
        *parents, last = path.split("/")
        for name in filter(None, parents):
            self._move(self.open(name, system.SEARCH_DIRECTORY))
        return last or "."

    def _move(self, directory: int) -> None:
        os.close(self.directory)
        self.directory = directory
