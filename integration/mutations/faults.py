"""Defines a fault: one changed source line, its effect, and the test that must detect it.

The faults are listed in catalog/. copies.py applies a fault to a copy of the tree, and trying.py
runs its test there. This module runs nothing.
"""

import ast
import symtable
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path


class Misfit(Exception):
    """A fault does not match the source tree. The text states the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One source line and its replacement, both without indentation and comment. If `after` is
    empty, the line is removed.

    If the line occurs more than once in its file, `inside` selects the occurrence. `inside` is the
    dotted name of a function or class, e.g. "Unstable.stable_to". `caught_by` is pytest's name of
    the test. Without parameters, any case of the test may detect the fault.
    """

    name: str
    file: str
    before: str
    after: str = ""
    inside: str = ""
    breaks: str  # one sentence, with the paper's section or the scenario's number
    caught_by: str
    hangs: bool = False  # whether the test detects the fault by not finishing

    @property
    def module(self) -> str:
        path = Path(self.file.removeprefix("src/metastore/"))
        return ".".join(("metastore", *path.with_suffix("").parts))


def read_catalog() -> list[Fault]:
    files = sorted(Path(__file__).with_name("catalog").glob("*.toml"))
    tables = [table for file in files for table in tomllib.loads(file.read_text("utf-8"))["fault"]]
    return [Fault(**table) for table in tables]


@lru_cache(maxsize=16)
def _parse(text: str) -> ast.Module:
    return ast.parse(text)


def position(fault: Fault, text: str) -> int:
    """Returns the number of the fault's line in the text, starting from 0. Raises Misfit unless
    exactly one line matches.
    """
    lines = text.splitlines()
    first, last = 0, len(lines)
    if fault.inside:
        first, last = _extent(fault.inside, _parse(text))
    found = [number for number in range(first, last) if _code_of(lines[number]) == fault.before]
    if len(found) != 1:
        where = f"{fault.file}, in {fault.inside}" if fault.inside else fault.file
        raise Misfit(f"{where}: {len(found)} lines are {fault.before!r}, expected one")
    return found[0]


def _code_of(line: str) -> str:
    """Returns the line without indentation and without a comment at its end."""
    return line.strip().partition("  # ")[0]


def mutated(fault: Fault, text: str) -> str:
    """Returns the text of the file with the fault applied. Raises Misfit if the fault does not
    match or changes nothing.
    """
    number = position(fault, text)
    lines = text.splitlines()
    indentation = lines[number][: len(lines[number]) - len(lines[number].lstrip())]
    lines[number : number + 1] = [indentation + fault.after] if fault.after else []
    changed = "\n".join(lines) + "\n"
    try:
        symtable.symtable(changed, fault.file, "exec")  # the fastest check of the syntax
    except SyntaxError as error:
        raise Misfit(f"{fault.file}: with the fault it is no Python: {error}") from None
    if fault.after == fault.before:
        raise Misfit(f"{fault.file}: the fault changes nothing")
    return changed


def _extent(name: str, tree: ast.Module) -> tuple[int, int]:
    """Returns the lines [first, last) of a function or class."""
    within: ast.AST = tree
    for part in name.split("."):
        found = [
            node
            for node in ast.iter_child_nodes(within)
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
            and node.name == part
        ]
        if len(found) != 1:
            raise Misfit(f"{len(found)} things are called {name}, expected one")
        within = found[0]
    assert isinstance(within, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
    return within.lineno - 1, within.end_lineno or within.lineno


def problems(fault: Fault, root: Path) -> Iterator[str]:
    """Yields the reasons why this fault cannot be tried on the tree below `root`."""
    try:
        mutated(fault, (root / fault.file).read_text("utf-8"))
    except (Misfit, OSError) as error:
        yield f"{fault.name}: {error}"
    path, _, test = fault.caught_by.partition("::")
    try:
        text = (root / path).read_text("utf-8")
    except OSError as error:
        yield f"{fault.name}: {error}"
        return
    if f"def {test.partition('[')[0]}(" not in text:
        yield f"{fault.name}: {path} has no test {test}"
