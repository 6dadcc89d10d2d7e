"""A resource that a lock guards, and the checks of its holders.

A lock cannot prevent a paused holder from continuing after it resumes. A store can only guarantee
that the tokens increase from holder to holder, so that the resource can refuse the late one.
"""

import fcntl
import math
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from integration.fault_runs.records import (
    load,
    notes,
    save,
)


class Holding(NamedTuple):
    """The time in which a holder certainly had the lock, because its lease was valid before and
    after. This time is empty if the holder was never certain.
    """

    holder: str
    token: int
    from_s: float
    to_s: float


def check_holdings(holdings: Iterable[Holding]) -> Iterator[str]:
    """Checks that there was one holder at a time, and that tokens are unique and increase."""
    tokens: set[int] = set()
    highest, free_from_s = 0, 0.0
    for holding in sorted(holdings, key=lambda one: (one.from_s, one.to_s)):
        if holding.token in tokens:
            yield f"the token of {holding} was given twice"
        if holding.from_s < min(free_from_s, holding.to_s):
            yield f"{holding} began while another holder had the lock until {free_from_s}"
        # A holder that was never certain may have been paused since it got its token.
        if holding.to_s > holding.from_s and holding.token < highest:
            yield f"{holding} came after the token {highest}"
        tokens.add(holding.token)
        if holding.from_s:  # 0.0 if the lock was lost before the first check
            highest, free_from_s = max(highest, holding.token), max(free_from_s, holding.to_s)


class StaleToken(Exception):
    """The resource has already received the token of a later holder."""


class FencedRegister:
    """A number in a file, which refuses a token that is lower than an earlier one. A file lock
    serializes single accesses only, so a holder can be delayed between its read and its write."""

    def __init__(self, history: Path) -> None:
        self._path = history / "register"

    def access(self, token: float, new: int | None = None) -> int:
        """Returns the number, and replaces it by `new`. Raises StaleToken."""
        with self._path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            number, highest = load(self._path) if self._path.exists() else (0, 0)
            if token < highest:
                raise StaleToken(f"{token} after {highest}")
            save(self._path, [number if new is None else new, token])
            return number


def check_locks(history: Path, increments: int) -> list[str]:
    """Checks the holders of the lock, and that the register has lost none of their increments."""
    problems = [*check_holdings(Holding(*line) for line in notes(history, "holdings"))]
    if (number := FencedRegister(history).access(math.inf)) != increments:
        problems.append(f"the register is {number} after {increments} increments")
    return problems
