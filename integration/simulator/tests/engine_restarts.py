"""One machine that is repeatedly started and stopped by a kill or a power failure, with either
engine.

This module records what was synced, and checks it after every stop. test_engine_crashes.py runs it
with many seeds, and with disks that report false syncs.
"""

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

from integration.simulator.machine.disk import PowerLost, SimulatedDisk
from metastore.base.decoding import unpack
from metastore.engines.contract import (
    LogEntry,
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageFailed,
)
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.store import RocksStore
from metastore.transport.protocol.schema import (
    encode_batch,
    encode_request,
    put,
    range_,
)

DATA = Path("/data")
COUNTER = b"counter"
SEGMENT_BYTES_MAX = 3000
STEPS_MAX = 40


class WorkAtOnce:
    """Runs background work immediately."""

    def start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        done(work())

    def count(self, name: str) -> int:
        return 0

    def is_closing(self) -> bool:
        return False

    def pause(self, seconds: float) -> None: ...
    def give_way(self) -> None: ...
    def close(self) -> None: ...


class Broken(Exception):
    """A guarantee of the storage was violated."""


class Machine:
    """A machine. Call `live` repeatedly; it raises Broken if a guarantee is violated."""

    def __init__(self, engine: str, seed: object) -> None:
        self.rng = random.Random(f"machine {seed}")
        self.disk = SimulatedDisk(random.Random(f"disk {seed}"))
        self.engine = engine
        self.promised: dict[int, int] = {}  # index -> term of synced entries
        self.promised_state = (0, 0)  # synced term and vote
        self.counted = 0  # number of synced entries that were applied
        self.ends = 0

    def live(self) -> None:
        """Runs from a start to a kill, a power failure, or an exit because of a disk error."""
        self._plan_end()
        errors_count = self.disk.errors_count
        try:
            self._run()
        except PowerLost:
            pass
        except StorageFailed:
            if self.disk.errors_count == errors_count:
                raise
            self.disk.free_bytes = None
        self.ends += 1
        if self.rng.random() < 0.7:
            self.disk.lose_power()
        else:
            self.disk.kill()

    def _plan_end(self) -> None:
        fate = self.rng.random()
        if fate < 0.7:
            self.disk.cut_power_after(self.rng.randrange(80))
        elif fate < 0.8:
            keeps_pages = self.rng.random() < 0.5
            error = OSError(errno.EIO, "Input/output error")
            self.disk.fail_next("sync", error, keeps_pages=keeps_pages)
        elif fate < 0.9:
            self.disk.free_bytes = self.rng.randrange(20_000)

    def _open(self) -> tuple[Any, Any]:
        files, work = self.disk.files, WorkAtOnce()
        if self.engine == "rocksdb":
            binding = self.disk.binding(DATA / "rocksdb" / "database")
            rocks = RocksStore(DATA / "rocksdb", node_id=1, binding=binding, files=files, work=work)
            return rocks, rocks.raft_log
        store = MemoryStore(DATA / "snapshots", node_id=1, files=files, work=work)
        log = WriteAheadLog(DATA / "wal", files=files, segment_bytes_max=SEGMENT_BYTES_MAX)
        return store, log

    def _run(self) -> None:
        store, log = self._open()
        recovered = log.recover()
        self._check_log(recovered)
        self._check_store(store, recovered)
        session = _Session(self, store, log, recovered)
        for _ in range(self.rng.randrange(STEPS_MAX)):
            session.step()

    def _check_log(self, recovered: RecoveredLog) -> None:
        found = {entry.index: entry.term for entry in recovered.entries}
        for index, term in self.promised.items():
            if index > recovered.snapshot.index and found.get(index, 0) < term:
                raise Broken(f"entry {index} of term {term} is not in the log {found}")
        if recovered.hard_state[:2] < self.promised_state:
            raise Broken(f"{recovered.hard_state} after {self.promised_state}")
        if max(found.values(), default=0) > recovered.hard_state[0]:
            raise Broken(f"an entry is of a later term than {recovered.hard_state}")

    def _check_store(self, store: Any, recovered: RecoveredLog) -> None:
        """Checks that the applied entries are in the log or before it, and that each was applied
        once.
        """
        last = recovered.entries[-1].index if recovered.entries else recovered.snapshot.index
        if not recovered.snapshot.index <= store.last_applied <= last:
            raise Broken(f"applied {store.last_applied}, log {recovered.snapshot} to {last}")
        if counter_of(store) != store.last_applied:
            raise Broken(f"counted {counter_of(store)} for {store.last_applied} entries")


class _Session:
    """One process that appends, overwrites unsynced entries, syncs, applies and saves snapshots."""

    def __init__(self, machine: Machine, store: Any, log: Any, recovered: RecoveredLog) -> None:
        self.machine, self.store, self.log = machine, store, log
        self.rng = machine.rng
        self.entries: dict[int, LogEntry] = {entry.index: entry for entry in recovered.entries}
        self.last = max(self.entries, default=recovered.snapshot.index)
        self.committed = self.last
        self.term = recovered.hard_state[0] + 1
        self.log.append([], (self.term, 1, self.committed), None)
        self.sync()

    def step(self) -> None:
        fate = self.rng.random()
        if fate < 0.6:
            self.append()
        elif fate < 0.9:
            self.sync()
        elif fate < 0.95:
            self.overwrite()
        else:
            self.save()

    def append(self) -> None:
        count = self.rng.randrange(1, 4)
        added = [self.entry(self.last + 1 + place) for place in range(count)]
        self.log.append(added, (self.term, 1, self.committed), None)
        self.entries |= {entry.index: entry for entry in added}
        self.last += count

    def overwrite(self) -> None:
        """Overwrites uncommitted entries, as the entries of a newer leader do."""
        if self.last > self.committed:
            self.last = self.rng.randrange(self.committed, self.last)
            self.term += 1
            self.append()

    def entry(self, index: int) -> LogRecord:
        value = self.rng.randbytes(self.rng.choice((1, 40, 400, 1500)))
        return LogRecord(self.term, index, 0, encode_batch([encode_request([put(COUNTER, value)])]))

    def sync(self) -> None:
        self.log.sync()
        self.machine.promised = {i: self.entries[i].term for i in self.entries if i <= self.last}
        self.machine.promised_state = (self.term, 1)
        self.committed = self.last
        after = range(self.store.last_applied + 1, self.committed + 1)
        self.store.apply([self.entries[index] for index in after])

    def save(self) -> None:
        """Saves a snapshot and compacts the log up to it."""
        problems: list[Exception | None] = []
        meta = self.store.save_snapshot(problems.append)
        if problems == [None] and meta.index:
            self.log.compact(SnapshotMeta(meta.index, meta.term, meta.configuration))


def counter_of(store: Any) -> int:
    """Returns how often the counter key was written."""
    found = unpack(store.read(encode_request([range_(COUNTER)])))[0][2]
    return found[0][4] if found else 0


def first_problem(
    engine: str,
    seeds: range,
    lives: int = 8,
    prepare: Callable[[Machine], None] = lambda machine: None,
) -> str:
    """Returns the first problem with its seed, or "" if there is none."""
    for seed in seeds:
        machine = Machine(engine, seed)
        prepare(machine)
        try:
            for _ in range(lives):
                machine.live()
            machine.disk.calm()
            machine._run()
        except Exception as problem:
            return f"seed {seed}, life {machine.ends}: {problem!r}"
    return ""
