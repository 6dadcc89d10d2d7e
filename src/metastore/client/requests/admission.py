"""Marks the writes that a full store still admits. node/services/quota.py has the rule."""

from collections.abc import Sequence
from typing import Any

from msgspec import structs

from metastore.transport.protocol.operations import (
    Add,
    Enqueue,
    ExtendedPut,
    Flag,
    Hit,
    Operation,
    Put,
    Txn,
)


def admitted_as(admission: int, operation: Operation) -> Operation:
    """Returns the operation with an admission, such as Flag.EXEMPT, on each of its writes."""
    match operation:
        case Put(key=key, value=value, lease=lease, flags=0) if admission:
            return ExtendedPut(key, value, lease, admission, ttl_s=0)
        case ExtendedPut() | Add() | Enqueue() | Hit():
            return structs.replace(operation, flags=operation.flags & ~Flag.ADMISSION | admission)
        case Txn(compares=compares, success=success, failure=failure):
            steps: Any = tuple(admitted_as(admission, one) for one in success + failure)
            return Txn(compares, steps[: len(success)], steps[len(success) :])
    return operation


def exempt(operation: Operation) -> Operation:
    """For small writes whose number is bounded by the processes, locks, jobs or messages."""
    return admitted_as(Flag.EXEMPT, operation)


def as_accepted_work(operations: Sequence[Operation]) -> list[Operation]:
    """Lets the writes that a full store would refuse continue up to the ceiling."""
    return [admitted_as(Flag.ACCEPTED_WORK, one) if one.grows_store else one for one in operations]
