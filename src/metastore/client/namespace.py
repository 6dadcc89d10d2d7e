"""Namespaces: adds a prefix to the keys that a program sends, and removes it from the results.

The calls of a client translate their operations and results. A recipe instead translates its name
once and then works with whole keys, because all namespaces of a client share its leases.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, cast, overload

from metastore.client.arguments import to_bytes, to_name
from metastore.client.errors import InvalidRequest
from metastore.client.results import (
    BatchResult,
    ClaimResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    TimeToLive,
    TxnResult,
    TxnStepResult,
)
from metastore.transport.protocol.schema import Op, Operation, prefix_end

_WITH_KEY = frozenset((Op.PUT, Op.EXTENDED_PUT, Op.ADD))
_WITH_RANGE = frozenset((Op.RANGE, Op.FILTERED_RANGE, Op.DELETE_RANGE))
_OF_LEASES = frozenset(
    (Op.LEASE_GRANT, Op.LEASE_REVOKE, Op.LEASE_KEEP_ALIVE, Op.LEASE_TIME_TO_LIVE)
)


@dataclass(frozen=True, slots=True)
class Namespace:
    """The keys that start with `prefix`. A whole key has the prefix, as in the store. A short key
    does not, as in the program."""

    prefix: bytes = b""

    def nested(self, prefix: str | bytes) -> "Namespace":
        return Namespace(self.prefix + to_bytes(prefix, "prefix"))

    # From the program to the store

    def whole_key(self, key: str | bytes, argument: str = "key") -> bytes:
        """Returns the whole key, or the whole name of a recipe. Raises InvalidRequest if it is
        empty, which the store could no longer detect."""
        return self.prefix + to_name(key, argument)

    def whole_range(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
        if not self.prefix:
            return key, range_end
        if range_end == b"\0":  # all keys from `key` on, which must end with the namespace
            return self.whole_key(key), prefix_end(self.prefix)
        return self.whole_key(key), range_end and self.whole_key(range_end)

    def whole_operations(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Raises InvalidRequest for an operation that concerns the whole cluster."""
        return tuple(map(self._whole_operation, operations))

    def _whole_operation(self, operation: Operation) -> Operation:
        kind, *fields = operation
        if kind in _WITH_KEY:
            fields[0] = self.whole_key(fields[0])
        elif kind in _WITH_RANGE:
            fields[:2] = self.whole_range(*fields[:2])
        elif kind == Op.CLAIM:
            prefix, claims, counts = fields[:3]
            fields[:3] = *map(self.whole_key, (prefix, claims)), counts and self.whole_key(counts)
        elif kind == Op.TXN:
            compares = [(*one[:2], *self.whole_range(*one[2:4]), one[4]) for one in fields[0]]
            fields = [compares, *map(self.whole_operations, fields[1:])]
        elif kind not in _OF_LEASES:  # so that a new operation cannot leave the namespace
            raise InvalidRequest("a namespace takes only operations on keys and leases; use admin")
        return (kind, *fields)

    # From the store to the program

    def short_key(self, key: bytes) -> bytes:
        return key.removeprefix(self.prefix)

    @overload
    def short_item(self, item: KeyValue) -> KeyValue: ...
    @overload
    def short_item(self, item: None) -> None: ...
    def short_item(self, item: KeyValue | None) -> KeyValue | None:
        if item is None or not self.prefix:
            return item
        revisions = item.create_revision, item.mod_revision
        return KeyValue(self.short_key(item.key), item.value, *revisions, item.version, item.lease)

    def short_results(self, results: Sequence[BatchResult]) -> list[BatchResult]:
        return list(map(self._short_result, results))

    def _short_result(self, result: BatchResult) -> BatchResult:
        match result:
            case PutResult(revision, previous, key):
                return PutResult(revision, self.short_item(previous), key and self.short_key(key))
            case RangeResult():
                return replace(result, items=self._short_items(result.items))
            case DeleteResult():
                return replace(result, previous=self._short_items(result.previous))
            case ClaimResult():
                return replace(result, item=self.short_item(result.item))
            case TxnResult():
                steps = cast("list[TxnStepResult]", self.short_results(result.results))
                return replace(result, results=tuple(steps))
            case TimeToLive():  # a lease can also have keys of other namespaces
                inside = [key for key in result.keys if key.startswith(self.prefix)]
                return replace(result, keys=tuple(filter(None, map(self.short_key, inside))))
        return result

    def _short_items(self, items: Sequence[KeyValue]) -> tuple[KeyValue, ...]:
        return tuple(self.short_item(item) for item in items)


WHOLE_STORE: Final = Namespace()
