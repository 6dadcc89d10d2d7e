"""The stores that the contract tests run against, and operations on them.

Every test runs with both engines. Tests marked `every_binding` also use the second binding.
"""

import queue
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines.contract import LogRecord, RaftStatus, SnapshotMeta
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.store import RocksStore
from metastore.transport.protocol.operations import ComputeDigest, Operation
from metastore.transport.protocol.schema import (
    encode_batch,
    encode_internal,
    encode_request,
)

OPEN = Callable[..., Any]
# name -> function that opens a store in a directory, with the arguments node_id and raft
ENGINES: dict[str, OPEN] = {"memory": MemoryStore, "rocksdb": RocksStore}
if find_spec("rocksdb") is not None:  # the other binding, if installed
    ENGINES["rocksdb-module"] = partial(RocksStore, binding_name="rocksdb")
every_binding = pytest.mark.parametrize("open_store", ENGINES, indirect=True)

ALL = (b"\x00", b"\x00")
TERM = 3


class StubNode:
    """A Raft node with the status that the test specifies."""

    def __init__(self, status: RaftStatus) -> None:
        self._status = status

    def status(self) -> RaftStatus:
        return self._status

    def term(self) -> int:
        return self._status.term

    def leader(self) -> int:
        return self._status.leader_id

    def state(self) -> str:
        return self._status.state


def apply_data(store: Any, data: bytes, term: int = TERM) -> Sequence[bytes]:
    """Applies the data as the next entry. Returns the replies."""
    (applied,) = store.apply([LogRecord(term, store.last_applied + 1, 0, data)])
    return applied.replies  # type: ignore[no-any-return]


def run(store: Any, *operations: Operation) -> Sequence[Any]:
    """Applies the operations as the only request of the next entry. Returns their results."""
    (reply,) = apply_data(store, encode_batch([encode_request(operations)]))
    return unpack(reply)


def run_each(store: Any, *operations: Operation) -> None:
    """Applies each operation in a separate entry."""
    for operation in operations:
        run(store, operation)


def run_internal(store: Any, *operations: Operation, term: int = TERM) -> None:
    """Applies operations that only a leader can propose."""
    apply_data(store, encode_internal(term, operations))


def read(store: Any, operation: Operation) -> Any:
    (result,) = unpack(store.read(encode_request([operation])))
    return result


def save(store: Any) -> SnapshotMeta:
    """Saves a snapshot. Returns when it is durable."""
    done: queue.Queue[Exception | None] = queue.Queue()
    meta: SnapshotMeta = store.save_snapshot(done.put)
    problem = done.get(timeout=30)
    assert problem is None, problem
    return meta


def export(store: Any, meta: SnapshotMeta, received: Path) -> Path:
    """Returns the snapshot's file as another node receives it."""
    received.write_bytes(store.export_snapshot(meta).read_bytes())
    return received


def install(source: Any, target: Any, received: Path) -> SnapshotMeta:
    """Copies the source's state to the target, as a transferred snapshot does."""
    meta = save(source)
    export(source, meta, received)
    target.prepare_snapshot(meta, received)
    target.install_snapshot(meta, received)
    return meta


def digest_of(store: Any, term: int = TERM) -> Any:
    """Returns the Digest of the state after a CHECK, which is applied as the next entry."""
    digests: queue.Queue[Any] = queue.Queue()
    store.report_digests(digests.put)
    run_internal(store, ComputeDigest(), term=term)
    return digests.get(timeout=30)


def hash_of(store: Any, revision: int = 0) -> Any:
    """Returns the result of HASH at the revision."""
    replies: queue.Queue[bytes] = queue.Queue()
    store.hash_at(revision, replies.put)
    (result,) = unpack(replies.get(timeout=30))
    return result
