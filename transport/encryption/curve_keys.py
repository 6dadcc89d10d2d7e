"""Key pairs, and the options with which sockets encrypt connections (CURVE, curve25519).

sockets.py creates the sockets, and zap.py checks which keys may connect. A secret key never
appears in a repr, an error or a log.
"""

from typing import NamedTuple

import zmq
from zmq.utils import z85

KEY_BYTES = 32

PEER_DOMAIN = "peer"
CLIENT_DOMAIN = "client"
STATUS_DOMAIN = "status"
SNAPSHOT_DOMAIN = "snapshot"


class Keys(NamedTuple):
    """A key pair, both halves in Z85."""

    public: str
    secret: str

    def __repr__(self) -> str:
        return f"Keys(public={self.public!r}, secret=<hidden>)"


class CurveServer(NamedTuple):
    """The encryption options of a listening socket.

    The ZAP handler receives `domain` with every new connection to the socket.
    """

    keys: Keys
    domain: str


class CurveClient(NamedTuple):
    """The encryption options of a connecting socket. The socket connects only to a server that has
    the secret key for `server_key`."""

    keys: Keys
    server_key: str


def new_keys() -> Keys:
    """Returns a new key pair, made from the random numbers of the operating system."""
    public, secret = zmq.curve_keypair()
    return Keys(public.decode("ascii"), secret.decode("ascii"))


def keys_of(private: bytes) -> Keys:
    """Returns the key pair with this private key of KEY_BYTES bytes."""
    secret = z85.encode(private)
    return Keys(zmq.curve_public(secret).decode("ascii"), secret.decode("ascii"))
