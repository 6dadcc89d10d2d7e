"""Computes how much a write reads, so that the leader can refuse it before it is in the log.

Every replica makes the reply of a write in one step. The cost is not a rule of the replicated
state. Each replica applies every entry of the log, regardless of its own limits.
"""

import math
from collections.abc import Sequence

from metastore.engines.mvcc import KeySpace
from metastore.engines.reading.ranges import select_within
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

READ_BYTES_MAX = 16 << 20
READ_KEYS_MAX = 100_000  # as many as in the reply of a read

_PUT, _DELETE_RANGE = int(Op.PUT), int(Op.DELETE_RANGE)
_EXTENDED_PUT, _CLAIM = int(Op.EXTENDED_PUT), int(Op.CLAIM)
_RANGE, _FILTERED, _TXN = int(Op.RANGE), int(Op.FILTERED_RANGE), int(Op.TXN)
_LISTING = frozenset(map(int, (Op.LEASES, Op.LEASE_TIME_TO_LIVE, Op.AUTH)))
_PREV_KV, _COUNT_ONLY, _NO_COUNT = int(Flag.PREV_KV), int(Flag.COUNT_ONLY), int(Flag.NO_COUNT)


def cost_of(state: State, operations: Sequence[Operation]) -> float:
    """Returns the larger share of the two limits that the write reads, from 0.0 to 1.0. Returns
    infinity if the write exceeds a limit."""
    reading = [operation for operation in operations if _may_read(operation)]
    if not reading:
        return 0.0
    room = ResponseBudget(READ_BYTES_MAX, READ_KEYS_MAX)
    try:
        _read(state, reading, room)
    except AnswerTooLarge:
        return math.inf
    return 1.0 - min(room.bytes_left / READ_BYTES_MAX, room.keys_left / READ_KEYS_MAX)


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
