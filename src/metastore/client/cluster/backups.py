"""Downloads a backup from one node and verifies it.

Each backup exists only on the node that made it. So this module uses a separate connection to that
node, and never repeats a request on another node.
"""

import hashlib
import itertools
import math
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import zmq

from metastore.base.atomic_files import Target, atomic_write
from metastore.client.connections.client_keys import (
    ClientSecurity,
    why_failed,
)
from metastore.client.connections.environment import CannotConnect
from metastore.client.connections.local_channel import LocalChannel
from metastore.client.connections.request import refusal_error
from metastore.client.connections.sockets import NO_DESCRIPTORS, CooperativePoller, has_descriptors
from metastore.client.errors import InvalidRequest, Unavailable
from metastore.transport.addresses import FOLDER_SOCKET, address_for_client, folder_or_none
from metastore.transport.dialing import connect_socket
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import Malformed
from metastore.transport.limits import BACKUP_PIECE_BYTES_MAX
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import (
    BackupReady,
    BackupRequest,
    ErrorCode,
    Fetch,
    Fetched,
)
from metastore.transport.protocol.operations import ListAlarms
from metastore.transport.request_client import Reply, RequestClient
from metastore.transport.sockets import HANDSHAKE_FAILURES, use_private_id

WINDOW_PIECES = 4  # maximum number of backup chunks requested but not yet received
HELLO_INTERVAL_S = 1.0  # interval between liveness checks (HELLO) while the node creates a backup
RETRY_S = 0.2  # delay before retrying a node that is lagging or busy
# Sent as a linearizable read to confirm that the node is up to date. Any read would do, but listing
# the alarms needs no permissions.
QUESTION = schema.encode_request([ListAlarms()])


class BackupFacts(NamedTuple):
    endpoint: str
    size_bytes: int
    revision: int
    snapshot_index: int
    sha256: bytes


class NotCurrent(Unavailable):
    """The node answers, but has not confirmed in time that it has all acknowledged writes."""


class _TooLate(Unavailable):
    """The node answers, but has not served the request before the deadline."""


class _RetryLater(Exception):
    """The node refused the request, but the client can repeat it later."""


def fetch_backup(
    context: zmq.Context[Any],
    endpoint: str,
    target: Target,
    *,
    check: Callable[[Path], object],
    is_current: bool = False,
    silence_s: float = 5.0,
    wait_s: float = 60.0,
    catch_up_s: float = math.inf,
    progress: Callable[[int, int], None] = lambda done, total: None,
    security: ClientSecurity | None = None,
    private_id: bytes = b"",
    user: str = "",
) -> BackupFacts:
    """Makes the node at `endpoint` create a backup, and stores the backup in the file `target`.

    check: called with the path of the received file. The function can raise an exception to reject
        the file.
    is_current: if True, the backup contains every write that the cluster acknowledged before. This
        requires a majority of the voters. If False, the backup contains the state of the node.
    silence_s: the seconds to wait for any reply.
    wait_s: the seconds to wait until the node has created the backup.
    catch_up_s: the part of `wait_s` in which the node must become current, or NotCurrent is raised.
    progress: called with (received bytes, total bytes). Until the backup is ready, the arguments
        are (0, 0) about once a second. The function can raise an exception to stop the download.
    private_id: for the gateway of a node that serves no other client.
    user: the caller of a gateway, for the log of the node.

    The file gets its name after it was checked and synced. Raises Unavailable, PermissionDenied,
    InvalidRequest or OSError. In these cases, an existing file `target` is unchanged.
    """
    with closing(_connect(context, endpoint, security, silence_s, private_id)) as client:
        connection = _BackupRequests(client, endpoint, silence_s)
        started_s, on_wait = time.monotonic(), lambda: progress(0, 0)
        current_by_s = started_s + min(catch_up_s, wait_s)
        index_min = _wait_until_current(connection, current_by_s, on_wait) if is_current else 0
        ready = connection.retry_until(
            lambda: connection.ask_backup(user), started_s + wait_s, on_wait
        )
        if not isinstance(ready, BackupReady):
            raise Unavailable(f"{connection.address} sent an unexpected reply")
        # The socket reconnects silently, and a restarted node first has an older state.
        if ready.snapshot_index < index_min:
            connection.ask_piece(ready, ready.size_bytes)  # lets the node delete the backup
            raise NotCurrent(f"{connection.address} restarted during the backup; try again")
        with atomic_write(target, check) as file:
            if _fetch(connection, ready, file.write, progress) != ready.sha256:
                text = "the backup was damaged in transit (SHA-256 differs)"
                raise Unavailable(f"{connection.address}: {text}")
    return BackupFacts(
        endpoint, ready.size_bytes, ready.revision, ready.snapshot_index, ready.sha256
    )


def _wait_until_current(
    connection: _BackupRequests, deadline: float, on_wait: Callable[[], None]
) -> int:
    """Returns an index up to which the log has all writes that were acknowledged so far."""
    # A backup contains everything that its node had applied at the time of the request. A node that
    # has answered a linearizable read has applied all writes that were acknowledged before. This
    # includes leases, users and sessions, which do not change the revision.
    try:
        reply = connection.retry_until(connection.ask_question, deadline, on_wait)
    except _TooLate as error:
        raise NotCurrent(str(error)) from None
    if not isinstance(reply, envelope.Results):
        raise Unavailable(f"{connection.address} sent an unexpected reply")
    return reply.log_index


def _fetch(
    connection: _BackupRequests,
    ready: BackupReady,
    write: Callable[[bytes], object],
    progress: Callable[[int, int], None],
) -> bytes:
    """Receives all pieces in order and returns the SHA-256 of the data. Raises Unavailable if a
    piece has the wrong size."""
    digest, done, requested = hashlib.sha256(), 0, 0
    under_way: deque[int] = deque()
    try:
        while done < ready.size_bytes:
            while requested < ready.size_bytes and len(under_way) < WINDOW_PIECES:
                under_way.append(connection.ask_piece(ready, requested))
                requested = min(requested + BACKUP_PIECE_BYTES_MAX, ready.size_bytes)
            piece = connection.wait(under_way.popleft())
            length = min(BACKUP_PIECE_BYTES_MAX, ready.size_bytes - done)
            if not isinstance(piece, Fetched) or len(piece.data) != length:
                raise Unavailable(f"{connection.address} sent a backup chunk of the wrong size")
            digest.update(piece.data)
            write(piece.data)
            done += length
            progress(done, ready.size_bytes)
    except _RetryLater as reason:
        raise Unavailable(str(reason)) from None
    # Reports the end, so that the node can delete the backup.
    connection.ask_piece(ready, ready.size_bytes)
    return digest.digest()


def _connect(
    context: zmq.Context[Any],
    endpoint: str,
    security: ClientSecurity | None,
    timeout_s: float,
    private_id: bytes,
) -> RequestClient | _FolderRequests:
    """Connects to the endpoint, with the first server key that it accepts. Raises Unavailable if
    there is none."""
    if (folder := folder_or_none(endpoint)) is not None:
        return _FolderRequests(folder)
    if security is None:
        return _open(context, endpoint, None, timeout_s, private_id)
    reason = "the node is not responding; check the node's port"
    for curve in security.curves():
        started_s = time.monotonic()
        with ExitStack() as unless_accepted:
            client = unless_accepted.enter_context(_open(context, endpoint, curve, timeout_s))
            found = client.handshake_event(timeout_s)
            if found is None:
                break
            if found.event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                unless_accepted.pop_all()
                return client
        reason = why_failed(found.event, curve, time.monotonic() - started_s)
    raise Unavailable(f"{address_for_client(endpoint)}: {reason}")


def _open(
    context: zmq.Context[Any],
    endpoint: str,
    curve: CurveClient | None,
    lookup_s: float,
    private_id: bytes = b"",
) -> RequestClient:
    if not has_descriptors():
        raise Unavailable(NO_DESCRIPTORS)
    socket = context.socket(zmq.DEALER)
    # Allow 1 s to send the last frame, which lets the node delete its copy of the backup.
    socket.linger = 1000
    use_private_id(socket, private_id)
    client = RequestClient(socket, HANDSHAKE_FAILURES | zmq.EVENT_HANDSHAKE_SUCCEEDED)
    try:
        failure = connect_socket(socket, endpoint, curve, lookup_s=lookup_s)
    except zmq.ZMQError as error:
        client.close()
        raise InvalidRequest(f"{address_for_client(endpoint)}: {error}") from None
    if failure:
        client.close()
        raise Unavailable(f"{address_for_client(endpoint)}: {failure}")
    return client


class _FolderRequests:
    """Replaces RequestClient on the Unix socket of a folder. The constructor raises Unavailable."""

    def __init__(self, folder: Path) -> None:
        try:
            self._channel = LocalChannel(folder / FOLDER_SOCKET)
        except CannotConnect as error:
            raise Unavailable(f"{folder}: {error}") from None
        self._request_ids = itertools.count(1)
        self._replies: dict[int, Reply] = {}

    def send(self, make_frame: Callable[[int], envelope.ClientFrame]) -> int:
        request_id = next(self._request_ids)
        # The result is ignored, because a failed send shows up as a missing reply.
        self._channel.send([make_frame(request_id).encode()])
        return request_id

    def receive(self, request_id: int, timeout_s: float) -> Reply | None:
        deadline = time.monotonic() + timeout_s
        poller = CooperativePoller([self._channel.descriptor])
        while request_id not in self._replies:
            if self._channel.check_broken() or not poller.wait(deadline - time.monotonic()):
                return None
            frames = self._channel.receive_or_none() or ()
            for reply in map(envelope.decode_node_or_backup_frame, frames):
                self._replies[reply.request_id] = reply
        return self._replies.pop(request_id)

    def close(self) -> None:
        self._channel.close(0)


class _BackupRequests:
    """The requests of one download. Failures become the exceptions of the client library."""

    def __init__(
        self, client: RequestClient | _FolderRequests, endpoint: str, silence_s: float
    ) -> None:
        self.address = address_for_client(endpoint)
        self._client = client
        self._silence_s = silence_s

    def ask_question(self) -> int:
        level = envelope.ReadLevel.LINEARIZABLE
        return self._send(lambda rid: envelope.Request(rid, level, QUESTION))

    def ask_backup(self, user: str) -> int:
        return self._send(lambda rid: BackupRequest(rid, user))

    def ask_piece(self, ready: BackupReady, at: int) -> int:
        backup_id = ready.request_id
        return self._send(lambda rid: Fetch(rid, backup_id, at, BACKUP_PIECE_BYTES_MAX))

    def wait(self, request_id: int) -> Reply:
        """Returns the reply to a request. Raises Unavailable if the node refuses the request or
        does not reply in time. Raises _RetryLater if the request can be repeated later."""
        reply = self._receive(request_id, self._silence_s)
        if reply is None:
            raise Unavailable(f"{self.address} is not responding; check the node's port")
        return reply

    def retry_until(
        self, ask: Callable[[], int], deadline: float, on_wait: Callable[[], None]
    ) -> Reply:
        """Returns the reply to the request that `ask` sends. If the node is behind, or busy with
        other backups, the request is repeated until the deadline."""
        while True:
            try:
                return self._wait_alive(ask(), deadline, on_wait)
            except _RetryLater as reason:
                if time.monotonic() + RETRY_S > deadline:
                    raise _TooLate(str(reason)) from None
            time.sleep(RETRY_S)

    def _wait_alive(self, request_id: int, deadline: float, on_wait: Callable[[], None]) -> Reply:
        """Returns the reply of a busy node. During the wait, HELLO frames check that the node still
        runs. Raises Unavailable at the deadline."""
        while True:
            on_wait()
            if time.monotonic() > deadline:
                raise _TooLate(f"{self.address} did not create the backup in time")
            self.wait(self._send(envelope.Hello))
            reply = self._receive(request_id, min(deadline - time.monotonic(), HELLO_INTERVAL_S))
            if reply is not None:
                return reply

    def _send(self, make_frame: Callable[[int], envelope.ClientFrame]) -> int:
        try:
            return self._client.send(make_frame)
        except zmq.Again:
            raise Unavailable(f"{self.address} is not accepting more requests") from None

    def _receive(self, request_id: int, timeout_s: float) -> Reply | None:
        try:
            reply = self._client.receive(request_id, timeout_s)
        except Malformed as error:
            raise Unavailable(f"{self.address} sent an invalid reply: {error}") from None
        if not isinstance(reply, envelope.Error):
            return reply
        text = f"{self.address}: {reply.message}"
        if reply.code == ErrorCode.UNAVAILABLE:
            raise _RetryLater(text)
        if reply.code == ErrorCode.PERMISSION_DENIED:
            raise refusal_error(reply.code, text)
        raise Unavailable(text)
