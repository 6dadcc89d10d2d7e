"""The clients that have watches, and whether each client has room for more frames.

watch_service.py uses this module. When the socket refuses frames for a client, that client has no
room. Nothing more is sent to the client until the next tick, which tries again. Meanwhile, only
small answers (WATCHED, CANCELED) are stored for the client.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from metastore.engines.watches.watch_table import PendingEvents, Position, Watch
from metastore.transport.client_socket import Delivery
from metastore.transport.protocol.watch_frames import encode_event_list, encode_events

ANSWERS_WAITING_MAX: Final = 40_000  # stored answers for one client without room
SEND_FRAMES_MAX: Final = 1_024  # frames with events, in one publish or one flush
SEND_BYTES_MAX: Final = 16 << 20

Reply: TypeAlias = Callable[[bytes, Sequence[bytes]], Delivery]


class WatchClient:
    """A connection that has watches, or stored answers that the client had no room for."""

    __slots__ = ("answers", "has_room", "identity", "watches")

    def __init__(self, identity: bytes) -> None:
        self.identity = identity
        self.watches: dict[int, OwnedWatch] = {}  # by request id
        self.answers: list[bytes] = []  # stored answers; must be sent before any other frame
        self.has_room = True  # False after the socket refused frames


class OwnedWatch:
    """A watch of one client, with the request id that the client chose."""

    __slots__ = (
        "client",
        "had_traffic",
        "needs_current",
        "request_id",
        "wants_progress",
        "watch",
    )

    watch: Watch

    def __init__(self, client: WatchClient, request_id: int, needs_current: bool) -> None:
        self.client = client
        self.needs_current = needs_current
        self.request_id = request_id
        self.wants_progress = False
        self.had_traffic = False  # since the last progress notification

    @property
    def has_ended(self) -> bool:
        return self.client.watches.get(self.request_id) is not self


class WatchClients:
    """All clients with watches, by connection identity.

    `on_gone` is called after a client was removed. A client is removed if it has disconnected, or
    if it sends requests but does not read the answers."""

    def __init__(self, reply: Reply, on_removed: Callable[[WatchClient], None]) -> None:
        self._reply = reply
        self._on_removed = on_removed
        self._clients: dict[bytes, WatchClient] = {}

    def __len__(self) -> int:
        return len(self._clients)

    def __iter__(self) -> Iterator[WatchClient]:
        return iter(list(self._clients.values()))

    def get(self, identity: bytes) -> WatchClient | None:
        return self._clients.get(identity)

    def take(self, identity: bytes) -> WatchClient:
        """Returns the client. Creates it if necessary."""
        return self._clients.setdefault(identity, WatchClient(identity))

    def send(self, client: WatchClient, frames: Sequence[bytes]) -> bool:
        """Sends all frames as one message. Returns whether the message was sent. If the client has
        no room, nothing is sent."""
        if not client.has_room:
            return False
        delivery = self._reply(client.identity, frames)
        if delivery is Delivery.GONE:
            self._drop(client)
        client.has_room = delivery is not Delivery.SLOW
        return delivery is Delivery.SENT

    def answer(self, client: WatchClient, frame: bytes) -> None:
        """Sends the frame now, or stores it until the client has room."""
        if self.send(client, [frame]) or client.has_room:
            return  # the frame was sent, or the client has disconnected
        client.answers.append(frame)
        if len(client.answers) > ANSWERS_WAITING_MAX:
            self._drop(client)

    def try_again(self, client: WatchClient) -> bool:
        """Sends the stored answers to a client without room. Returns whether the client has room
        now."""
        client.has_room = True
        if client.answers and not self.send(client, client.answers):
            return False
        client.answers.clear()
        return True

    def forget_if_idle(self, client: WatchClient) -> None:
        if not client.watches and not client.answers:
            self._clients.pop(client.identity, None)

    def _drop(self, client: WatchClient) -> None:
        if self._clients.pop(client.identity, None) is not None:
            client.answers.clear()
            self._on_removed(client)


class Room:
    """The number of frames and bytes that the current call may still send."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames = SEND_FRAMES_MAX
        self.bytes = SEND_BYTES_MAX

    def __bool__(self) -> bool:
        return self.frames > 0 and self.bytes > 0


class Sending:
    """The next frames of one watch, limited by its credit and the remaining room."""

    __slots__ = ("end", "frames", "owned", "start")

    def __init__(self, pending: PendingEvents, room: Room) -> None:
        self.owned: OwnedWatch = pending.watch.owner
        self.start: Position = pending.start
        self.end: Position = pending.end  # position of the watch after these frames
        self.frames: list[bytes] = []
        position = pending.start
        for piece in pending.pieces:
            has_credit = len(self.frames) < pending.watch.credit
            if not has_credit or not room or not self.owned.client.has_room:
                self.end = position
                return
            data = piece.encoded(encode_event_list)
            request_id = self.owned.request_id
            frame = encode_events(request_id, piece.revision, data, piece.is_fragment)
            self.frames.append(frame)
            room.frames -= 1
            room.bytes -= len(frame)
            position = piece.end
