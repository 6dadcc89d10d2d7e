"""Sends hostile or broken traffic to the sockets of a node: mutated frames, random frames, partial
handshakes, frame lengths without the frames, short connections, and waits that never claim.

The traffic never changes the members or the leader. Requests contain no such change that a node
could apply, but may contain small writes of keys. Messages with a member's header contain only
payloads that the codec refuses.
"""

import random
import socket
import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import zmq

from integration.fuzzing.client_targets import CLIENT_FRAMES, QUESTIONS
from integration.fuzzing.mutation import Mutator, Parts
from integration.fuzzing.peer_targets import CHUNK, OFFER, PAYLOADS, RECEIVER_FRAMES
from metastore.node.codec import MalformedMessage, decode_messages
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_header import Header, encode_header
from metastore.transport.protocol import envelope, rules, schema
from metastore.transport.protocol.member_ops import NodeOperation
from metastore.transport.protocol.queue_keys import PAUSED, READY, TAKEN, ready_key, timed_key
from metastore.transport.protocol.schema import MalformedRequest, decode_client_request

CONNECTIONS = 8  # to each socket, kept open for a while
HELD = 20  # raw connections that stay open without sending more
WRITE_BYTES_MAX = 2000  # longest request that a node may apply; its data stay
_FRAMES_MAX = 400  # in one message
GOOD_QUEUE = b"good/queue/#"  # the attacker waits for this queue, too, but writes only to its own
_OWN_QUEUES = (b"", b"\xff", b"a/#", b"a/#" + READY, 200 * READY)
_READY_KEY = ready_key(b"%020d" % 1, 0)
_QUEUE_KEYS = (_READY_KEY, TAKEN + _READY_KEY, timed_key(b"%020d" % 2, 1 << 41), READY, PAUSED)

_GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00"
_READY = b"\x05READY\x0bSocket-Type\0\0\0\x06DEALER\x08Identity\0\0\0\0"
_PLAIN = _GREETING + b"NULL".ljust(20, b"\0") + bytes(32) + bytes((4, len(_READY))) + _READY
_CURVE = _GREETING + b"CURVE".ljust(20, b"\0") + bytes(32) + b"\x04\xc8" + b"\x05HELLO" + bytes(194)

type Context = zmq.Context[zmq.Socket[bytes]]


class Hostility:
    """Sends hostile traffic to one node.

    `addresses` maps socket names to addresses. `member` is a header that the node accepts as one of
    a member. `curve` contains keys that only the client and status sockets accept; half of the
    connections use them.
    """

    def __init__(
        self,
        context: Context,
        addresses: Mapping[str, str],
        rng: random.Random,
        *,
        cluster_id: int,
        member: Header | None = None,
        curve: CurveClient | None = None,
    ) -> None:
        self._context = context
        self._addresses = dict(addresses)
        self._rng = rng
        self._mutator = Mutator(rng)
        self._curve = curve
        self._member = None if member is None else encode_header(member)
        self._strangers = [
            encode_header(Header(cluster, node_id, 5, 1, to))
            for cluster in (cluster_id, 5)
            for node_id, to in ((1, 0), (2, 1), (9, 0), ((1 << 64) - 1, 3))
        ]
        self._open: dict[str, list[zmq.Socket[bytes]]] = {name: [] for name in addresses}
        self._held: list[socket.socket] = []
        self.acts = 0

    def act(self) -> None:
        """Sends one random message or raw byte stream to one random socket."""
        name = self._rng.choice(sorted(self._addresses))
        if self._rng.random() < 0.7:
            self._send(name)
        else:
            self._come_raw(name)
        self.acts += 1

    def close(self) -> None:
        for dealers in self._open.values():
            for dealer in dealers:
                dealer.close(0)
            dealers.clear()
        for held in self._held:
            held.close()
        self._held.clear()

    # --- messages

    def _send(self, name: str) -> None:
        dealers = self._open[name]
        if len(dealers) < CONNECTIONS or self._rng.random() < 0.1:
            dealers.append(self._dealer(name))
        if len(dealers) > CONNECTIONS:
            dealers.pop(0).close(0)
        dealer = self._rng.choice(dealers)
        for _ in range(self._rng.randrange(1, 8)):
            with suppress(zmq.Again):
                dealer.send_multipart(self._message(name), zmq.NOBLOCK)
        # Reads replies only now and then. A client that never reads is not simulated here.
        for _ in range(200):
            try:
                dealer.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return

    def _dealer(self, name: str) -> zmq.Socket[bytes]:
        dealer = self._context.socket(zmq.DEALER)
        dealer.linger = 0
        dealer.sndhwm = dealer.rcvhwm = 100
        if self._curve is not None and self._rng.random() < 0.5:
            set_curve(dealer, self._curve)
        if self._rng.random() < 0.3:
            # Each connection needs its own id. If two connections have the same id, libzmq never
            # closes the one that it does not read (transport/sockets.py). This leak would hide
            # every other growth of memory.
            dealer.setsockopt(zmq.IDENTITY, b"x" + self._rng.randbytes(8))
        dealer.connect(self._addresses[name])
        return dealer

    def _message(self, name: str) -> Sequence[bytes]:
        kind = self._rng.random()
        if kind < 0.1:
            return self._mutator.noise()
        if kind < 0.15:
            frame = self._rng.choice((b"", b"\xc0", *QUESTIONS))
            return [frame] * self._rng.randrange(1, _FRAMES_MAX)
        make: dict[str, Callable[[], Parts]] = {
            "client": self._of_client,
            "peer": self._of_peer,
            "snapshot": self._of_snapshot,
            "status": self._of_status,
        }
        return make[name]()

    def _changed(self, *valid: Parts) -> Parts:
        made = self._rng.choice(valid)
        return self._mutator.mutate(made) if self._rng.random() < 0.9 else made

    def _of_client(self) -> Parts:
        if self._rng.random() < 0.3:
            return self._of_worker()
        made = self._changed(*((frame,) for frame in CLIENT_FRAMES), CLIENT_FRAMES)
        return tuple(frame for frame in made if _is_idempotent(frame)) or (b"",)

    def _of_worker(self) -> Parts:
        """Returns valid frames with extreme values, because few mutated waits are ever woken."""
        rng = self._rng
        prefixes = rng.choices((GOOD_QUEUE, *_OWN_QUEUES), k=rng.choice((1, 2, 5, 50)))
        limits = (None, None, 1, rng.randint(1, rules.QUEUE_LIMIT_MAX))
        queues = tuple(envelope.WaitedQueue(prefix, rng.choice(limits)) for prefix in prefixes)
        revision, now_ms = rng.choices((0, 1 << 40, envelope.INT_64_MAX), k=2)
        key = rng.choice(_OWN_QUEUES) + rng.choice(_QUEUE_KEYS)
        write = rng.choice((schema.put(key, b"0"), schema.delete_range(key)))
        request = schema.encode_request([write])
        return (
            envelope.Cancel(rng.randint(1, 3)).encode(),
            envelope.WaitRequest(rng.randint(1, 3), queues, revision, now_ms).encode(),
            envelope.Request(4, envelope.ReadLevel.LINEARIZABLE, request).encode(),
        )

    def _of_peer(self) -> Parts:
        if self._member is not None and self._rng.random() < 0.5:
            payload = b"".join(self._changed(*((payload,) for payload in PAYLOADS)))
            try:
                decode_messages(payload, 1)
            except MalformedMessage:
                return (self._member, payload)
        header = self._rng.choice(self._strangers)
        return self._changed((header, self._rng.choice(PAYLOADS)), (header, b"malformed"))

    def _of_snapshot(self) -> Parts:
        header = self._rng.choice(self._strangers)
        return self._changed((header, OFFER), (header, *CHUNK), (header, RECEIVER_FRAMES[0]))

    def _of_status(self) -> Parts:
        return self._changed(*((b"", question) for question in QUESTIONS), (QUESTIONS[0],))

    # --- raw bytes

    def _come_raw(self, name: str) -> None:
        host, _, port = self._addresses[name].removeprefix("tcp://").rpartition(":")
        try:
            raw = socket.create_connection((host, int(port)), timeout=5)
        except OSError:
            return  # The kernel's queue is full. If the node has exited, the checks notice it.
        with suppress(OSError):
            raw.sendall(self._stream(name))
        kind = self._rng.random()
        if kind < 0.3:
            self._held.append(raw)
            if len(self._held) > HELD:
                self._held.pop(0).close()
            return
        if kind < 0.6:  # closes with a TCP reset
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raw.close()

    def _stream(self, name: str) -> bytes:
        kind = self._rng.randrange(6)
        start = self._rng.choice((_PLAIN, _CURVE))
        if kind == 0:
            return b""
        if kind == 1:
            return start[: self._rng.randrange(len(start))]
        if kind == 2:
            return b"".join(self._mutator.noise())
        if kind == 3:  # announces a frame of up to 2^63 bytes, sends 1000
            size = struct.pack(">Q", self._rng.choice((1 << 63, 1 << 40, 1 << 31, 9 << 20)))
            return _PLAIN + b"\x02" + size + b"x" * 1000
        frames = b"".join(_zmtp(part) for part in self._message(name))
        if kind == 4:
            return _PLAIN + frames
        return b"".join(self._mutator.mutate((start + frames,)))


def set_curve(dealer: zmq.Socket[bytes], curve: CurveClient) -> None:
    dealer.curve_serverkey = curve.server_key.encode("ascii")
    dealer.curve_publickey = curve.keys.public.encode("ascii")
    dealer.curve_secretkey = curve.keys.secret.encode("ascii")


def _zmtp(part: bytes) -> bytes:
    if len(part) < 256:
        return bytes((0, len(part))) + part
    return b"\x02" + struct.pack(">Q", len(part)) + part


def _is_idempotent(frame: bytes) -> bool:
    """Returns whether the node refuses the frame, or the frame has no lasting effect on the cluster
    and its memory.
    """
    try:
        decoded: Any = envelope.decode_client_frame(frame)
    except Malformed:
        return True
    if not isinstance(decoded, envelope.Request):
        return True
    try:
        first, *_ = decode_client_request(decoded.request)
    except MalformedRequest:
        first = None
    if isinstance(first, NodeOperation):
        return first.is_read
    return len(decoded.request) <= WRITE_BYTES_MAX
