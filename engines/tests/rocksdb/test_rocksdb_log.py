"""Tests the Raft log of the RocksDB engine, also after crashes and damage."""

import shutil
import signal
import struct
import subprocess
import sys
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import (
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.rocksdb.binding import Binding, Write
from metastore.engines.rocksdb.log import RocksLog
from metastore.engines.tests.rocksdb_files import (
    LOG,
    META,
    binding_params,
    copied,
    damage,
    newest_wal,
    opened,
)

SNAPSHOT = SnapshotMeta(3, 1, b"a, b and c")


def entry(index: int, term: int = 1, data: bytes = b"data") -> LogRecord:
    return LogRecord(term, index, 0, data)


def entries(first: int, last: int, term: int = 1) -> list[LogRecord]:
    return [entry(index, term, b"value %d" % index) for index in range(first, last + 1)]


def recovered(binding: Binding) -> tuple[RocksLog, RecoveredLog]:
    log = RocksLog(binding)
    return log, log.recover()


def reopened(path: Path, name: str = "rocksdict") -> RecoveredLog:
    with opened(path, name) as binding:
        return RocksLog(binding).recover()


@pytest.fixture(params=binding_params())
def name(request: pytest.FixtureRequest) -> Any:
    return request.param


class Watched:
    """A binding that records its calls. The method with the name `failing` raises StorageFailed."""

    def __init__(self, binding: Binding) -> None:
        self.binding = binding
        self.calls: list[str] = []
        self.batches: list[list[Write]] = []
        self.failing = ""

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: Any, **named: Any) -> Any:
            self.calls.append(name)
            if name == self.failing:
                raise StorageFailed(f"{name}: Input/output error")
            if name == "write":
                self.batches.append(list(arguments[0]))
            return getattr(self.binding, name)(*arguments, **named)

        return call


def test_overwriting_an_entry_removes_all_later_entries_in_the_same_batch(tmp_path: Path) -> None:
    with opened(tmp_path) as binding:
        watched: Any = Watched(binding)
        log, _ = recovered(watched)
        log.append(entries(1, 9), (1, 1, 0), None)
        log.append(entries(4, 5, term=2), (2, 1, 0), None)
        assert len(watched.batches) == 2
    assert list(reopened(tmp_path).entries) == entries(1, 3) + entries(4, 5, term=2)


def test_term_and_vote_are_one_value_in_the_same_batch_as_the_entries(tmp_path: Path) -> None:
    with opened(tmp_path) as binding:
        watched: Any = Watched(binding)
        log, _ = recovered(watched)
        log.append(entries(1, 2), (5, 3, 0), None)
        (batch,) = watched.batches
        assert [family for family, _, _ in batch] == [META, LOG, LOG, META, META]


def test_a_snapshot_that_conflicts_with_the_log_removes_all_old_entries(tmp_path: Path) -> None:
    with opened(tmp_path) as binding:
        watched: Any = Watched(binding)
        log, _ = recovered(watched)
        log.append(entries(1, 9), None, None)
        other = SnapshotMeta(5, 4, b"other")
        log.append(entries(6, 7, term=4), (4, 0, 5), other)
        assert log.size_bytes() == 2 * (8 + 4 + 12 + len(b"value 6"))
        watched.batches.clear()
    found = reopened(tmp_path)
    assert found == RecoveredLog(
        (4, 0, 5), other, tuple(entries(6, 7, term=4)), durable_commit_index=5
    )


def test_a_matching_snapshot_keeps_later_entries_and_an_older_one_changes_nothing(
    tmp_path: Path,
) -> None:
    with opened(tmp_path) as binding:
        log, _ = recovered(binding)
        log.append(entries(1, 6), None, None)
        log.append([], None, SNAPSHOT)
        log.append(entries(7, 7), None, SnapshotMeta(2, 1, b"older"))
        assert len(list(binding.iterate(LOG, b"", None))) == 4
        wanted = RecoveredLog((0, 0, 3), SNAPSHOT, tuple(entries(4, 7)))
    assert reopened(tmp_path) == wanted


def test_recovery_removes_the_old_entries_left_by_an_interrupted_compaction(
    tmp_path: Path,
) -> None:
    with opened(tmp_path) as binding:
        watched: Any = Watched(binding)
        log, _ = recovered(watched)
        log.append(entries(1, 6), (1, 0, 3), None)
        watched.failing = "delete_range"
        with pytest.raises(StorageFailed):
            log.compact(SNAPSHOT)
    with opened(tmp_path) as binding:
        _, found = recovered(binding)
        assert found == RecoveredLog(
            (1, 0, 3), SNAPSHOT, tuple(entries(4, 6)), durable_commit_index=3
        )
        assert len(list(binding.iterate(LOG, b"", None))) == 3


def test_an_append_does_not_sync_and_a_compaction_and_a_recovery_do(tmp_path: Path) -> None:
    with opened(tmp_path) as binding:
        watched: Any = Watched(binding)
        log, _ = recovered(watched)
        assert watched.calls.count("sync") == 1
        log.append(entries(1, 6), (1, 0, 3), None)
        assert watched.calls.count("sync") == 1
        log.sync()
        assert watched.calls.count("sync") == 2
        log.compact(SNAPSHOT)
        assert watched.calls[-1] == "sync"


def sealed(key: bytes, payload: bytes) -> bytes:
    return struct.pack(">I", zlib.crc32(key + payload)) + payload


def changed(value: bytes) -> bytes:
    return value[:-1] + bytes([value[-1] ^ 1])


@pytest.mark.parametrize(
    ("family", "place", "change", "message"),
    [
        (LOG, 1, changed, "checksum mismatch in the entry after 1"),
        (LOG, 1, lambda _: None, "entry 3 of the log follows entry 1"),
        (LOG, 0, lambda _: None, "entry 2 of the log follows entry 0"),
        (LOG, 2, lambda _: b"", "checksum"),
        (
            LOG,
            0,
            lambda _: sealed(struct.pack(">Q", 1), b"short"),
            "checksum mismatch in the entry after 0",
        ),
        (META, 0, changed, "checksum mismatch in log.hard_state"),
        (META, 1, changed, "checksum mismatch in log.snapshot"),
        (META, 1, lambda value: value[:10], "checksum mismatch in log.snapshot"),
    ],
)
def test_recovery_refuses_damaged_and_missing_rows(
    tmp_path: Path, family: str, place: int, change: Callable[[bytes], bytes | None], message: str
) -> None:
    with opened(tmp_path) as binding:
        log, _ = recovered(binding)
        snapshot = SnapshotMeta(1, 1) if family == META else None
        log.append(entries(2, 4) if snapshot else entries(1, 4), (1, 1, 1), snapshot)
        key, value = list(binding.iterate(family, b"", None))[place]
        binding.write([(family, key, change(value))])
        with pytest.raises(StorageDamaged, match=message):
            RocksLog(binding).recover()


def test_recovery_refuses_an_intact_entry_that_is_stored_under_another_index(
    tmp_path: Path,
) -> None:
    with opened(tmp_path) as binding:
        log, _ = recovered(binding)
        log.append(entries(1, 3), None, None)
        rows = list(binding.iterate(LOG, b"", None))
        binding.write([(LOG, rows[2][0], rows[1][1])])
        with pytest.raises(StorageDamaged):
            RocksLog(binding).recover()


def test_terms_that_go_down_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metastore.engines.disk.durable_log.check_order", lambda *_: None)
    with opened(tmp_path) as binding:
        log, _ = recovered(binding)
        log.append([entry(1, term=3), entry(2, term=2)], None, None)
        with pytest.raises(StorageDamaged, match="term 2, lower"):
            RocksLog(binding).recover()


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


@pytest.mark.extended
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


@pytest.mark.extended
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_each_sync_is_one_fdatasync_of_the_wal(tmp_path: Path, name: str) -> None:
    """Killing a process does not test syncs, because the kernel keeps its writes."""
    without = syncs_of_a_writer(tmp_path, name, 0)
    assert syncs_of_a_writer(tmp_path, name, 20) - without == 20
