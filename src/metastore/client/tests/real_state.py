"""Gives the fake cluster (fake_cluster.py) the real state machine, for locks and transactions."""

import itertools
from typing import Any

from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.transport.protocol import schema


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
