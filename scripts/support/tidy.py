"""Checks what ruff and import-linter cannot: imports, loggers, portability and package maps.

Prints every violation, and exits with code 1 if there are any.
"""

import ast
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("src", "node", "engines", "transport", "integration", "scripts", "examples")
# Python files without the extension .py
COMMANDS = sorted(
    f"scripts/{path.name}"
    for path in (ROOT / "scripts").iterdir()
    if path.is_file() and "." not in path.name
)

# The Raft core computes and never waits, so it imports nothing that can wait.
RAFT_MAY_IMPORT = {
    "abc",
    "bisect",
    "collections",
    "copy",
    "dataclasses",
    "enum",
    "functools",
    "itertools",
    "metastore.node.raft",
    "msgspec",
    "operator",
    "random",
    "types",
    "typing",
}

# The state machines of a folder use neither I/O nor a clock.
MACHINES = "src/metastore/embedded/*_machine.py"
MACHINES_MAY_IMPORT = {
    "collections",
    "dataclasses",
    "enum",
    "metastore.client.errors",
    "metastore.embedded.messages",
    "metastore.health",
    "msgspec",
    "typing",
}

# This code runs under the driver's lock, where a logging handler that blocks would stop renewals.
CONNECTIONS = "src/metastore/client/connections"
LOGGING_NAMES = r"(logging|metastore\.client\.process\.log)(\..+)?|.+\.LOG"
CONNECTIONS_MAY_IMPORT = {
    "metastore.client.process.log.DeferredLog",
    "metastore.client.process.log.emit",
}

SYSTEM_MODULE = "src/metastore/base/system.py"  # the only module for calls that differ
# Names that Python lacks on macOS
LINUX_NAMES = (
    r"os\.(eventfd\w*|EFD_\w+|pipe2|fdatasync|posix_fa\w+|sched_[gs]et\w+|pidfd_open|memfd_create"
    r"|waitid|splice|copy_file_range|\w+xattr|[gs]etres[ug]id|O_(DIRECT|NOATIME|PATH|TMPFILE))"
    r"|select\.(epoll|EPOLL\w+|POLLRDHUP)|time\.CLOCK_BOOTTIME|resource\.(prlimit|RUSAGE_THREAD)"
    r"|socket\.(TCP_(KEEPIDLE|INFO|USER_TIMEOUT|CORK|QUICKACK)|SO_(PEERCRED|PASSCRED)|AF_PACKET"
    r"|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE)|fcntl\.F_([GS]ETPIPE_SZ|OFD_\w+)"
    r"|signal\.(sigtimedwait|sigwaitinfo|pidfd_send_signal|SIGPWR|SIGRT\w+)"
)
LINUX_PATHS = r"/(proc|sys)/"
# The library also leaves these to SYSTEM_MODULE: they exist on macOS, but do something else.
DIFFERING_NAMES = r"os\.fsync|resource\.setrlimit|sys\.platform"
# Helpers of tests and scripts that use calls of Linux -> why they may
LINUX_HELPERS = {
    "integration/fuzzing/worker.py": "uses getrusage where there is no /proc",
    "integration/kube/control_planes.py": "is for tests marked `linux`",
    "integration/support/hardware/capture.py": "`why_not` skips its tests",
    "integration/support/hardware/disk_images.py": "is for tests marked `linux`",
    "integration/support/hardware/small_disks.py": "refuses without `unshare`",
    "integration/support/memory_limits.py": "is for tests marked `linux`",
    "integration/systems/like_macos/sitecustomize.py": "hides what Linux has",
    "node/tests/data_directories.py": "make_unreadable is for tests marked `linux`",
    "scripts/benchmark/report.py": "reads /proc and /sys only if they exist",
}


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
        """All syntax nodes of the file."""
        return tuple(ast.walk(self.tree))

    @property
    def imports(self) -> Iterator[str]:
        """Yields the full name of each imported module or name."""
        for node in self.nodes:
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                yield from (f"{node.module}.{alias.name}" for alias in node.names)

    @property
    def is_test(self) -> bool:
        return "tests" in self.path.parts or self.path.parts[0] == "integration"

    @property
    def is_library(self) -> bool:
        return not self.is_test and self.path.parts[0] not in ("scripts", "conftest.py")

    @property
    def is_core(self) -> bool:
        return self.path.is_relative_to("node/raft")


def check_core_imports(source: Source) -> Iterator[str]:
    if source.is_core or source.path.match(MACHINES):
        may_import = RAFT_MAY_IMPORT if source.is_core else MACHINES_MAY_IMPORT
        for name in source.imports:
            if not any(f"{name}.".startswith(f"{allowed}.") for allowed in may_import):
                yield f"the core may not import {name}"


def check_deferred_logging(source: Source) -> Iterator[str]:
    if source.path.is_relative_to(CONNECTIONS):
        for name in source.imports:
            if re.fullmatch(LOGGING_NAMES, name) and name not in CONNECTIONS_MAY_IMPORT:
                yield f"{name} would log under the driver's lock; use `discovery.log.logger()`"


def check_portable(source: Source) -> Iterator[str]:
    """Finds what would fail on macOS. A file with tests that are marked `linux` may use it."""
    is_marked = source.is_test and "mark.linux" in source.text
    if is_marked or str(source.path) in (SYSTEM_MODULE, *LINUX_HELPERS):
        return
    names = re.compile(f"{LINUX_NAMES}|{DIFFERING_NAMES}" if source.is_library else LINUX_NAMES)
    used = list(source.imports)
    for node in source.nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            used.append(f"{node.value.id}.{node.attr}")
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            used.append(node.value)
    for name in used:
        if names.fullmatch(name) or re.match(LINUX_PATHS, name):
            yield f"{name} differs on macOS; use {SYSTEM_MODULE}, psutil, or pytest.mark.linux"


def check_map(source: Source) -> Iterator[str]:
    """Checks that the `__init__.py` of a package mentions all its modules and subpackages."""
    if source.path.name != "__init__.py":
        return
    if "tests" in source.path.parts:
        yield "a folder of tests must be no package, because packages are shipped"
    text = ast.get_docstring(source.tree) or ""
    for path in (ROOT / source.path.parent).glob("[a-z]*"):
        is_module = path.suffix == ".py" or (path / "__init__.py").exists()
        if is_module and not re.search(rf"\b{path.stem}\b", text):
            yield f"the docstring does not mention {path.name}"


RULES = (check_core_imports, check_deferred_logging, check_portable, check_map)


def read_tree() -> Iterator[Source]:
    paths = [path for folder in FOLDERS for path in sorted((ROOT / folder).rglob("*.py"))]
    for path in (*paths, *ROOT.glob("*.py"), *(ROOT / name for name in COMMANDS)):
        yield Source(PurePosixPath(path.relative_to(ROOT)), path.read_text("utf-8"))


def main() -> int:
    found = []
    for source in read_tree():
        found += [f"{source.path}: {sentence}" for rule in RULES for sentence in rule(source)]
    for violation in found:
        print(violation)
    return 1 if found else 0


if __name__ == "__main__":
    raise SystemExit(main())
