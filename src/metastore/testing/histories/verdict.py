"""The result of a check: violations, and questions that could not be decided.

Every checker returns findings. Only this module and formatting.py create text for people.
"""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation, or an undecided question if `is_undecided` is set. A violation is something that
    a correct store could not have produced. A question is undecided if the allowed steps were not
    enough. `subject` names the keys, the watcher, the lock or the lease. `lines` contains the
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


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of all checks. `checked` contains the number of checked entries by kind. `is_ok`
    is True only if there are no violations and everything was decided."""

    findings: tuple[Finding, ...]
    checked: tuple[tuple[str, int], ...]

    @property
    def violations(self) -> tuple[Finding, ...]:
        return tuple(finding for finding in self.findings if not finding.is_undecided)

    @property
    def undecided(self) -> tuple[Finding, ...]:
        return tuple(finding for finding in self.findings if finding.is_undecided)

    @property
    def is_ok(self) -> bool:
        return not self.findings

    def __bool__(self) -> bool:
        return self.is_ok

    def __str__(self) -> str:
        counted = ", ".join(_counted(name, count) for name, count in self.checked if count)
        worst = "violated" if self.violations else "undecided"
        word = worst if self.findings else "ok"
        head = f"{word}: {counted or 'nothing to check'}"
        return "\n".join((head, *map(str, self.findings)))


def _counted(name: str, count: int) -> str:
    ending = "" if count == 1 else "es" if name.endswith(("s", "ch")) else "s"
    return f"{count} {name}{ending}"


def aligned(rows: Sequence[Sequence[str]]) -> tuple[str, ...]:
    """Returns rows of cells as lines. Each column is as wide as its widest cell."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return tuple(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )
