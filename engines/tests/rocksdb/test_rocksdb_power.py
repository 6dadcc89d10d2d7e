"""A RocksDB store and its log after a kill at any step, and after a power failure that discards
unsynced data (A3, A13).

The twin tests skip a sync, or write the applied index separately from the data. Both faults must be
detected.
"""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from hardware.open_directories import copy_open_directory

from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.rocks_crashes import CutBinding, CutFiles, Power, PowerLoss
from metastore.engines.tests.rocksdb.test_rocksdb_crashes import counted, counter_of, entry
from metastore.engines.tests.rocksdb_files import newest_wal

LAST = 9


class ForgettingBinding(CutBinding):
    """Records how much of the WAL the last sync covered. The test discards the rest."""

    synced_bytes = 0

    def sync(self) -> None:
        super().sync()
        self.synced_bytes = newest_wal(self.power.directory / "database").stat().st_size


def append_sync_apply(store: Any, acknowledged: list[int]) -> None:
    """Works like a single node: acknowledged entries are in the log and synced."""
    for index in range(1, LAST + 1):
        store.raft_log.append([entry(index)], (2, 7, index), None)
        store.raft_log.sync()
        acknowledged.append(index)
        store.apply([entry(index)])


def problem_after_cut(at: Path, kind: type[ForgettingBinding], cut_at: int) -> tuple[str, bool]:
    """Cuts the power before the given step. Returns the first problem or "", and whether the step
    was reached.
    """
    power = Power(at / "data", at / "left")
    power.directory.mkdir(parents=True)
    binding = kind(open_database(power.directory / "database", cache_bytes=1 << 20), power)
    store = RocksStore(power.directory, node_id=7, binding=binding, files=CutFiles(power))
    store.raft_log.recover()
    acknowledged: list[int] = []
    binding.synced_bytes = newest_wal(power.directory / "database").stat().st_size
    power.cut_at = len(power.steps) + cut_at
    with suppress(PowerLoss):
        append_sync_apply(store, acknowledged)
    is_cut, power.is_cut, power.cut_at = power.is_cut, False, None
    if not is_cut:
        copy_open_directory(power.directory, power.copy)
    store.close()
    killed = shutil.copytree(power.copy, at / "killed")  # the kernel still has all written data
    wal = newest_wal(power.copy / "database")
    wal.write_bytes(wal.read_bytes()[: binding.synced_bytes])
    return problem(killed, acknowledged) or problem(power.copy, acknowledged), is_cut


def problem(left: Path, acknowledged: list[int]) -> str:
    store = RocksStore(left, node_id=7)
    try:
        logged = [found.index for found in store.raft_log.recover().entries]
        if logged[: len(acknowledged)] != acknowledged:
            return f"acknowledged {acknowledged}, in the log {logged}"
        store.apply([entry(index) for index in range(store.last_applied + 1, LAST + 1)])
        found = counter_of(store)
        return "" if found == counted(LAST) else f"counted {found} for {counted(LAST)}"
    finally:
        store.close()


def problems(tmp_path: Path, kind: type[ForgettingBinding]) -> set[str]:
    found, cut_at, is_cut = set(), 0, True
    while is_cut:
        text, is_cut = problem_after_cut(tmp_path / str(cut_at), kind, cut_at)
        found.add(text)
        cut_at += 1
    return found - {""}


def test_a_crash_loses_no_acknowledged_entry_and_no_entry_is_applied_twice(tmp_path: Path) -> None:
    assert not problems(tmp_path, ForgettingBinding)
