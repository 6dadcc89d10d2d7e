"""Drives the ClientStateMachine of one process, which starts and restarts the folder's node.

Requests use separate connections to the same socket. The control connection tells the node who is
using the folder, and tells the user when the node exits. A thread waits for that, so a cluster
member is restarted even if the client only talks to other nodes.
"""

import os
import selectors
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from weakref import WeakSet

from metastore import __version__
from metastore.client.errors import MetastoreError, NodeStopped, SettingsInvalid
from metastore.client.leases.lease_state import LeaseState
from metastore.client.process.log import LOG
from metastore.client.process.process_bound import ForkAware, leak
from metastore.embedded import control_socket, files, messages, permissions, progress
from metastore.embedded.client_machine import (
    CONNECTED,
    SETTLED,
    WAITING,
    ActionResult,
    ClientStateMachine,
    Event,
    State,
)
from metastore.embedded.messages import Attach, Failed, Leases, Outdated, Ready, Start, Stopping
from metastore.embedded.spawning import Launcher, start_lock
from metastore.health.releases import judge_release

START_S_MAX = 60.0  # how long a process waits for a node that shows no progress
# After this many connection attempts, a process stops relying on others to start the node.
SHARED_ATTEMPTS_MAX = 3
# After a fork, how long opening a connection waits for this process to reattach to the node.
FORK_S_MAX = 0.1
RESTART_S_MIN = 1.0  # the minimum interval between restarts of a node that keeps failing
RESTART_S_MAX = 30.0  # the delay before retrying a failed start; a client call ends the wait early


@dataclass
class _Shared:
    """The part of an attachment that stays valid in a forked process."""

    launcher: Launcher
    may_replace: bool
    notify: Callable[[str], None]
    is_closed: bool = False  # set by Attachment.close
    # Set by the driver whenever it attaches to a node.
    address: str = ""
    secret_file: str = ""


class Attachment(ForkAware):
    """Registers this process as a user of the folder until `close` is called.

    The constructor returns once the node has loaded its data, or raises SettingsInvalid, BindFailed
    or NodeStopped. The object is thread-safe, and a forked process attaches on first use.

    Unless `may_replace` is set, a running node with matching settings is never replaced, and a
    newer node causes no warning. `wait_s` limits the wait for a node that shows no progress, and
    defaults to START_S_MAX. `notify` gets a line for the user if loading takes long.
    """

    def __init__(
        self,
        folder: Path,
        settings: dict[str, str],
        *,
        may_replace: bool = True,
        wait_s: float | None = None,
        notify: Callable[[str], None] = LOG.warning,
    ) -> None:
        super().__init__()
        # Resolve symlinks now, because the path may pass through a deployment's release directory
        # that is deleted later.
        self.folder = folder.resolve()
        # Resolved now, because the working directory can change or be deleted before a restart.
        launcher = Launcher(self.folder, wait_s or START_S_MAX)
        self._shared = _Shared(launcher, may_replace, notify)
        self._driver = _Driver(self._shared, settings, known={})
        try:
            while self.machine.state not in SETTLED:
                self._driver.step(is_opening=True)
                if self._driver.is_inherited:
                    # The process forked during the step, and this greenlet continues in the child.
                    leak(self._driver)
                    self._process_id = os.getpid()
                    self._driver = _Driver(self._shared, settings, known={})
        except BaseException:
            self._driver.close_connection()
            raise
        if self.machine.error is not None:
            raise self.machine.error
        self._driver.start_thread()

    def _restart(self) -> None:
        if self._driver.is_inherited:  # replace it once per fork, even if `_restart` is retried
            leak(self._driver)
            self._driver = _Driver(self._shared, {}, self.machine.start.known)
        self._driver.start_thread()

    @property
    def machine(self) -> ClientStateMachine:
        return self._driver.machine

    @property
    def address(self) -> str:
        """The node's network address, or "" if it has none. A restart can change it."""
        return self._shared.address

    @property
    def secret_file(self) -> str:
        """The path of the node's secret, or "" if it has none."""
        return self._shared.secret_file

    def problem(self) -> str:
        """Returns why the node is not running, or "". Also retries a node that has failed."""
        self._follow_fork()
        return self._driver.problem()

    def failure(self) -> str:
        """Returns why the node is not running, or why it has just been restarted, or ""."""
        return self._driver.machine.failure(time.monotonic())

    def is_loading(self) -> bool:
        """Returns whether a node is on its way; see ClientEnvironment."""
        return not self._shared.is_closed and self._driver.machine.is_loading(time.monotonic())

    def end_with_process(self, lease: LeaseState) -> None:
        """Tells the node to revoke the lease when this process exits."""
        self._follow_fork()
        self._driver.add_lease(lease)

    def close(self) -> None:
        """Detaches without blocking, so that a finalizer can call this method."""
        self._shared.is_closed = True
        if not self._driver.is_inherited:
            self._driver.interrupt()


class _Driver:
    """Performs the steps of the state machine in one process. A fork gets a new driver."""

    def __init__(self, shared: _Shared, settings: dict[str, str], known: dict[str, str]) -> None:
        self._process_id = os.getpid()
        self._shared, self._launcher, self._folder = shared, shared.launcher, shared.launcher.folder
        node = f"the node for {self._folder}"
        start = Start(settings, __version__ if shared.may_replace else "", known)
        count_starts = partial(progress.count_starts, self._folder)
        self.machine = ClientStateMachine(
            node, __version__, shared.may_replace, judge_release, _has_host, count_starts, start
        )
        self._lock = threading.RLock()  # reentrant, because a signal handler may call `close`
        self._connection: socket.socket | None = None
        # Weak references, because the leases would otherwise keep the client alive.
        self._leases: WeakSet[LeaseState] = WeakSet()
        self._restart_at = 0.0
        self._has_settled = threading.Event()
        self._is_needed = threading.Event()
        self._has_thread = threading.Lock()  # taken for good by the one thread that runs `machine`

    @property
    def is_inherited(self) -> bool:
        return os.getpid() != self._process_id

    def start_thread(self) -> None:
        """Performs all further steps in the background. Idempotent."""
        if not self._shared.is_closed:
            threading.Thread(target=self._run, name="metastore-folder", daemon=True).start()

    def step(self, *, is_opening: bool = False) -> str:
        """Performs the step of the current state, and moves to the next state. Returns the cause
        of a failure, unless the previous restart has failed in the same way."""
        try:
            return self._handle(self._perform())
        except (MetastoreError, OSError, ValueError, TypeError) as error:
            if is_opening and self._is_from_signal_handler(error):
                raise
            return self._handle(self._explain(error))

    def problem(self) -> str:
        # Since a fork, the folder may have got a node that this process must not use.
        if self._has_settled.wait(FORK_S_MAX) and self.machine.state is not State.ATTACHED:
            self._is_needed.set()
        return self.machine.problem()

    def add_lease(self, lease: LeaseState) -> None:
        with self._lock:
            self._leases.add(lease)
            self._send_leases()

    def interrupt(self) -> None:
        """Ends the thread's wait for a retry or for a message."""
        self._is_needed.set()
        if (connection := self._connection) is not None:
            # Unlike close, shutdown also ends the copies of this connection that forked children
            # have inherited.
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def close_connection(self) -> None:
        with self._lock, suppress(OSError):  # the application may have closed all descriptors
            connection, self._connection = self._connection, None
            if connection is not None:
                connection.close()

    def _run(self) -> None:
        if self.is_inherited or not self._has_thread.acquire(blocking=False):
            return
        while self._continues():
            if failure := self.step():
                LOG.error("%s", failure)
        if not self.is_inherited:
            self.close_connection()

    def _continues(self) -> bool:
        # Under gevent, the thread is a greenlet, which a fork copies in the middle of a step.
        return not self.is_inherited and not self._shared.is_closed

    def _is_from_signal_handler(self, error: Exception) -> bool:
        """Returns whether the current step cannot have raised this error itself."""
        if isinstance(error, MetastoreError | permissions.UnsafeFolder | messages.LaterRelease):
            return False
        if isinstance(error, OSError):
            return error.errno is None
        # In the WAITING states, a node's malformed message can raise ValueError or TypeError.
        return self.machine.state not in WAITING

    def _handle(self, outcome: ActionResult) -> str:
        if not self._continues():
            return ""
        machine, reported = self.machine, self.machine.failure(time.monotonic())
        machine.handle(outcome, time.monotonic())
        if machine.warning:
            _warn_once(machine.warning)
        if machine.state in SETTLED:
            self._has_settled.set()
        if machine.state not in CONNECTED:
            self.close_connection()
        return "" if str(machine.error or "") in reported else str(machine.error)

    def _perform(self) -> ActionResult:
        match self.machine.state:
            case State.CONNECTING:
                self._launcher.check_folder()
                permissions.check_user(self._folder)
                self._connection = control_socket.connect_or_none(self._folder)
                return Event.NO_NODE if self._connection is None else Event.DONE
            case State.STARTING | State.REPLACING:
                return self._launch()
            case State.ASKING if self._connection:
                return self._ask(self._connection)
            case State.LOADING if self._connection:
                return self._await_reply(self._connection)
            case State.GIVING_UP:
                return _exits_every_time(self._folder)
            case State.ATTACHED:
                news = (one for one in self._received if isinstance(one, Failed | Stopping))
                found = next(news, Event.NO_NODE)
                return Event.PROGRESS if isinstance(found, Stopping) else found
            case State.FAILED:
                self._is_needed.wait(RESTART_S_MAX)
                self._is_needed.clear()
            case State.REFUSED:
                with self._lock:  # the cluster has refused this node, so mark the leases as lost
                    for lease in self._leases:
                        lease.lose(self.machine.problem())
                if os.path.exists(self._folder / files.REFUSAL):
                    time.sleep(RESTART_S_MIN)
                    return Event.REFUSAL
            case State.DETACHED:
                time.sleep(max(0.0, self._restart_at - time.monotonic()))
                self._restart_at = time.monotonic() + RESTART_S_MIN
        return Event.DONE

    def _launch(self) -> ActionResult:
        machine = self.machine
        with start_lock(self._folder) as has_waited:
            # After a crash or a deployment, many workers get here at once, and one start is enough.
            if self._shared.is_closed or (has_waited and machine.attempts <= SHARED_ATTEMPTS_MAX):
                return Event.DONE
            failure = self._launcher.run(machine.start, machine.replaces)
        return failure or Event.DONE

    def _ask(self, connection: socket.socket) -> ActionResult:
        connection.settimeout(self._launcher.wait_s)
        control_socket.send(connection, Attach(self.machine.start))
        observer = progress.Observer(self._folder, self._launcher.wait_s, self._shared.notify)
        self._received = observer.messages_of(connection)
        return self._await_reply(connection)

    def _await_reply(self, connection: socket.socket) -> ActionResult:
        replies = (
            one for one in self._received if isinstance(one, Ready | Outdated | Failed | None)
        )
        if isinstance(reply := next(replies, Event.NO_NODE), Ready):
            connection.settimeout(None)
            self._shared.address = reply.address
            self._shared.secret_file = files.secret_in(self._folder, reply.secret_file)
            # Once ATTACHED, this process can take a lock through this node, and die at once.
            self._send_leases()
        return reply or Event.PROGRESS

    def _send_leases(self) -> None:
        """A node that hangs must not block a client that uses the other members. A lease that the
        node has missed ends with its time to live, unless the next message names it."""
        with self._lock:
            if self._leases and self._connection and _is_writable(self._connection):
                control_socket.send(self._connection, Leases([lease.id for lease in self._leases]))

    def _explain(self, error: Exception) -> MetastoreError:
        match error:
            case MetastoreError():
                return error
            case permissions.UnsafeFolder():
                return SettingsInvalid(f"the folder {self._folder} {error}")
            case TimeoutError():
                return NodeStopped(
                    f"the node for {self._folder} did not respond within {self._launcher.wait_s:g} "
                    "s, and shows no progress. Its process or container may be paused, or its "
                    f"disk may be hanging; see {self._folder / files.LOG}"
                )
            case FileNotFoundError() if not os.path.lexists(self._folder):
                text = f"the folder {self._folder} was moved or deleted; restart the application"
                return NodeStopped(f"{text}, or put a folder at that path")
        return NodeStopped(f"cannot use the folder {self._folder}: {error}")


@cache
def _warn_once(text: str) -> None:
    """Logs each text once per process, because a program may open its folder for each request."""
    LOG.warning("%s", text)


def _exits_every_time(folder: Path) -> NodeStopped:
    text = f"the node for {folder} exits every time it is started; see {folder / files.LOG}"
    with suppress(OSError, IndexError):
        last_line = files.read_end(folder / files.LOG).splitlines()[-1].decode(errors="replace")
        text += f", which ends with: {last_line}"
    return NodeStopped(text)


def _has_host(host: str) -> bool:
    # Imported here, because it is rarely needed.
    from metastore.node.settings.this_machine import is_this_machine

    return is_this_machine(host)


def _is_writable(connection: socket.socket) -> bool:
    # The connection can have been closed meanwhile. eventlet removes `select.poll`.
    with suppress(OSError, ValueError), selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_WRITE)
        return bool(selector.select(0))
    return False
