"""The operations of a run's clients and their results, as objects and as lines of files.

All operations have the same form. An operation writes `writes` if everything in `expected` holds,
and returns `reads`. Each key belongs to a round, e.g. round 12 uses keys that begin with r/00012/.
This keeps the history of each key short. Times are seconds of time.monotonic(), which all processes
of a machine share.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

PREFIX = "r/"
END_KEY = PREFIX + "end"  # contains the number of the round whose keys were deleted last
REGISTERS = ("a", "b", "c", "d")
PAIR = ("p", "q")  # always written together, with the same value
SUCCESS, FAILURE, UNKNOWN = "success", "failure", "unknown"


@dataclass(frozen=True, slots=True)
class Version:
    """The value and versions of a key in a read result."""

    value: str
    mod_revision: int
    version: int


Seen = Version | None  # None if the key did not exist


@dataclass(slots=True, kw_only=True)
class Operation:
    """One operation of a client.

    `revision` is the store's revision from the reply, or 0 without a reply. `expected` maps keys to
    their expected values, or to None for keys that must not exist. `holds` is whether all
    expectations held, so that the writes were applied.
    """

    client: str
    kind: str
    invoked_s: float
    returned_s: float = 0.0
    outcome: str = ""
    writes: Mapping[str, str] = field(default_factory=dict)
    expected: Mapping[str, str | None] = field(default_factory=dict)
    reads: dict[str, Seen] = field(default_factory=dict)
    revision: int = 0
    holds: bool = True

    def as_line(self) -> str:
        reads = {
            key: seen and [seen.value, seen.mod_revision, seen.version]
            for key, seen in self.reads.items()
        }
        times = [round(self.invoked_s, 6), round(self.returned_s, 6)]
        head = [self.client, self.kind, *times, self.outcome, self.revision, self.holds]
        return json.dumps([head, self.writes, self.expected, reads], separators=(",", ":"))

    @classmethod
    def of_line(cls, line: str) -> "Operation":
        head, writes, expected, reads = json.loads(line)
        client, kind, invoked_s, returned_s, outcome, revision, holds = head
        return cls(
            client=client,
            kind=kind,
            invoked_s=invoked_s,
            returned_s=returned_s,
            outcome=outcome,
            writes=writes,
            expected=expected,
            reads={key: Version(*seen) if seen else None for key, seen in reads.items()},
            revision=revision,
            holds=holds,
        )


@dataclass(frozen=True, slots=True)
class Change:
    """One event of a watch."""

    revision: int
    kind: str
    key: str
    value: str
    version: int


def prefix_of(number: int) -> str:
    return f"{PREFIX}{number:05}/"


def round_of(key: str) -> int | None:
    """Returns the round that a key belongs to, or None for END_KEY."""
    text = key.removeprefix(PREFIX).partition("/")[0]
    return int(text) if text.isdecimal() else None


def round_folder(history: Path, number: int) -> Path:
    return history / f"round-{number:05}"


def write_lines(path: Path, lines: Iterable[str]) -> None:
    """Writes all lines at once: the file is either complete or does not exist."""
    path.parent.mkdir(parents=True, exist_ok=True)
    aside = path.with_name(f".{path.name}")
    aside.write_text("".join(line + "\n" for line in lines))
    aside.rename(path)


def read_lines(path: Path) -> Iterator[Any]:
    """Yields the decoded JSON of each line."""
    for line in path.read_text().splitlines():
        yield json.loads(line)


def read_operations(path: Path) -> list[Operation]:
    return [Operation.of_line(line) for line in path.read_text().splitlines()]
