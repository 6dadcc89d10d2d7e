"""Computes the cost of a request, so that the leader can refuse it before it is in the log.

The cost is not a rule of the replicated state. Each replica applies every entry of the log,
regardless of its own limits.
"""

from collections.abc import Sequence

from metastore.engines.contract import Cost
from metastore.engines.mvcc import KeySpace
from metastore.engines.reading.ranges import NO_END, select_within
from metastore.engines.reading.response_budget import AnswerTooLarge, ResponseBudget
from metastore.engines.state import State
from metastore.transport.protocol.schema import (
    Flag,
    Op,
    Operation,
    SortOrder,
    is_read_only,
    prefix_end,
)

READ_BYTES_MAX = 16 << 20  # in the reply of a write, which every replica makes

_PUT, _DELETE_RANGE = int(Op.PUT), int(Op.DELETE_RANGE)
_EXTENDED_PUT, _CLAIM = int(Op.EXTENDED_PUT), int(Op.CLAIM)
_RANGE, _FILTERED = int(Op.RANGE), int(Op.FILTERED_RANGE)
_TXN, _LEASE_REVOKE = int(Op.TXN), int(Op.LEASE_REVOKE)
_LISTING = frozenset(map(int, (Op.LEASES, Op.LEASE_TIME_TO_LIVE, Op.AUTH)))
_PREV_KV, _COUNT_ONLY, _NO_COUNT = int(Flag.PREV_KV), int(Flag.COUNT_ONLY), int(Flag.NO_COUNT)


def cost_of(state: State, operations: Sequence[Operation], count_max: int) -> Cost:
    """Returns the cost of a write. Stops counting the deleted keys at `count_max`. A write that
    reads as many keys reads too much."""
    deleted, leased = _written(state, operations, count_max)
    reading = [operation for operation in operations if _may_read(operation)]
    if not reading:
        return Cost(deleted, leased)
    room = ResponseBudget(READ_BYTES_MAX, count_max - 1)
    try:
        _read(state, reading, room)
    except AnswerTooLarge:
        return Cost(deleted, leased, reads_too_much=True)
    return Cost(deleted, leased, READ_BYTES_MAX - room.bytes_left)


def _written(state: State, operations: Sequence[Operation], count_max: int) -> tuple[int, int]:
    """Returns `deleted_keys` and `leased_keys` of Cost. Both are incomplete if `deleted_keys` is at
    least `count_max`."""
    deleted = leased = 0
    for operation in operations:
        if deleted >= count_max:
            break
        code = operation[0]
        if code == _PUT:
            if operation[3]:
                _, key, _, lease, _ = operation
                if not state.leases.is_attached(lease, key):
                    leased = max(leased, len(state.leases.keys_of(lease)))
        elif code == _DELETE_RANGE:
            _, key, range_end, _ = operation
            if range_end:
                end = None if range_end == NO_END else range_end
                deleted += state.keys.records.count(key, end, count_max - deleted)
        elif code == _LEASE_REVOKE:
            deleted += len(state.leases.keys_of(operation[1]))
        elif code == _TXN:
            branches = [_written(state, branch, count_max - deleted) for branch in operation[2:]]
            deleted += max(branch[0] for branch in branches)
            leased = max(leased, *(branch[1] for branch in branches))
    return deleted, leased


def _may_read(operation: Operation) -> bool:
    code = operation[0]
    if code in (_PUT, _EXTENDED_PUT):
        return bool(operation[4] & _PREV_KV)
    if code == _DELETE_RANGE:
        return bool(operation[3] & _PREV_KV)
    return code in (_TXN, _RANGE, _FILTERED, _CLAIM) or _reads_lists(operation)


def _reads_lists(operation: Operation) -> bool:
    """Returns whether the result can contain leases, keys of a lease, users or roles."""
    return operation[0] in _LISTING and is_read_only((operation,))


def _read(state: State, operations: Sequence[Operation], room: ResponseBudget) -> None:
    """Reads what the operations would return. Raises AnswerTooLarge."""
    keys, records = state.keys, state.keys.records
    for operation in operations:
        code = operation[0]
        if not _may_read(operation):
            continue
        if code == _TXN:
            for _, _, compared, range_end, _ in operation[1]:
                if range_end:
                    select_within(room, records, compared, range_end, 0, 0, True)
            other = room.copy()
            _read(state, operation[2], room)
            _read(state, operation[3], other)
            room.reduce_to(other)
        elif code == _CLAIM:  # the first key stands for the first free one
            select_within(room, records, operation[1], prefix_end(operation[1]), 0, 1, False)
        elif code in (_PUT, _EXTENDED_PUT):
            record = records.get(operation[1])
            if record is not None:
                room.take_one(record)
        elif code == _DELETE_RANGE:
            select_within(room, records, operation[1], operation[2], 0, 0, False)
        elif _reads_lists(operation):
            room.take_lists(state.read_lists(operation))
        else:
            _read_range(keys, operation, room)


def _read_range(keys: KeySpace, operation: Operation, room: ResponseBudget) -> None:
    key, range_end, limit, revision, flags = operation[1:6]
    if revision and not keys.compacted_revision <= revision < keys.revision:
        revision = 0  # refused when the operation is applied, or the newest one
    counts_all = bool(revision) and not flags & _NO_COUNT and (flags & _COUNT_ONLY or limit > 0)
    if not key or (flags & _COUNT_ONLY and not counts_all):
        return
    needs_all = operation[0] == _FILTERED and (operation[6] != SortOrder.NONE or any(operation[8:]))
    # The count of an old revision can need a look at every key of the range.
    wanted = 0 if needs_all or counts_all or limit <= 0 else limit
    select_within(room, keys.records, key, range_end, revision, wanted, counts_all)
