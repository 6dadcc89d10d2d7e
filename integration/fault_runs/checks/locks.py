"""Converts the records of a lock's holders to a history, and checks it with
metastore.testing.histories."""

import math
from collections.abc import Iterable
from typing import NamedTuple

from fault_runs.clients.fenced_register import Access

from metastore.testing.histories import history as histories
from metastore.testing.histories.locks import check_locks


class Holding(NamedTuple):
    """The time in which a holder certainly had the lock, because its lease was valid before and
    after. This time is empty if the holder was never certain.
    """

    holder: str
    token: int
    from_s: float
    to_s: float


def check_lock(
    name: str, holdings: Iterable[Holding], accesses: Iterable[Access] = ()
) -> list[str]:
    """Returns the problems: two holders at once, tokens that do not increase, and lost updates."""
    history = histories.History.of(
        *(_holding(name, holding) for holding in holdings),
        *(_access(name, access) for access in accesses),
    )
    return [str(finding) for finding in check_locks(history)]


def _holding(lock: str, holding: Holding) -> histories.Holding:
    # A holder that was never certain may have been paused since it got its token.
    asked_s = holding.from_s if holding.to_s > holding.from_s else -math.inf
    return histories.Holding(
        lock=lock,
        holder=holding.holder,
        asked=asked_s,
        acquired=holding.from_s,
        until=holding.to_s,
        token=holding.token,
    )


def _access(resource: str, access: Access) -> histories.Access:
    return histories.Access(
        resource=resource,
        holder=access.holder,
        writes=access.kind == "write",
        value=str(access.value),
        token=access.token,
        accepted=access.accepted,
    )
