"""Checks the key of each new connection. This is the security boundary of the encrypted sockets.

ZapHandler answers the requests of libzmq (RFC 27) on its own thread, because every handshake waits
for the reply. Each ZeroMQ context has one handler.

    request  [connection, "", "1.0", request id, domain, address, routing id, "CURVE", key]
    reply    [connection, "", "1.0", request id, status, text, user id, metadata]
"""

from collections.abc import Callable, Sequence

import zmq
from zmq.utils import z85

from metastore.transport import limits
from metastore.transport.encryption.curve_keys import KEY_BYTES
from metastore.transport.refusals import LOG, Counts, Refusals
from metastore.transport.socket_thread import Died, SocketThread
from metastore.transport.sockets import Context

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
VERSION = b"1.0"

BROKEN = "the key check failed"
NOT_CURVE = "it does not use a key"
MALFORMED = "malformed"

_ALLOWED, _REFUSED, _FAILED = b"200", b"400", b"500"
_REQUEST_FRAMES = 8  # the number of frames before the credentials in a ZAP request
_TEXT_BYTES_MAX = 255

type Allow = Callable[[str, str], str]
"""(domain, public key in Z85) -> "" if the key is allowed, else the reason of the refusal. The
handler's thread calls this function, so it must not block."""


class ZapHandler:
    """Answers the requests of libzmq from its construction until `close`.

    The user id of an accepted connection is its public key in Z85. A refused client does not
    receive the reason of the refusal. `died` is called if an exception ends the handler's thread.
    The constructor raises zmq.ZMQError if the context already has a handler.
    """

    def __init__(self, context: Context, allow: Allow, died: Died) -> None:
        self._allow = allow
        self._refusals = Refusals()
        self._router = context.socket(zmq.ROUTER)
        self._router.setsockopt(zmq.LINGER, 0)
        # Without limits for the queues, because a lost request would block its connection.
        self._router.setsockopt(zmq.RCVHWM, 0)
        self._router.setsockopt(zmq.SNDHWM, 0)
        try:
            self._router.bind(ZAP_ENDPOINT)
        except zmq.ZMQError:
            self._router.close(0)
            raise
        self._thread = SocketThread(
            context, self._router, "keys", self._serve, died, finish=self._release_address
        )
        self._thread.start()

    def counters(self) -> Counts:
        """Returns {domain: {reason: number of refused connections}}, a copy. Any thread may call
        this."""
        return self._refusals.as_dict()

    def close(self) -> None:
        """Stops the thread. New connections are then refused, but open connections stay open. The
        same context can have a new handler at once. Safe to call twice."""
        self._thread.close()

    def _release_address(self) -> None:
        # Without this call, libzmq would release the address late. A new handler could then not
        # bind it.
        self._router.unbind(ZAP_ENDPOINT)

    def _serve(self) -> None:
        for _ in range(limits.ZAP_REQUESTS_PER_TURN):
            try:
                request = self._router.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            reply = self._reply_or_none(request)
            if reply is None:
                self._refusals.count("", MALFORMED)
                continue
            self._router.send_multipart(reply, zmq.NOBLOCK)  # cannot block: the queue is unbounded

    def _reply_or_none(self, request: Sequence[bytes]) -> list[bytes] | None:
        """Returns the frames of the reply, or None if the request is too malformed to answer."""
        if len(request) < 4 or request[1] != b"":
            return None
        head = [*request[:2], VERSION, request[3]]
        if len(request) < _REQUEST_FRAMES or request[2] != VERSION:
            return [*head, _FAILED, b"malformed question", b"", b""]
        domain, address = (frame.decode("utf-8", "replace") for frame in request[4:6])
        mechanism, credentials = request[7], request[8:]
        if mechanism != b"CURVE":
            self._refusals.note(domain, address, NOT_CURVE)
            return [*head, _REFUSED, NOT_CURVE.encode(), b"", b""]
        if len(credentials) != 1 or len(credentials[0]) != KEY_BYTES:
            return [*head, _FAILED, b"malformed key", b"", b""]
        key = z85.encode(credentials[0])
        reason = self._why_not(domain, key.decode("ascii"), address)
        if reason:
            text = reason.encode("utf-8", "replace")[:_TEXT_BYTES_MAX]
            return [*head, _REFUSED, text, b"", b""]
        return [*head, _ALLOWED, b"", key, b""]

    def _why_not(self, domain: str, key: str, address: str) -> str:
        """Returns "" if the key is allowed, else logs and returns the reason of the refusal."""
        try:
            reason = self._allow(domain, key)
        except Exception:  # refuse the key, and keep the thread alive for other handshakes
            LOG.exception("the key check for the %s socket failed", domain)
            reason = BROKEN
        if reason:
            self._refusals.note(domain, f"key {key}", reason, address)
        return reason
