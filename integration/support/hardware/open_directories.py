"""Copies directories that a running store writes to."""

import shutil
import time
from pathlib import Path

DEADLINE_S = 30.0


def copy_open_directory(source: Path, target: Path) -> Path:
    """Copies `source` as a crash of its process would leave it.

    RocksDB deletes and creates files in threads of its own. A copy made meanwhile may lack a file
    that its manifest names, so this repeats until the names were the same before and afterwards.
    """
    deadline = time.monotonic() + DEADLINE_S
    while True:
        before = sorted(source.rglob("*"))
        try:
            shutil.copytree(source, target)
        except shutil.Error, FileNotFoundError:  # a file was deleted between listing and copying
            if time.monotonic() > deadline:
                raise
        else:
            if sorted(source.rglob("*")) == before:
                return target
        shutil.rmtree(target, ignore_errors=True)
        assert time.monotonic() < deadline, f"the files in {source} keep changing"
