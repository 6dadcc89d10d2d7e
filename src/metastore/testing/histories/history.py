"""The record of what clients saw: operations, watches, locks and leases. Entries are only appended.

`save` and `load` store a history as lines of JSON (encoding.py), so that the history of a failing
run can be checked again. This module checks nothing.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import zip_longest

from metastore.testing.histories.calls import (
    Call,
    Delete,
    Existed,
    Found,
    Result,
    changes_something,
    done_steps,
    steps_of,
)


class Outcome(StrEnum):
    """The outcome of an operation. FAILED means that the operation was not applied and never will
    be. UNKNOWN means that the operation was applied at most once, possibly later."""

    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One operation of a client. All times of a history are seconds of one clock.

    `returned` is infinity if the client never got a result. `result` is set only if the outcome is
    OK, and may be None even then. If `is_linearizable` is False, the operation is a read that may
    show any earlier state (serializable, local)."""

    client: str
    call: Call
    invoked: float
    returned: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    result: Result | None = None
    is_linearizable: bool = True

    def __post_init__(self) -> None:
        """Raises ValueError if no recorder could have seen this operation."""
        if not self.invoked <= self.returned:
            raise ValueError(f"it returned before it was invoked: {self}")
        if self.outcome is Outcome.OK and math.isinf(self.returned):
            raise ValueError(f"it ended well, and never returned: {self}")
        steps = done_steps(self.call, self.result)
        answers = () if self.result is None else self.result.answers
        if answers and (steps is None or len(steps) != len(answers)):
            raise ValueError(f"not one answer for each step that was done: {self}")

    @property
    def changes_nothing(self) -> bool:
        """True if the operation certainly changed nothing. This is the case if it only read,
        deleted no key, or was not applied."""
        if self.outcome is Outcome.FAILED:
            return True
        steps = done_steps(self.call, self.result)
        if steps is None:
            return not changes_something(steps_of(self.call))
        answers = self.result.answers if self.result else ()
        return not any(
            changes_something([step])
            and not (isinstance(step, Delete) and answer in (Existed(False), Found(None)))
            for step, answer in zip_longest(steps, answers)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """One event of a watch. For a deletion, `value` is None and `version` is 0."""

    key: str
    value: str | None
    mod_revision: int
    create_revision: int | None = None
    version: int | None = None


@dataclass(slots=True, kw_only=True)
class Watch:
    """The events that one watch received, from `start_revision` on. The watch covers the keys in
    [first_key, end_key). If `end_key` is None, it covers only first_key. If `end_key` is "", it
    covers all keys from first_key on.

    - `batches` contains (time in seconds, changes) in the order of arrival. Each batch has the
      changes that were received as one revision.
    - `progress_revision` is the last progress notification: all changes up to it were delivered.
    - `compacted_revision` is set if the watch ended because the next revision was compacted.
    - `ended` describes any other reported end of the watch.
    - `must_reach` is the revision up to which no change may be missing, because the run waited for
      it.
    - `continues` means that the watch continues the previous record of the same watcher."""

    watcher: str
    first_key: str = ""
    end_key: str | None = ""
    start_revision: int = 1
    batches: list[tuple[float, tuple[Change, ...]]] = field(default_factory=list)
    progress_revision: int = 0
    compacted_revision: int | None = None
    ended: str | None = None
    must_reach: int = 0
    continues: bool = False

    def covers(self, key: str) -> bool:
        if self.end_key is None:
            return key == self.first_key
        return self.first_key <= key and (self.end_key == "" or key < self.end_key)

    def reached(self) -> int:
        """Returns the revision up to which all changes were delivered. If there were none, this is
        the revision before the start."""
        last = max((c.mod_revision for _, batch in self.batches for c in batch), default=0)
        return max(last, self.progress_revision, self.start_revision - 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Holding:
    """One holding of a lock. `asked` is the time of the request, and `acquired` the time of its
    result. `until` is the last moment at which the holder could rely on the lock. All times are in
    seconds. `token` is the fencing token, or None."""

    lock: str
    holder: str
    asked: float
    acquired: float
    until: float
    token: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """One access to a resource that a lock protects. The accesses of a history are in the order in
    which the resource received them. `value` is the value that was read or written."""

    resource: str
    holder: str
    writes: bool
    value: str
    token: int | None = None
    accepted: bool = True


@dataclass(frozen=True, slots=True)
class Span:
    """The times of a request and its result. `answered` is infinity if there was no result."""

    asked: float
    answered: float = math.inf


@dataclass(frozen=True, slots=True)
class Look:
    """A linearizable read that showed whether the lease existed. A key attached to the lease shows
    this, too."""

    asked: float
    answered: float
    is_there: bool


@dataclass(slots=True, kw_only=True)
class Lease:
    """The observations of one lease. `renewals` contains the acknowledged renewals, and
    `maybe_renewals` those with an unknown outcome. `revoked` contains the times of the request to
    revoke the lease, acknowledged or not."""

    name: str
    ttl_s: float
    granted: Span
    renewals: list[Span] = field(default_factory=list)
    maybe_renewals: list[Span] = field(default_factory=list)
    revoked: Span | None = None
    looks: list[Look] = field(default_factory=list)


Entry = Operation | Watch | Holding | Access | Lease


@dataclass(slots=True)
class History:
    """A whole history. `initial` contains the keys that existed before the history began, with
    their values. `note` is free text, for example the command that repeats the run."""

    operations: list[Operation] = field(default_factory=list)
    watches: list[Watch] = field(default_factory=list)
    holdings: list[Holding] = field(default_factory=list)
    accesses: list[Access] = field(default_factory=list)
    leases: list[Lease] = field(default_factory=list)
    initial: dict[str, str] = field(default_factory=dict)
    note: str = ""

    @classmethod
    def of(cls, *entries: Entry, note: str = "") -> "History":
        history = cls(note=note)
        history.extend(entries)
        return history

    def extend(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self.add(entry)

    def add(self, entry: Entry) -> None:
        match entry:
            case Operation():
                self.operations.append(entry)
            case Watch():
                self.watches.append(entry)
            case Holding():
                self.holdings.append(entry)
            case Access():
                self.accesses.append(entry)
            case Lease():
                self.leases.append(entry)

    def merge(self, other: "History") -> None:
        """Adds the entries of another recorder. Both recorders must have observed the same run with
        the same clock."""
        for entries in (other.operations, other.watches, other.holdings, other.accesses):
            self.extend(entries)
        self.extend(other.leases)
        self.initial |= other.initial
