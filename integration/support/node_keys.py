"""The secret and the tokens of a test cluster. Complements node_processes.py."""

from typing import Any

import zmq

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import details
from metastore import Client
from metastore.client.connections.client_keys import read_security
from metastore.client.tokens import Prefixes
from metastore.testing.waiting import eventually
from metastore.transport.encryption.curve_keys import CurveClient, Keys, new_keys
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.sockets import open_dealer


class Keyring:
    """Gives a cluster a secret. The clients of the cluster are then administrators."""

    def __init__(self, cluster: NodeProcesses) -> None:
        self.cluster = cluster
        self.file = cluster.folder / "secret"
        self.secret = create_secret_file(self.file)
        self.tokens: dict[str, Keys] = {}
        cluster.options = (*cluster.options, "--secret-file", str(self.file))
        cluster.client_options = {"secret_file": self.file}
        cluster.status_keys = read_security(self.file)

    def keys(self, name: str) -> Keys:
        """Returns the keys of a token. The cluster knows them only after `let_in`."""
        return self.tokens.setdefault(name, new_keys())

    def let_in(self, name: str, *, read: Prefixes = (), write: Prefixes = ()) -> None:
        """Adds the token with this name, for a user of the same name."""
        with self.cluster.client(timeout_s=20) as operator:
            operator.admin.token_add(name, self.keys(name).public, read=read, write=write)

    def url(self, name: str) -> str:
        token = Token(self.keys(name), (self.secret.server.public,))
        return format_url(token, self.cluster.endpoints)

    def client(self, name: str, **options: Any) -> Client:
        """Returns a client that uses the token with this name."""
        return Client(self.url(name), **options)

    def secrets(self) -> list[str]:
        """Returns all texts that must never appear in logs or on the network."""
        pairs = (self.secret.server, self.secret.client.keys, *self.tokens.values())
        return [self.secret.value.hex(), *(keys.secret for keys in pairs)]

    def counter(self, node_id: int, name: str) -> int:
        """Returns the sum of all counters of a node whose names begin with `name`."""
        counters = details(self.cluster, node_id).get("counters", {})
        return sum(count for found, count in counters.items() if found.startswith(name))

    def wait_counted(self, name: str) -> None:
        """Waits until a node's status shows the counter. Nodes update their status once per
        tick."""
        nodes = self.cluster.node_ids
        eventually(f"{name} is counted", lambda: any(self.counter(n, name) for n in nodes))

    def dial(self, context: zmq.Context[Any], socket: str, keys: Keys | None) -> Any:
        """Opens a DEALER to this socket of node 1, without waiting for the connection. If `keys` is
        None, the connection uses plaintext.
        """
        return open_dealer(
            context,
            self.cluster.address(1, socket),
            routing_id=b"",
            frame_bytes_max=1 << 20,
            send_max=10,
            receive_max=10,
            curve=None if keys is None else CurveClient(keys, self.secret.server.public),
        )
