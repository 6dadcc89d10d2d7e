"""The keys of a run, and the files in which its clients record what they saw.

Each key belongs to a round, e.g. round 12 uses keys that begin with r/00012/. This keeps the
history of each key short. Times are seconds of time.monotonic(), which all processes share.
"""

import json
import pickle
from collections.abc import Iterable
from pathlib import Path
from typing import Any

PREFIX = "r/"
END_KEY = PREFIX + "end"  # contains the number of the round whose keys were deleted last
REGISTERS = ("a", "b", "c", "d")
PAIR = ("p", "q")  # always written together, with the same value


def prefix_of(number: int) -> str:
    return f"{PREFIX}{number:05}/"


def round_of(key: str) -> int | None:
    """Returns the round that a key belongs to, or None for END_KEY."""
    text = key.removeprefix(PREFIX).partition("/")[0]
    return int(text) if text.isdecimal() else None


def round_folder(history: Path, number: int) -> Path:
    return history / f"round-{number:05}"


def save(path: Path, entries: list[Any]) -> None:
    """Writes all entries at once: the file is either complete or does not exist."""
    path.parent.mkdir(parents=True, exist_ok=True)
    aside = path.with_name(f"{path.name}.part")
    aside.write_bytes(pickle.dumps(entries))
    aside.rename(path)


def load(*paths: Path) -> list[Any]:
    """Returns the entries of files that `save` has written."""
    return [entry for path in sorted(paths) for entry in pickle.loads(path.read_bytes())]


def note(path: Path, line: Iterable[object]) -> None:
    """Appends a line of JSON."""
    with path.open("a") as file:
        file.write(json.dumps([*line]) + "\n")


def notes(history: Path, kind: str) -> list[Any]:
    """Returns the lines of all files with the suffix `kind`."""
    texts = (path.read_text() for path in sorted(history.glob(f"*.{kind}")))
    return [json.loads(line) for text in texts for line in text.splitlines()]
