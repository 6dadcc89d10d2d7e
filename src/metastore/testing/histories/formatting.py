"""Describes operations and states in readable text. The checkers use this module for their
findings.
"""

import math
from collections.abc import Sequence

from metastore.testing.histories.calls import (
    Answer,
    Call,
    Delete,
    Existed,
    Found,
    Get,
    Increment,
    Item,
    Number,
    Put,
    Step,
    Txn,
    done_steps,
)
from metastore.testing.histories.history import Operation, Outcome
from metastore.testing.histories.search.model import Action, KeyState, State, outcomes

TEXT_MAX = 40  # the maximum length of a value in the text; the history contains the whole value


def row_of(operation: Operation, remark: str = "") -> tuple[str, ...]:
    """Returns the cells for verdict.aligned: the times, the client, the call, the result and a
    remark."""
    returned = "never" if math.isinf(operation.returned) else f"{operation.returned:.6f}"
    times = f"{operation.invoked:.6f} .. {returned}"
    return times, operation.client, call_words(operation.call), result_words(operation), remark


def quoted(value: str) -> str:
    shown = repr(value)
    return shown if len(shown) <= TEXT_MAX else f"{shown[: TEXT_MAX - 4]}...{shown[0]}"


def call_words(call: Call) -> str:
    if not isinstance(call, Txn):
        return _step_words(call)
    parts = []
    if call.compares:
        compares = (
            f"{c.target} of {c.key} {c.relation} "
            f"{quoted(c.operand) if isinstance(c.operand, str) else c.operand}"
            for c in call.compares
        )
        parts.append(f"if {' and '.join(compares)}:")
    parts.append("; ".join(map(_step_words, call.success)) or "nothing")
    if call.failure:
        parts.append(f"else: {'; '.join(map(_step_words, call.failure))}")
    return " ".join(parts)


def _step_words(step: Step) -> str:
    match step:
        case Get(key):
            return f"get {key}"
        case Put(key, value):
            return f"put {key} {quoted(value)}"
        case Delete(key):
            return f"delete {key}"
        case Increment(key, by):
            return f"add {by} to {key}"


def result_words(operation: Operation) -> str:
    result = operation.result
    if operation.outcome is not Outcome.OK:
        return "?" if operation.outcome is Outcome.UNKNOWN else "failed"
    if result is None:
        return "ok"
    parts = []
    if isinstance(operation.call, Txn) and operation.call.compares:
        parts.append("succeeded" if result.succeeded else "did not hold")
    steps = done_steps(operation.call, result) or ()
    for step, answer in zip(steps, result.answers, strict=False):
        if answer is not None:
            parts.append(_answer_words(step, answer))
    if result.revision is not None:
        parts.append(f"at revision {result.revision}")
    return ", ".join(parts) or "ok"


def _answer_words(step: Step, answer: Answer) -> str:
    was = "was" if isinstance(step, Put | Delete) else "is"
    match answer:
        case Found(None):
            return f"{step.key} {was} absent"
        case Found(Item() as item):
            numbers = [("mod", item.mod_revision), ("create", item.create_revision)]
            numbers.append(("version", item.version))
            return f"{step.key} {was} {quoted(item.value)}{_numbers_words(numbers)}"
        case Existed(is_true):
            return "deleted 1" if is_true else "deleted 0"
        case Number(value):
            return f"made it {value}"
    return ""


def _numbers_words(numbers: Sequence[tuple[str, int | None]]) -> str:
    words = [f"{name} {number}" for name, number in numbers if number is not None]
    return f" ({', '.join(words)})" if words else ""


# States


def entry_words(key: str, entry: KeyState | None) -> str:
    if entry is None:
        return f"{key} is absent"
    known = [("mod", entry.mod), ("create", entry.create), ("version", entry.version)]
    numbers = [(name, number if number > 0 else None) for name, number in known]
    value = "a value that nobody was shown" if "\0" in entry.value else quoted(entry.value)
    return f"{key} is {value}{_numbers_words(numbers)}"


def why_not(action: Action, state: State) -> str:
    """Returns why the action cannot be next in this state, or "" if it can."""
    if outcomes(action, state):
        return ""
    at, entries = state
    if action.revision is not None and action.revision < at:
        return f"its revision has passed: the store is at {at} or later"
    keys = [key for key in action.slots if key in call_words(action.call)]
    there = "; ".join(entry_words(key, entries[action.slots[key]]) for key in keys)
    return f"does not fit: {there}" if there else "does not fit"
