"""The data that a simulated RocksDB loses when its process is killed, when the power fails, and
when a sync fails.
"""

import errno
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.rocksdb.binding import Binding
from metastore.testing.simulator.machine.disk import PowerLost, SimulatedDisk

PATH = Path("/data/rocksdb/database")
COUNT = 5


def opened(seed: object = 0) -> tuple[SimulatedDisk, Binding]:
    disk = SimulatedDisk(random.Random(f"{seed}"))
    driver = disk.driver(PATH)
    for family in ("log", "data"):
        driver.create_family(family)
    return disk, driver


def write(driver: Binding, number: int, *, wal: bool = True) -> None:
    """Writes the number to both families in one batch. The key `last` in `log` has the newest
    value.
    """
    key, value = b"%d" % number, b"v%d" % number
    driver.write([("log", key, value), ("data", key, value), ("log", b"last", value)], wal=wal)


def numbers(driver: Binding, family: str = "data") -> list[int]:
    return [int(key) for key, _ in driver.iterate(family, b"", b"a")]


def left_by_power(play: Callable[[Binding], None], seeds: int = 60) -> set[tuple[int, ...]]:
    found = set[tuple[int, ...]]()
    for seed in range(seeds):
        disk, driver = opened(seed)
        play(driver)
        disk.lose_power()
        driver = disk.driver(PATH)
        assert numbers(driver) == numbers(driver, "log"), "half of a batch"
        kept = numbers(driver)
        assert driver.get("log", b"last") == (b"v%d" % kept[-1] if kept else None)
        found.add(tuple(kept))
    return found


def test_a_power_loss_removes_only_the_last_batches_and_each_of_them_completely() -> None:
    def play(driver: Binding) -> None:
        for number in range(COUNT):
            write(driver, number)

    assert left_by_power(play) == {tuple(range(count)) for count in range(COUNT + 1)}


@pytest.mark.parametrize("how", ["sync", "flush"])
def test_synced_and_flushed_writes_survive_a_power_loss(how: str) -> None:
    def play(driver: Binding) -> None:
        for number in range(COUNT):
            write(driver, number)
            if number == 2:
                driver.sync() if how == "sync" else driver.flush(["data"])

    assert min(left_by_power(play), key=len) == (0, 1, 2)


def test_a_strict_power_loss_keeps_only_synced_writes() -> None:
    disk, driver = opened()
    write(driver, 1)
    driver.sync()
    write(driver, 2)
    disk.lose_power(keeps_nothing=True)
    assert numbers(disk.driver(PATH)) == [1]


def test_killing_a_process_loses_unflushed_writes_that_are_not_in_the_write_ahead_log() -> None:
    disk, driver = opened()
    write(driver, 1, wal=False)
    driver.flush(["log", "data"])
    write(driver, 2)
    write(driver, 3, wal=False)
    write(driver, 4)
    assert numbers(driver) == [1, 2, 3, 4]
    disk.kill()
    assert numbers(disk.driver(PATH)) == [1, 2, 4]


def test_flushing_one_column_family_does_not_save_the_data_of_another() -> None:
    disk, driver = opened()
    write(driver, 1, wal=False)
    driver.flush(["log"])
    driver.sync()
    disk.lose_power()
    driver = disk.driver(PATH)
    assert (numbers(driver, "log"), numbers(driver)) == ([1], [])


def test_a_lost_write_restores_the_values_that_were_replaced() -> None:
    disk, driver = opened()
    driver.write([("data", b"1", b"old"), ("data", b"2", b"old")])
    driver.sync()
    driver.write([("data", b"1", b"new"), ("data", b"1", b"newer"), ("data", b"2", None)])
    driver.delete_range("data", b"", b"9")
    size_bytes = driver.size_bytes()
    disk.lose_power(keeps_nothing=True)
    driver = disk.driver(PATH)
    assert list(driver.iterate("data", b"", None)) == [(b"1", b"old"), (b"2", b"old")]
    assert driver.size_bytes() > size_bytes == 0


def test_a_recreated_column_family_contains_no_old_data() -> None:
    disk, driver = opened()
    driver.write([("data", b"1", b"old")])
    driver.sync()
    driver.write([("data", b"1", b"not synced")])
    driver.drop_family("data")
    driver.create_family("data")
    disk.lose_power(keeps_nothing=True)
    assert numbers(disk.driver(PATH)) == []


def test_after_a_failed_sync_all_syncs_and_writes_fail_and_a_restart_loses_unsynced_data() -> None:
    disk, driver = opened()
    write(driver, 1)
    driver.sync()
    write(driver, 2)
    disk.fail_next("sync", OSError(errno.EIO, "no"))
    calls: list[Callable[[], None]] = [driver.sync, driver.sync, lambda: write(driver, 3)]
    for call in calls:
        with pytest.raises(StorageFailed, match="no"):
            call()
    assert numbers(driver) == [1, 2]
    disk.kill()
    assert numbers(disk.driver(PATH)) == [1]


def test_a_full_disk_causes_failed_writes_and_flushes_until_a_restart_with_free_space() -> None:
    disk, driver = opened()
    disk.free_bytes = 80
    with pytest.raises(StorageFailed, match="No space"):
        write(driver, 1)
    disk.kill()
    driver = disk.driver(PATH)
    disk.free_bytes = 20
    write(driver, 1, wal=False)  # in memory
    with pytest.raises(StorageFailed, match="No space"):
        driver.flush(["data"])
    disk.kill()
    disk.free_bytes = None
    driver = disk.driver(PATH)
    assert numbers(driver) == []
    write(driver, 2)


@pytest.mark.parametrize("operation", ["write", "sync", "flush", "delete_range", "checkpoint"])
def test_the_simulated_power_can_fail_at_any_rocksdb_operation(operation: str) -> None:
    disk, driver = opened()
    write(driver, 1)
    disk.cut_power_after(0)
    calls: dict[str, Callable[[], None]] = {
        "write": lambda: write(driver, 2),
        "sync": driver.sync,
        "flush": lambda: driver.flush(["log"]),
        "delete_range": lambda: driver.delete_range("log", b"", b"9"),
        "checkpoint": lambda: driver.checkpoint(PATH.with_name("copy")),
    }
    with pytest.raises(PowerLost):
        calls[operation]()
    disk.lose_power(keeps_nothing=True)
    assert numbers(disk.driver(PATH)) == []


def test_a_disk_that_ignores_syncs_keeps_no_write_after_a_strict_power_loss() -> None:
    disk, driver = opened()
    disk.lie()
    write(driver, 1)
    driver.sync()
    driver.flush(["log", "data"])
    disk.lose_power(keeps_nothing=True)
    assert numbers(disk.driver(PATH)) == []


def test_a_checkpoint_is_durable_after_a_sync_of_its_directory() -> None:
    copy = PATH.with_name("copy")
    disk, driver = opened()
    write(driver, 1)
    driver.checkpoint(copy)
    write(driver, 2)
    disk.files.sync_directory(copy.parent)
    disk.files.rename(copy, PATH.with_name("named"))
    disk.lose_power(keeps_nothing=True)
    assert numbers(disk.driver(PATH)) == [1]
    with pytest.raises(StorageFailed, match="taken"):
        disk.driver(PATH.with_name("other")).checkpoint(made(disk, PATH.with_name("taken")))
    reader = disk.driver(PATH.with_name("other2")).open_checkpoint(copy)
    assert numbers(reader) == [1]


def made(disk: SimulatedDisk, path: Path) -> Path:
    disk.files.make_directory(path)
    return path


def read_all(disk: SimulatedDisk) -> None:
    for path in (PATH, PATH.with_name("copy")):
        reader = disk.driver(path, read_only=True)
        for family in ("log", "data"):
            list(reader.iterate(family, b"", None))


def test_bit_rot_is_detected_when_a_database_is_opened_or_read() -> None:
    seen = set[str]()
    for seed in range(20):
        disk, driver = opened(seed)
        write(driver, 1)
        driver.checkpoint(PATH.with_name("copy"))
        disk.kill()
        where = disk.rot()
        with pytest.raises(StorageDamaged, match="Corruption"):
            read_all(disk)
        seen.add(where.rpartition(" ")[2])
    assert seen == {"log", "data"}  # RocksDB's own log, or a block of a family of that name


def test_a_scan_returns_the_data_of_its_start_despite_later_writes_and_many_other_scans() -> None:
    disk, driver = opened()
    write(driver, 1)
    first = driver.iterate("data", b"", None)
    others = [driver.iterate("data", b"", None) for _ in range(500)]
    del others[::2]
    write(driver, 2)
    assert [len(list(walk)) for walk in (first, *others)] == [1] * 251
    disk.kill()
    assert list(driver.iterate("data", b"", b"")) == []
