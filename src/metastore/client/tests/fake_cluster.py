"""The cluster for the client's tests. Its nodes share one dictionary and its sessions.

For operations that are not implemented here, a test sets the results in `answers`.
"""

import itertools
import threading
from collections.abc import Callable, Sequence
from typing import Any

import zmq

from metastore.client.tests.fake_node import FakeNode
from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.transport.encryption.curve_keys import Keys
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import (
    ChangeMembers,
    MemberInfo,
    MembersOk,
    MoveLeader,
    MoveOk,
    NodeOperation,
)
from metastore.transport.protocol.operations import (
    DeleteRange,
    Flag,
    LeaseRevoke,
    Put,
    SessionClose,
    SessionHeader,
    SessionOpen,
)
from metastore.transport.protocol.results import DeleteOk, PutOk, RangeOk, StoreOk
from metastore.transport.zap import ZapHandler


class FakeCluster:
    """Nodes that share one dictionary and always agree."""

    def __init__(self, nodes_count: int, leader_id: int, node_keys: Sequence[Keys] = ()) -> None:
        """`node_keys` are assigned to the nodes in turn. Without keys, connections are not
        encrypted.
        """
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.node_keys = node_keys
        self.why_not: Callable[[str], str] = lambda key: ""  # reason for refusing a client's key
        self.asked_keys: list[str] = []  # keys of all connections that sent one
        self._zap = ZapHandler(self.context, self._allow, print) if node_keys else None
        self.cluster_id = 77
        self.leader_id = leader_id
        self.greeting_error = ""
        self.revision = 1
        self.data: dict[bytes, tuple[Any, ...]] = {}
        self.sessions: dict[int, dict[int, bytes]] = {}  # session -> kept replies
        self.session_changes: list[Any] = []  # SessionOpen and SessionClose, in order
        self.answers: dict[type, Any] = {}  # class of operation -> result, if not implemented here
        self.applied: list[Any] = []  # every operation that changed something, in order
        self.infos: list[MemberInfo] | None = None  # if None, each node is a voter
        self.lock = threading.Lock()
        self.nodes: list[FakeNode] = []
        for node_id in range(1, nodes_count + 1):
            self.nodes.append(FakeNode(self, node_id))

    def open(self, kind: int, node_id: int) -> Any:
        """Opens a socket for this node, ready to be bound."""
        socket = self.context.socket(kind)
        if self.node_keys:
            encrypt(socket, self.node_keys[(node_id - 1) % len(self.node_keys)])
        return socket

    def _allow(self, domain: str, key: str) -> str:
        self.asked_keys.append(key)
        return self.why_not(key)

    def __getitem__(self, node_id: int) -> FakeNode:
        return self.nodes[node_id - 1]

    @property
    def leader(self) -> FakeNode:
        return self[self.leader_id]

    def shown(self) -> list[tuple[int, str, str]]:
        """Returns the members as they appear in greetings."""
        return [(n.node_id, n.client_address, n.status_address) for n in self.nodes]

    def members(self) -> list[MemberInfo]:
        """Returns the members as they appear in the member list."""
        if self.infos is not None:
            return self.infos
        return [
            MemberInfo(
                node_id,
                "voter",
                "member",
                f"tcp://n{node_id}:1",
                client,
                status,
                f"tcp://n{node_id}:4",
                500 + node_id,
                0,
                "",
                "",
                "",
            )
            for node_id, client, status in self.shown()
        ]

    def decode(self, request: bytes) -> Any:
        """Decodes the operations and refuses malformed requests."""
        return schema.decode_client_request(request)

    def apply(self, request: bytes) -> bytes:
        with self.lock:
            operations = self.decode(request)
            if type(operations[0]) is not SessionHeader:
                return schema.encode_results([self._apply(operation) for operation in operations])
            session, sequence = operations[0].session, operations[0].sequence
            kept = self.sessions.get(session)
            if kept is None:
                refusal = Reason.SESSION_NOT_FOUND.failure
                return schema.encode_results([refusal])
            if sequence not in kept:
                results = [self._apply(operation) for operation in operations[1:]]
                kept[sequence] = schema.encode_results(results)
            return kept[sequence]

    def _apply(self, operation: Any) -> Any:
        kind = type(operation)
        if kind in self.answers:
            answer = self.answers[kind]
            return answer(operation) if callable(answer) else answer
        if kind is SessionOpen:
            self.session_changes.append(operation)
            self.sessions.setdefault(operation.session, {})
            return StoreOk(self.revision)
        if kind is SessionClose:
            self.session_changes.append(operation)
            self.sessions.pop(operation.session, None)
            return StoreOk(self.revision)
        if kind is LeaseRevoke:  # a client revokes its leases when it is closed
            return StoreOk(self.revision)
        if kind is MoveLeader:
            self.applied.append(operation)
            self.leader_id = operation.node_id or self.leader_id % len(self.nodes) + 1
            return MoveOk(self.leader_id)
        if isinstance(operation, NodeOperation):
            if kind is ChangeMembers:
                self.applied.append(operation)
            return MembersOk(self.leader_id, self.cluster_id, 3, tuple(self.members()))
        return self._apply_to_keys(operation)

    def _apply_to_keys(self, operation: Any) -> Any:
        kind, key = type(operation), operation.key
        if not key:
            return Reason.KEY_NOT_PROVIDED.failure
        if kind is Put:
            self.applied.append(operation)
            self.revision += 1
            old = self.data.get(key)
            created, version = (old[2], old[4] + 1) if old else (self.revision, 1)
            self.data[key] = (
                key,
                operation.value,
                created,
                self.revision,
                version,
                operation.lease,
            )
            return PutOk(self.revision, old if operation.flags & Flag.PREV_KV else None)
        found = sorted(k for k in self.data if _is_within(k, key, operation.range_end))
        if kind is DeleteRange:
            self.applied.append(operation)
            self.revision += bool(found)
            gone = [self.data.pop(k) for k in found]
            return DeleteOk(self.revision, len(gone), gone if operation.flags else [])
        limit, revision, flags = operation.limit, operation.revision, operation.flags
        if 0 < revision < self.revision:
            return Reason.COMPACTED.failure
        taken = found[:limit] if limit else found
        records = [self.data[k] for k in taken]
        if flags & Flag.KEYS_ONLY:
            records = [(r[0], b"", *r[2:]) for r in records]
        return RangeOk(self.revision, records, len(taken) < len(found), len(found))

    def close(self) -> None:
        for node in self.nodes:
            node.stop()
        if self._zap is not None:
            self._zap.close()
        self.context.destroy(linger=0)


def encrypt(socket: Any, keys: Keys) -> None:
    """Enables encryption as on a node's socket. The context needs a ZapHandler."""
    socket.curve_server = 1
    socket.curve_secretkey = keys.secret.encode()
    socket.zap_domain = b"client"
    socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)


def _is_within(key: bytes, start: bytes, end: bytes) -> bool:
    if not end:
        return key == start
    return key >= start and (end == b"\0" or key < end)


def use_real_state(cluster: Any) -> None:
    """Applies all requests to a state. `cluster.data` shows its keys. Leases never expire."""
    state, indexes = State(MemoryRecords()), itertools.count(1)

    def apply(request: bytes) -> bytes:
        with cluster.lock:
            (reply,) = state.apply(LogRecord(1, next(indexes), 0, schema.encode_batch([request])))
            cluster.data = {record[0]: record for record in state.keys.records.select(b"", None, 0)}
            cluster.revision = state.keys.revision
            return reply

    cluster.apply = apply
