"""The findings of the checkers, and operations as readable text."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from integration.histories.history import (
    Call,
    Completion,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Operation,
    Put,
    Step,
    StepResult,
    Txn,
    done_steps,
)


@dataclass(frozen=True, slots=True)
class Anomaly:
    """A violation, or an undecided question if `is_undecided` is set. A violation is something that
    a correct store could not have produced. A question is undecided if the allowed steps were not
    enough. `subject` names the keys or the watcher. `lines` contains the
    events as aligned text."""

    checker: str
    subject: str
    sentence: str
    lines: tuple[str, ...] = ()
    is_undecided: bool = False

    def __str__(self) -> str:
        kind = "undecided" if self.is_undecided else "VIOLATION"
        head = f"{kind}: {self.checker}, {self.subject}: {self.sentence}"
        return "\n".join((head, *(f"    {line}" for line in self.lines)))


def aligned(rows: Sequence[Sequence[str]]) -> tuple[str, ...]:
    """Returns rows of cells as lines. Each column is as wide as its widest cell."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return tuple(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )


TEXT_MAX = 40  # the maximum length of a value in the text; the history contains the whole value


def row_of(operation: Operation, remark: str = "") -> tuple[str, ...]:
    """Returns the cells for `aligned`: the times, the client, the call, the result and a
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


def result_words(operation: Operation) -> str:
    result = operation.result
    if operation.outcome is not Completion.OK:
        return "?" if operation.outcome is Completion.UNKNOWN else "failed"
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


def _answer_words(step: Step, answer: StepResult) -> str:
    was = "was" if isinstance(step, Put | Delete) else "is"
    match answer:
        case Found(None):
            return f"{step.key} {was} absent"
        case Found(Item() as item):
            numbers = [("mod", item.mod_revision), ("create", item.create_revision)]
            numbers.append(("version", item.version))
            return f"{step.key} {was} {quoted(item.value)}{numbers_words(numbers)}"
        case Existed(is_true):
            return "deleted 1" if is_true else "deleted 0"
    return ""


def numbers_words(numbers: Sequence[tuple[str, int | None]]) -> str:
    words = [f"{name} {number}" for name, number in numbers if number is not None]
    return f" ({', '.join(words)})" if words else ""
