"""Accepts connections on a folder's socket, in a thread of the node process.

The thread hands request connections to the node's loop. On control connections, it greets users and
revokes the leases of users that have died. It also stops a node that is no longer needed, and runs
the folder's upkeep (upkeep.py). The NodeStateMachine decides on replies and stops.

A closed connection proves nothing, because its process may still be working under a lock. Leases
are therefore revoked only when the kernel reports that the process has exited, and only the kernel
is trusted to identify that process.

No user can block this thread, and a malformed message closes only its own connection. Nothing here
is imported lazily, because a deployment may delete a running node's virtual environment.
"""

import logging
import os
import selectors
import signal
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import zmq

from metastore.base.system import peer_process_id, receive_first_byte, version_of, watch_peer_end
from metastore.client.client import Client
from metastore.client.connections.client_keys import read_security
from metastore.client.core.target import Target
from metastore.client.errors import MetastoreError, RequestRefused
from metastore.embedded import control_socket, files, messages
from metastore.embedded.node_machine import Event, NodeStateMachine, State
from metastore.embedded.upkeep import FolderUpkeep
from metastore.engines.store import Store
from metastore.health.releases import own_release
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.storage.identity import IDENTITY_FILE
from metastore.transport import limits
from metastore.transport.addresses import folder_endpoint, folder_status
from metastore.transport.connection_guard import NO_DESCRIPTORS, is_reserved
from metastore.transport.local_socket import REQUESTS, LocalClients
from metastore.transport.status_socket import StatusServer

LOG = logging.getLogger("metastore.folder")
POLL_INTERVAL_S = 1.0  # how often the folder's files are checked
# Lets a running `chown -R` or `shutil.rmtree` finish, which would fail if a socket vanished.
EXIT_DELAY_S = 0.5
# Maximum number of disconnected processes that are still watched for their exit. The leases of
# older ones are left to expire.
CLOSED_USERS_MAX = 256


@dataclass(eq=False, slots=True)
class AttachedProcess:
    """One process that uses the folder.

    `process_id` is only used in messages, and is 0 for a process in another PID namespace.
    `exit_fd` becomes readable when the process exits, and is None if the kernel cannot report that.
    """

    connection: socket.socket
    reader: control_socket.Reader
    process_id: int
    exit_fd: int | None
    is_attached: bool = False
    knows_of_stop: bool = False
    leases: Sequence[int] = ()


class WatchedFile:
    """Compares a file with its state at the time when this object was created."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._version = self._version_or_none()
        self._content = self._content_or_none()

    def has_changed(self) -> bool:
        """Returns whether the file was overwritten, even with the same content and modification
        time. That looks the same as a `chmod` or `chown`, so these count as changes, too."""
        return self._version_or_none() != self._version

    def has_same_content(self) -> bool:
        return self._content_or_none() == self._content

    def _version_or_none(self) -> tuple[int, ...] | None:
        with suppress(OSError):
            return version_of(self._path.stat())
        return None

    def _content_or_none(self) -> bytes | None:
        with suppress(OSError):
            if self._path.is_file():  # reading a FIFO would block
                return self._path.read_bytes()
        return None


class Control:
    """The control thread. `differs` and `finish_snapshot` are methods of NodeRunner."""

    def __init__(
        self,
        folder: Path,
        machine: NodeStateMachine,
        folder_lock: int,
        listener: socket.socket,
        local: LocalClients,
        differs: Callable[[messages.Start], bool],
        finish_snapshot: Callable[[], bool],
    ) -> None:
        self._folder = folder
        self._machine = machine
        self._folder_lock = folder_lock
        self._listener = listener
        self._local = local
        self._differs = differs
        self._finish_snapshot = finish_snapshot
        self._upkeep = FolderUpkeep(self._replace_listener, self._serve_status)
        # Connections that have sent nothing yet, with their deadlines, oldest first.
        self._silent: dict[socket.socket, float] = {}
        self._selector = selectors.DefaultSelector()
        self._lock = threading.Lock()  # synchronizes the control thread with `close`
        self._is_closed = False
        self._processes: set[AttachedProcess] = set()
        # Disconnected processes that are still alive and have leases, oldest first.
        self._closed: dict[AttachedProcess, None] = {}
        self._dead: set[AttachedProcess] = set()  # processes whose leases are being revoked
        self._status: StatusServer | None = None

    def serve(
        self, started: files.LastStart, missing_host: str, board: StatusBoard, store: Store
    ) -> None:
        """Starts serving. Called again if the node is reopened. Raises OSError."""
        self._others, self._board = started.others, board
        self._store = store
        self._ready = messages.Ready(
            started.address, started.secret_file, started.settings, own_release(), missing_host
        )
        if self._machine.state is State.REPLAYING:
            files.correct_modes(Path())
            identity = Path(files.DATA, IDENTITY_FILE)
            self._identity_file = WatchedFile(identity)
            # On a volume that ignores permissions, the node itself keeps changing the file's ctime.
            self._repeats_chmod = not self._upkeep.access.fits(identity.stat())
            self._client = Client(
                Target([folder_endpoint(Path())], read_security(started.secret_file))
            )
            self._upkeep.listen_for_status()
            self._register_listener()
            self._machine.handle(Event.LOADED)
            threading.Thread(target=self._run, name="control", daemon=True).start()

    def announce_stop(self) -> None:
        """Tells the users not to give up their leases, although the node now refuses renewals."""
        with self._lock:
            for process in self._processes:
                if process.is_attached and not process.knows_of_stop:
                    process.knows_of_stop = True
                    control_socket.send(process.connection, messages.Stopping([]))

    def exit_if_overwritten(self) -> None:
        """Ends an unused node whose identity file has changed. Any thread may call this method.

        Whoever has stopped the application expects no node, and may copy a backup over the folder.
        A false alarm, as after `chown`, only ends a node that has nothing left to do: while it may
        have to revoke a lease, only a change of the content counts."""
        if self._is_needed() or self._machine.state is not State.SERVING:
            return
        if self._identity_file.has_changed():
            only_content_counts = self._repeats_chmod or self._has_lease_to_revoke()
            if only_content_counts and self._identity_file.has_same_content():
                return
            LOG.info("the unused node is exiting, because its files were changed")
            time.sleep(EXIT_DELAY_S)  # the node's loop and the control thread both wait here
            for name in (files.SOCKET, files.STATUS):
                with suppress(OSError):
                    os.unlink(name)
            os._exit(0)  # an orderly stop would write to the new files

    def close(self) -> list[socket.socket]:
        """Ends the thread's use of the machine and the sockets. Returns the users' connections."""
        with self._lock:
            self._is_closed = True
            return [process.connection for process in self._processes]

    def _run(self) -> None:
        next_look_at = 0.0
        try:
            while True:
                ready = self._selector.select(next_look_at - time.monotonic())
                with self._lock:
                    if self._is_closed:
                        return
                    self.exit_if_overwritten()
                    if time.monotonic() >= next_look_at:
                        self._look_after_folder()
                        self._limit_silent()
                        next_look_at = time.monotonic() + POLL_INTERVAL_S
                    for key, _ in ready:
                        if self._selector.get_map().get(key.fd) is key:
                            key.data()
        except Exception as error:
            _on_failed_thread(error)

    # The folder

    def _is_needed(self) -> bool:
        return bool(self._processes or self._others) or self._board.members_count > 1

    def _has_lease_to_revoke(self) -> bool:
        """Returns whether the store still has a lease of a disconnected or dead process."""
        # A process enters the next of `_processes`, `_closed` and `_dead` before it leaves the
        # previous one, so that the node's loop needs no lock to read them in this order.
        departed = [*self._closed.copy(), *self._dead.copy()]
        return any(self._store.granted_ttl_s(lease) for one in departed for lease in one.leases)

    def _look_after_folder(self) -> None:
        if self._machine.state is not State.SERVING:
            return
        is_needed = self._is_needed()
        is_saving = not is_needed and self._finish_snapshot()
        if self._machine.on_tick(time.monotonic(), is_needed=is_needed, is_saving=is_saving):
            self._stop("no process is using the folder")
        elif is_displaced(self._folder):
            # Otherwise, old users would keep this store, while new ones get the other.
            self._stop(f"{self._folder} was replaced by another store")
        # Repair the folder only if it is not being deleted.
        elif os.path.exists(f"{files.DATA}/{IDENTITY_FILE}"):
            self._upkeep.maintain()

    def _replace_listener(self, new: socket.socket) -> None:
        self._selector.unregister(self._listener)
        os.dup2(new.fileno(), self._listener.fileno(), inheritable=False)
        self._register_listener()

    def _serve_status(self, listener: socket.socket) -> None:
        if self._status is not None:
            self._status.close()
        self._status = StatusServer(
            folder_status(Path()),
            lambda method: self._board.fresh_reply(method),
            zmq.Context.instance(),
            _on_failed_thread,
            listener=listener.detach(),
        )

    # Connections

    def _register_listener(self) -> None:
        self._listener.setblocking(False)
        self._selector.register(self._listener, selectors.EVENT_READ, self._accept)

    def _accept(self) -> None:
        try:
            connection = self._listener.accept()[0]
        except OSError:  # the client has disconnected, or no file descriptor is free
            time.sleep(0.01)
            return
        connection.setblocking(False)
        if is_reserved(connection.fileno()):
            with connection:
                control_socket.send(connection, messages.Failed(NO_DESCRIPTORS))
        else:
            self._selector.register(
                connection, selectors.EVENT_READ, partial(self._classify, connection)
            )
            self._silent[connection] = time.monotonic() + limits.HANDSHAKE_TIMEOUT_MS / 1000
            self._limit_silent()

    def _limit_silent(self) -> None:
        """Applies ZeroMQ's handshake limits to the connections without a first byte."""
        while self._silent:
            connection, deadline = next(iter(self._silent.items()))
            if len(self._silent) <= limits.HANDSHAKES_MAX and time.monotonic() < deadline:
                return
            self._classify(connection)

    def _classify(self, connection: socket.socket) -> None:
        """Reads the first byte of a connection, and closes the connection if there is none."""
        self._selector.unregister(connection)
        del self._silent[connection]
        try:
            first_byte = receive_first_byte(connection, Path(files.SOCKET))
            if first_byte == REQUESTS:
                self._local.adopt(connection)
                return
            if first_byte != control_socket.CONTROL:
                connection.close()
                return
            process = AttachedProcess(
                connection,
                control_socket.Reader(connection),
                peer_process_id(connection),
                watch_peer_end(connection),
            )
        except OSError:  # the client has sent nothing, or has already exited
            connection.close()
            return
        self._processes.add(process)
        self._selector.register(connection, selectors.EVENT_READ, partial(self._receive, process))
        if process.exit_fd is not None:
            self._selector.register(
                process.exit_fd, selectors.EVENT_READ, partial(self._on_death, process)
            )

    def _receive(self, process: AttachedProcess) -> bool:
        """Closes the connection and returns False if it has ended or has nothing valid to read."""
        try:
            if (received := process.reader.read_or_none()) is not None:
                for message in received:
                    self._on_message(process, message)
                return True
        except messages.LaterRelease as error:
            control_socket.send(process.connection, messages.Failed(str(error)))
        except OSError, ValueError:
            pass
        if process.leases and process.exit_fd is not None:
            self._closed[process] = None
        else:
            self._stop_watching(process)
        self._processes.remove(process)
        self._selector.unregister(process.connection)
        if self._machine.on_disconnect(process.connection, time.monotonic()):
            process.connection.close()
        if len(self._closed) > CLOSED_USERS_MAX:
            self._stop_watching(next(iter(self._closed)))
        return False

    def _stop_watching(self, process: AttachedProcess) -> None:
        self._closed.pop(process, None)
        if process.exit_fd is not None:
            self._selector.unregister(process.exit_fd)
            os.close(process.exit_fd)
            process.exit_fd = None

    def _on_death(self, process: AttachedProcess) -> None:
        # A lease can be named just before the end. A child can keep the connection open.
        while process in self._processes and self._receive(process):
            pass
        if process.leases:
            self._dead.add(process)
            # In a thread, because there may be no quorum.
            threading.Thread(target=self._revoke_and_forget, args=(process,), daemon=True).start()
        self._stop_watching(process)

    def _revoke_and_forget(self, process: AttachedProcess) -> None:
        try:
            _revoke(self._client, process)
        finally:
            self._dead.remove(process)

    # Messages

    def _on_message(self, process: AttachedProcess, message: messages.Message) -> None:
        match message:
            case messages.Leases():
                process.leases = message.ids
            case messages.Stop():
                users = {one.process_id for one in self._processes if one.is_attached}
                control_socket.send(process.connection, messages.Stopping(sorted(users)))
                if self._machine.state is State.SERVING:
                    self._stop("`metastore stop` was called")
            case messages.Attach() | messages.Replace():
                differs = self._differs(message.start)
                reply = self._machine.reply_or_none(message, self._ready, differs=differs)
                process.is_attached = reply is self._ready and isinstance(message, messages.Attach)
                if isinstance(reply, messages.Handover):
                    descriptors = [self._folder_lock, self._listener.fileno()]
                    socket.send_fds(process.connection, [messages.encode(reply)], descriptors)
                    reason = "a newer version, or the container with its address, is taking over"
                    self._stop(
                        "a process needs other settings" if differs else reason, process.connection
                    )
                elif reply is not None:
                    control_socket.send(process.connection, reply)

    def _stop(self, reason: str, successor: socket.socket | None = None) -> None:
        self._machine.on_stop(successor)
        self._selector.unregister(self._listener)
        LOG.info("the node is stopping, because %s", reason)
        os.kill(os.getpid(), signal.SIGTERM)


def is_displaced(folder: Path) -> bool:
    """Returns whether this node's folder was moved away, and another store now has its path."""
    with suppress(OSError):
        return not os.path.samefile(folder, ".") and (folder / files.DATA / IDENTITY_FILE).exists()
    return False


def _on_failed_thread(error: BaseException) -> None:
    LOG.error("a socket in the folder failed, so the node is stopping", exc_info=error)
    os.kill(os.getpid(), signal.SIGTERM)


def _revoke(client: Client, process: AttachedProcess) -> None:
    """Revokes the leases of a dead process through the leader."""
    name = (
        f"process {process.process_id}" if process.process_id else "a process in another container"
    )
    for lease in process.leases:
        try:
            client.admin.revoke(lease)
            LOG.info("%s exited, so its lease %x was revoked", name, lease)
        except RequestRefused:
            pass  # the lease was already revoked, or has expired
        except MetastoreError as error:
            LOG.warning("could not revoke the leases of %s, so they will expire: %s", name, error)
            return
