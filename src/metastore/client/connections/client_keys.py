"""A client's encryption keys, derived from its token or from the cluster's secret.

The private key is passed only to libzmq. This module opens no sockets.
"""

import zmq

from metastore.base.trusted_paths import FilePath
from metastore.client.errors import InvalidRequest
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.encryption.secret import SecretFile, curves_of
from metastore.transport.encryption.tokens import Token
from metastore.transport.errors import SecretFileInvalid
from metastore.transport.limits import HANDSHAKE_SLOW_S

CANNOT_CHECK = "the node could not verify this client's key; it may be starting or stopping"
OTHER_KEY = (
    "the node has a different secret or none, or it disconnected; after a rotation, every node "
    "needs the new secret file, and every client needs that file or a new URL"
)
TOO_SLOW = "the handshake took too long; the node may be paused, or the network very slow"
# libzmq does not always report whether the node uses keys or the port belongs to another
# application.
NO_HANDSHAKE = (
    "the handshake failed; check the port, and if the cluster has a secret, use a URL with a "
    "token or the secret file"
)


class ClientSecurity:
    """The keys of one client. Any thread can use them."""

    def __init__(self, source: Token | SecretFile) -> None:
        self._source = source

    def curves(self) -> list[CurveClient]:
        """Returns the keys for a new connection. During a rotation of the secret, the keys of the
        old secret follow those of the next one, for a node that has not finished the rotation."""
        source = self._source
        if isinstance(source, Token):
            return [CurveClient(source.keys, key) for key in reversed(source.cluster_keys)]
        source.reload()
        return curves_of(source.secrets)


def read_security(secret_file: FilePath | None) -> ClientSecurity | None:
    """Returns the keys of the administrator, or None without a file. Raises InvalidRequest."""
    if not secret_file:
        return None
    try:
        return ClientSecurity(SecretFile(secret_file))
    except SecretFileInvalid as error:
        raise InvalidRequest(str(error)) from None


def why_failed(event: int, curve: CurveClient | None, took_s: float) -> str:
    """Returns the reason of a failed handshake, for an event of the connecting socket. `took_s` is
    the duration of the handshake. A node ends a slow handshake in the same way as one with a wrong
    key."""
    if event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL and took_s >= HANDSHAKE_SLOW_S:
        return TOO_SLOW
    if curve is None:
        return NO_HANDSHAKE
    return CANNOT_CHECK if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH else OTHER_KEY
