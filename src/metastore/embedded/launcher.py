"""The entry point of the node process. spawning.py runs it with the application's interpreter.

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
from contextlib import closing, suppress
from pathlib import Path
from typing import NoReturn, cast

from metastore import __version__
from metastore.base import file_locks
from metastore.base.private_files import FILE_MODE, share_new_files
from metastore.base.system import connect_to_file
from metastore.embedded import control_socket, files, messages, permissions
from metastore.embedded.messages import Failed, Launch, Replace
from metastore.embedded.node_machine import Event, NodeStateMachine, State
from metastore.embedded.permissions import Access, UnsafeFolder
from metastore.embedded.progress import Observer, Reporter

POLL_INTERVAL_S = 0.01
LOCAL_DISK = "use a folder on a local disk, or a named volume in a container"


def main() -> NoReturn:
    """Forks the node into a child process, and exits as soon as a node is listening.

    This hides the node from servers that wait for any child, as gunicorn does. A failure is
    reported on the last line of output.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        launch = messages.decode_or_none(os.environ.pop(messages.LAUNCH_VARIABLE).encode())
        NodeProcess(Path(sys.argv[-1]), cast(Launch, launch)).run()
    except UnsafeFolder as error:
        _fail(Failed(f"the folder {error}", "SettingsInvalid"))
    except (OSError, messages.LaterRelease) as error:
        # LaterRelease means that MetaStore was downgraded while the application was running.
        _fail(Failed(str(error)))


def _fail(failure: Failed) -> NoReturn:
    sys.exit(messages.encode(failure).decode().strip())


class NodeProcess:
    """Performs the steps of a NodeStateMachine. Methods raise UnsafeFolder or another OSError."""

    def __init__(self, folder: Path, launch: Launch) -> None:
        self._folder, self._wait_s, self._replaces = folder, launch.wait_s, launch.replaces
        self._access = _enter(folder, launch.owner)
        self._machine = NodeStateMachine(launch.start, __version__, replaces=bool(launch.replaces))
        # These connections end with the process, so a user that sees their end finds the lock free.
        self._users: list[socket.socket] = []

    def run(self) -> NoReturn:
        machine = self._machine
        while machine.state is not State.EXITING:
            match machine.state:
                case State.LOCKING:
                    machine.handle(self._take_lock())
                case State.REQUESTING if self._replaces:
                    machine.handle(self._take_over(Replace(machine.start, self._replaces.release)))
                case State.AWAITING_PREDECESSOR:
                    with self._predecessor as connection, suppress(ConnectionError):
                        connection.settimeout(None)
                        # The connection closes when the old node exits.
                        while connection.recv(4096):
                            pass
                    machine.handle(Event.DONE)
                case State.STARTING:
                    self._run_node()
                case State.CLEANING_UP:
                    _remove_socket(files.SOCKET)
                    machine.handle(Event.DONE)
        os._exit(0)

    def _take_lock(self) -> Event:
        # Lock the directory itself, because somebody could delete a lock file.
        self._lock = os.open(".", os.O_RDONLY | os.O_DIRECTORY)
        observer = Observer(Path(), self._wait_s)
        while not _try_lock(self._lock):
            if control_socket.connect_or_none(Path()) is not None:
                return Event.NOT_NEEDED
            try:
                # Keep waiting while a node is loading, because its listen backlog may be full.
                observer.sees_progress()
            except TimeoutError:
                raise OSError(
                    "another process has locked the folder, but no node responded within "
                    f"{self._wait_s:g} s. The folder may be on a network file system and in use on "
                    "another machine, the process may be paused, or this user may not have "
                    "permission to use the socket"
                ) from None
            time.sleep(POLL_INTERVAL_S)
        self._listener = _listen(self._access)
        _detach(self._access)
        return Event.DONE

    def _take_over(self, request: Replace) -> Event:
        from metastore.embedded import node_runner

        if (failure := node_runner.failure_or_none(request.start)) is not None:
            _fail(failure)  # exit before the handover, so that the old node keeps running
        if (connection := control_socket.connect_or_none(Path())) is None:
            return Event.NOT_NEEDED
        connection.settimeout(self._wait_s)
        control_socket.send(connection, request)
        if not Observer(Path(), self._wait_s).wait_for(connection):
            return Event.NOT_NEEDED  # another node is loading, and the client will wait for it
        try:
            descriptors = socket.recv_fds(connection, 1 << 16, 2)[1]
        except ConnectionError:
            return Event.NOT_NEEDED
        if len(descriptors) != 2 or not os.path.samestat(os.fstat(descriptors[0]), os.stat(".")):
            return Event.NOT_NEEDED
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        self._predecessor, self._lock = connection, descriptors[0]
        self._listener = socket.socket(fileno=descriptors[1])
        _detach(self._access)
        return Event.DONE

    def _run_node(self) -> None:
        try:
            with closing(Reporter(self._access)) as progress:
                from metastore.embedded.node_runner import NodeRunner

                runner = NodeRunner(
                    self._folder, self._machine, self._lock, self._listener, progress
                )
                failure, self._users = runner.run()
        except Exception as error:  # for example, an ImportError from an incomplete installation
            traceback.print_exc()
            failure = Failed(repr(error))
        if (failure := self._machine.on_end(failure)) is not None:
            control_socket.report(failure, self._listener, self._users)
        _remove_socket(files.STATUS)


def _remove_socket(name: str) -> None:
    with suppress(OSError):
        os.unlink(name)  # a leftover socket would make many tools fail to copy the folder


def _enter(folder: Path, owner: int) -> Access:
    """Makes the folder the working directory. Its path may have changed since the user checked."""
    os.chdir(folder)
    permissions.check_user(Path())
    if os.stat(".").st_uid != owner or permissions.node_user(Path()):
        raise UnsafeFolder("has just changed owner; open it again")
    access = Access.of(Path())
    share_new_files(access.mode)
    return access


def _try_lock(lock: int) -> bool:
    try:
        return file_locks.try_lock(lock)
    except OSError as error:
        text = f"its file system does not support locks ({error.strerror}); {LOCAL_DISK}"
        raise OSError(text) from None


def _listen(access: Access) -> socket.socket:
    try:
        listener = control_socket.listen(files.SOCKET, access)
        # Test the socket, because some file systems allow `bind` but not `connect`.
        with socket.socket(socket.AF_UNIX) as probe:
            connect_to_file(probe, Path(files.SOCKET), control_socket.CONTROL)
    except OSError as error:
        reason = error.strerror or error
        if os.stat(".").st_mode & stat.S_ISVTX and os.path.lexists(files.SOCKET):
            text = f"cannot replace another user's socket ({reason}); run `chmod -t`"
            raise OSError(f"{text} on the folder, or use a subdirectory") from None
        text = f"its file system does not support Unix sockets ({reason}); {LOCAL_DISK}"
        raise OSError(text) from None
    return listener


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
