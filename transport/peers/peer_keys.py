"""The public keys of nodes, as the sockets between nodes use them.

The ZAP handler (zap.py) checks a key once, when a connection begins. This module checks the key of
every message, so that a key removed from the access file is refused at once.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from metastore.transport.encryption.curve_keys import CurveClient, CurveServer, Keys
from metastore.transport.sockets import NOBLOCK, Socket, receive_with_key


class PeerSecurity(NamedTuple):
    """The keys and checks that encrypted connections between nodes need.

    `keys` is the key pair of this node. `server_keys` contains the public keys that other nodes may
    have; a connecting socket tries them in turn. `is_allowed(public key)` returns whether a node
    has this key. The thread that receives a message calls `is_allowed`, so the function must not
    block.
    """

    keys: Keys
    server_keys: Sequence[str]
    is_allowed: Callable[[str], bool]

    def as_server(self, domain: str) -> CurveServer:
        """Returns the encryption options of a listening socket. `domain` is its ZAP domain."""
        return CurveServer(self.keys, domain)

    def as_client(self, server_key: str) -> CurveClient:
        """Returns the encryption options of a socket that connects to the node with this key."""
        return CurveClient(self.keys, server_key)


def keys_in_turn(keys: Sequence[str], preferred: str, is_late: Callable[[], bool]) -> Iterator[str]:
    """Yields public keys to try until one is the key of the dialled node.

    `preferred` comes first if `keys` contains it. Each key is yielded at least once, however long
    the attempts take. Then the keys are repeated until `is_late()` returns True.
    """
    order = sorted(keys, key=lambda key: key != preferred)
    yield from order
    for key in itertools.cycle(order):
        if is_late():
            return
        yield key


class KeyedReading:
    """Receives the messages of a ROUTER socket together with the public key of each sender.

    Only one thread may call `receive`. Another thread may call `forget`.
    """

    __slots__ = ("_is_allowed", "_results", "_socket")

    def __init__(self, socket: Socket, security: PeerSecurity | None) -> None:
        """If `security` is None, every sender is allowed, and `receive` returns no keys."""
        self._socket = socket
        self._is_allowed = None if security is None else security.is_allowed
        self._results: dict[str, bool] = {}

    def forget(self) -> None:
        """Discards the stored results of `is_allowed`. Call this when the access file changed."""
        self._results = {}

    def receive(self) -> tuple[list[bytes], str, bool]:
        """Receives one message without waiting.

        Returns its frames, the sender's public key in Z85 ("" if there is none), and whether the
        key belongs to a node. Raises zmq.Again if no message is available.
        """
        if self._is_allowed is None:
            return self._socket.recv_multipart(NOBLOCK), "", True
        parts, key = receive_with_key(self._socket)
        results = self._results  # `forget` may replace the table during this call
        is_allowed = results.get(key)
        if is_allowed is None:
            is_allowed = results[key] = bool(key) and self._is_allowed(key)
        return parts, key, is_allowed
