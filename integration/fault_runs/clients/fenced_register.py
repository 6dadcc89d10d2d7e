"""A resource outside the cluster that a lock guards: a number in a file.

The resource refuses a token that is lower than an earlier one, and records all accesses in order.
Threads and processes share the resource. A file lock serializes single accesses only, so a holder
can be delayed between its read and its write.
"""

import fcntl
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


class StaleToken(Exception):
    """The resource has already received the token of a later holder."""


@dataclass(frozen=True, slots=True)
class Access:
    """One read or write. `accepted` is False if the token was too old."""

    holder: str
    token: int
    kind: str  # "read" | "write"
    value: int
    accepted: bool
    at_s: float


class FencedRegister:
    """The guarded number. The file `path` records all accesses. The current number and token come
    from the latest accesses."""

    def __init__(self, path: Path, *, enforces_tokens: bool = True) -> None:
        self._path = path
        self._state = path.with_suffix(".state")
        self._enforces_tokens = enforces_tokens

    def read(self, holder: str, token: int) -> int:
        """Raises StaleToken."""
        with self._held() as (value, highest):
            self._note(holder, token, "read", value, highest)
            return value

    def write(self, holder: str, token: int, value: int) -> None:
        """Raises StaleToken."""
        with self._held() as (_, highest):
            self._note(holder, token, "write", value, highest)

    @contextmanager
    def _held(self) -> Iterator[tuple[int, int]]:
        with self._path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            text = self._state.read_text() if self._state.exists() else "[0, 0]"
            value, highest = json.loads(text)
            yield value, highest

    def _note(self, holder: str, token: int, kind: str, value: int, highest: int) -> None:
        is_stale = self._enforces_tokens and token < highest
        line = [holder, token, kind, value, not is_stale, round(time.monotonic(), 6)]
        with self._path.open("a") as file:
            file.write(json.dumps(line) + "\n")
        if is_stale:
            raise StaleToken(f"{token} after {highest}")
        self._state.write_text(json.dumps([value, max(token, highest)]))


def accesses(path: Path) -> list[Access]:
    if not path.exists():
        return []
    return [Access(*json.loads(line)) for line in path.read_text().splitlines()]
