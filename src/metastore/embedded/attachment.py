"""The link of one process to the node of a folder. It starts the node, and starts it again.

The link carries no requests. It shows the node who uses the folder, and it shows the user when the
node ends. A thread waits for this end, so a member of a cluster comes back even if the client talks
only to other nodes.
"""

import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from weakref import WeakSet

from metastore import __version__
from metastore.base import file_locks
from metastore.base.system import peer_process_id
from metastore.client.errors import BindFailed, MetastoreError, NodeStopped, SettingsInvalid
from metastore.client.leases.lease_state import LeaseState
from metastore.client.log import LOG
from metastore.client.process_bound import ForkAware, abandon
from metastore.embedded import files
from metastore.transport.addresses import parse_connect_address, parse_node_address

START_S_MAX = 60.0  # a node with much data reads it first
TURN_S_MAX = 2.0  # after this time, a process no longer waits for another one that starts the node
FORK_S_MAX = 0.1  # that the first connection of a forked process waits for its link
POLL_INTERVAL_S = 0.005  # between two attempts to connect during this wait
ATTEMPTS_MAX = 20  # to reach a node, which can be stopping or be replaced at that moment
RESTART_S_MIN = 1.0  # between two starts of a node that fails again and again
RESTART_S_MAX = 30.0  # the same, while no call waits for the node
_ERRORS = {error.__name__: error for error in (SettingsInvalid, BindFailed, NodeStopped)}


class Attachment(ForkAware):
    """Makes this process a user of the folder, until `close`. Returns when the node listens.

    Any thread can use the object. A forked process attaches at its first use. Raises
    SettingsInvalid, BindFailed or NodeStopped."""

    address: str  # of the node, which can have another one after a new start
    secret_file: str  # "" if the node has none

    def __init__(self, folder: Path, settings: dict[str, str]) -> None:
        super().__init__()
        self.folder = folder.resolve()  # the path can lead through a release that will be deleted
        self._is_closed = False
        # Resolved now, because the working directory can change or be deleted before a restart.
        self._start = files.Start({}, __version__, _python(), _import_path(), {})
        self._reset()
        self._keep_attached(self._attach(settings))

    def _reset(self) -> None:
        self._lock = threading.RLock()  # reentrant, for `close` in a signal handler
        self._link: socket.socket | None = None
        self._leases: WeakSet[LeaseState] = WeakSet()  # they would keep the client in memory
        self._problem = ""
        self.is_refused = False  # by the cluster, for good
        self._has_tried = threading.Event()  # to attach this process
        self._is_needed = threading.Event()

    def _restart(self) -> None:
        abandon(self._link)
        self._reset()
        if not self._is_closed:
            self._keep_attached(None)

    def problem(self) -> str:
        """Returns why the node does not run, or "". A node that has failed is then tried again."""
        self._follow_fork()
        # Since a fork, the node of another folder may have taken the inherited address.
        if not self._has_tried.wait(FORK_S_MAX):
            return f"the node of {self.folder} is starting"
        if problem := self._problem:
            self._is_needed.set()
        return problem

    def end_with_process(self, lease: LeaseState) -> None:
        """Asks the node to revoke the lease when this process has ended."""
        self._follow_fork()
        with self._lock:
            self._leases.add(lease)
            self._send_leases()

    def _send_leases(self) -> None:
        """A node that hangs must not block a client that uses the other members. A lease that the
        node has missed ends with its time to live, unless the next message names it."""
        if (link := self._link) is not None and _is_writable(link):
            files.send(link, "leases", ids=[lease.id for lease in self._leases])

    def close(self) -> None:
        """Never blocks, so a finalizer can call this method."""
        self._is_closed = True
        if os.getpid() == self._process_id:
            self._is_needed.set()
            if (link := self._link) is not None:
                with suppress(OSError):  # also ends the copies that forked processes have
                    link.shutdown(socket.SHUT_RDWR)

    def _attach(self, settings: dict[str, str]) -> socket.socket:
        start = self._start._replace(settings=settings)
        log = self.folder / files.LOG
        try:
            for _ in range(ATTEMPTS_MAX):
                if self._is_closed:  # while the thread waited for a node that has ended again
                    raise NodeStopped(f"the client of {self.folder} is closed")
                with ExitStack() as undo:
                    link = _connect_or_none(self.folder, start)
                    if link is not None and self._greet(undo.enter_context(link), start):
                        undo.pop_all()
                        return link
        except TimeoutError:
            text = f"the node of {self.folder} did not answer within {START_S_MAX:g} s"
            raise NodeStopped(f"{text}; see {log}") from None
        except OSError as error:
            if not os.path.lexists(self.folder) and isinstance(error, FileNotFoundError):
                text = f"the folder {self.folder} was moved or deleted; restart the program"
                raise NodeStopped(f"{text}, or put a folder there") from None
            raise NodeStopped(f"cannot use the folder {self.folder}: {error}") from None
        text = f"the node of {self.folder} ends at each start; see {log}"
        with suppress(OSError, IndexError):
            text += f", which ends with: {log.read_text(errors='replace').splitlines()[-1]}"
        raise NodeStopped(text)

    def _greet(self, link: socket.socket, start: files.Start) -> bool:
        """Returns False if the node has ended without an answer for this user."""
        link.settimeout(START_S_MAX)
        files.send(link, "attach", start=start)
        reader = files.Reader(link)
        while not (messages := reader.read_or_none()):
            if messages is None:
                return False
        if (answer := messages[-1])["kind"] == "failed":
            if answer.get("own_settings", start.own_settings) != start.own_settings:
                return False  # it has failed with the settings of another user
            self.is_refused = answer.get("is_refused", False)
            raise self._error_of(answer)
        link.settimeout(None)
        if not peer_process_id(link):
            _check_reachable(self.folder, answer["address"])
        with self._lock:
            self.address = answer["address"]
            self.secret_file = files.secret_in(self.folder, answer["secret_file"])
            self._start = self._start._replace(known=answer["settings"])
            self._link, self._problem, self.is_refused = link, "", False
            self._has_tried.set()
            self._send_leases()
        return True

    def _error_of(self, failure: files.Message) -> MetastoreError:
        error = _ERRORS.get(failure["error"], NodeStopped)
        return error(f"the node of {self.folder} cannot run: {failure['text']}")

    def _keep_attached(self, link: socket.socket | None) -> None:
        thread = threading.Thread(target=self._run, args=(link, os.getpid()), daemon=True)
        thread.name = "metastore-folder"
        thread.start()

    def _run(self, link: socket.socket | None, process_id: int) -> None:
        # Under gevent, this thread is a greenlet, which a fork copies.
        def continues() -> bool:
            return not self._is_closed and os.getpid() == process_id

        allowed_at = 0.0
        while link is not None or continues():
            if link is not None:
                with link:
                    problem = self._wait_for_end(link) if continues() else ""
                if not continues():
                    return
                self._link, self._problem, link = None, problem, None
            time.sleep(max(0.0, allowed_at - time.monotonic()))
            allowed_at = time.monotonic() + RESTART_S_MIN
            try:
                link = self._attach({}) if continues() else None
            except MetastoreError as error:
                if self._problem != str(error) and continues():
                    LOG.error("%s", error)
                self._problem = str(error)
                self._has_tried.set()
                while self.is_refused and continues() and self._is_refusal_stored():
                    time.sleep(RESTART_S_MIN)
                self._is_needed.wait(0 if self.is_refused else RESTART_S_MAX)
                self._is_needed.clear()

    def _is_refusal_stored(self) -> bool:
        return os.path.exists(self.folder / files.REFUSAL)

    def _wait_for_end(self, link: socket.socket) -> str:
        """Returns the cause, as far as the node has reported one."""
        problem = f"the node of {self.folder} has ended, and is started again"
        reader = files.Reader(link)
        with suppress(OSError, ValueError):
            while (messages := reader.read_or_none()) is not None:
                for message in messages:
                    problem = str(self._error_of(message))
                    LOG.error("%s", problem)
                    self.is_refused = message.get("is_refused", False)
        if self.is_refused:  # the store of this folder protects nothing any more
            with self._lock:
                for lease in self._leases:
                    lease.lose(problem)
        return problem


def _connect_or_none(folder: Path, start: files.Start) -> socket.socket | None:
    """Returns a link to the node, and starts the node if necessary. Raises OSError."""
    deadline = time.monotonic() + TURN_S_MAX
    while (link := files.connect_or_none(folder)) is None:
        with _turn(folder) as has_turn:
            if has_turn or time.monotonic() > deadline:
                if (link := files.connect_or_none(folder)) is None:
                    _start_host(folder, start)
                return link or files.connect_or_none(folder)
        time.sleep(POLL_INTERVAL_S)
    return link


@contextmanager
def _turn(folder: Path) -> Iterator[bool]:
    """Yields False while another process starts the node. This only saves work: of several nodes,
    the lock of the folder would let one run."""
    descriptor = os.open(folder / files.LOCK, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        # A file of root would lock the owner out. A link could lead to a file of the system.
        if os.geteuid() == 0 and os.fstat(descriptor).st_nlink == 1:
            status = folder.stat()
            os.fchown(descriptor, status.st_uid, status.st_gid)
        try:
            has_turn = file_locks.try_lock(descriptor)
        except OSError:  # the file system has no locks
            has_turn = True
        yield has_turn
    finally:
        with suppress(OSError):
            file_locks.unlock(descriptor)
        os.close(descriptor)


def _start_host(folder: Path, start: files.Start) -> None:
    """Returns when a node listens. The child of this process has then ended, and has left the node
    to a child of its own. So a server that waits for any child, as gunicorn does, never sees it."""
    if not start.python:
        raise NodeStopped(
            "a frozen program (PyInstaller, cx_Freeze) has no Python to start the node of "
            f"{folder}; run `metastore serve` beside it, and set METASTORE_URL"
        )
    if not os.path.exists(start.python):
        raise NodeStopped(
            f"cannot start the node, because {start.python} is gone; restart the program"
        )
    status = folder.stat()
    # Files of root would lock the owner out after a command with sudo.
    is_for_owner = os.geteuid() == 0 and status.st_uid != 0
    ended = subprocess.run(
        start.command(folder),
        env={**os.environ, **start.variables()},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        start_new_session=True,  # Ctrl-C is for the program, which may still need the node
        user=status.st_uid if is_for_owner else None,
        group=status.st_gid if is_for_owner else None,
        extra_groups=[] if is_for_owner else None,
        check=False,
    )
    # The exit code is lost in a program that ignores or handles SIGCHLD.
    lines = ended.stderr.decode(errors="replace").strip().splitlines()
    if ended.returncode or (lines and not (folder / files.CONTROL).exists()):
        reason = lines[-1] if lines else f"{start.python} ended with {ended.returncode}"
        raise NodeStopped(f"the node of {folder} cannot start: {reason}")


def _is_writable(link: socket.socket) -> bool:
    poll = select.poll()
    try:
        poll.register(link, select.POLLOUT)
    except (OSError, ValueError):  # the link was closed meanwhile
        return False
    return bool(poll.poll(0))


def _check_reachable(folder: Path, address: str) -> None:
    """Containers can share a volume without sharing their loopback interface."""
    client = parse_connect_address(parse_node_address(address).client)
    try:
        socket.create_connection((client.host, client.port), 1.0).close()
    except OSError:
        raise NodeStopped(
            f"the node of {folder} runs in another container, and {address} does not lead to it "
            "from here; give it an `address` in the network of the containers, and give this "
            "container METASTORE_URL"
        ) from None


def _python() -> str:
    """Returns the interpreter. In a server that embeds Python, `sys.executable` is the server."""
    if getattr(sys, "frozen", False):
        return ""
    if Path(sys.executable or "").name.lower().startswith(("python", "pypy")):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", "python3")


def _import_path() -> list[str]:
    return [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)]
