"""The key pair of a node, and the access file, which lists the accepted keys.

process.py reads both before the data directory is used. So an error in these files changes nothing.
sockets.py uses the keys to encrypt all connections. Without the setting `key_file` there is no
encryption. Then only loopback addresses can be bound, unless the setting `insecure` is true.
"""

from dataclasses import dataclass

from metastore.node.access.file import AccessFile
from metastore.node.settings.schema import Settings
from metastore.transport.encryption.curve_keys import (
    PEER_DOMAIN,
    SNAPSHOT_DOMAIN,
    CurveClient,
    CurveServer,
    Keys,
    read_key_file,
)
from metastore.transport.peers.peer_keys import PeerSecurity

_NODES_ONLY = frozenset((PEER_DOMAIN, SNAPSHOT_DOMAIN))


@dataclass(frozen=True, slots=True)
class NodeSecurity:
    """The keys of this node and the access file. Any thread may call `is_known` and `why_not`. Only
    the loop's thread reads the access file again."""

    keys: Keys
    access: AccessFile

    def server(self, domain: str) -> CurveServer:
        return CurveServer(self.keys, domain)

    def curves(self) -> list[CurveClient]:
        """Returns one client configuration for each key that a node may have. The caller must try
        them one after the other."""
        return [CurveClient(self.keys, key) for key in self.server_keys()]

    def for_peers(self) -> PeerSecurity:
        return PeerSecurity(self.keys, self.server_keys(), self.is_node)

    def server_keys(self) -> list[str]:
        """Returns the public keys of all nodes. Every node has one of these keys."""
        return sorted(self.access.current.node_keys)

    def is_node(self, key: str) -> bool:
        return key in self.access.current.node_keys

    def is_known(self, key: str) -> bool:
        """Returns whether the current access file lists the key, for a node or for a client."""
        access = self.access.current
        return key in access.node_keys or key in access.clients

    def why_not(self, domain: str, key: str) -> str:
        """Returns why the owner of `key` may not connect to the socket of this domain. Returns ""
        if the connection is allowed."""
        access = self.access.current
        if key in access.node_keys:
            return ""
        client = access.clients.get(key)
        if client is None:
            return "its key is not in the access file"
        if domain in _NODES_ONLY:
            return f"it is the key of client {client.name!r}, not of a node"
        return ""


def read_security(settings: Settings) -> NodeSecurity | None:
    """Reads the key file and the access file. Returns None if the settings do not name them. Raises
    KeyFileInvalid or AccessInvalid."""
    if settings.key_file is None or settings.access_file is None:
        return None
    keys = read_key_file(settings.key_file)
    return NodeSecurity(keys, AccessFile(settings.access_file, keys.public))
