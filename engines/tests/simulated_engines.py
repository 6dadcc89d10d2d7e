"""Stores on simulated disks for the contract tests, which also run with the real stores.

The tests show how well a simulated disk replaces a real one. The comparison with RocksDB has the
same purpose (testing/tests/simulator/machine/test_rocks_as_rocksdb.py).
"""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from metastore.engines.contract import SnapshotMeta
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.store import RocksStore
from metastore.testing.simulator.machine.disk import SimulatedDisk

T = TypeVar("T")

_DISKS: dict[Path, SimulatedDisk] = {}  # by the folder of the test


def disk_of(directory: Path) -> SimulatedDisk:
    return _DISKS.setdefault(directory.parent, SimulatedDisk(random.Random(1)))


def forget_disks() -> None:
    _DISKS.clear()


class WorkAtOnce:
    """Runs background work immediately in the calling thread. There are no other threads here."""

    def __init__(self) -> None:
        self._is_closing = False

    def start(self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        done(work())

    def count(self, name: str) -> int:
        return 0

    def is_closing(self) -> bool:
        return self._is_closing

    def pause(self, seconds: float) -> None: ...

    def close(self) -> None:
        self._is_closing = True


class Carried:
    """A store on a simulated disk that exports and imports snapshots as real files, as the tests
    expect.
    """

    _disk: SimulatedDisk

    def export_snapshot(self, meta: SnapshotMeta) -> Path:
        path: Path = super().export_snapshot(meta)  # type: ignore[misc]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(self._disk.read_file(path))
        return path

    def prepare_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        self._disk.write_file(received, received.read_bytes())
        super().prepare_snapshot(meta, received)  # type: ignore[misc]

    def install_snapshot(self, meta: SnapshotMeta, received: Path) -> None:
        if not self._disk.exists(received):
            self._disk.write_file(received, received.read_bytes())
        super().install_snapshot(meta, received)  # type: ignore[misc]


class SimulatedMemoryStore(Carried, MemoryStore):
    def __init__(self, directory: Path, **arguments: Any) -> None:
        self._disk = disk_of(directory)
        super().__init__(directory, files=self._disk.files, work=WorkAtOnce(), **arguments)


class SimulatedRocksStore(Carried, RocksStore):
    def __init__(self, directory: Path, **arguments: Any) -> None:
        self._disk = disk_of(directory)
        binding = self._disk.binding(directory / "database")
        files, work = self._disk.files, WorkAtOnce()
        super().__init__(directory, binding=binding, files=files, work=work, **arguments)
