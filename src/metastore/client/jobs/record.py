"""The record of a job in the store.

    _jobs/every/<name>, _jobs/once/<name>   the Record, as JSON
    the same key, then /<entry>             the queue of its processes (recipes/lock_queue.py)

Times are whole milliseconds since 1970, in UTC.
"""

import json
from dataclasses import asdict, dataclass
from typing import Literal, TypeAlias

from metastore.client.errors import RequestRefused
from metastore.client.results import KeyValue

JOBS = b"_jobs/"
EVERY, ONCE = JOBS + b"every/", JOBS + b"once/"

Outcome: TypeAlias = Literal["running", "ok", "failed", "interrupted"]


@dataclass(frozen=True, slots=True)
class Run:
    """One call of the function of a job. `attempt` counts the runs of its tick from 1."""

    tick_ms: int
    attempt: int
    host: str
    pid: int
    started_ms: int
    duration_ms: int | None = None
    outcome: Outcome = "running"
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    writer: int = 0  # the revision of the queue entry of the process that has written the record
    current: Run | None = None  # has begun, and has no result yet
    last: Run | None = None  # the last run with a result
    # The other fields are for `every`.
    schedule: str = ""
    next_tick_ms: int = 0
    leading_since_ms: int = 0
    clock_ms: int = 0  # the JobClock at this write
    is_handed_over: bool = False  # the writer has resigned directly after this write

    @property
    def is_done(self) -> bool:
        """Whether a job of `once` has succeeded."""
        return self.last is not None and self.last.outcome == "ok"

    def encode(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode_record(item: KeyValue) -> Record:
    """Raises RequestRefused if another program has written the key."""
    try:
        fields = json.loads(item.value)
        runs = {name: fields[name] and Run(**fields[name]) for name in ("current", "last")}
        record = Record(**fields | runs)
        _check_types(record)
        return record
    except (KeyError, TypeError, ValueError, RecursionError):
        text = f"the key {item.key!r} does not contain the record of a job; delete it"
        raise RequestRefused(text) from None


def _check_types(part: Record | Run) -> None:
    for name, kind in type(part).__annotations__.items():
        value = getattr(part, name)
        if not isinstance(value, str if kind == Outcome else kind):
            raise TypeError(name)
        if isinstance(value, Run):
            _check_types(value)
