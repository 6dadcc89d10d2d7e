"""Fixtures for the engines' tests: a simulated file system that loses data, fails and becomes full,
and stores of every engine."""

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from integration.simulator.machine.disk import PowerLost, SimulatedDisk
from metastore.engines.tests.engines_under_test import ENGINES, OPEN


@pytest.fixture
def disk() -> SimulatedDisk:
    return SimulatedDisk(random.Random(0))


@pytest.fixture
def power_cuts() -> Callable[[Callable[[], object]], bool]:
    """Returns a function that runs work and returns whether the power was cut during it."""

    def run(work: Callable[[], object]) -> bool:
        try:
            work()
        except PowerLost:
            return True
        return False

    return run


@pytest.fixture(params=["memory", "rocksdb"])
def open_store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[OPEN]:
    """Returns a function that opens a named store of the engine. An open store with the same name
    is closed first.
    """
    opened: dict[str, Any] = {}

    def open_(name: str = "data", engine: str = request.param, **arguments: Any) -> Any:
        if name in opened:
            opened.pop(name).close()
        opened[name] = ENGINES[engine](tmp_path / name, node_id=7, **arguments)
        return opened[name]

    yield open_
    for store in opened.values():
        store.close()


@pytest.fixture
def store(open_store: OPEN) -> Any:
    return open_store()
