"""Decides what a client releases when it is closed, or when the interpreter exits.

A key that is in use is left to expire, because an early release would let two processes do the same
work.
"""

import threading
from collections.abc import Callable

from metastore.client import ops
from metastore.client.leases.lease_state import CLOSED, LeasedKey, LeaseState
from metastore.transport.protocol.operations import Operation

type IsInUse = Callable[[LeasedKey], bool]


def in_use_except_by(caller: object) -> IsInUse:
    """Returns the test with which `close` of this thread or task finds the LeasedKeys in use."""
    return lambda leased: leased.protects_work and (leased.is_in_block or leased.caller != caller)


def in_use_at_exit(main: threading.Thread) -> IsInUse:
    """Returns the test for interpreter exit, when only daemon threads can still use a key."""

    def is_in_use(leased: LeasedKey) -> bool:
        return leased.protects_work and leased.thread is not main and leased.thread.is_alive()

    return is_in_use


def close_lease(lease: LeaseState, is_in_use: IsInUse) -> list[Operation]:
    """Stops using the lease. Returns the operations that release what is not in use. The caller
    must report the losses."""
    if lease.lost_reason:
        return []
    leased_keys = list(lease.leased_keys)
    unused = [leased for leased in leased_keys if not (leased.is_held and is_in_use(leased))]
    lease.is_left_to_expire = len(unused) < len(leased_keys)
    lease.lose(CLOSED)
    lease.protection.end()
    if lease.is_renewed and not lease.is_left_to_expire:
        return [*lease.release_ops, ops.lease_revoke(lease.id)]
    return [
        *lease.release_ops,
        *(leased.release_op for leased in unused if leased.key and leased.release_op),
    ]
