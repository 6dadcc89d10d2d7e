"""The Raft log in RocksDB after crashes and damage, with real files (A7, A8)."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import LogRecord, RecoveredLog, StorageDamaged
from metastore.engines.rocksdb.log import RocksLog
from metastore.engines.tests.rocksdb_files import binding_params, copied, damage, newest_wal, opened


def entries(first: int, last: int) -> list[LogRecord]:
    return [LogRecord(1, index, 0, b"value %d" % index) for index in range(first, last + 1)]


def reopened(path: Path, name: str = "rocksdict") -> RecoveredLog:
    with opened(path, name) as binding:
        return RocksLog(binding).recover()


@pytest.fixture(params=binding_params())
def name(request: pytest.FixtureRequest) -> Any:
    return request.param


def synced_one_by_one(path: Path, name: str, count: int) -> tuple[Path, list[int]]:
    """Returns a copy of the database as after a crash, and the end position of each entry in its
    WAL.
    """
    with opened(path / "data", name) as binding:
        log = RocksLog(binding)
        log.recover()
        ends = []
        for index in range(1, count + 1):
            log.append(entries(index, index), (1, 1, 0), None)
            ends.append(newest_wal(path / "data").stat().st_size)
            log.sync()
        return copied(path / "data", path / "crashed"), ends


def test_a_truncated_wal_loses_only_the_entries_after_the_cut(tmp_path: Path, name: str) -> None:
    """A7: exactly the entries that end before the cut remain, without gaps."""
    crashed, ends = synced_one_by_one(tmp_path, name, 6)
    whole = newest_wal(crashed).read_bytes()
    # Tests many positions in the last record, and some positions before it.
    for cut in [*range(ends[0], ends[-2], 23), *range(ends[-2], len(whole) + 1, 5)]:
        copy = copied(crashed, tmp_path / "cut")
        newest_wal(copy).write_bytes(whole[:cut])
        survivors = sum(end <= cut for end in ends)
        assert list(reopened(copy, name).entries) == entries(1, survivors), cut


def test_zeros_after_the_last_record_of_a_wal_are_ignored(tmp_path: Path, name: str) -> None:
    crashed, _ = synced_one_by_one(tmp_path, name, 4)
    wal = newest_wal(crashed)
    wal.write_bytes(wal.read_bytes() + bytes(100_000))
    assert list(reopened(crashed, name).entries) == entries(1, 4)


def test_a_wal_with_damage_before_the_last_record_is_refused(tmp_path: Path) -> None:
    """A8: this applies to every byte of a record, in its header or its content."""
    crashed, ends = synced_one_by_one(tmp_path, "rocksdict", 6)
    wal_name = newest_wal(crashed).name
    header = range(ends[1], ends[1] + 8)
    for place in [*header, *range(ends[0], ends[-2], 29)]:
        copy = copied(crashed, tmp_path / "damaged")
        damage(copy / wal_name, place)
        with pytest.raises(StorageDamaged):
            reopened(copy)


WRITER = """
import os
import sys
from pathlib import Path
from metastore.engines.contract import LogRecord
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.log import RocksLog

binding = open_database(Path(sys.argv[1]), name=sys.argv[2])
log = RocksLog(binding)
log.recover()
for index in range(1, int(sys.argv[3]) + 1):
    log.append([LogRecord(1, index, 0, b"value %d" % index)], (1, 1, index), None)
    log.sync()
    sys.stdout.write(f"{index}\\n")
    sys.stdout.flush()
os._exit(0)  # closing would write files, and sync them
"""


def test_a_process_killed_while_it_writes_loses_nothing_that_it_synced(
    tmp_path: Path, name: str
) -> None:
    command = [sys.executable, "-c", WRITER, str(tmp_path / "data"), name, "1000000"]
    environment = {"PYTHONPATH": ":".join(sys.path)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        if process.stdout is None:
            pytest.fail("the process has no output")
        message = 0
        while message < 200:
            message = int(process.stdout.readline())
        process.send_signal(signal.SIGKILL)
        # The rest of the process's output. The last line may be incomplete.
        message = max([message, *map(int, process.stdout.read().split("\n")[:-1])])
    found = reopened(tmp_path / "data", name)
    last = len(found.entries)
    assert last >= message
    assert list(found.entries) == entries(1, last)
    assert found.hard_state == (1, 1, last)


def syncs_of_a_writer(tmp_path: Path, name: str, count: int) -> int:
    trace = tmp_path / f"trace-{count}"
    strace = ["strace", "-f", "-y", "-e", "trace=fdatasync,fsync", "-o", str(trace)]
    writer = [sys.executable, "-c", WRITER, str(tmp_path / f"data-{count}"), name, str(count)]
    ran = subprocess.run(
        [*strace, *writer], env={"PYTHONPATH": ":".join(sys.path)}, capture_output=True, text=True
    )
    if ran.returncode:
        pytest.skip(f"strace does not work here: {ran.stderr[-200:]}")
    return sum(".log>" in line and "resumed" not in line for line in trace.open())


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_each_sync_is_one_fdatasync_of_the_wal(tmp_path: Path, name: str) -> None:
    """Killing a process does not test syncs, because the kernel keeps its writes."""
    without = syncs_of_a_writer(tmp_path, name, 0)
    assert syncs_of_a_writer(tmp_path, name, 20) - without == 20
