"""One process's link to the node of a folder. Starts the node, and restarts it when it exits.

Requests use separate connections to the same socket. The link tells the node who is using the
folder, and tells the user when the node exits. A thread waits for that, so a cluster member is
restarted even if the client only talks to other nodes.

This is the only module that starts a node, and it always uses the current interpreter.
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
from functools import cache
from pathlib import Path
from weakref import WeakSet

from metastore import __version__
from metastore.base import file_locks
from metastore.client.errors import BindFailed, MetastoreError, NodeStopped, SettingsInvalid
from metastore.client.leases.lease_state import LeaseState
from metastore.client.log import LOG
from metastore.client.process_bound import ForkAware, abandon
from metastore.embedded import files, permissions
from metastore.health.findings import WARNING, Finding
from metastore.health.releases import judge_release, version_key

START_S_MAX = 60.0  # a node with much data reads it first
START_LOCK_S_MAX = (
    2.0  # after this time, a process no longer waits for another one that starts the node
)
FORK_S_MAX = 0.1  # that the first connection of a forked process waits for its link
POLL_INTERVAL_S = 0.005  # between two attempts to connect during this wait
ATTEMPTS_MAX = 20  # to reach a node, which can be stopping or be replaced at that moment
RESTART_S_MIN = 1.0  # between two starts of a node that fails again and again
RESTART_S_MAX = 30.0  # the same, while no call waits for the node
RECOVERY_S = 30.0  # a node that was restarted after a failure may fail again within this time
_ERRORS = {error.__name__: error for error in (SettingsInvalid, BindFailed, NodeStopped)}
# PYTHONPATH could not carry a directory with a colon in its name.
_LAUNCH = (
    "import json, os, sys; "
    f"sys.path[:] = json.loads(os.environ[{files.LAUNCH_VARIABLE!r}])['import_path']; "
    f"from {files.LAUNCHER} import main; main()"
)
# The variables that root passes to the node of another user, who can read them.
_PASSED_VARIABLES = ("PATH", "LANG", "LC_", "TZ", "PYTHON", "LD_LIBRARY_PATH")


class Attachment(ForkAware):
    """Registers this process as a user of the folder until `close` is called.

    The constructor returns once the node is listening, or raises SettingsInvalid, BindFailed or
    NodeStopped. The object is thread-safe, and a forked process attaches on first use.

    Unless `may_replace` is set, a running node with matching settings is never replaced, and a
    newer node causes no warning. `wait_s` limits the wait for the node's reply, and defaults to
    START_S_MAX.
    """

    address: str  # "" if the node has none; it can have another one after a restart
    secret_file: str  # "" if the node has none

    def __init__(
        self,
        folder: Path,
        settings: dict[str, str],
        *,
        may_replace: bool = True,
        wait_s: float | None = None,
    ) -> None:
        super().__init__()
        self.folder = folder.resolve()  # the path can lead through a release that will be deleted
        self._is_closed = False
        self._may_replace = may_replace
        # Resolved now, because the working directory can change or be deleted before a restart.
        self._launcher = Launcher(self.folder, wait_s or START_S_MAX)
        self._start = files.Start({}, __version__ if may_replace else "", {})
        self._reset()
        self._keep_attached(self._attach(settings))

    def _reset(self) -> None:
        self._lock = threading.RLock()  # reentrant, for `close` in a signal handler
        self._link: socket.socket | None = None
        self._leases: WeakSet[LeaseState] = WeakSet()  # they would keep the client in memory
        self._problem = ""
        self._failure = ""  # why the previous node exited or did not start
        self._attached_at = 0.0
        self.is_refused = False  # by the cluster, for good
        self._has_tried = threading.Event()  # to attach this process
        self._is_needed = threading.Event()

    def _restart(self) -> None:
        abandon(self._link)
        self._reset()
        if not self._is_closed:
            self._keep_attached(None)

    def problem(self) -> str:
        """Returns why the node is not running, or "". Also retries a node that has failed."""
        self._follow_fork()
        # Since a fork, the folder may have got a node that this process must not use.
        if not self._has_tried.wait(FORK_S_MAX):
            return f"the node for {self.folder} is starting"
        if problem := self._problem:
            self._is_needed.set()
        return problem

    def failure(self) -> str:
        """Returns why the node is not running, or why it has just been restarted, or "".

        A node accepts users before it applies its log. If it fails at an entry, it therefore seems
        to be running for a moment after each restart."""
        is_recovering = time.monotonic() < self._attached_at + RECOVERY_S
        if not self._problem and self._failure and is_recovering:
            return f"{self._failure} (the node has just been restarted)"
        return self._problem

    def end_with_process(self, lease: LeaseState) -> None:
        """Tells the node to revoke the lease when this process exits."""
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
        """Detaches without blocking, so that a finalizer can call this method."""
        self._is_closed = True
        if os.getpid() == self._process_id:
            self._is_needed.set()
            if (link := self._link) is not None:
                with suppress(OSError):  # also ends the copies that forked processes have
                    link.shutdown(socket.SHUT_RDWR)

    def _attach(self, settings: dict[str, str]) -> socket.socket:
        try:
            self._launcher.check_folder()
            permissions.check_user(self.folder)
            link = self._link_or_none(self._start._replace(settings=settings))
        except permissions.UnsafeFolder as error:
            raise SettingsInvalid(f"the folder {self.folder} {error}") from None
        except TimeoutError:
            raise NodeStopped(
                f"the node for {self.folder} did not respond within {self._launcher.wait_s:g} s. "
                "It may still be starting, its process or container may be paused, or its disk "
                f"may be hanging; see {self.folder / files.LOG}"
            ) from None
        except (OSError, ValueError, KeyError, TypeError) as error:
            if not os.path.lexists(self.folder) and isinstance(error, FileNotFoundError):
                text = f"the folder {self.folder} was moved or deleted; restart the application"
                raise NodeStopped(f"{text}, or put a folder at that path") from None
            raise NodeStopped(f"cannot use the folder {self.folder}: {error}") from None
        if link is not None:
            return link
        log = self.folder / files.LOG
        text = f"the node for {self.folder} exits every time it is started; see {log}"
        with suppress(OSError, IndexError):
            last_line = files.read_end(log).splitlines()[-1].decode(errors="replace")
            text += f", which ends with: {last_line}"
        raise NodeStopped(text)

    def _link_or_none(self, start: files.Start) -> socket.socket | None:
        """Returns an attached link, or None if every node exited without replying."""
        may_wait = True
        for _ in range(ATTEMPTS_MAX):
            if self._is_closed:  # while the thread waited for a node that has ended again
                raise NodeStopped(f"the client for {self.folder} is closed")
            if (link := _connect_or_none(self._launcher, start)) is None:
                continue
            with ExitStack() as undo:
                reply = _ask_or_none(undo.enter_context(link), start, self._launcher.wait_s)
                if reply is None:
                    continue
                if start.version and not start.host and (host := _own_host(reply)):
                    start = start._replace(host=host)  # the next answer is `outdated`
                elif reply["kind"] == "ready":
                    self._on_ready(link, reply)
                    undo.pop_all()
                    return link
                elif reply["kind"] == "outdated":
                    # After a deployment, many workers ask at once, and one successor is enough.
                    if not (may_wait and _has_waited_for_start(self.folder)):
                        start = self._replace_node(start, reply)
                    may_wait = False
                elif _would_fail_too(start, reply):
                    raise self._failed(reply)
        return None

    def _replace_node(self, start: files.Start, outdated: files.Message) -> files.Start:
        """Starts a successor of the running node. Returns the start for the next attempt."""
        try:
            # The successor would find out only after the running node has stopped.
            if (newer := self._judge_node(outdated)) and newer.severity is WARNING:
                raise NodeStopped(
                    f"{newer.text}. It is therefore not restarted with other settings; change them "
                    "with the newer version, or stop the node first (`metastore --dir FOLDER stop`)"
                )
            with _start_lock(self.folder):
                if (failure := self._launcher.run(start, replaces=True)) is not None:
                    raise self._failed(failure)
        except MetastoreError as error:
            if outdated["has_other_settings"]:
                raise
            LOG.warning(
                "keeping the running node, because this process cannot start a replacement: %s",
                error,
            )
            return start._replace(version="", host="")
        return start

    def _judge_node(self, reply: files.Message) -> Finding | None:
        return judge_release(f"the node for {self.folder}", reply["release"])

    def _on_ready(self, link: socket.socket, reply: files.Message) -> None:
        if self._may_replace and (newer := self._judge_node(reply)):
            _warn_once(str(newer))
        link.settimeout(None)
        with self._lock:
            self.address = reply["address"]
            self.secret_file = files.secret_in(self.folder, reply["secret_file"])
            self._start = self._start._replace(known=reply["settings"])
            self._attached_at = time.monotonic()
            self._link, self._problem, self.is_refused = link, "", False
            self._has_tried.set()
            self._send_leases()

    def _failed(self, failure: files.Message) -> MetastoreError:
        """Records a failure of the node, and returns its error."""
        self.is_refused = failure.get("is_refused", False)
        error = _error_of(self.folder, failure)
        if self.is_refused:  # the store of this folder protects nothing any more
            with self._lock:
                for lease in self._leases:
                    lease.lose(str(error))
        return error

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
                if continues():
                    self._log_failure(str(error))
                self._problem = self._failure = str(error)
                self._has_tried.set()
                while self.is_refused and continues() and self._is_refusal_stored():
                    time.sleep(RESTART_S_MIN)
                self._is_needed.wait(0 if self.is_refused else RESTART_S_MAX)
                self._is_needed.clear()

    def _log_failure(self, failure: str) -> None:
        """Logs a failure only once, even if each restart fails again."""
        if failure not in self.failure():
            LOG.error("%s", failure)

    def _is_refusal_stored(self) -> bool:
        return os.path.exists(self.folder / files.REFUSAL)

    def _wait_for_end(self, link: socket.socket) -> str:
        """Returns the cause, as far as the node has reported one."""
        failure = ""
        with suppress(OSError, ValueError, KeyError, TypeError):
            for message in files.messages_of(link, "failed"):
                failure = str(self._failed(message))
                self._log_failure(failure)
                self._problem = failure
        self._failure = failure
        return failure or f"the node for {self.folder} exited and is being restarted"


@cache
def _warn_once(text: str) -> None:
    """Logs each text once per process, because a program may open its folder for each request."""
    LOG.warning("%s", text)


def _error_of(folder: Path, failure: files.Message) -> MetastoreError:
    error = _ERRORS.get(failure["error"], NodeStopped)
    return error(f"the node for {folder} cannot run: {failure['text']}")


def _would_fail_too(start: files.Start, failure: files.Message) -> bool:
    """Returns False if another user started the failed node, with other settings or with an older
    version, which may be unable to read the data."""
    if version_key(failure.get("version", __version__)) < version_key(__version__):
        return False
    return bool(failure.get("own_settings", start.own_settings) == start.own_settings)


def _own_host(reply: files.Message) -> str:
    """Returns the host of the node's address if it leads to this container, but not to the node's.
    Otherwise returns "". A node with a wildcard in `listen` starts in any container."""
    if not (host := str(reply.get("missing_host", ""))):
        return ""
    from metastore.node.settings.this_machine import is_this_machine  # rarely needed

    return host if is_this_machine(host) else ""


def _ask_or_none(link: socket.socket, start: files.Start, wait_s: float) -> files.Message | None:
    """Returns the reply to `attach`, or None if the node exited without replying."""
    link.settimeout(wait_s)
    files.send(link, "attach", start=start._asdict())
    reader = files.Reader(link)
    while (messages := reader.read_or_none()) is not None:
        if replies := [one for one in messages if one["kind"] in ("ready", "outdated", "failed")]:
            return replies[-1]
    return None


def _connect_or_none(launcher: "Launcher", start: files.Start) -> socket.socket | None:
    """Returns a link to the node, and starts the node if necessary. Raises OSError, or the error
    of the start."""
    folder, deadline = launcher.folder, time.monotonic() + START_LOCK_S_MAX
    while (link := files.connect_or_none(folder)) is None:
        with _start_lock(folder) as is_locked:
            if is_locked or time.monotonic() > deadline:
                link = files.connect_or_none(folder)
                if link is None and (failure := launcher.run(start)) is not None:
                    raise _error_of(folder, failure)
                return link or files.connect_or_none(folder)
        time.sleep(POLL_INTERVAL_S)
    return link


def _has_waited_for_start(folder: Path) -> bool:
    """Waits while another process starts a node. Returns False if none was doing so."""
    deadline, has_waited = time.monotonic() + START_LOCK_S_MAX, False
    while time.monotonic() < deadline:
        with _start_lock(folder) as is_locked:
            if is_locked:
                break
        has_waited = True
        time.sleep(POLL_INTERVAL_S)
    return has_waited


@contextmanager
def _start_lock(folder: Path) -> Iterator[bool]:
    """Yields False while another process starts the node. This only saves work when many users
    lose their node at once: of several nodes, the lock of the folder would let one run."""
    with ExitStack() as stack:
        is_locked = True
        with suppress(OSError):  # the folder is new, or its file system has no locks
            descriptor = os.open(folder / files.LOG, os.O_RDONLY | permissions.UNTRUSTED_FLAGS)
            stack.callback(os.close, descriptor)
            is_locked = file_locks.try_lock(descriptor)
            stack.callback(file_locks.unlock, descriptor)
        yield is_locked


class Launcher:
    """Starts nodes with this process's interpreter and `sys.path`; see launcher.py."""

    def __init__(self, folder: Path, wait_s: float) -> None:
        self.folder = folder
        self.wait_s = wait_s  # for an answer of a node
        self._owner: int | None = None  # of the folder, when it was last checked
        self._python = _python()
        self._import_path = [os.path.abspath(one) for one in sys.path if isinstance(one, str)]

    def check_folder(self) -> None:
        """Raises UnsafeFolder or another OSError if the path now leads to another user's store,
        which must not receive the settings that the previous store reported."""
        self._owner = permissions.check_same(self.folder, self._owner)

    def run(self, start: files.Start, *, replaces: bool = False) -> files.Message | None:
        """Returns None once a node is listening, or else the failure. Raises NodeStopped or
        OSError."""
        self._check_python()
        self.check_folder()
        user = permissions.node_user(self.folder)
        launch = {"start": start._asdict(), "replaces": replaces, "wait_s": self.wait_s}
        launch["owner"] = self._owner
        process = subprocess.Popen(
            [self._python, "-P", "-c", _LAUNCH, files.LAUNCHER, str(self.folder)],
            env=self._variables(launch, is_for_other_user=bool(user)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,  # Ctrl-C is for the program, which may still need the node
            **user,
        )
        try:
            lines = process.communicate()[1].strip().splitlines()
        except BaseException:
            # The start continues, so that the next `open` finds a node. A thread reaps the process.
            with suppress(RuntimeError):
                threading.Thread(target=_reap, args=(process,), daemon=True).start()
            raise
        try:
            return files.decode(lines[-1])
        except files.LaterRelease as error:  # the installation was upgraded under this process
            raise NodeStopped(f"the node for {self.folder} cannot start: {error}") from None
        except (ValueError, IndexError):
            pass
        # The exit code is lost in a program that ignores or handles SIGCHLD.
        if process.returncode or (lines and not (self.folder / files.SOCKET).exists()):
            ending = f"{self._python} exited with code {process.returncode}"
            reason = lines[-1].decode(errors="replace") if lines else ending
            raise NodeStopped(f"the node for {self.folder} cannot start: {reason}")
        return None

    def _check_python(self) -> None:
        if not self._python:
            raise NodeStopped(
                "a frozen application (PyInstaller, cx_Freeze) has no Python interpreter to "
                f"start the node for {self.folder}; run `metastore serve` separately and set "
                "METASTORE_URL"
            )
        if not os.path.exists(self._python):
            raise NodeStopped(
                f"cannot start the node, because {self._python} no longer exists; restart the "
                "application"
            )

    def _variables(self, launch: files.Message, *, is_for_other_user: bool) -> dict[str, str]:
        """Returns the environment of the node. Its search paths are absolute, because the node
        works inside the folder, and must not load code from there."""
        variables = {
            name: value
            for name, value in os.environ.items()
            if not is_for_other_user or name.startswith(_PASSED_VARIABLES)
        }
        # For the etcd gateway, which the node starts.
        variables["PYTHONPATH"] = ":".join(one for one in self._import_path if ":" not in one)
        variables["PYTHONSAFEPATH"] = "1"
        if libraries := variables.get("LD_LIBRARY_PATH"):
            variables["LD_LIBRARY_PATH"] = ":".join(filter(os.path.isabs, libraries.split(":")))
        message = files.encode("launch", **launch, import_path=self._import_path)
        variables[files.LAUNCH_VARIABLE] = message.decode()
        return variables


def _reap(process: "subprocess.Popen[bytes]") -> None:
    with process:
        process.wait()


def _is_writable(link: socket.socket) -> bool:
    poll = select.poll()
    try:
        poll.register(link, select.POLLOUT)
    except (OSError, ValueError):  # the link was closed meanwhile
        return False
    return bool(poll.poll(0))


def _python() -> str:
    """Returns the interpreter. In a server that embeds Python, `sys.executable` is the server."""
    if getattr(sys, "frozen", False):
        return ""
    if Path(sys.executable or "").name.lower().startswith(("python", "pypy")):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", "python3")
