"""Named changes that break or replace a part of a node, or make it a node of another release.

`faulty_node.py --change NAME` applies one change before the node starts. A broken part raises an
exception at its first task.
"""

from collections.abc import Callable
from typing import Any

from metastore.engines.memory.store import MemoryStore
from metastore.engines.state import State
from metastore.node.membership.registration import Registrar
from metastore.node.requests.request_handler import RequestHandler
from metastore.node.runtime.loop import NodeLoop
from metastore.node.runtime.node import Node
from metastore.node.storage.disk import DiskWriter
from metastore.transport.handshake_monitor import HandshakeMonitor
from metastore.transport.protocol import schema, versions
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.raft_status import RaftStatus
from metastore.transport.protocol.results import PutOk
from metastore.transport.protocol.schema import StoreOperation
from metastore.transport.snapshots.snapshot_receiver import SnapshotReceiver
from metastore.transport.status_socket import StatusServer
from metastore.transport.zap import ZapHandler


def _breaking(owner: Any, method: str) -> Callable[[], None]:
    def out_of_order(*_: object, **__: object) -> None:
        raise RuntimeError(f"{owner.__name__}.{method} is out of order")

    return lambda: setattr(owner, method, out_of_order)


# Parts of a node. The node must exit if one of them fails. The last parts exist only in nodes with
# keys.
BROKEN: dict[str, Callable[[], None]] = {
    "loop": _breaking(NodeLoop, "_take_input"),
    "timer": _breaking(Node, "on_tick"),
    "handler": _breaking(RequestHandler, "request"),
    "apply": _breaking(MemoryStore, "apply_in_slices"),
    "disk": _breaking(DiskWriter, "perform"),
    "registration": _breaking(Registrar, "_register"),
    "status": _breaking(StatusServer, "_serve_one"),
    "snapshot receiver": _breaking(SnapshotReceiver, "_serve"),
    "keys": _breaking(ZapHandler, "_serve"),
    "handshakes": _breaking(HandshakeMonitor, "_serve"),
}


class PutOfNextRelease(Operation, frozen=True, tag=31):
    key: bytes
    value: bytes

    result_type = PutOk
    cluster_version = versions.CLUSTER_VERSION_MAX + 1


def _know_more() -> None:
    """Simulates a node of the next release, which supports one more operation."""
    versions.CLUSTER_VERSION_MAX += 1
    schema._STORE_REQUESTS = schema._RequestDecoder(StoreOperation | PutOfNextRelease)
    operations = State._operations

    def with_one_more(state: State) -> Any:
        def put(operation: Any) -> Any:
            return state.keys.put(schema.put(operation.key, operation.value))

        return operations(state) | {PutOfNextRelease: put}

    State._operations = with_one_more  # type: ignore[method-assign]


FAKE_STATUS = RaftStatus(node_id=1, term=5, leader_id=7, state="follower", applied=100, commit=101)


def _fake_raft_node() -> None:
    """Gives the store of an open node a fake Raft node. The real one keeps running."""
    from metastore.engines.tests.engines_under_test import StubNode  # slow: it imports pytest

    begin = Node.begin

    def begin_with_fake(node: Node) -> None:
        begin(node)
        node.store.set_raft_node(StubNode(FAKE_STATUS))

    Node.begin = begin_with_fake  # type: ignore[method-assign]


CHANGES = BROKEN | {
    "next release": _know_more,
    "first cluster version": lambda: setattr(versions, "CLUSTER_VERSION_MAX", 1),
    "fake raft node": _fake_raft_node,
}
