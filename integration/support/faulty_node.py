"""Runs a node whose disk fails, loses data or is cut off at a chosen step. For tests only.

    python -m integration.support.faulty_node [--synced FILE] [--steps FILE] [--change NAME] ...
        [FAULT ...] -- ARGS

A fault is ACTION@STEP:NUMBER, e.g. `kill-before@sync:3`, which acts at the third sync. The step
`any` counts all steps. Counting starts when the node runs, or with `--from-install` at the first
received snapshot. The node's code is unchanged and only uses other Files and another Binding. The
exception is `--change`, which applies a change of node_changes.py. With `--switch FILE`, a test can
start a fault at any time: it writes the action, such as `hang`, into this file.
"""

import errno
import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from integration.support.node_changes import CHANGES
from metastore.engines.contract import StorageFailed
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.disk.files import Files
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.binding import Binding, Write
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.node import opening, process
from metastore.node.runtime.loop import NodeLoop
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import DataDirectory
from metastore.transport.snapshots.partial_file import IncomingFile

SLOW_S = 0.02
STALL_S = 1.5  # long enough for a warning of the node
UNFINISHED = ".unfinished"


class Faults:
    """Applies the planned faults at their steps.

    After the action `lie`, syncs still succeed, but tests treat the data as not synced.
    """

    def __init__(self, arguments: Sequence[str]) -> None:
        self.synced: Path | None = None
        self.steps: Path | None = None
        self.switch: Path | None = None
        self.changes: list[str] = []
        self.starts_at_install = False
        self.is_armed = False
        self.lies = False
        self._planned: list[tuple[str, str, int]] = []
        self._counts: Counter[str] = Counter()
        rest = iter(arguments)
        for argument in rest:
            if argument == "--synced":
                self.synced = Path(next(rest))
            elif argument == "--steps":
                self.steps = Path(next(rest))
            elif argument == "--switch":
                self.switch = Path(next(rest))
            elif argument == "--change":
                self.changes.append(next(rest))
            elif argument == "--from-install":
                self.starts_at_install = True
            else:
                action, _, place = argument.partition("@")
                name, _, number = place.partition(":")
                self._planned.append((action, name, int(number or 0)))

    def step[T](self, name: str, work: Callable[[], T]) -> T:
        if not self.is_armed:
            return work()
        self._counts[name] += 1
        self._counts["any"] += 1
        due = [
            action
            for action, where, number in self._planned
            if where in (name, "any") and number in (0, self._counts[where])
        ]
        if self.switch is not None and self.switch.exists():
            due.append(self.switch.read_text())
        if self.steps is not None:
            _add_line(self.steps, name)
        self._before(due, name)
        result = work()
        if "kill-after" in due:
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    def _before(self, due: list[str], name: str) -> None:
        for action in due:
            if action == "kill-before":
                os.kill(os.getpid(), signal.SIGKILL)
            elif action == "pause":
                os.kill(os.getpid(), signal.SIGSTOP)
            elif action == "slow":
                time.sleep(SLOW_S)  # a slow disk only needs more time
            elif action == "stall":
                time.sleep(STALL_S)
            elif action == "hang":
                threading.Event().wait()
            elif action == "lie":
                self.lies = True
            elif action in ("eio", "enospc"):
                code = errno.EIO if action == "eio" else errno.ENOSPC
                raise OSError(code, os.strerror(code), name)

    def note_synced(self, path: Path, size_bytes: int) -> None:
        if self.synced is not None and not self.lies:
            _add_line(self.synced, f"{size_bytes} {path.name.removesuffix(UNFINISHED)}")


def _add_line(path: Path, line: str) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.write(descriptor, f"{line}\n".encode())
    os.close(descriptor)


class FaultyFiles(Files):
    """The real files, with a possible fault at each step."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._paths: dict[int, Path] = {}  # by descriptor

    def create(self, path: Path) -> int:
        descriptor = self._faults.step("create", lambda: Files.create(self, path))
        self._paths[descriptor] = path
        return descriptor

    def open_append(self, path: Path) -> int:
        descriptor = Files.open_append(self, path)
        self._paths[descriptor] = path
        return descriptor

    def write(self, descriptor: int, data: bytes) -> None:
        self._faults.step("write", lambda: Files.write(self, descriptor, data))

    def sync(self, descriptor: int) -> None:
        self._faults.step("sync", lambda: self._sync(descriptor))

    def _sync(self, descriptor: int) -> None:
        # The size includes the log's padding, and the position can lie behind a truncated end.
        position = os.lseek(descriptor, 0, os.SEEK_CUR)
        size_bytes = min(position, os.fstat(descriptor).st_size)
        Files.sync(self, descriptor)
        self._faults.note_synced(self._paths[descriptor], size_bytes)

    def rename(self, source: Path, target: Path) -> None:
        self._faults.step("rename", lambda: Files.rename(self, source, target))

    def remove(self, path: Path) -> None:
        self._faults.step("remove", lambda: Files.remove(self, path))

    def sync_directory(self, directory: Path) -> None:
        self._faults.step("sync_directory", lambda: Files.sync_directory(self, directory))


class FaultyBinding:
    """A database binding with a possible fault at each step.

    As with real bindings, a failed step raises StorageFailed, and so do all later steps. Only a
    failed checkpoint does not affect later steps.
    """

    def __init__(self, inner: Binding, path: Path, faults: Faults) -> None:
        self._inner = inner
        self._path = path
        self._faults = faults
        self._failure = ""
        self.limits = inner.limits
        self.get = inner.get
        self.iterate = inner.iterate
        self.last = inner.last
        self.read = inner.read
        self.families = inner.families
        self.is_compaction_behind = inner.is_compaction_behind
        self.open_checkpoint = inner.open_checkpoint
        self.close = inner.close

    def write(self, batch: Sequence[Write], *, wal: bool = True) -> None:
        name = "write" if wal else "load"
        self._step(name, lambda: self._inner.write(batch, wal=wal))

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        self._step("delete_range", lambda: self._inner.delete_range(family, start, end))

    def sync(self) -> None:
        self._step("sync", self._sync)

    def _sync(self) -> None:
        # Measured before the sync, because the sync may not include what other threads write during
        # it.
        sizes = []
        for path in self._path.glob("*.log"):
            with suppress(FileNotFoundError):  # RocksDB deletes old logs in the background
                sizes.append((path, path.stat().st_size))
        self._inner.sync()
        for path, size_bytes in sizes:
            self._faults.note_synced(path, size_bytes)

    def flush(self, families: Sequence[str]) -> None:
        self._step("flush", lambda: self._inner.flush(families))

    def create_family(self, name: str) -> None:
        self._step("create_family", lambda: self._inner.create_family(name))

    def drop_family(self, name: str) -> None:
        self._step("drop_family", lambda: self._inner.drop_family(name))

    def checkpoint(self, path: Path) -> None:
        self._step("checkpoint", lambda: self._inner.checkpoint(path))

    def _step(self, name: str, work: Callable[[], None]) -> None:
        if self._failure:
            raise StorageFailed(self._failure)
        try:
            self._faults.step(name, work)
        except OSError as error:
            failure = f"{name} of {self._path}: {error}"
            if name != "checkpoint":  # a failed checkpoint does not change the database
                self._failure = failure
            raise StorageFailed(failure) from error


def opener(faults: Faults) -> Callable[[Settings, DataDirectory], tuple[Store, DurableLog]]:
    """Returns a function that opens engines with faults. Replaces `open_engine` in opening.py."""

    def open_engine(settings: Settings, directory: DataDirectory) -> tuple[Store, DurableLog]:
        files, node_id = FaultyFiles(faults), settings.node_id
        if settings.engine == "memory":
            log = directory.path / "wal"
            directory.check_log(log)
            snapshots = directory.path / "snapshots"
            memory = MemoryStore(snapshots, node_id=node_id, files=files)
            return memory, WriteAheadLog(log, files=files)
        path = directory.path / "rocksdb"
        database = path / "database"
        directory.check_log(database)
        path.mkdir(exist_ok=True)
        binding = FaultyBinding(
            open_database(database, name=settings.rocksdb_binding), database, faults
        )
        rocks = RocksStore(path, node_id=node_id, binding=binding, files=files)
        return rocks, rocks.raft_log

    return open_engine


def count_from_run(faults: Faults) -> None:
    run = NodeLoop.run

    def armed(loop: NodeLoop, *arguments: Any) -> Any:
        faults.is_armed = True
        return run(loop, *arguments)

    NodeLoop.run = armed  # type: ignore[method-assign]


def count_chunks(faults: Faults) -> None:
    """Counts the chunks of a received snapshot as steps. The chunks do not go through Files until
    the snapshot is complete.
    """
    add, finish = IncomingFile.add, IncomingFile.finish_or_none

    def armed_add(file: IncomingFile, data: bytes) -> None:
        faults.is_armed = True
        faults.step("chunk", lambda: add(file, data))

    def counted_finish(file: IncomingFile) -> Path | None:
        return faults.step("received", lambda: finish(file))

    IncomingFile.add = armed_add  # type: ignore[method-assign]
    IncomingFile.finish_or_none = counted_finish  # type: ignore[method-assign]


def main(arguments: Sequence[str]) -> int:
    at = arguments.index("--")
    faults = Faults(arguments[:at])
    if not faults.starts_at_install:
        count_from_run(faults)
    count_chunks(faults)
    opening.open_engine = opener(faults)
    for name in faults.changes:
        CHANGES[name]()
    return process.main(arguments[at + 1 :])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
