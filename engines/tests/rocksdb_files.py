"""Shared code for tests of the RocksDB engine: opening a database, and copying or damaging its
files.
"""

import importlib
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from integration.support.hardware.open_directories import copy_open_directory
from metastore.engines.rocksdb.binding import BINDINGS, Binding
from metastore.engines.rocksdb.opening import open_database

LOG, META = "log", "meta"


def binding_params() -> list[Any]:
    """Returns every binding as a pytest parameter. A binding that is not installed is skipped with
    that reason.
    """
    params = []
    for name in BINDINGS:
        try:
            missing = not hasattr(importlib.import_module(name), "__path__")
        except ImportError:
            missing = True
        skip = pytest.mark.skipif(missing, reason=f"the module {name} is not installed")
        label = "rocksdb-module" if name == "rocksdb" else name  # see the root's conftest.py
        params.append(pytest.param(name, marks=skip, id=label))
    return params


@contextmanager
def opened(path: Path, name: str = "rocksdict", **arguments: Any) -> Iterator[Binding]:
    binding = open_database(path, name=name, **arguments)
    try:
        for family in {LOG, META} - set(binding.families()):
            binding.create_family(family)
        yield binding
    finally:
        binding.close()


def newest_wal(directory: Path) -> Path:
    return max(directory.glob("*.log"))


def copied(source: Path, target: Path) -> Path:
    """Returns a copy as after a crash of the process. `source` may be open."""
    shutil.rmtree(target, ignore_errors=True)
    return copy_open_directory(source, target)


def damage(file: Path, place: int, with_bytes: bytes | None = None) -> None:
    """Inverts one byte, or writes the given bytes at this position."""
    data = bytearray(file.read_bytes())
    wrong = bytes([data[place] ^ 0xFF]) if with_bytes is None else with_bytes
    data[place : place + len(wrong)] = wrong
    file.write_bytes(data)
