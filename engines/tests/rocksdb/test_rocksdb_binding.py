"""Tests both RocksDB bindings against the interface in binding.py."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.rocksdb import rocksdict_binding
from metastore.engines.rocksdb.binding import FAMILY_FILES_MAX, Binding, Write
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.tests.rocksdb_files import (
    LOG,
    META,
    binding_params,
    copied,
    damage,
    opened,
)
from metastore.testing.waiting import eventually

ROWS = [(b"%d" % number, b"value %d" % number) for number in range(10)]


@pytest.fixture(params=binding_params())
def name(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def binding(tmp_path: Path, name: str) -> Iterator[Binding]:
    with opened(tmp_path / "data", name) as binding:
        binding.write([(LOG, key, value) for key, value in ROWS])
        yield binding


@pytest.mark.parametrize("start", [b"", b"3", b"35", b"9", b"99"])
@pytest.mark.parametrize("end", [None, b"", b"3", b"35", b"9", b"99"])
def test_ranges_include_their_start_and_exclude_their_end(
    binding: Binding, start: bytes, end: bytes | None
) -> None:
    wanted = [row for row in ROWS if row[0] >= start and (end is None or row[0] < end)]
    assert list(binding.iterate(LOG, start, end)) == wanted
    if end is not None:
        assert binding.last(LOG, start, end) == (wanted[-1] if wanted else None)
    assert binding.read(LOG, start, end) == wanted
    for limit in range(1, len(ROWS) + 1):
        assert binding.read(LOG, start, end, limit=limit) == wanted[:limit]


def test_a_scan_does_not_return_changes_made_after_its_creation(binding: Binding) -> None:
    scan = binding.iterate(LOG, b"", None)
    binding.write([(LOG, b"5", None), (LOG, b"6", b"new"), (LOG, b"55", b"more")])
    assert list(scan) == ROWS


@pytest.mark.parametrize("begun", [0, 1])
def test_a_scan_continues_after_its_column_family_was_dropped(binding: Binding, begun: int) -> None:
    """A digest or a hash may be under way when a received snapshot replaces the data."""
    scan = binding.iterate(LOG, b"", None)
    seen = list(islice(scan, begun))
    binding.drop_family(LOG)
    binding.create_family(LOG)
    assert [*seen, *scan] == ROWS


def test_a_batch_writes_and_deletes_rows_in_several_column_families(binding: Binding) -> None:
    binding.write([(LOG, b"1", None), (META, b"1", b"one"), (META, b"empty", b"")])
    assert binding.get(LOG, b"1") is None
    assert (binding.get(META, b"1"), binding.get(META, b"empty")) == (b"one", b"")


def test_a_batch_with_a_family_that_is_not_there_writes_nothing(binding: Binding) -> None:
    with pytest.raises(StorageFailed, match="elsewhere"):
        binding.write([(LOG, b"a", b"1"), ("elsewhere", b"a", b"1")])
    assert binding.get(LOG, b"a") is None


def test_a_range_is_deleted_without_its_end(binding: Binding) -> None:
    binding.delete_range(LOG, b"2", b"8")
    assert [key for key, _ in binding.iterate(LOG, b"", None)] == [b"0", b"1", b"8", b"9"]


@pytest.mark.parametrize("name", binding_params()[1:])
def test_the_binding_of_the_module_rocksdb_deletes_a_large_range_in_bounded_batches(
    binding: Binding, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The binding of rocksdict needs no batches, because RocksDB itself deletes the range."""
    sizes: list[int] = []
    write = binding.write

    def count(batch: Sequence[Write]) -> None:
        sizes.append(len(batch))
        write(batch)

    monkeypatch.setattr(binding, "write", count)
    monkeypatch.setattr(sys.modules[type(binding).__module__], "DELETED_AT_ONCE", 3)
    binding.delete_range(LOG, b"1", b"9")
    assert sizes == [3, 3, 2]
    assert [key for key, _ in binding.iterate(LOG, b"", None)] == [b"0", b"9"]


def test_a_flush_makes_rows_durable_that_were_written_without_the_wal(
    tmp_path: Path, name: str
) -> None:
    with opened(tmp_path / "data", name) as binding:
        binding.write([(LOG, b"a", b"1")], wal=False)
        binding.flush([LOG])
        copy = copied(tmp_path / "data", tmp_path / "copy")
    with opened(copy, name) as binding:
        assert binding.get(LOG, b"a") == b"1"


def test_a_column_family_that_is_dropped_and_created_again_is_empty(
    tmp_path: Path, name: str
) -> None:
    with opened(tmp_path, name) as binding:
        binding.create_family("current.7")
        binding.write([("current.7", b"a", b"1")])
        assert binding.families() == ["current.7", LOG, META]
        binding.drop_family("current.7")
        assert binding.families() == [LOG, META]
        binding.create_family("current.7")
        assert list(binding.iterate("current.7", b"", None)) == []
    with opened(tmp_path, name) as binding:
        assert binding.families() == ["current.7", LOG, META]


def test_a_checkpoint_is_a_read_only_copy_without_later_changes(
    binding: Binding, tmp_path: Path, name: str
) -> None:
    binding.write([(META, b"last", b"9")])
    binding.checkpoint(tmp_path / "checkpoint")
    binding.write([(LOG, b"after", b"x"), (META, b"last", b"after")])
    reader = open_database(tmp_path / "checkpoint", name=name, read_only=True)
    try:
        assert list(reader.iterate(LOG, b"", None)) == ROWS
        assert reader.get(META, b"last") == b"9"
        with pytest.raises(StorageFailed):
            reader.write([(LOG, b"a", b"b")])
    finally:
        reader.close()


def test_opening_a_missing_database_read_only_does_not_create_one(
    tmp_path: Path, name: str
) -> None:
    with pytest.raises(StorageFailed):
        open_database(tmp_path / "none", name=name, read_only=True)
    assert not (tmp_path / "none" / "CURRENT").exists()


def test_the_database_is_flushed_before_a_checkpoint_is_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Creating a checkpoint stops all threads of the process, but a flush does not."""
    unflushed: list[int] = []

    make_checkpoint = rocksdict_binding.Checkpoint

    def count(database: Any) -> Any:
        table = binding._tables[LOG]
        unflushed.append(table.property_int_value("rocksdb.num-entries-active-mem-table"))
        return make_checkpoint(database)

    monkeypatch.setattr(rocksdict_binding, "Checkpoint", count)
    with opened(tmp_path / "data") as opened_binding:
        binding: Any = opened_binding
        binding.write([(LOG, key, value) for key, value in ROWS])
        binding.checkpoint(tmp_path / "checkpoint")
    assert unflushed == [0]


def test_a_compaction_is_behind_while_it_runs_and_a_family_has_many_new_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(tmp_path / "data") as opened_binding:
        binding: Any = opened_binding
        table = binding._tables[LOG]
        table.set_options({"disable_auto_compactions": "true"})
        for _ in range(18):
            binding.write([(LOG, key, value) for key, value in ROWS])
            binding.flush([LOG])
        assert not binding.is_compaction_behind()  # none runs, so waiting would not help
        with monkeypatch.context() as patch:
            # Report one running compaction.
            patch.setattr(binding, "_database", Mock(**{"property_int_value.return_value": 1}))
            assert binding.is_compaction_behind()
            table.compact_range(None, None)
            assert not binding.is_compaction_behind()


def test_a_checkpoint_at_an_existing_path_fails_and_the_database_stays_usable(
    binding: Binding, tmp_path: Path
) -> None:
    (tmp_path / "taken").mkdir()
    with pytest.raises(StorageFailed, match="taken"):
        binding.checkpoint(tmp_path / "taken")
    binding.write([(LOG, b"a", b"1")])


def test_a_database_that_is_open_elsewhere_is_refused(
    binding: Binding, tmp_path: Path, name: str
) -> None:
    with pytest.raises(StorageFailed, match="lock"):
        open_database(tmp_path / "data", name=name)


def test_a_closed_binding_refuses_every_call_and_releases_the_database(
    binding: Binding, tmp_path: Path, name: str
) -> None:
    begun, untouched = binding.iterate(LOG, b"", None), binding.iterate(LOG, b"", None)
    next(begun)
    binding.close()
    binding.close()
    assert list(begun) == list(untouched) == []
    calls: list[Callable[[], object]] = [
        lambda: binding.get(LOG, b"1"),
        lambda: binding.iterate(LOG, b"", None),
        lambda: binding.write([]),
        lambda: binding.delete_range(LOG, b"", b"z"),
        binding.sync,
        lambda: binding.flush([LOG]),
        lambda: binding.create_family("more"),
        lambda: binding.drop_family(LOG),
        lambda: binding.checkpoint(tmp_path / "late"),
    ]
    for call in calls:
        with pytest.raises(StorageFailed, match="is closed"):
            call()
    with opened(tmp_path / "data", name) as again:
        assert list(again.iterate(LOG, b"", None)) == ROWS


class Failing:
    """Replaces the binding's database. Every call fails."""

    def __getattr__(self, name: str) -> Any:
        def fail(*_: object, **__: object) -> None:
            raise OSError(5, "Input/output error")

        return fail


@pytest.mark.parametrize("first", ["write", "sync"])
def test_a_binding_refuses_writes_and_syncs_after_a_failed_one(
    binding: Binding, first: str
) -> None:
    """A9: a successful sync after a failed one does not make the lost data durable."""
    inner: Any = binding
    calls: dict[str, Callable[[], object]] = {
        "write": lambda: binding.write([(LOG, b"a", b"1")]),
        "sync": binding.sync,
        "flush": lambda: binding.flush([LOG]),
    }
    working, inner._database = inner._database, Failing()
    with pytest.raises(StorageFailed, match="Input/output"):
        calls[first]()
    inner._database = working
    for call in calls.values():
        with pytest.raises(StorageFailed, match="Input/output"):
            call()


def test_a_bad_block_ends_a_scan_with_an_error_and_keeps_no_lock(tmp_path: Path, name: str) -> None:
    with opened(tmp_path, name) as binding:
        batch = [(LOG, b"%06d" % number, b"%09d" % number * 20) for number in range(3000)]
        binding.write(batch)
        binding.checkpoint(tmp_path / "checkpoint")  # every binding flushes for it
    files = sorted((tmp_path / "checkpoint").glob("*.sst"), key=lambda file: file.stat().st_size)
    damage(files[-1], files[-1].stat().st_size // 3)
    with opened(tmp_path / "checkpoint", name) as binding:
        with pytest.raises(StorageDamaged, match="Corruption") as kept:
            list(binding.iterate(LOG, b"", None))
        with pytest.raises(StorageDamaged, match="Corruption"):
            list(binding.iterate(LOG, b"", None, lambda start, end: None))
        with pytest.raises(StorageDamaged, match="Corruption"):
            binding.read(LOG, b"", None)
    with opened(tmp_path / "checkpoint", name):
        assert kept.value.__traceback__ is not None


def test_a_database_without_its_file_current_is_refused_as_damaged(
    tmp_path: Path, name: str
) -> None:
    with opened(tmp_path, name) as binding:
        binding.write([(LOG, b"a", b"1")])
        binding.checkpoint(tmp_path / "checkpoint")
    checkpoint = tmp_path / "checkpoint"
    for gone in [checkpoint / "CURRENT", *checkpoint.glob("*.log")]:
        gone.unlink()
    with pytest.raises(StorageDamaged, match="CURRENT is missing"):
        open_database(checkpoint, name=name)
    assert list(checkpoint.glob("*.sst"))


def test_a_failed_close_does_not_hide_an_earlier_failure(binding: Binding) -> None:
    """A11: on a full disk, RocksDB also fails to close what it could not write."""
    inner: Any = binding
    working, inner._database = inner._database, Failing()
    with pytest.raises(StorageFailed, match="Input/output"):
        binding.sync()
    binding.close()
    with pytest.raises(StorageFailed, match="Input/output"):
        binding.sync()
    working.close()


def test_a_failed_close_raises_storage_failed(binding: Binding) -> None:
    inner: Any = binding
    working, inner._database = inner._database, Failing()
    with pytest.raises(StorageFailed, match="closing"):
        binding.close()
    working.close()


@pytest.mark.extended
def test_many_short_runs_leave_a_bounded_number_of_files(tmp_path: Path, name: str) -> None:
    rows = [(b"%04d" % number, b"value") for number in range(8 * FAMILY_FILES_MAX)]
    for row in rows:
        with opened(tmp_path, name) as binding:
            binding.write([(LOG, *row)])
    with opened(tmp_path, name) as binding:
        assert list(binding.iterate(LOG, b"", None)) == rows
    assert len([*tmp_path.glob("*.sst")]) <= FAMILY_FILES_MAX + 2


@pytest.mark.linux
def test_files_are_merged_at_the_priority_of_the_process(binding: Binding, tmp_path: Path) -> None:
    """Beside busy processes, merges at a low priority starve, and RocksDB blocks all writes."""
    for _ in range(8):
        binding.write([(LOG, key, value) for key, value in ROWS])
        binding.flush([LOG])
    eventually("files are merged", lambda: len([*tmp_path.glob("data/*.sst")]) < 8)
    threads = [path for path in Path("/proc/self/task").iterdir() if _is_merging_thread(path)]
    priorities = {os.getpriority(os.PRIO_PROCESS, int(path.name)) for path in threads}
    assert priorities == {os.getpriority(os.PRIO_PROCESS, 0)}


def _is_merging_thread(path: Path) -> bool:
    with suppress(OSError):  # the thread has ended
        return (path / "comm").read_text().startswith("rocksdb:low")
    return False
