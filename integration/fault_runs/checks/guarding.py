"""Checks what the holders of a lock recorded. Pure functions only.

Only one holder at a time may have the lock for certain. Each holder must have a greater token than
the previous one. No update of the protected register may be lost.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from fault_runs.clients.fenced_register import Access


@dataclass(frozen=True, slots=True)
class Holding:
    """The time in which a holder certainly had the lock, because its lease was valid before and
    after.
    """

    holder: str
    token: int
    from_s: float
    to_s: float


def check_lock(holdings: Sequence[Holding], accesses: Sequence[Access]) -> list[str]:
    """Returns one sentence for each problem. The list is empty if there is none."""
    return [*check_holdings(holdings), *_check_register(accesses)]


def check_holdings(holdings: Sequence[Holding]) -> list[str]:
    """Returns one sentence for each time at which two holders had the lock, or the tokens did not
    grow."""
    problems = []
    by_token: dict[int, Holding] = {}
    for holding in holdings:
        other = by_token.setdefault(holding.token, holding)
        if other is not holding:
            problems.append(f"one token twice: {other} and {holding}")
    sure = sorted(
        (one for one in holdings if one.to_s > one.from_s), key=lambda one: (one.from_s, one.to_s)
    )
    for first, second in pairwise(sure):
        if second.from_s < first.to_s:
            problems.append(f"two held it at a time: {first} and {second}")
        elif second.token < first.token:
            problems.append(f"a token went down: {first} and then {second}")
    return problems


def _check_register(accesses: Sequence[Access]) -> list[str]:
    problems, value, highest = [], 0, 0
    for access in accesses:
        if access.accepted != (access.token >= highest):
            problems.append(f"after the token {highest}: {access}")
        if not access.accepted:
            continue
        highest = max(highest, access.token)
        if access.kind == "read":
            if access.value != value:
                problems.append(f"{value} was read as {access.value}: {access}")
            continue
        if access.value != value + 1:
            problems.append(f"an update is lost: {value} became {access.value}: {access}")
        value = access.value
    return problems
