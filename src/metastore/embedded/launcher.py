"""The entry point of the node process. attachment.py runs it with the application's interpreter.

The process takes the folder's lock and listens on its socket before importing the node. That way, a
process that loses the race for the lock exits quickly, and all users wait on the socket.

To replace a running node, the process receives the lock and the socket from that node. The lock is
never released in between, so no user can start a node with an older version or older settings.

The process works inside the folder and uses relative paths. If the folder is deleted or renamed and
a new one is created with the same name, this node cannot write into the new folder.
"""

import os
import signal
import socket
import stat
import sys
import time
import traceback
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from metastore.base import file_locks
from metastore.base.private_files import FILE_MODE, share_new_files
from metastore.base.system import connect_to_file
from metastore.embedded import files, permissions
from metastore.embedded.permissions import Access, UnsafeFolder

POLL_INTERVAL_S = 0.01
LOCAL_DISK = "use a folder on a local disk, or a named volume in a container"


def main() -> NoReturn:
    """Forks the node into a child process, and exits as soon as a node is listening.

    This hides the node from servers that wait for any child, as gunicorn does. A failure is
    reported on the last line of output.
    """
    try:  # the installation may have been downgraded while the user was running
        launch = files.decode(os.environ.pop(files.LAUNCH_VARIABLE).encode())
    except files.LaterRelease as error:
        _fail("NodeStopped", str(error))
    folder = Path(sys.argv[-1])
    start, predecessor = files.Start.of(launch), None
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        access = _enter(folder, launch["owner"])
        if launch["replaces"]:
            predecessor, lock, listener = _take_over(start, launch["wait_s"])
        else:
            lock, listener = _lock(launch["wait_s"]), _listen(access)
        _detach(access)
    except UnsafeFolder as error:
        _fail("SettingsInvalid", f"the folder {error}")
    except OSError as error:
        _fail("NodeStopped", str(error))
    if predecessor is not None:
        with predecessor, suppress(OSError):
            predecessor.settimeout(None)
            while predecessor.recv(4096):  # the link ends with the process of the former node
                pass
    _run(folder, start, lock, listener, is_replacement=predecessor is not None)


def _fail(error: str, text: str, **more: object) -> NoReturn:
    sys.exit(files.encode("failed", error=error, text=text, **more).decode().strip())


def _enter(folder: Path, owner: int) -> Access:
    """Makes the folder the working directory. Its path may have changed since the user checked."""
    os.chdir(folder)
    permissions.check_user(Path())
    if os.stat(".").st_uid != owner or permissions.node_user(Path()):
        raise UnsafeFolder("has just changed owner; open it again")
    access = Access.of(Path())
    share_new_files(access.mode)
    return access


def _lock(wait_s: float) -> int:
    """Returns the descriptor with the lock. Exits if another node listens."""
    lock = os.open(".", os.O_RDONLY | os.O_DIRECTORY)  # somebody could delete a lock file
    deadline = time.monotonic() + wait_s
    while not _try_lock(lock):
        if files.connect_or_none(Path()) is not None:
            sys.exit()
        if time.monotonic() > deadline:
            raise OSError(
                f"another process has locked the folder, but no node responded within {wait_s:g} "
                "s. The folder may be on a network file system and in use on another machine, "
                "the process may be paused, or this user may not have permission to use the "
                "socket"
            )
        time.sleep(POLL_INTERVAL_S)
    return lock


def _try_lock(lock: int) -> bool:
    try:
        return file_locks.try_lock(lock)
    except OSError as error:
        text = f"its file system does not support locks ({error.strerror}); {LOCAL_DISK}"
        raise OSError(text) from None


def _listen(access: Access) -> socket.socket:
    try:
        listener = files.listen(files.SOCKET, access)
        with socket.socket(socket.AF_UNIX) as probe:  # some file systems only pretend
            connect_to_file(probe, Path(files.SOCKET), files.CONTROL)
    except OSError as error:
        reason = error.strerror or error
        if os.stat(".").st_mode & stat.S_ISVTX and os.path.lexists(files.SOCKET):
            text = f"cannot replace another user's socket ({reason}); run `chmod -t`"
            raise OSError(f"{text} on the folder, or use a subdirectory") from None
        text = f"its file system does not support Unix sockets ({reason}); {LOCAL_DISK}"
        raise OSError(text) from None
    return listener


def _take_over(start: files.Start, wait_s: float) -> tuple[socket.socket, int, socket.socket]:
    """Returns a link to the running node, its lock and its socket. Exits if that node has ended, or
    needs no successor any more. Wrong settings do not stop it."""
    from metastore.embedded import host

    if (failure := host.failure_or_none(start)) is not None:
        _fail(**failure)
    if (link := files.connect_or_none(Path())) is None:
        sys.exit()
    link.settimeout(wait_s)
    files.send(link, "replace", start=start._asdict())
    descriptors: list[int] = []
    with suppress(ConnectionError):
        descriptors = socket.recv_fds(link, 1 << 16, 2)[1]
    if len(descriptors) != 2 or not os.path.samestat(os.fstat(descriptors[0]), os.stat(".")):
        sys.exit()
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    return link, descriptors[0], socket.socket(fileno=descriptors[1])


def _detach(access: Access) -> None:
    """Continues in a child whose output goes to the log."""
    with suppress(FileNotFoundError):
        found = os.lstat(files.LOG)
        is_own_file = stat.S_ISREG(found.st_mode) and found.st_nlink == 1
        if not (is_own_file and os.access(files.LOG, os.R_OK | os.W_OK)):
            os.unlink(files.LOG)
    flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | permissions.UNTRUSTED_FLAGS
    log = os.open(files.LOG, flags, FILE_MODE)
    access.apply(log)
    if os.fork():
        os._exit(0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)


def _run(
    folder: Path, start: files.Start, lock: int, listener: socket.socket, *, is_replacement: bool
) -> NoReturn:
    has_successor = False
    try:
        from metastore.embedded import host

        has_successor = host.run(folder, start, lock, listener, is_replacement=is_replacement)
    except Exception as error:  # for example an incomplete installation
        traceback.print_exc()
        files.refuse_waiting(listener, {"error": "NodeStopped", "text": repr(error)})
    for name in (files.STATUS,) if has_successor else (files.STATUS, files.SOCKET):
        with suppress(OSError):
            os.unlink(name)  # many tools cannot copy a socket
    os._exit(0)  # the links end with the process, so a user that sees their end finds the lock free
