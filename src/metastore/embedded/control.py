"""Serves the control socket of a folder, in a thread of the node's process.

The thread greets the users, revokes the leases of those that have died, stops a node that is no
longer needed, and rotates the log. files.py describes the messages.

A closed link proves nothing: its process can still work under a lock. So leases are revoked only
when the kernel reports the end of the process, and only the kernel says which process that is.

Nothing here is imported late, because a deployment can delete the environment of a running node.
"""

import logging
import os
import re
import selectors
import shutil
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from metastore import __version__
from metastore.base.system import peer_process_id, watch_process_end
from metastore.client.client import Client
from metastore.client.errors import MetastoreError, RequestRefused
from metastore.embedded import files
from metastore.node.storage.identity import IDENTITY_FILE

LOG = logging.getLogger("metastore.folder")
LINGER_S = 5.0  # a sole node outlives its last user by this time, so a reload does not restart it
LOG_BYTES_MAX = 5 << 20
POLL_INTERVAL_S = 1.0  # between two looks at the files of the folder
SEND_S_MAX = 1.0
CLOSED_LEASES_MAX = 16  # of the closed clients of one process; older ones must expire


@dataclass(eq=False, slots=True)
class FolderUser:
    """One link. `process_id` is 0 for a process in another container."""

    link: socket.socket
    reader: files.Reader
    process_id: int
    is_attached: bool = False
    leases: list[int] = field(default_factory=list)


class Control:
    """`differs` is Host._differs. `version` is that of the user who has started this node."""

    def __init__(
        self,
        folder: Path,
        listener: socket.socket,
        version: str,
        differs: Callable[[files.Start], bool | files.Message],
    ) -> None:
        self._folder = folder
        self._listener = listener
        # A process that was started before a downgrade must not replace the node again and again.
        self._version = max(version_key(version), version_key(__version__))
        self._differs = differs
        self._selector = selectors.DefaultSelector()
        self._lock = threading.Lock()  # between the thread and `end`
        self._users: set[FolderUser] = set()
        # For each process whose end is watched, the leases of its closed links.
        self._watched: dict[int, deque[int]] = {}
        self._unused_since = 0.0
        self._is_stopping = False
        self._successor: files.Start | None = None
        self.is_started = False

    def serve(self, started: files.LastStart, is_alone: Callable[[], bool]) -> None:
        """Begins to answer. Called again if the node is opened a second time."""
        self._started, self._is_alone = started, is_alone
        if not self.is_started:
            self.is_started, self._unused_since = True, time.monotonic()
            self._revoker = Revoker(started)
            self._register_listener()
            threading.Thread(target=self._run, name="control", daemon=True).start()

    def end(self, failure: files.Message | None) -> files.Start | None:
        """Sends the failure to all who use the node or wait for it. Returns the start that replaces
        this node, or None."""
        self._lock.acquire()  # permanently, so that the thread does nothing more
        if failure is None:
            return self._successor
        links = [user.link for user in self._users]
        with suppress(OSError):
            self._listener.setblocking(False)
            while True:
                links.append(self._listener.accept()[0])
        for link in links:
            files.send(link, "failed", **failure)
        return None

    def _run(self) -> None:
        try:
            while True:
                with self._lock:
                    pause_s = min(self._stop_if_unused(), POLL_INTERVAL_S)
                    self._check_folder()
                    _rotate_log()
                for key, _ in self._selector.select(pause_s):
                    with self._lock:
                        if self._selector.get_map().get(key.fd) is key:
                            key.data()
        except Exception:
            LOG.exception("the control socket has failed, so the node stops")
            os.kill(os.getpid(), signal.SIGTERM)

    def _check_folder(self) -> None:
        if self._is_stopping:
            return
        with suppress(OSError):
            # Otherwise, old users would keep this store, while new ones get the other.
            if (self._folder / files.DATA / IDENTITY_FILE).exists() and not self._folder.samefile(
                "."
            ):
                self._stop(f"another store has taken the place of {self._folder}")
                return
        if not os.path.exists(files.CONTROL) and os.path.exists(f"{files.DATA}/{IDENTITY_FILE}"):
            with suppress(OSError), files.listen() as new:
                self._selector.unregister(self._listener)
                os.dup2(new.fileno(), self._listener.fileno(), inheritable=False)
                self._register_listener()
                LOG.warning("the control socket was deleted, and has been created again")

    def _register_listener(self) -> None:
        self._listener.setblocking(False)
        self._selector.register(self._listener, selectors.EVENT_READ, self._accept)

    def _accept(self) -> None:
        try:
            link = self._listener.accept()[0]
        except OSError:  # the user has gone, or no descriptor is free
            time.sleep(0.01)
            return
        link.settimeout(SEND_S_MAX)
        user = FolderUser(link, files.Reader(link), peer_process_id(link))
        try:
            self._watch(user.process_id)
        except ProcessLookupError:
            link.close()
            return
        self._users.add(user)
        self._selector.register(link, selectors.EVENT_READ, partial(self._receive, user))

    def _watch(self, process_id: int) -> None:
        is_new = process_id and process_id not in self._watched
        if is_new and (end := watch_process_end(process_id)) is not None:
            self._watched[process_id] = deque(maxlen=CLOSED_LEASES_MAX)
            on_death = partial(self._on_death, process_id, end)
            self._selector.register(end, selectors.EVENT_READ, on_death)

    def _receive(self, user: FolderUser) -> bool:
        """Returns False if the link has ended, or has nothing to read."""
        with suppress(OSError, ValueError, KeyError, TypeError):
            if (messages := user.reader.read_or_none()) is not None:
                for message in messages:
                    self._on_message(user, message)
                return True
        self._users.remove(user)
        self._selector.unregister(user.link)
        user.link.close()
        self._unused_since = time.monotonic()
        if user.process_id in self._watched:
            self._watched[user.process_id] += user.leases
        return False

    def _on_message(self, user: FolderUser, message: files.Message) -> None:
        if message["kind"] == "leases":
            user.leases = [int(one) for one in message["ids"]]
        elif message["kind"] == "stop":
            users = {one.process_id for one in self._users if one.is_attached}
            files.send(user.link, "stopping", users=sorted(users))
            self._stop("`metastore stop` was called")
        elif not self._is_stopping:
            self._on_attach(user, files.Start(*message["start"]))

    def _on_attach(self, user: FolderUser, start: files.Start) -> None:
        can_start = os.access(start.python, os.X_OK)
        if version_key(start.version) > self._version and can_start:
            self._stop(f"version {start.version} takes over", start)
        elif isinstance(differs := self._differs(start), dict):
            files.send(user.link, "failed", **differs)
        elif differs and not can_start:
            text = "a frozen program, or one whose Python was deleted, cannot change the settings"
            files.send(user.link, "failed", error="SettingsInvalid", text=text)
        elif differs:
            self._stop(f"process {user.process_id} has other settings", start)
        else:
            user.is_attached = True
            settings, address, secret_file, *_ = self._started
            files.send(
                user.link, "ready", address=address, secret_file=secret_file, settings=settings
            )

    def _on_death(self, process_id: int, end: int) -> None:
        self._selector.unregister(end)
        os.close(end)
        leases = set(self._watched.pop(process_id))
        for user in [one for one in self._users if one.process_id == process_id]:
            # A lease can be named just before the end. A child can keep the link open.
            user.link.setblocking(False)
            while self._receive(user):
                pass
            leases.update(user.leases)
        for lease in leases:
            self._revoker.revoke(lease, process_id)

    def _stop_if_unused(self) -> float:
        """Returns the seconds until the next look."""
        if self._users or self._is_stopping or not self._is_alone():
            return POLL_INTERVAL_S
        if (left_s := self._unused_since + LINGER_S - time.monotonic()) > 0:
            return left_s
        self._stop("no process uses the folder")
        return POLL_INTERVAL_S

    def _stop(self, reason: str, successor: files.Start | None = None) -> None:
        """Users that connect from now on wait for the next node."""
        if not self._is_stopping:
            self._is_stopping, self._successor = True, successor
            self._selector.unregister(self._listener)
            LOG.info("the node stops, because %s", reason)
            os.kill(os.getpid(), signal.SIGTERM)


class Revoker:
    """Revokes leases through the leader, in threads, because there may be no quorum."""

    def __init__(self, started: files.LastStart) -> None:
        self._client = Client(started.address, secret_file=started.secret_file)

    def revoke(self, lease: int, process_id: int) -> None:
        def run() -> None:
            try:
                self._client.admin.revoke(lease)
                LOG.info("process %d has ended, so its lease %x was revoked", process_id, lease)
            except RequestRefused:
                pass  # the process has revoked the lease itself
            except MetastoreError as error:
                LOG.warning("the lease %x of process %d must expire: %s", lease, process_id, error)

        threading.Thread(target=run, daemon=True).start()


def version_key(version: str) -> tuple[int, ...]:
    """Returns a key that sorts versions. "0.2.0rc1" comes before "0.2.0"."""
    release, rest = re.split(r"(?![\d.])", version, maxsplit=1)
    return (
        *map(int, re.findall(r"\d+", release)),
        -bool(rest),
        *map(int, re.findall(r"\d+", rest)),
    )


def _rotate_log() -> None:
    """Copies the log instead of renaming it, because the etcd gateway writes to the same file."""
    with suppress(OSError):
        if os.stat(files.LOG).st_size > LOG_BYTES_MAX:
            try:
                shutil.copyfile(files.LOG, files.OLD_LOG)
            finally:
                os.truncate(files.LOG, 0)
