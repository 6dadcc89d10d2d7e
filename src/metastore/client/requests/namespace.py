"""Namespaces: adds a prefix to the keys that an application sends, and strips it from results.

Client methods translate each operation and result. A recipe instead translates its name once and
then works with whole keys, because all namespaces of a client share its leases.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, cast, overload

from msgspec import structs

from metastore.client.arguments import check_number, to_bytes, to_name, unescaped
from metastore.client.errors import InvalidRequest
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    TimeToLive,
    TxnResult,
    TxnStepResult,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Add,
    Compare,
    DeleteRange,
    Enqueue,
    ExtendedPut,
    Hit,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    Put,
    Range,
    Txn,
    prefix_end,
)
from metastore.transport.protocol.rules import HIT_PREFIX_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Namespace:
    """The keys that start with `prefix`. A whole key has the prefix, as in the store. A short key
    does not, as in the application."""

    prefix: bytes = b""

    def nested(self, prefix: str | bytes) -> Namespace:
        return Namespace(self.prefix + to_bytes(unescaped(prefix), "prefix"))

    # From the application to the store

    def whole_key(self, key: str | bytes, argument: str = "key") -> bytes:
        """Returns the whole key, or the whole name of a recipe. Raises InvalidRequest if it is
        empty, which the store could no longer detect."""
        return self.prefix + to_name(key, argument)

    def whole_range(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
        if not self.prefix:
            return key, range_end
        if range_end == b"\0":  # an open-ended range must stop at the end of the namespace
            return self.whole_key(key), prefix_end(self.prefix)
        return self.whole_key(key), range_end and self.whole_key(range_end)

    def whole_operations(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Raises InvalidRequest for an operation that concerns the whole cluster."""
        return tuple(map(self._whole_operation, operations))

    def _whole_operation(self, operation: Operation) -> Operation:
        match operation:
            case Put() | ExtendedPut() | Add():
                return structs.replace(operation, key=self.whole_key(operation.key))
            case Range() | DeleteRange():
                return self._with_whole_range(operation)
            case Enqueue():
                return structs.replace(operation, queue=self.whole_key(operation.queue))
            case Hit():
                prefix = self.whole_key(operation.prefix)
                check_number("the length of the prefix", len(prefix), maximum=HIT_PREFIX_BYTES_MAX)
                return structs.replace(operation, prefix=prefix)
            case Txn():
                return schema.txn(
                    map(self._with_whole_range, operation.compares),
                    self.whole_operations(operation.success),
                    self.whole_operations(operation.failure),
                )
            case LeaseGrant() | LeaseRevoke() | LeaseKeepAlive() | LeaseTimeToLive():
                return operation
        # Unknown operations are refused, so that a new one cannot leave the namespace.
        raise InvalidRequest(
            "a namespace supports only operations on keys and leases; use client.admin"
        )

    def _with_whole_range[Ranged: Range | DeleteRange | Compare](self, ranged: Ranged) -> Ranged:
        key, range_end = self.whole_range(ranged.key, ranged.range_end)
        return structs.replace(ranged, key=key, range_end=range_end)

    # From the store to the application

    def relative_key(self, key: bytes) -> bytes:
        """Returns the key without the prefix of the namespace."""
        return key.removeprefix(self.prefix)

    @overload
    def relative_item(self, item: KeyValue) -> KeyValue: ...
    @overload
    def relative_item(self, item: None) -> None: ...
    def relative_item(self, item: KeyValue | None) -> KeyValue | None:
        if item is None or not self.prefix:
            return item
        return KeyValue(
            self.relative_key(item.key),
            item.value,
            item.create_revision,
            item.mod_revision,
            item.version,
            item.lease,
        )

    def relative_results(self, results: Sequence[BatchResult]) -> list[BatchResult]:
        return list(map(self._relative_result, results))

    def _relative_result(self, result: BatchResult) -> BatchResult:
        match result:
            case PutResult(revision, previous, key, is_duplicate):
                key = key and self.relative_key(key)
                return PutResult(revision, self.relative_item(previous), key, is_duplicate)
            case RangeResult():
                return replace(result, items=self._relative_items(result.items))
            case DeleteResult():
                return replace(result, previous=self._relative_items(result.previous))
            case TxnResult():
                steps = cast("list[TxnStepResult]", self.relative_results(result.results))
                return replace(result, results=tuple(steps))
            case TimeToLive():  # a lease can also have keys of other namespaces
                inside = [key for key in result.keys if key.startswith(self.prefix)]
                return replace(result, keys=tuple(filter(None, map(self.relative_key, inside))))
        return result

    def _relative_items(self, items: Sequence[KeyValue]) -> tuple[KeyValue, ...]:
        return tuple(self.relative_item(item) for item in items)


WHOLE_STORE: Final = Namespace()
