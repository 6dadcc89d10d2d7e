"""Copies the source tree for each worker, so that faults never change the original tree.

The folder `src` of a copy takes precedence over the installed package. The tests in the copy,
and the processes that they start, therefore import the copy.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from integration.mutations.faults import Fault, Misfit, mutated

_LEFT_OUT = (".*", "build", "dist", "__pycache__", "*.egg-info", "fuzz-findings")
_OF_ANOTHER_RUN = ("PYTEST_", "COV_CORE_")  # this process can itself run inside a test
_WHERE = """
import importlib.util, sys
for name in sys.argv[1:]:
    print(importlib.util.find_spec(name).origin)
"""


class Copy:
    def __init__(self, source: Path, folder: Path) -> None:
        """Copies the tree at `source` to `folder`, which must not exist."""
        self.folder = folder
        shutil.copytree(source, folder, symlinks=True, ignore=shutil.ignore_patterns(*_LEFT_OUT))
        (folder / "build").mkdir()  # for the reports of the tests

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment variables that make a process import this copy."""
        others = [path for path in (os.environ.get("PYTHONPATH"),) if path]
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_OF_ANOTHER_RUN)
        }
        packages = str(self.folder / "src")
        inherited.pop("PYTHONDONTWRITEBYTECODE", None)  # or each fault compiles everything
        return {**inherited, "PYTHONPATH": os.pathsep.join([packages, *others])}

    def check_imports(self, faults: Sequence[Fault]) -> None:
        """Raises Misfit unless the modules with the faults are imported from this copy. Otherwise,
        every fault would survive, or would seem to be caught because of changes elsewhere."""
        modules = sorted({fault.module for fault in faults})
        done = subprocess.run(
            (sys.executable, "-c", _WHERE, *modules),
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise Misfit(f"the copy cannot be imported:\n{done.stderr}")
        for module, origin in zip(modules, done.stdout.splitlines(), strict=True):
            if not Path(origin).resolve().is_relative_to(self.folder.resolve()):
                raise Misfit(f"{module} is imported from {origin}, not from the copy")

    @contextmanager
    def with_fault(self, fault: Fault) -> Iterator[None]:
        path = self.folder / fault.file
        text, times = path.read_text("utf-8"), path.stat()
        path.write_text(mutated(fault, text), "utf-8")
        _forget_compiled(path)
        try:
            yield
        finally:
            path.write_text(text, "utf-8")
            os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))
            _forget_compiled(path)


def _forget_compiled(path: Path) -> None:
    """Deletes the cached bytecode of a file. Python detects a changed file only by its size and its
    modification time in whole seconds."""
    for compiled in (path.parent / "__pycache__").glob(f"{path.stem}.*.pyc"):
        compiled.unlink(missing_ok=True)
