"""Requests to a key-value store and their results, as immutable values.

A call is one step (Get, Put, Delete, Increment) or a Txn of several steps, as in etcd. A Txn first
evaluates all comparisons. Then it runs the steps of one branch in order, at one revision. Keys and
values are text. `text` converts bytes to text without loss.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum


def text(key_or_value: str | bytes) -> str:
    """Converts bytes to text. Bytes that are not valid UTF-8 become lone surrogates, as in Python's
    file names."""
    if isinstance(key_or_value, str):
        return key_or_value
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


@dataclass(frozen=True, slots=True)
class Increment:
    """Adds `by` to a decimal number. A missing key counts as 0."""

    key: str
    by: int = 1


Step = Get | Put | Delete | Increment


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


Call = Step | Txn


def compare_and_set(key: str, expected: str | None, value: str) -> Txn:
    """Returns a Txn that puts `value` if the key has the expected value. If `expected` is None, the
    key must not exist."""
    if expected is None:
        compare = Compare(key, Target.VERSION, Relation.EQUAL, 0)
    else:
        compare = Compare(key, Target.VALUE, Relation.EQUAL, expected)
    return Txn((compare,), (Put(key, value),))


def compare_revision_and_set(key: str, mod_revision: int, value: str) -> Txn:
    """Returns a Txn that puts `value` if the key was last changed at this revision. If the revision
    is 0, the key must not exist."""
    compare = Compare(key, Target.MOD_REVISION, Relation.EQUAL, mod_revision)
    return Txn((compare,), (Put(key, value),))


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


@dataclass(frozen=True, slots=True)
class Number:
    """The new value after an Increment."""

    value: int


Answer = Found | Existed | Number | None  # None if the result of this step is unknown


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a call. `answers` contains one answer for each step that ran, or is empty if
    there were none. `succeeded` states which branch of a Txn ran. `revision` is the revision of the
    store right after the operation, as in the header of etcd's responses."""

    answers: tuple[Answer, ...] = ()
    succeeded: bool | None = None
    revision: int | None = None


def found(
    value: str | bytes | None,
    *,
    mod_revision: int | None = None,
    create_revision: int | None = None,
    version: int | None = None,
    revision: int | None = None,
) -> Result:
    """Returns the result of a Get. `value` is None if the key does not exist. `revision` is the
    revision in the header."""
    item = None
    if value is not None:
        item = Item(text(value), mod_revision, create_revision, version)
    return Result((Found(item),), revision=revision)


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
