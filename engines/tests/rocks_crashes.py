"""Simulates a power failure before any step of a RocksDB store, and keeps a copy of its
directory.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from integration.support.hardware.open_directories import copy_open_directory
from metastore.engines.disk.files import Files
from metastore.engines.rocksdb.binding import Binding, OnTombstones, Row, Write
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.store import RocksStore


class PowerLoss(BaseException):
    """A BaseException, so that no `except Exception` in the tested code can catch it."""


class Power:
    """Counts steps. At step `cut_at`, copies the directory. Then this step and all later ones
    fail."""

    def __init__(self, directory: Path, copy: Path, cut_at: int | None = None) -> None:
        self.directory, self.copy, self.cut_at = directory, copy, cut_at
        self.steps: list[str] = []
        self.is_cut = False

    def step(self, name: str) -> None:
        if not self.is_cut and len(self.steps) == self.cut_at:
            copy_open_directory(self.directory, self.copy)
            self.is_cut = True
        if self.is_cut:
            raise PowerLoss(name)
        self.steps.append(name)


class CutBinding:
    """A binding that fails after the power was cut. Before each checkpoint, `before_checkpoint` is
    called."""

    def __init__(self, inner: Binding, power: Power) -> None:
        self.inner = inner
        self.power = power
        self.limits = inner.limits
        self.iterated: list[str] = []
        self.before_checkpoint: Callable[[], object] = lambda: None
        self.get = inner.get
        self.last = inner.last
        self.families = inner.families
        self.is_compaction_behind = inner.is_compaction_behind
        self.open_checkpoint = inner.open_checkpoint
        self.close = inner.close

    def iterate(
        self,
        family: str,
        start: bytes,
        end: bytes | None,
        on_tombstones: OnTombstones | None = None,
    ) -> Iterator[Row]:
        self.iterated.append(family)
        return self.inner.iterate(family, start, end, on_tombstones)

    def read(self, family: str, *arguments: Any) -> list[Row]:
        self.iterated.append(family)
        return self.inner.read(family, *arguments)

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        self.power.step("write" if wal else "load")
        self.inner.write(batch, wal=wal)

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        self.power.step("delete_range")
        self.inner.delete_range(family, start, end)

    def sync(self) -> None:
        self.power.step("sync")
        self.inner.sync()

    def flush(self, families: Sequence[str]) -> None:
        self.power.step("flush")
        self.inner.flush(families)

    def create_family(self, name: str) -> None:
        self.power.step("create_family")
        self.inner.create_family(name)

    def drop_family(self, name: str) -> None:
        self.power.step("drop_family")
        self.inner.drop_family(name)

    def checkpoint(self, path: Path) -> None:
        self.before_checkpoint()
        self.power.step("checkpoint")
        self.inner.checkpoint(path)


class CutFiles(Files):
    """Real files that fail after the power was cut."""

    def __init__(self, power: Power) -> None:
        self.power = power

    def create(self, path: Path) -> int:
        self.power.step("create")
        return super().create(path)

    def write(self, descriptor: int, data: bytes) -> None:
        self.power.step("write_file")
        super().write(descriptor, data)

    def sync(self, descriptor: int) -> None:
        self.power.step("sync_file")
        super().sync(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        self.power.step("rename")
        super().rename(source, target)

    def remove(self, path: Path) -> None:
        self.power.step("remove")
        super().remove(path)

    def sync_directory(self, directory: Path) -> None:
        self.power.step("sync_directory")
        super().sync_directory(directory)


def open_cut_store(power: Power) -> tuple[RocksStore, CutBinding]:
    power.directory.mkdir(parents=True, exist_ok=True)
    binding = CutBinding(open_database(power.directory / "database", cache_bytes=1 << 20), power)
    return RocksStore(power.directory, node_id=7, binding=binding, files=CutFiles(power)), binding


def every_cut(
    tmp_path: Path, prepare: Callable[[Any], object], work: Callable[[Any], object]
) -> Iterator[Path]:
    """Repeats `prepare` and `work` on a new store, and cuts the power before each step of `work`.
    Yields the directory that remains after each cut, and finally the directory of a run without a
    cut."""
    cut_at = 0
    while True:
        at = tmp_path / str(cut_at)
        power = Power(at / "data", at / "left")
        store, binding = open_cut_store(power)
        try:
            prepare(store)
            power.cut_at = len(power.steps) + cut_at
            with suppress(PowerLoss):
                work(store)
            is_cut = power.is_cut
        finally:
            power.cut_at, power.is_cut = None, False
            binding.close()
        yield power.copy if is_cut else power.directory
        if not is_cut:
            return
        cut_at += 1
