"""Checks those rules of the source tree that a program can check. Used by
scripts/tests/test_tidy.py.

As a command, prints every violation and exits with code 1 if there are any. Each rule takes one
Source (or the whole tree) and yields sentences. Therefore a test can also run a rule on a bad
example. Justified exceptions are in EXCEPTIONS, with the reason.
"""

import ast
import io
import re
import sys
import tokenize
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from graphlib import CycleError, TopologicalSorter
from pathlib import Path, PurePosixPath

from tidy_rules import (
    BANNED_MODULES,
    BANNED_NAMES,
    BANNED_WORDS,
    COMMANDS,
    DIFFERING_NAMES,
    EXAMPLE_PROJECT,
    EXCEPTIONS,
    FILE_LINES_MAX,
    FOLDERS,
    FUNCTION_LINES_MAX,
    HUMAN_WORDS,
    INTEGRATIONS,
    LARGE_FOLDERS,
    LIBRARY,
    LINE_COLUMNS_MAX,
    LINUX_NAMES,
    LINUX_PATHS,
    MAY_IMPORT,
    MAY_IMPORT_SERVER,
    MODULES_MAX,
    PACKAGE_ROOT,
    POSITIONAL_MAX,
    RAFT_MAY_IMPORT,
    SERVER_MODULES,
    STANDING_ALONE,
    SYSTEM_MODULE,
    TESTING,
    UNCLEAR_ENGLISH,
    UNFINISHED,
)

ROOT = Path(__file__).resolve().parent.parent


@dataclass(frozen=True)
class Source:
    """One Python file. `path` is relative to the root of the project."""

    path: PurePosixPath
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, str(self.path))

    @cached_property
    def nodes(self) -> Sequence[ast.AST]:
        """All syntax nodes of the file. Most rules iterate over them."""
        return tuple(ast.walk(self.tree))

    @cached_property
    def comments(self) -> Sequence[tuple[int, str]]:
        """The line number and text of each comment. Consecutive comment lines are joined."""
        found: list[tuple[int, str]] = []
        last_line = 0
        if "#" not in self.text:
            return found
        for token in tokenize.generate_tokens(io.StringIO(self.text).readline):
            if token.type == tokenize.COMMENT:
                number, text = token.start[0], token.string.lstrip("# ")
                if found and number == last_line + 1 and token.line.lstrip().startswith("#"):
                    found[-1] = (found[-1][0], f"{found[-1][1]} {text}")
                else:
                    found.append((number, text))
                last_line = number
        return found

    @property
    def docstrings(self) -> Iterator[tuple[int, str]]:
        """Yields the line number and text of each docstring, without line breaks."""
        kinds = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
        for node in self.nodes:
            if isinstance(node, kinds) and (text := ast.get_docstring(node)):
                yield node.body[0].lineno, " ".join(text.split())

    @property
    def lines(self) -> Sequence[str]:
        return self.text.splitlines()

    @property
    def package(self) -> tuple[str, ...]:
        """The package that contains the file. The name of the package can differ from the
        folder."""
        parts = self.path.parent.parts
        if "/".join(parts) == PACKAGE_ROOT:
            return ("metastore",)
        if "/".join(parts) == INTEGRATIONS:
            return ("metastore", "integrations")
        if parts[:1] == ("integration",) and parts[1:2] and parts[1] in TESTING:
            parts = parts[1:]
        return ("metastore", *parts)

    @cached_property
    def imports(self) -> Sequence[tuple[str, bool]]:
        """The full name of each imported module or name, and whether the import is inside a
        function or only for type checkers."""
        found = []
        for node in self.nodes:
            is_inside = isinstance(node, ast.Import | ast.ImportFrom) and self._is_inside(node)
            if isinstance(node, ast.Import):
                found += [(alias.name, is_inside) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                package = self.package
                base = package[: len(package) + 1 - node.level] if node.level else ()
                start = ".".join((*base, *([node.module] if node.module else [])))
                found += [(f"{start}.{alias.name}", is_inside) for alias in node.names]
        return tuple(found)

    def _is_inside(self, statement: ast.stmt) -> bool:
        return statement.col_offset > 0 and any(
            node.lineno <= statement.lineno <= (node.end_lineno or 0)
            for node in self.nodes
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
            or (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")
        )

    @property
    def is_test(self) -> bool:
        return "tests" in self.path.parts or "integration" in self.package

    @property
    def is_library(self) -> bool:
        is_installed = set(self.package[1:2]) <= {*LIBRARY, *TESTING, "integrations"}
        return is_installed and not self.is_test and self.path.parts[:-1] != EXAMPLE_PROJECT

    @property
    def is_core(self) -> bool:
        return self.path.parts[:2] == ("node", "raft") and not self.is_test


Rule = Callable[[Source], Iterator[str]]


def check_file_length(source: Source) -> Iterator[str]:
    if len(source.lines) > FILE_LINES_MAX:
        yield f"{len(source.lines)} lines, at most {FILE_LINES_MAX}"


def check_function_length(source: Source) -> Iterator[str]:
    for node in source.nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length > FUNCTION_LINES_MAX:
                yield f"{node.name} has {length} lines, at most {FUNCTION_LINES_MAX}"


def check_constructors(source: Source) -> Iterator[str]:
    """Finds constructors whose calls are hard to read. A clock and a logger do not count, because
    most components have them."""
    for node in source.nodes:
        if isinstance(node, ast.FunctionDef) and node.name == "__init__":
            names = {argument.arg for argument in (*node.args.posonlyargs, *node.args.args)}
            count = len(names - {"self", "clock", "logger"})
            if count > POSITIONAL_MAX:
                yield (
                    f"line {node.lineno}: a constructor has {count} positional parameters, at "
                    f"most {POSITIONAL_MAX}; pass the collaborators, or make some keyword-only"
                )


def check_line_length(source: Source) -> Iterator[str]:
    for number, line in enumerate(source.lines, 1):
        if len(line) > LINE_COLUMNS_MAX:
            yield f"line {number} has {len(line)} columns, at most {LINE_COLUMNS_MAX}"


def check_imports(source: Source) -> Iterator[str]:
    if not source.is_library:
        return
    folder = "node/raft" if source.is_core else ".".join(source.package[1:2])
    for name, in_function in source.imports:
        if not name.startswith("metastore"):
            module = name.rpartition(".")[0] or name
            if source.is_core and not {name, module} & RAFT_MAY_IMPORT:
                yield f"the core may not import {name}"
        elif (
            str(source.path) in MAY_IMPORT_SERVER
            and in_function
            and name.startswith(SERVER_MODULES)
        ):
            continue
        elif not any(name == may or name.startswith(may + ".") for may in MAY_IMPORT[folder]):
            yield f"{folder} may not import {name}"


def check_glossary(source: Source) -> Iterator[str]:
    if not source.is_core:
        return
    for node in source.nodes:
        for name in _identifiers(node):
            if name in BANNED_NAMES or BANNED_WORDS & set(name.lower().split("_")):
                yield f"line {getattr(node, 'lineno', '?')}: {name} (see the glossary)"


def _identifiers(node: ast.AST) -> Iterator[str]:
    """Yields the names that this node itself defines or uses, without those of its children."""
    for attribute in ("id", "attr", "arg", "name", "asname"):
        value = getattr(node, attribute, None)
        if isinstance(value, str):
            yield value


def check_name(source: Source) -> Iterator[str]:
    name = source.path.stem
    if name in BANNED_MODULES:
        yield f"a module named {name} says nothing of what is in it"
    if name in sys.stdlib_module_names and name != "__main__":
        yield f"{name} shadows a module of the standard library"
    for part in source.path.parent.parts:
        if part in sys.stdlib_module_names or part in BANNED_MODULES:
            yield f"the folder {part} shadows the standard library or says nothing"


def check_docstring(source: Source) -> Iterator[str]:
    if source.text.strip() and not ast.get_docstring(source.tree):
        yield "the module does not open with a docstring"


def check_no_print(source: Source) -> Iterator[str]:
    if source.is_library:
        for node in source.nodes:
            called = node.func if isinstance(node, ast.Call) else None
            if isinstance(called, ast.Name) and called.id == "print":
                yield f"line {called.lineno}: print in library code"


def check_no_assert(source: Source) -> Iterator[str]:
    if source.is_library:
        for node in source.nodes:
            if isinstance(node, ast.Assert):
                yield f"line {node.lineno}: assert is removed by python -O; use invariant()"


def check_nothing_unfinished(source: Source) -> Iterator[str]:
    for number, text in source.comments:
        if any(word in text for word in UNFINISHED):
            yield f"line {number}: {text}"


def check_english(source: Source) -> Iterator[str]:
    for number, text in (*source.docstrings, *source.comments):
        for pattern, advice in UNCLEAR_ENGLISH.items():
            if found := re.search(pattern, text):
                yield f"line {number}: {found[0].strip()!r}; {advice}"
    if not re.search("|".join(HUMAN_WORDS), source.text.lower()):
        return  # saves a pass over most files
    for name in sorted({name for node in source.nodes for name in _identifiers(node)}):
        if HUMAN_WORDS & {word.lower() for word in re.findall(r"[A-Z]?[a-z]+|[A-Z]+", name)}:
            yield f"{name} describes a program as a person; use the technical term"


def check_nothing_packed(source: Source) -> Iterator[str]:
    """Finds code that is packed to save lines. A command option may be grouped with its value."""
    for node in source.nodes:
        if isinstance(node, ast.Starred) and isinstance(node.value, ast.Tuple | ast.List):
            items = [str(item.value) for item in node.value.elts if isinstance(item, ast.Constant)]
            if not any(item.startswith("-") for item in items):
                yield f"line {node.lineno}: a tuple is unpacked in place; list its items"
    for number, text in source.comments:
        if source.is_library and re.search(r"\bfmt: (off|skip)", text):
            yield f"line {number}: the formatter is switched off in library code"


def check_portable(source: Source) -> Iterator[str]:
    """Finds what would fail on macOS. A file with tests that are marked `linux` may use it."""
    if str(source.path) == SYSTEM_MODULE or (source.is_test and "mark.linux" in source.text):
        return
    names = re.compile(f"{LINUX_NAMES}|{DIFFERING_NAMES}" if source.is_library else LINUX_NAMES)
    used = [name for name, _ in source.imports]
    for node in source.nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            used.append(f"{node.value.id}.{node.attr}")
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            used.append(node.value)
    for name in used:
        if names.fullmatch(name) or re.match(LINUX_PATHS, name):
            yield f"{name} differs on macOS; use {SYSTEM_MODULE}, psutil, or pytest.mark.linux"


def check_tests_are_no_package(source: Source) -> Iterator[str]:
    if source.path.name == "__init__.py" and source.path.parent.name == "tests":
        yield "tests/ is no package (it would be imported under a name of its own)"


RULES: dict[str, Rule] = {
    "file length": check_file_length,
    "function length": check_function_length,
    "constructors": check_constructors,
    "line length": check_line_length,
    "imports": check_imports,
    "glossary": check_glossary,
    "name": check_name,
    "docstring": check_docstring,
    "no print": check_no_print,
    "no assert": check_no_assert,
    "nothing unfinished": check_nothing_unfinished,
    "english": check_english,
    "nothing packed": check_nothing_packed,
    "portable": check_portable,
    "tests are no package": check_tests_are_no_package,
}


def check_packages(root: Path, sources: Sequence[Source]) -> Iterator[str]:
    """Checks that pyproject.toml lists exactly the packages of the library, and that each has a
    py.typed file.
    """
    tool = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["setuptools"]
    listed = set(tool["packages"])
    found = {".".join(s.package) for s in sources if s.is_library}
    for name in sorted(found - listed):
        yield f"pyproject.toml does not list {name}: it would be missing from the wheel"
    for name in sorted(listed - found):
        yield f"pyproject.toml lists {name}, which has no module"
    for name in sorted({".".join(package.split(".")[1:2]) for package in found}):
        elsewhere = {"": PACKAGE_ROOT, "integrations": INTEGRATIONS}
        folder = f"integration/{name}" if name in TESTING else elsewhere.get(name, name)
        if not (root / folder / "py.typed").is_file():
            yield f"{folder}/py.typed is missing"


def check_no_dead_module(sources: Sequence[Source]) -> Iterator[str]:
    """Checks that each library module is imported by another module or is an entry point."""
    imported = {name for source in sources if not source.is_test for name, _ in source.imports}
    named = imported | {name.rpartition(".")[0] for name in imported}
    for source in sources:
        name = ".".join((*source.package, source.path.stem))
        # The command imports its subcommands by name when they are called.
        by_name = "command" in source.path.parent.parts
        entry = by_name or source.path.stem in ("__main__", "__init__", "main")
        entry = entry or source.package == ("metastore",)  # names for the programs of users
        entry = entry or str(source.path) in STANDING_ALONE
        if source.is_library and not entry and name not in named:
            yield f"{source.path}: nothing imports this module"


def check_folders(sources: Sequence[Source]) -> Iterator[str]:
    """Checks that each folder has few enough modules for a reader to find the right one."""
    counts = Counter(
        str(source.path.parent)
        for source in sources
        if source.path.suffix == ".py" and source.path.stem not in ("__init__", "conftest")
    )
    for folder, count in sorted(counts.items()):
        if count > MODULES_MAX and folder not in LARGE_FOLDERS:
            yield f"{folder}: {count} modules side by side, at most {MODULES_MAX}; make packages"
    for folder in LARGE_FOLDERS:
        if 0 < counts[folder] <= MODULES_MAX:
            yield f"{folder} no longer needs its exception in LARGE_FOLDERS"


def check_maps(sources: Sequence[Source]) -> Iterator[str]:
    """Checks that the `__init__.py` of each package mentions all its modules and subpackages."""
    maps = {source.path.parent: source for source in sources if source.path.stem == "__init__"}
    for source in sources:
        path = source.path.parent if source.path.stem == "__init__" else source.path
        if source.is_library and path.parent in maps and not path.stem.startswith("_"):
            text = ast.get_docstring(maps[path.parent].tree) or ""
            if not re.search(rf"\b{path.stem}\b", text):
                yield f"{path.parent}/__init__.py: the docstring does not mention {path.name}"


def check_circles(sources: Sequence[Source]) -> Iterator[str]:
    """Checks that no modules import each other, not even inside functions or for types only."""
    modules = {".".join((*source.package, source.path.stem)): source for source in sources}
    edges = {
        name: {
            target
            for imported, _ in source.imports
            for target in (imported, imported.rpartition(".")[0])
            if target in modules and target != name
        }
        for name, source in modules.items()
        if source.is_library
    }
    try:
        TopologicalSorter(edges).prepare()
    except CycleError as error:
        yield f"modules import each other: {' <- '.join(error.args[1])}"


def read_tree(root: Path = ROOT) -> Sequence[Source]:
    paths = [path for folder in FOLDERS for path in sorted((root / folder).rglob("*.py"))]
    paths += [root / name for name in COMMANDS if (root / name).is_file()]
    return [
        Source(PurePosixPath(path.relative_to(root).as_posix()), path.read_text("utf-8"))
        for path in paths
        if "__pycache__" not in path.parts
    ]


def problems(sources: Sequence[Source]) -> Iterator[str]:
    for source in sources:
        for name, rule in RULES.items():
            if (str(source.path), name) not in EXCEPTIONS:
                yield from (f"{source.path}: {name}: {sentence}" for sentence in rule(source))


def unused_exceptions(sources: Sequence[Source]) -> Iterator[str]:
    """Yields exceptions that are no longer needed and should be removed."""
    by_path = {str(source.path): source for source in sources}
    for (path, rule), _ in EXCEPTIONS.items():
        if path not in by_path or not list(RULES[rule](by_path[path])):
            yield f"{path} no longer needs its exception from: {rule}"


def main() -> int:
    sources = read_tree()
    found = [*problems(sources), *check_packages(ROOT, sources), *check_no_dead_module(sources)]
    found += [*check_folders(sources), *check_maps(sources), *check_circles(sources)]
    found += unused_exceptions(sources)
    print(*found, sep="\n", end="\n" if found else "")
    return 1 if found else 0


if __name__ == "__main__":
    raise SystemExit(main())
