"""The interface of KeySpace for the modules that mvcc/key_space.py itself imports."""

from typing import Protocol

from metastore.engines.meter import Meter
from metastore.engines.reading.replicated import ReplicatedRecords
from metastore.engines.records import KeyValue, Records, Sliced
from metastore.transport.protocol.operations import DeleteRange, Put
from metastore.transport.protocol.results import DeleteOk, PutOk


class WritableKeys(Protocol):
    records: Records
    meter: Meter
    metered: ReplicatedRecords
    range_count: int
    revision: int
    put_count: int
    compacted_revision: int
    now_ms: int
    caller: str | None
    has_tags: bool
    has_properties: bool

    def put_at(self, operation: Put, revision: int) -> PutOk: ...
    def delete_at(self, deleted: list[KeyValue], revision: int) -> Sliced[None]: ...
    def delete_range_at(self, operation: DeleteRange, revision: int) -> Sliced[DeleteOk]: ...
