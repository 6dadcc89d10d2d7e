"""Tokens for a LocalCluster with a secret, and a connection that sends any frame with any key."""

from typing import Any

import zmq

from metastore import Client
from metastore.base.decoding import unpack
from metastore.client.tokens import Prefixes
from metastore.testing import LocalCluster
from metastore.transport.encryption.curve_keys import Keys, new_keys
from metastore.transport.encryption.secret import read_secret_file
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import (
    Error,
    ProvisionalResults,
    ReadLevel,
    Request,
    Results,
    decode_node_or_backup_frame,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.request_client import Reply

REPLY_MS = 10_000


def add_token(operator: Client, user: str, *, read: Prefixes = (), write: Prefixes = ()) -> Keys:
    keys = new_keys()
    operator.admin.token_add(user, keys.public, read=read, write=write)
    return keys


def cluster_key(cluster: LocalCluster) -> str:
    assert cluster.secret_file is not None
    return read_secret_file(cluster.secret_file)[0].server.public


def url_of(cluster: LocalCluster, keys: Keys, *node_ids: int) -> str:
    endpoints = [cluster.endpoint(node_id) for node_id in node_ids or cluster.node_ids]
    return format_url(Token(keys, (cluster_key(cluster),)), endpoints)


def client_of(cluster: LocalCluster, keys: Keys, *node_ids: int, **options: Any) -> Client:
    return Client(url_of(cluster, keys, *node_ids), **options)


class RawConnection:
    """A connection to the client socket of one node, without the checks of the client library."""

    def __init__(self, cluster: LocalCluster, keys: Keys, node_id: int = 1) -> None:
        self._socket = socket = zmq.Context.instance().socket(zmq.DEALER)
        socket.linger, socket.rcvtimeo = 0, REPLY_MS
        socket.curve_secretkey, socket.curve_publickey = keys.secret.encode(), keys.public.encode()
        socket.curve_serverkey = cluster_key(cluster).encode()
        socket.connect(cluster.address(node_id, "client"))
        self._frames: list[bytes] = []

    def __enter__(self) -> RawConnection:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def send(self, *frames: bytes) -> None:
        self._socket.send_multipart(frames)

    def receive(self) -> Reply:
        """Returns the next frame."""
        self._frames = self._frames or self._socket.recv_multipart()
        return decode_node_or_backup_frame(self._frames.pop(0))

    def ask(self, *operations: Operation, level: int = 0, forward: bool = False) -> Any:
        """Returns the results, or the code of the error as text."""
        self.send(Request(1, ReadLevel(level), schema.encode_request(operations), forward).encode())
        reply = self.receive()
        if isinstance(reply, Error):
            return reply.code
        assert isinstance(reply, Results | ProvisionalResults)
        return unpack(reply.results)
