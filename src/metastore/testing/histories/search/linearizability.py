"""Checks whether a single order of all operations explains the results of all clients.

This module combines partitioning.py, problem.py, contradictions.py, order_search.py and
shrinking.py. Each part of the history is checked separately. A part is linearizable, not
linearizable, or undecided if the search needs too many steps. A violation is reported with the
smallest history that still shows it.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from metastore.testing.histories.formatting import entry_words, row_of, why_not
from metastore.testing.histories.history import Change, History, Operation
from metastore.testing.histories.search.contradictions import Contradiction, contradiction_or_none
from metastore.testing.histories.search.order_search import Answer, Search
from metastore.testing.histories.search.partitioning import Part, parts_of
from metastore.testing.histories.search.problem import problem_of
from metastore.testing.histories.shrinking import shrunk
from metastore.testing.histories.verdict import Finding, aligned

STEPS_MAX = 1_000_000  # for each part; a second is enough for about ten thousand steps
CHECKER = "linearizability"
PREFIX_SHOWN = 6  # the number of operations shown from the end of the longest order
SUBJECT_KEYS = 5
LINES_MAX = 40

Changes = Mapping[str, Sequence[tuple[float, Change]]]


@dataclass(frozen=True, slots=True)
class Decision:
    """The result for one part. `is_linearizable` is None if the part is undecided. If it is False,
    `contradiction` or `answer` contains the reason."""

    is_linearizable: bool | None
    steps: int
    contradiction: Contradiction | None = None
    answer: Answer | None = None


def check_linearizability(
    history: History,
    *,
    steps_max: int = STEPS_MAX,
    on_part: Callable[[int, int], None] | None = None,
) -> list[Finding]:
    """Returns the violations, or an empty list if the history is linearizable. `steps_max` is the
    limit for each part. A part that exceeds the limit is reported as undecided. `on_part` is called
    with (finished parts, all parts)."""
    parts = parts_of(history.operations)
    changes = changes_by_key(history)
    findings = []
    for number, part in enumerate(parts):
        if on_part is not None:
            on_part(number, len(parts))
        decision = decide(part, history.initial, changes, steps_max)
        if decision.is_linearizable is None:
            findings.append(_undecided(part, decision))
        elif not decision.is_linearizable:
            findings.append(_explained(part, decision, history.initial, changes, steps_max))
    if on_part is not None:
        on_part(len(parts), len(parts))
    return findings


def changes_by_key(history: History) -> dict[str, list[tuple[float, Change]]]:
    """Returns the changes that watches have received, by key. A received change proves that its
    write was applied before the given time."""
    changes: defaultdict[str, list[tuple[float, Change]]] = defaultdict(list)
    for watch in history.watches:
        for at, batch in watch.batches:
            for change in batch:
                changes[change.key].append((at, change))
    return dict(changes)


def decide(
    part: Part, initial: Mapping[str, str], changes: Changes, steps_max: int = STEPS_MAX
) -> Decision:
    problem = problem_of(part, initial, changes)
    contradiction = contradiction_or_none(problem, initial)
    if contradiction is not None:
        return Decision(False, 0, contradiction)
    answer = Search(problem, initial, steps_max).run()
    return Decision(answer.is_linearizable, answer.steps, answer=answer)


def fails_for_sure(
    part: Part, initial: Mapping[str, str], changes: Changes, steps_max: int
) -> tuple[bool, int]:
    """Returns whether the part is certainly not linearizable, and the number of steps used. An
    undecided part does not count as a failure."""
    decision = decide(part, initial, changes, steps_max)
    return decision.is_linearizable is False, decision.steps


# Reports


def _subject(part: Part) -> str:
    shown = ", ".join(part.keys[:SUBJECT_KEYS])
    more = len(part.keys) - SUBJECT_KEYS
    words = f"{shown} and {more} more" if more > 0 else shown
    return f"{'keys' if len(part.keys) > 1 else 'key'} {words}"


def _undecided(part: Part, decision: Decision) -> Finding:
    sentence = f"{len(part.operations)} operations, not decided in {decision.steps} steps"
    lines = () if decision.answer is None else tuple(_stuck_lines(part, decision.answer))
    return Finding(CHECKER, _subject(part), sentence, lines, is_undecided=True)


def _explained(
    part: Part, decision: Decision, initial: Mapping[str, str], changes: Changes, steps_max: int
) -> Finding:
    """Returns a violation with the smallest failing history that was found. This is sound, because
    the small history fails only if the whole history fails."""

    def fails(operations: Sequence[Operation], steps: int) -> tuple[bool, int]:
        return fails_for_sure(Part(part.keys, tuple(operations)), initial, changes, steps)

    small = part
    if decision.contradiction is None:
        small = Part(part.keys, tuple(shrunk(part.operations, fails, steps_max)))
        decision = decide(small, initial, changes, steps_max)
    if decision.contradiction is not None:
        lines = aligned([row_of(operation) for operation in decision.contradiction.operations])
        return Finding(CHECKER, _subject(part), decision.contradiction.sentence, lines)
    sentence = f"no order explains the results of these {len(small.operations)} operations"
    if len(small.operations) < len(part.operations):
        sentence += f" (of {len(part.operations)})"
    return Finding(CHECKER, _subject(part), sentence, tuple(_order_lines(small, decision)))


def _order_lines(part: Part, decision: Decision) -> Iterator[str]:
    operations = part.operations[-LINES_MAX:]
    if hidden := len(part.operations) - len(operations):
        yield f"... {hidden} before"
    yield from aligned([row_of(operation) for operation in operations])
    if decision.answer is not None:
        yield from _stuck_lines(part, decision.answer)


def _stuck_lines(part: Part, answer: Answer) -> Iterator[str]:
    """Yields lines with the longest order, and the reason why no operation can follow."""
    placed = answer.longest
    rows = [row_of(task.operation, "placed") for task in placed[-PREFIX_SHOWN:]]
    rows += [
        row_of(task.operation, why_not(task.action, answer.state) or "leads nowhere")
        for task in answer.stuck
    ]
    yield f"the longest order that was found has {len(placed)} operations; it ends with"
    if rows:
        yield from aligned(rows)
    there = [entry_words(key, entry) for key, entry in zip(part.keys, answer.state[1], strict=True)]
    yield f"after those placed: {'; '.join(there)}"
