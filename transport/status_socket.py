"""The status socket of a node: serves status requests in its own thread.

The thread never waits for the node's loop, because `answer` reads the state that the loop has
published. The socket is a ROUTER and accepts requests of any REQ socket. A REP socket is not used,
because malformed input can leave it waiting for a reply that never comes.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import msgpack
import zmq

from metastore.base.decoding import unpack
from metastore.transport import limits
from metastore.transport.encryption.curve_keys import CurveServer, Keys
from metastore.transport.errors import Malformed
from metastore.transport.socket_thread import Died, SocketThread
from metastore.transport.sockets import (
    Context,
    MonitorHook,
    change_server_key,
    open_router,
    receive_with_key,
)

MALFORMED = "malformed"
UNKNOWN_METHOD = "unknown_method"
INTERNAL = "internal"
PERMISSION_DENIED = "permission_denied"
UNAVAILABLE = "unavailable"
REQUEST_HINT = 'send a msgpack map such as {"method": "raft_status"}'

_log = logging.getLogger("metastore.transport.status_socket")


class Refusal(NamedTuple):
    """The error for a key that may not read the status."""

    code: str
    message: str


UNKNOWN_KEY = Refusal(
    PERMISSION_DENIED, "metastore: the key of this connection is no longer allowed"
)
LOADING = Refusal(
    UNAVAILABLE, "metastore: this node cannot check tokens until it has loaded its data; try again"
)


class UnknownMethod(Exception):
    """Raised by `answer` if the requested method does not exist."""


class StatusServer:
    """Listens and answers requests from its construction until `close`.

    `answer(method)` returns a dict that msgpack can encode, or raises UnknownMethod. `died` is
    called if an exception ends the server's thread.

    With `curve`, connections are encrypted, and the ZAP handler checks their keys. In addition,
    `refusal_or_none(public key)` is called for each request, because a key can be revoked later.

    The server's thread calls these functions, so they must not block. The constructor raises
    ListenFailed if the server cannot listen on `bind`. `open_router` describes `listener`.
    """

    def __init__(
        self,
        bind: str,
        answer: Callable[[str], dict[str, Any]],
        context: Context,
        died: Died,
        curve: CurveServer | None = None,
        refusal_or_none: Callable[[str], Refusal | None] = lambda key: None,
        monitor_hook: MonitorHook = None,
        listener: int = -1,
    ) -> None:
        self._answer = answer
        self._refusal_or_none = refusal_or_none
        self._router, self.address = open_router(
            context,
            bind,
            frame_bytes_max=limits.STATUS_REQUEST_BYTES_MAX,
            send_max=limits.STATUS_QUEUE_MAX,
            receive_max=limits.STATUS_QUEUE_MAX,
            curve=curve,
            monitor_hook=monitor_hook,
            listener=listener,
        )
        self._thread = SocketThread(context, self._router, "status", self._serve_one, died)
        self._thread.start()

    def change_key(self, keys: Keys) -> None:
        """Switches to other keys asynchronously, and closes all connections."""
        self._thread.call(lambda: change_server_key(self._router, keys))

    def close(self) -> None:
        """Stops the thread and frees the port. Safe to call twice."""
        self._thread.close()

    def _serve_one(self) -> None:
        try:
            parts, key = receive_with_key(self._router)
        except zmq.Again:
            return
        # As in a REP socket, the envelope ends with the first empty frame. A DEALER may send none.
        envelope = parts[: parts.index(b"") + 1] if b"" in parts else parts[:1]
        refusal = self._refusal_or_none(key)
        if refusal is None:
            reply = self._reply_to(parts[len(envelope) :])
        else:  # reject unknown or revoked keys here, because the handshake accepts any key
            reply = self._error(refusal.code, refusal.message)
        with suppress(zmq.ZMQError):  # drop the reply if the client is gone or is not reading
            self._router.send_multipart([*envelope, reply], zmq.NOBLOCK)

    def _reply_to(self, body: list[bytes]) -> bytes:
        try:
            return bytes(msgpack.packb(self._answer(decode_method(body))))
        except Malformed as error:
            return self._error(MALFORMED, f"{error.reason}; {REQUEST_HINT}")
        except UnknownMethod as error:
            return self._error(UNKNOWN_METHOD, f"unknown method {error}")
        except Exception as error:  # the status must stay available when other parts fail
            _log.exception("status: the request failed")
            return self._error(INTERNAL, f"{type(error).__name__}: {error}")

    def _error(self, code: str, message: str) -> bytes:
        return bytes(msgpack.packb({"error": {"code": code, "message": message}}))


def decode_method(body: list[bytes]) -> str:
    """Returns the method that the frames of a request name. Raises Malformed if the frames are not
    a valid request, and no other exception."""
    if len(body) != 1:
        raise Malformed("a request must be one frame")
    # Only a map becomes a list. Unlike a dict, the list keeps duplicate keys.
    match unpack(body[0], Malformed, object_pairs_hook=list):
        case list([("method", str(method))]):
            return method
        case list([("method", _)]):
            raise Malformed("the method must be a string")
    raise Malformed('a request must be a map whose only key is "method"')
