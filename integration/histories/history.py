"""The record of what clients saw: calls, their results, and the events of watches.

A call is one step (Get, Put, Delete) or a Txn of several steps, as in etcd. A Txn first evaluates
all comparisons. Then it runs the steps of one branch in order, at one revision.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import zip_longest


def text(key_or_value: bytes) -> str:
    """Converts bytes to text. Bytes that are not valid UTF-8 become lone surrogates, as in Python's
    file names."""
    return key_or_value.decode("utf-8", "surrogateescape")


# Calls


@dataclass(frozen=True, slots=True)
class Get:
    key: str


@dataclass(frozen=True, slots=True)
class Put:
    key: str
    value: str


@dataclass(frozen=True, slots=True)
class Delete:
    key: str


type Step = Get | Put | Delete


class Target(StrEnum):
    """The property of a key that is compared. For a missing key, all numbers are 0, and every
    comparison of the value is false (etcd's rule)."""

    VALUE = "value"
    VERSION = "version"
    MOD_REVISION = "mod_revision"
    CREATE_REVISION = "create_revision"


class Relation(StrEnum):
    EQUAL = "="
    NOT_EQUAL = "!="
    LESS = "<"
    GREATER = ">"


@dataclass(frozen=True, slots=True)
class Compare:
    """Holds if `target` of the key has this `relation` to the operand. The operand is text for the
    value, and a number otherwise."""

    key: str
    target: Target
    relation: Relation
    operand: str | int


@dataclass(frozen=True, slots=True)
class Txn:
    """Runs `success` if all comparisons hold, and `failure` otherwise."""

    compares: tuple[Compare, ...] = ()
    success: tuple[Step, ...] = ()
    failure: tuple[Step, ...] = ()


type Call = Step | Txn


def steps_of(call: Call) -> tuple[Step, ...]:
    """Returns the steps of both branches."""
    return (*call.success, *call.failure) if isinstance(call, Txn) else (call,)


def keys_of(call: Call) -> tuple[str, ...]:
    """Returns all keys that the call reads or changes, in order and without duplicates."""
    compared = [compare.key for compare in call.compares] if isinstance(call, Txn) else []
    return tuple(dict.fromkeys([*compared, *(step.key for step in steps_of(call))]))


def changes_something(steps: Iterable[Step]) -> bool:
    return any(not isinstance(step, Get) for step in steps)


# Results


@dataclass(frozen=True, slots=True)
class Item:
    """An existing key, as a result showed it. A number is None if the result did not contain it."""

    value: str
    mod_revision: int | None = None
    create_revision: int | None = None
    version: int | None = None


@dataclass(frozen=True, slots=True)
class Found:
    """The key before the step. For a Put or Delete, this is the replaced item. `item` is None if
    the key did not exist."""

    item: Item | None

    @property
    def value(self) -> str | None:
        return None if self.item is None else self.item.value


@dataclass(frozen=True, slots=True)
class Existed:
    """Whether the key existed before the step. This is the count of a deletion."""

    is_true: bool


type StepResult = Found | Existed | None  # None if the result of this step is unknown


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a call. `answers` contains one answer for each step that ran, or is empty if
    there were none. `succeeded` states which branch of a Txn ran. `revision` is the revision of the
    store right after the operation, as in the header of etcd's responses."""

    answers: tuple[StepResult, ...] = ()
    succeeded: bool | None = None
    revision: int | None = None


def done_steps(call: Call, result: Result | None) -> tuple[Step, ...] | None:
    """Returns the steps that ran according to the result. Returns None if the result does not show
    which branch ran."""
    if not isinstance(call, Txn):
        return (call,)
    if result is None or result.succeeded is None:
        if call.compares:
            return None
        return call.success
    return call.success if result.succeeded else call.failure


class Completion(StrEnum):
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
    outcome: Completion = Completion.UNKNOWN
    result: Result | None = None
    is_linearizable: bool = True

    def __post_init__(self) -> None:
        """Raises ValueError if no recorder could have seen this operation."""
        if not self.invoked <= self.returned:
            raise ValueError(f"it returned before it was invoked: {self}")
        if self.outcome is Completion.OK and math.isinf(self.returned):
            raise ValueError(f"it ended well, and never returned: {self}")
        steps = done_steps(self.call, self.result)
        answers = () if self.result is None else self.result.answers
        if answers and (steps is None or len(steps) != len(answers)):
            raise ValueError(f"not one answer for each step that was done: {self}")

    @property
    def changes_nothing(self) -> bool:
        """True if the operation certainly changed nothing. This is the case if it only read,
        deleted no key, or was not applied."""
        if self.outcome is Completion.FAILED:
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
    - `must_reach` is the revision up to which no change may be missing, because the run waited for
      it."""

    watcher: str
    first_key: str = ""
    end_key: str | None = ""
    start_revision: int = 1
    batches: list[tuple[float, tuple[Change, ...]]] = field(default_factory=list)
    progress_revision: int = 0
    compacted_revision: int | None = None
    must_reach: int = 0

    def covers(self, key: str) -> bool:
        if self.end_key is None:
            return key == self.first_key
        return self.first_key <= key and (self.end_key == "" or key < self.end_key)

    def reached(self) -> int:
        """Returns the revision up to which all changes were delivered. If there were none, this is
        the revision before the start."""
        last = max((c.mod_revision for _, batch in self.batches for c in batch), default=0)
        return max(last, self.progress_revision, self.start_revision - 1)


@dataclass(frozen=True, slots=True)
class History:
    """All operations and watches on keys that did not exist before."""

    operations: list[Operation]
    watches: list[Watch] = field(default_factory=list)
