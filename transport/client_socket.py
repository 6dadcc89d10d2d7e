"""The ROUTER socket for clients. Each message carries many frames, in both directions.

Only one thread uses the socket: the loop. No call blocks. This module counts and rejects malformed
frames, so that the loop gets only frames that follow the protocol.
"""

import hmac
from collections import Counter
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Any, NamedTuple

import zmq

from metastore.base import clock
from metastore.transport import limits
from metastore.transport.encryption.curve_keys import CurveServer, Keys
from metastore.transport.errors import Malformed
from metastore.transport.limits import LARGE_REPLY_BYTES, UNSENT_BYTES_MAX
from metastore.transport.poller import PolledSocket
from metastore.transport.protocol.envelope import ClientFrame, Error, ErrorCode, decode_client_frame
from metastore.transport.sockets import (
    NOBLOCK,
    NOBLOCK_MORE,
    Context,
    MonitorHook,
    Socket,
    change_server_key,
    close_router,
    open_router,
    receive,
    receive_with_key,
    send_frames,
)

GONE = "gone"  # the client is no longer connected
SLOW = "slow"  # the client does not read its replies
MALFORMED = "malformed"
# The client chose its connection id. Another client could use the same id and get its replies.
OWN_ID = "own id"
CHOSE_ITS_ID = "metastore: a connection may not choose this id; set no ZeroMQ routing id"

# Placeholder public key for the node's own gateway when encryption is off.
OWN_GATEWAY = "own gateway"
# Placeholder public key for clients that connect through the Unix socket in a folder opened with
# `metastore.open`.
FOLDER_USER = "folder user"

_ASSIGNED_IDS = b"\0"  # the first byte of all connection ids that libzmq assigns
_ASSIGNED_ID_BYTES = 5

# pyzmq can report when libzmq has sent a message, but this takes 100 µs. Therefore a report is
# requested only once per this number of bytes of a connection.
TRACKED_BYTES = 1 << 20
REVIEW_EVERY_S = 0.01  # minimum interval between two recounts of the unsent bytes
CONNECTIONS_MAX = 10_000  # maximum number of per-connection byte counters in UnsentReplies


class Delivery(Enum):
    """The outcome of sending a reply. Only SENT is true as a bool."""

    SENT = "sent"
    SLOW = SLOW
    GONE = GONE

    def __bool__(self) -> bool:
        return self is Delivery.SENT


class ClientMessage(NamedTuple):
    identity: bytes  # the connection id; replies are sent to it
    frame: ClientFrame
    # The connection's public key in Z85. Without encryption, it is OWN_GATEWAY, FOLDER_USER or "".
    principal: str = ""


class ClientSocket:
    """Receives the frames of all clients and sends the replies.

    `address` is the address at which the socket listens, with its real port. With `curve`, all
    connections are encrypted, and each message contains the public key of its connection. The
    server then refuses a message if the client chose its connection id.

    Without `curve`, a connection whose id begins with `private_id` has the key OWN_GATEWAY.

    Raises ListenFailed if the socket cannot listen."""

    def __init__(
        self,
        bind: str,
        context: Context,
        curve: CurveServer | None = None,
        monitor_hook: MonitorHook = None,
        private_id: bytes = b"",
        frame_bytes_max: int = limits.DEFAULT_LIMITS.frame_bytes,
    ) -> None:
        self.private_id = private_id
        self._has_keys = curve is not None
        # The key of a replaced secret. Its connections are closed, and their clients repeat the
        # requests that were still queued. An error reply would end these calls.
        self.ignored_key: str | None = None
        self._dropped: Counter[str] = Counter()
        self._received_count = 0
        self._replied_count = 0
        self._unsent = UnsentReplies()
        self._router, self.address = open_router(
            context,
            bind,
            frame_bytes_max=frame_bytes_max,
            send_max=limits.CLIENT_SEND_QUEUE_MAX,
            receive_max=limits.CLIENT_RECEIVE_QUEUE_MAX,
            curve=curve,
            monitor_hook=monitor_hook,
            # Connection ids are easy to guess. If takes_over were True, a client could take over
            # another client's id and get its replies.
            takes_over=False,
        )
        self.pollable = PolledSocket(self._router)
        self.sources = (self.pollable,)

    def drain(self, budget: int, ready: Sequence[object] | None = None) -> list[ClientMessage]:
        """Returns the messages that have arrived, without blocking.

        Stops after `budget` frames, after CLIENT_DRAIN_BYTES_MAX bytes, or when the socket is
        empty. The last ZeroMQ message can exceed the budget by up to CLIENT_FRAMES_MAX frames."""
        arrived: list[ClientMessage] = []
        receive_one = receive_with_key if self._has_keys else self._receive_without_key
        bytes_left = limits.CLIENT_DRAIN_BYTES_MAX
        frames_left = budget
        for parts, principal in self.pollable.receive_all(receive_one):
            # Count at least one frame, so that a flood of empty messages cannot block the loop.
            frames_left -= max(1, len(parts) - 1)
            bytes_left -= sum(map(len, parts))
            if principal != self.ignored_key:
                self._decode(parts, principal, arrived)
            if frames_left <= 0 or bytes_left <= 0:
                break
        self._received_count += len(arrived)
        return arrived

    def _receive_without_key(self, socket: Socket) -> tuple[list[bytes], str]:
        parts = receive(socket)
        private_id = self.private_id
        is_own = private_id and hmac.compare_digest(parts[0][: len(private_id)], private_id)
        return parts, OWN_GATEWAY if is_own else ""

    def _decode(self, parts: list[bytes], principal: str, arrived: list[ClientMessage]) -> None:
        identity = parts[0]
        if not 2 <= len(parts) <= limits.CLIENT_FRAMES_MAX + 1:
            count = limits.CLIENT_FRAMES_MAX
            self._refuse(identity, Malformed(f"a message must have 1 to {count} frames"))
            return
        is_reserved = identity.startswith(_ASSIGNED_IDS)
        # The node uses longer ids of this form for the clients of other nodes (forwarded.py).
        has_chosen_id = len(identity) != _ASSIGNED_ID_BYTES if is_reserved else self._has_keys
        for data in parts[1:]:
            try:
                frame = decode_client_frame(data)
                if has_chosen_id:
                    self._deny(identity, frame.request_id, OWN_ID, CHOSE_ITS_ID)
                else:
                    arrived.append(ClientMessage(identity, frame, principal))
            except Malformed as error:
                self._refuse(identity, error)

    def _refuse(self, identity: bytes, error: Malformed) -> None:
        self._dropped[MALFORMED] += 1
        self.reply(identity, (Error(error.request_id, error.code, error.reason).encode(),))

    def _deny(self, identity: bytes, request_id: int, reason: str, text: str) -> None:
        self._dropped[reason] += 1
        self.reply(identity, (Error(request_id, ErrorCode.PERMISSION_DENIED, text).encode(),))

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        """Sends the frames as one message, without blocking, and returns the outcome.

        A message that cannot be sent is dropped and counted. The client's request then times out. A
        watch can continue later."""
        self.pollable.was_used = True
        try:
            if sum(map(len, frames)) < limits.COUNTED_REPLY_BYTES:
                send_frames(self._router, (identity, *frames))
            elif self._unsent.is_slow(identity):
                raise zmq.Again
            else:
                self._unsent.send(self._router, (identity, *frames))
        except zmq.Again:
            self._dropped[SLOW] += 1
            return Delivery.SLOW
        except zmq.ZMQError as error:
            if error.errno != zmq.EHOSTUNREACH:
                raise
            self._dropped[GONE] += 1
            return Delivery.GONE
        self._replied_count += len(frames)
        return Delivery.SENT

    def change_key(self, keys: Keys) -> None:
        """Listens with other keys, and closes all connections. Raises ListenFailed."""
        change_server_key(self._router, keys)
        # Poll again, because binding can consume the wake-up signal of a waiting message.
        self.pollable.has_message()

    def unsent_bytes(self) -> int:
        """Returns the size in bytes of the replies that their clients have not read yet, see
        UnsentReplies.size_bytes."""
        return self._unsent.size_bytes()

    def counters(self) -> dict[str, Any]:
        """Returns a copy of {"received": frames, "replied": frames, "dropped": {reason: count}}."""
        return {
            "received": self._received_count,
            "replied": self._replied_count,
            "dropped": dict(self._dropped),
        }

    def close(self) -> None:
        """Closes the socket without waiting. Replies that are not yet sent are lost."""
        close_router(self._router)


class UnsentReplies:
    """Measures the replies that clients have not received yet, and finds clients that do not read.

    The queues of a socket limit the number of messages, but not their size. Clients can request
    replies faster than they receive them. Only one thread may use an instance.
    """

    def __init__(self, now: Callable[[], float] = clock.now) -> None:
        """`now` returns seconds."""
        self._now = now
        # (tracker of pyzmq, connection id, bytes up to this message)
        self._under_way: list[tuple[Any, bytes, int]] = []
        self._size_bytes = 0  # total bytes in `_under_way`, some of which may already be sent
        # For each connection ID, the bytes sent since its last message with a pyzmq tracker.
        self._untracked: dict[bytes, int] = {}
        self._review_at = 0.0

    def send(self, socket: Socket, frames: Sequence[bytes]) -> None:
        """Sends the frames as one message, like `send_frames`. The first frame is the connection
        id. The message counts as unsent until the operating system has accepted it or the client
        has disconnected."""
        identity = frames[0]
        size = sum(map(len, frames))
        total = self._untracked.get(identity, 0) + size
        if total < TRACKED_BYTES:
            send_frames(socket, frames)
            if len(self._untracked) >= CONNECTIONS_MAX:
                self._untracked.clear()  # bounds memory; most of these clients have probably left
            self._untracked[identity] = total
            return
        for frame in frames[:-1]:
            socket.send(frame, NOBLOCK_MORE, copy=len(frame) < LARGE_REPLY_BYTES)
        # The messages of a connection are sent in order, so one tracker stands for all before it.
        last = zmq.Frame(frames[-1], track=True, copy=False, copy_threshold=0)
        self._under_way.append((socket.send(last, NOBLOCK, False, True), identity, total))
        self._size_bytes += total
        self._untracked.pop(identity, None)

    def size_bytes(self) -> int:
        """Returns the total size of the unsent replies in bytes. The value can be too high as long
        as it is below UNSENT_BYTES_MAX."""
        if self._size_bytes >= UNSENT_BYTES_MAX and self._now() >= self._review_at:
            self._under_way = [message for message in self._under_way if not message[0].done]
            self._size_bytes = sum([size for _, _, size in self._under_way])
            self._review_at = self._now() + REVIEW_EVERY_S
        return self._size_bytes

    def is_slow(self, identity: bytes) -> bool:
        """Returns True if there are too many unsent bytes, and many of them are for this client."""
        if self.size_bytes() < UNSENT_BYTES_MAX:
            return False
        client_bytes = sum([size for _, client, size in self._under_way if client == identity])
        return client_bytes >= LARGE_REPLY_BYTES
