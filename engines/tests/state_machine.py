"""Shared code for tests of the state: a state that receives single entries, and random
histories."""

import random
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.contract import LogRecord
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meter import Meter
from metastore.engines.records import KEY, MOD, KeyValue, at_once, visible
from metastore.engines.state import State
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthEnable,
    CredentialsGet,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserGrant,
    UserHeader,
    UserRevoke,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    Add,
    Cancel,
    Claim,
    Compact,
    Ending,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Hash,
    Hit,
    LeaderAlarm,
    LeaseCheckpoint,
    LeaseEvict,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    LeaseStamp,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    Operation,
    QuarantineChange,
    SessionClose,
    SessionHeader,
    SessionOpen,
    SessionTrim,
    Settle,
    SharedLeaseGrant,
    TaggedEnqueue,
    Unquarantine,
)
from metastore.transport.protocol.queue_keys import BODIES, ready_key
from metastore.transport.protocol.rules import SECRET_BYTES

TERM = 3
ALL = (b"\x00", b"\x00")
SEEN = -1  # in an internal operation: the value at which the leader saw the lease


def read_at_once(state: State, request: bytes) -> bytes:
    """Returns the reply to a read-only request, without pauses and without a budget."""
    reply = state.begin_read(request, Meter())
    return reply if isinstance(reply, bytes) else at_once(reply)


class Machine:
    """A state and the log that is applied to it."""

    def __init__(self, index: int = 0) -> None:
        self.state = State(MemoryRecords())
        self.index = index

    def apply(self, data: bytes, term: int = TERM) -> list[bytes]:
        self.index += 1
        return self.state.apply(LogRecord(term, self.index, 0, data))

    def send(self, *operations: Operation) -> bytes:
        """Applies one request in its own entry and returns the encoded reply. Like a leader,
        refuses malformed requests before they reach the log.
        """
        request = schema.encode_request(operations)
        try:
            schema.decode_request(request)
        except schema.MalformedRequest as error:
            return schema.encode_results([Reason.INVALID_REQUEST.detailed(str(error))])
        (reply,) = self.apply(schema.encode_batch([request]))
        return reply

    def run(self, *operations: Operation) -> Sequence[Any]:
        return unpack(self.send(*operations))

    def one(self, operation: Operation) -> Any:
        (result,) = self.run(operation)
        return result

    def lead(self, *operations: Operation, term: int = TERM, proposed_in: int = TERM) -> None:
        """Applies an internal entry of the leader, which has applied all previous entries."""
        seen = [self._seen(operation) for operation in operations]
        assert self.apply(schema.encode_internal(proposed_in, seen), term) == []

    def _seen(self, operation: Operation) -> Operation:
        if not isinstance(operation, LeaseExpire | LeaseCheckpoint) or operation.renewed_at != SEEN:
            return operation
        lease = self.state.leases.get(operation.lease)
        return structs.replace(operation, renewed_at=0 if lease is None else lease.renewed_at)

    def read(self, operation: Operation) -> Any:
        (result,) = unpack(read_at_once(self.state, schema.encode_request([operation])))
        return result

    def keys(self) -> list[bytes]:
        return [kv[0] for kv in self.read(schema.range_(*ALL))[2]]

    def reload(self) -> None:
        """Replaces the state by a copy, as a snapshot does. Only versions, order and meta rows are
        copied.
        """
        self.state = loaded(self.state, list(self.state.meta_rows()))


def visible_versions(state: State) -> list[KeyValue]:
    """Returns the versions that can still be read, however far the compaction has proceeded."""
    compacted, revision = state.keys.compacted_revision, state.keys.revision
    return list(visible(state.keys.records.versions(), compacted, revision))


def loaded(state: State, rows: Sequence[tuple[bytes, bytes]]) -> State:
    keys = state.keys
    changes = list(keys.records.changes(keys.compacted_revision, keys.revision))
    by_revision = groupby(changes, key=lambda record: record[MOD])
    order = [(revision, [record[KEY] for record in group]) for revision, group in by_revision]
    records = MemoryRecords(visible_versions(state), order, keys.compacted_revision)
    return State(records, rows)


def random_entries(seed: int, count: int) -> Iterator[tuple[int, bytes]]:
    """Yields (term, data) of random entries with nearly every kind of operation."""
    rng = random.Random(seed)
    for number in range(count):
        if rng.random() < 0.15:
            proposed_in = rng.choice((TERM, TERM, TERM - 1))
            yield TERM, schema.encode_internal(proposed_in, [_internal(rng, number)])
        elif rng.random() < 0.05:
            yield TERM, b""
        else:
            requests = [_request(rng) for _ in range(rng.randint(1, 4))]
            yield TERM, schema.encode_batch(requests, number * 300)


def _request(rng: random.Random) -> bytes:
    operations = [_operation(rng) for _ in range(rng.randint(1, 3))]
    if rng.random() < 0.2 and not any(map(_is_secret, operations)):
        operations.insert(
            0, UserHeader(rng.choice(("", "root", "u1", "u2")), rng.randint(1, 90), 0)
        )
    if rng.random() < 0.4:
        sequence = rng.randint(1, 30)
        answered_below = sequence - rng.randint(0, 20)
        operations.insert(0, SessionHeader(rng.randint(1, 4), sequence, answered_below))
    if rng.random() < 0.1 and not any(
        _is_secret(op) or type(op) is UserHeader for op in operations
    ):
        operations.insert(0, TokenHeader(rng.choice("abc") * 40))
    return schema.encode_request(operations)


def _is_secret(operation: Operation) -> bool:
    """Returns whether no client may send this operation in a user's name."""
    return isinstance(operation, CredentialsGet)


def _internal(rng: random.Random, number: int) -> Operation:
    lease, renewed_at = rng.randint(1, 6), number + 1 - rng.randint(0, 9)
    return rng.choice(
        (
            LeaseExpire(lease, renewed_at),
            LeaseEvict(lease, renewed_at, b"%02d" % rng.randint(0, 20)),
            SessionTrim(rng.randint(1, 4)),
            LeaseCheckpoint(lease, renewed_at, rng.randint(-1, 50)),
            LeaseStamp(1, number * 300, number * 300),
            LeaseResume(rng.randint(1, 2), number * 300, number * 400, ()),
            LeaderAlarm(rng.choice((1, 1, 2)), rng.random() < 0.3),
            Compact(rng.randint(1, 60), False),
            QuarantineChange(rng.randint(1, 2), rng.randint(1, 2), rng.random() < 0.5),
        )
    )


def _operation(rng: random.Random) -> Operation:
    lease = rng.randint(0, 6)
    drawn = rng.random()
    if drawn < 0.15:
        return _of_auth(rng)
    if drawn < 0.7:
        draw = _of_keys if drawn < 0.45 else _of_queues_and_counters
        return draw(rng, lease if rng.random() < 0.5 else 0)
    return rng.choice(
        (
            LeaseGrant(lease, rng.randint(-5, 99)),
            LeaseGrant(lease, rng.randint(-5, 99)),
            SharedLeaseGrant(lease, rng.randint(-5, 99)),
            LeaseRevoke(lease),
            LeaseKeepAlive(lease),
            LeaseTimeToLive(lease, True),
            ListLeases(),
            Hash(0),
            ListAlarms(),
            Unquarantine(rng.randint(1, 2)),
            SessionOpen(rng.randint(1, 5)),
            SessionOpen(rng.randint(1, 5)),
            SessionClose(rng.randint(1, 5)),
            Compact(rng.randint(1, 60), rng.random() < 0.5),
        )
    )


def _of_auth(rng: random.Random) -> Operation:
    user, role = rng.choice(("root", "u1", "u2")), rng.choice(("root", "r1", "r2"))
    key = b"%02d" % rng.randint(0, 20)
    return rng.choice(
        (
            UserAdd(user, rng.randbytes(2)),
            RoleAdd(role),
            UserGrant(user, role),
            UserGrant("root", "root"),
            RoleGrant(role, rng.randint(0, 2), key, b"30"),
            RoleRevoke(role, key, b"30"),
            UserRevoke(user, role),
            UserDelete(user),
            RoleDelete(role),
            UserChangePassword(user, rng.randbytes(2)),
            AuthEnable(rng.randbytes(SECRET_BYTES)),
            AuthEnable(rng.randbytes(SECRET_BYTES)),
            AuthDisable(),
            CredentialsGet(user),
            RoleGet(role),
            TokenAdd(user, rng.choice("abc") * 40, ((2, key, b"30"),), ()),
            TokenRevoke(user, 0),
        )
    )


def _of_queues_and_counters(rng: random.Random, lease: int) -> Operation:
    # The ID of an enqueued message depends on the state, so a message with a known ID is planted.
    queue, message_id, delay_ms = b"q/", b"0" * 20, rng.choice((0, 0, 900))
    index_key = ready_key(message_id, 0)
    planted = [schema.put(queue + key, b"0") for key in (index_key, BODIES + message_id)]
    extended = rng.choice((0, 600)), rng.randint(0, 2), rng.randint(0, 1)  # expiry, limit, flags
    return rng.choice(
        (
            schema.txn([], planted),
            schema.txn([], [Enqueue(queue, b"", delay_ms, 0, rng.randint(0, 1), 0)] * 4),
            Claim(queue, rng.randint(1, 12), lease, rng.choice((None, 30))),
            Settle(queue, index_key, lease, 1 << 62, rng.choice(list(Ending)), delay_ms, b""),
            TaggedEnqueue(queue, b"", 0, 0, 0, 0, b"g", rng.choice((b"", b"n")), delay_ms),
            ExtendedEnqueue(queue, b"", delay_ms, 0, 0, 0, b"g", b"n", 0, *extended, b"{}"),
            Cancel(queue, message_id),
            ExtendedCancel(queue, *rng.choice(((message_id, b""), (b"", b"n"))), rng.randint(0, 1)),
            Hit(b"l/", b"%d" % rng.randint(0, 3), 1, 9_000, rng.choice((None, 2)), 3, 0),
            Add(b"n", 1, 0),
        )
    )


def _of_keys(rng: random.Random, lease: int) -> Operation:
    key, end = sorted((b"%02d" % rng.randint(0, 20), b"%02d" % rng.randint(0, 20)))
    put = schema.put(key, rng.randbytes(3), lease=lease, prev_kv=rng.random() < 0.5)
    delete = schema.delete_range(key, end, prev_kv=True)
    compare = schema.compare(0, rng.randint(0, 3), key, rng.randint(0, 2))
    nested = schema.txn([compare], [schema.range_(*ALL)], [delete])
    other = schema.put(key + b"x", b"", lease=lease)
    return rng.choice(
        (
            put,
            put,
            put,
            put,
            ExtendedPut(key, b"", 0, rng.choice((0, Flag.IF_ABSENT, Flag.SEQUENTIAL)), 5),
            delete,
            schema.range_(key, end, limit=2),
            schema.range_(*ALL, revision=rng.randint(0, 40)),
            schema.txn([compare], [put, other], [nested]),
        )
    )
