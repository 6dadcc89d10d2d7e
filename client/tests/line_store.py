"""A store in memory for the tests of locks and elections. It uses the real state machine.

A test can use `before_look` to act right before a waiting client reads the queue.
"""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

from metastore.client import (
    Election,
    Event,
    KeyValue,
    Lease,
    Lock,
    OutcomeUnknown,
    RangeResult,
    TxnResult,
    Unavailable,
    ops,
)
from metastore.client.comparisons import Comparison
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.coordination import BlockingSteps, Coordination
from metastore.client.results import decode_only, decode_result
from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel

TTL_S = 60


class LineStore:
    def __init__(self) -> None:
        self.revoked: list[int] = []
        self.leases: list[Lease] = []  # without threads: tests call `keep` themselves
        self.watched: list[tuple[bytes, int]] = []
        self.before_look: list[Callable[[], None]] = []
        self.fails_next_txn = False
        self.now = 0.0  # seconds of the client's clock
        self._driver = SimpleNamespace(now=lambda: self.now)
        self._timeout_s = 5.0
        self._index = 0
        self._state = State(MemoryRecords())
        self._state.keys.events = []
        self.events: list[KeyValue] = []  # every change so far

    def lock_steps(self) -> BlockingSteps:
        return BlockingSteps(cast(Coordination, self))

    def _apply(self, operation: Any) -> Any:
        """The raw result of one operation."""
        self._index += 1
        data = schema.encode_batch([schema.encode_request([operation])])
        (reply,) = self._state.apply(LogRecord(1, self._index, 0, data))
        events, self._state.keys.events = self._state.keys.events or [], []
        self.events += [KeyValue(*kv) for kv, _ in events]
        (result,) = schema.decode_results(reply)
        return result

    def _do(self, operation: Any, expected: Any) -> Any:
        return decode_only([decode_result(operation, self._apply(operation))], expected)

    @property
    def data(self) -> dict[bytes, KeyValue]:
        found = self._do(ops.range(b"\0", b"\0"), RangeResult)
        return {item.key: item for item in found.items}

    def lease(self, ttl_s: int, timeout_s: float | None = None) -> Lease:
        """The ids are 0x10, 0x20 and so on."""
        lease_id = 16 * (len(self.leases) + 1)
        self._apply(ops.lease_grant(ttl_s, lease_id))
        now = self._driver.now
        lease = Lease(self._perform, lease_id, ttl_s, now(), keep=lambda lease: None, now=now)
        self.leases.append(lease)
        return lease

    def _perform(self, operations: Any, timeout_s: float | None, level: Any = None) -> Any:
        """Sends a request of a lease."""
        call = PendingRequest(operations, ReadLevel.LINEARIZABLE, 0.0)
        call.sent_at = self.now
        results = []
        for operation in operations:
            if operation[0] == schema.Op.LEASE_REVOKE:
                self.revoked.append(operation[1])
                self.expire(operation[1])
                results.append([0, 1])
            else:
                results.append(self._apply(operation))
        call.finish(results)
        return call

    def expire(self, lease_id: int) -> None:
        self._apply(ops.lease_revoke(lease_id))

    def txn(
        self,
        compares: Comparison,
        success: Sequence[Any] = (),
        failure: Sequence[Any] = (),
    ) -> TxnResult:
        result: TxnResult = self._do(ops.txn(compares, success, failure), TxnResult)
        if self.fails_next_txn:
            self.fails_next_txn = False
            raise OutcomeUnknown("no reply arrived in time")
        return result

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> None:
        self._apply(ops.put(key, value, lease=lease))

    def delete(self, key: bytes) -> None:
        self._apply(ops.delete(key))

    def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        if self.before_look:
            self.before_look.pop(0)()
        options.pop("level", None)
        found: RangeResult = self._do(ops.range(key, range_end, **options), RangeResult)
        return found

    def watch(self, key: bytes, range_end: bytes = b"", *, start_revision: int) -> "LineWatch":
        self.watched.append((key, start_revision))
        return LineWatch(self, key, range_end or key + b"\0", start_revision)


class LineWatch:
    """A watch that returns the changes of the store. Waiting for more advances the clock."""

    def __init__(self, store: LineStore, key: bytes, range_end: bytes, revision: int) -> None:
        self._store = store
        self._key, self._range_end = key, range_end
        self._revision = revision  # the next revision to read

    def get(self, timeout_s: float) -> Event | None:
        if self._store.before_look:
            self._store.before_look.pop(0)()
        for item in self._store.events:
            if self._key <= item.key < self._range_end and item.mod_revision >= self._revision:
                self._revision = item.mod_revision + 1
                return Event("put" if item.version else "delete", item, None)
        self._store.now += timeout_s
        return None

    def close(self) -> None:
        """Does nothing, because the watch has no connection."""


def lock(store: LineStore, **options: Any) -> Lock:
    return Lock(cast(Coordination, store), "jobs", ttl_s=TTL_S, **options)


def election(store: LineStore, **options: Any) -> Election:
    return Election(cast(Coordination, store), "chief", ttl_s=TTL_S, **options)


def unreachable(*_: Any) -> None:
    """Replaces a call to a cluster that cannot be reached."""
    raise Unavailable("nobody there")
