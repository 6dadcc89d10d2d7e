"""The same random operations must have the same results in the simulated RocksDB and in the real
one.

This also applies after the end of a process. For the real database, the test copies the open
directory. For the simulated one, it kills the process.
"""

import random
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from integration.simulator.machine.disk import SimulatedDisk
from integration.support.hardware.open_directories import copy_open_directory
from metastore.engines.contract import StorageFailed
from metastore.engines.rocksdb.binding import Binding, Row
from metastore.engines.rocksdb.opening import open_database

pytest.importorskip("rocksdict")

STEPS = 60  # of each of two processes
FLUSHES_MAX = 2  # after more, RocksDB merges files in the background, and a copy could fail
FAMILIES = ("log", "meta", "current.1")


class Pair:
    """Both databases. `both` calls a method of each, and `same` also compares the results."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.rng = random.Random(seed)
        self.disk = SimulatedDisk(random.Random(0))
        self.folder = folder
        self.flushes = 0
        self.real: Binding = open_database(folder / "database", name="rocksdict")
        self.simulated: Binding = self.disk.binding(Path("/database"))
        self.walks: list[tuple[Iterator[Row], Iterator[Row]]] = []

    def both(self, name: str, *arguments: Any, **options: Any) -> Any:
        one = getattr(self.real, name)(*arguments, **options)
        other = getattr(self.simulated, name)(*arguments, **options)
        return one, other

    def same(self, name: str, *arguments: Any, **options: Any) -> None:
        one, other = self.both(name, *arguments, **options)
        assert one == other, (name, arguments, options)

    def key(self) -> bytes:
        return b"%02d" % self.rng.randrange(60)

    def family(self) -> str:
        return self.rng.choice(list(self.simulated.families()))

    # Steps

    def write(self) -> None:
        families = [self.family() for _ in range(self.rng.randrange(1, 6))]
        batch = [
            (family, self.key(), self.rng.choice((None, b"", self.rng.randbytes(9))))
            for family in families
        ]
        self.both("write", batch, wal=self.rng.random() < 0.8)

    def delete_range(self) -> None:
        self.both("delete_range", self.family(), *sorted((self.key(), self.key())))

    def make_durable(self) -> None:
        if self.flushes < FLUSHES_MAX and self.rng.random() < 0.5:
            self.flushes += 1
            self.both("flush", [self.family()])
        else:
            self.both("sync")

    def change_families(self) -> None:
        name = self.rng.choice(FAMILIES)
        if name not in self.simulated.families():
            self.both("create_family", name)
        elif len(self.simulated.families()) > 1:
            self.both("drop_family", name)

    def read(self) -> None:
        family = self.family()
        self.same("get", family, self.key())
        self.same("last", family, self.key(), self.key())
        self.same("families")

    def walk(self) -> None:
        """Begins a scan that continues while other steps write."""
        end = self.rng.choice((None, self.key()))
        self.walks.append(self.both("iterate", self.family(), self.key(), end))

    def go_on(self) -> None:
        for one, other in self.walks:
            count = self.rng.choice((1, 3, 100))
            assert list(islice(one, count)) == list(islice(other, count))

    def compare(self) -> None:
        for family in self.simulated.families():
            assert self.rows(self.real, family) == self.rows(self.simulated, family)

    def rows(self, binding: Binding, family: str) -> list[Row]:
        return list(binding.iterate(family, b"", None))

    def end_process(self) -> None:
        self.go_on()
        self.walks.clear()
        copy = copy_open_directory(self.folder / "database", self.folder / "copy")
        self.real.close()
        self.real = open_database(copy, name="rocksdict")
        self.disk.kill()
        self.simulated = self.disk.binding(Path("/database"))
        self.same("families")
        self.compare()

    def check_checkpoint(self) -> None:
        taken = self.folder / "checkpoint"
        self.both("checkpoint", taken)
        one, other = self.both("open_checkpoint", taken)
        with closing(one), closing(other):
            for family in self.simulated.families():
                assert self.rows(one, family) == self.rows(other, family)
            with pytest.raises(StorageFailed):
                other.write([(FAMILIES[0], b"k", b"v")])


@pytest.mark.parametrize("seed", range(6))
def test_the_simulated_rocksdb_returns_the_same_results_as_the_real_rocksdb(
    seed: int, tmp_path: Path
) -> None:
    pair = Pair(tmp_path, seed)
    pair.disk.files.make_directory(tmp_path)
    for name in FAMILIES:
        pair.both("create_family", name)
    steps = [pair.write] * 6 + [pair.read, pair.walk, pair.go_on] * 2
    steps += [pair.delete_range, pair.make_durable, pair.change_families]
    for end in (pair.end_process, pair.check_checkpoint):
        for _ in range(STEPS):
            pair.rng.choice(steps)()
        pair.compare()
        end()
    pair.walks.clear()
    pair.real.close()


def test_the_simulated_rocksdb_refuses_the_same_calls_as_the_real_rocksdb(tmp_path: Path) -> None:
    pair = Pair(tmp_path, 0)
    pair.both("create_family", "log")
    for binding in (pair.real, pair.simulated):
        with pytest.raises(StorageFailed, match="elsewhere"):
            binding.get("elsewhere", b"k")
        with pytest.raises(StorageFailed, match="elsewhere"):
            binding.write([("log", b"k", b"v"), ("elsewhere", b"k", b"v")])
        with pytest.raises(StorageFailed, match="elsewhere"):  # the first error is permanent
            binding.sync()
        assert binding.get("log", b"k") is None
    with pytest.raises(StorageFailed, match="lock"):
        pair.disk.binding(Path("/database"))
    pair.both("close")
    for binding in (pair.real, pair.simulated):
        with pytest.raises(StorageFailed, match="closed"):
            binding.get("log", b"k")
        with pytest.raises(StorageFailed):
            binding.sync()
    with pytest.raises(StorageFailed):
        open_database(tmp_path / "none", name="rocksdict", read_only=True)
    with pytest.raises(StorageFailed):
        pair.disk.binding(tmp_path / "none", read_only=True)
