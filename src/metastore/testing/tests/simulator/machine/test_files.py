"""The content of simulated files after a power failure, and other faults of simulated disks."""

import errno
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from metastore.testing.simulator.machine.disk import PowerLost, SimulatedDisk

HERE = Path("/data/here")
FILE = HERE / "file"


def new_disk(seed: object = 0) -> SimulatedDisk:
    disk = SimulatedDisk(random.Random(f"{seed}"))
    disk.files.make_directory(HERE)
    return disk


def write(disk: SimulatedDisk, data: bytes, *, sync: bool = False, path: Path = FILE) -> None:
    descriptor = disk.files.open_append(path) if disk.exists(path) else disk.files.create(path)
    disk.files.write(descriptor, data)
    if sync:
        disk.files.sync(descriptor)
    disk.files.close(descriptor)


def outcomes(play: Callable[[SimulatedDisk], None], seeds: int = 300) -> set[object]:
    """Returns the possible results of a power failure, with one seed for each. A result is the
    content of FILE, or all names if FILE does not exist.
    """
    found = set[object]()
    for seed in range(seeds):
        disk = new_disk(seed)
        play(disk)
        disk.lose_power()
        found.add(disk.read_file(FILE) if disk.exists(FILE) else tuple(disk.paths()))
    return found


# Power failures


def test_a_file_survives_a_power_loss_if_the_file_and_its_directory_were_synced() -> None:
    def play(disk: SimulatedDisk) -> None:
        write(disk, b"kept", sync=True)
        disk.files.sync_directory(HERE)

    assert outcomes(play) == {b"kept"}


def test_a_synced_file_may_disappear_if_its_directory_was_not_synced() -> None:
    assert outcomes(lambda disk: write(disk, b"kept", sync=True)) == {b"kept", ()}


def test_any_part_of_an_unsynced_write_may_survive_a_power_loss() -> None:
    def play(disk: SimulatedDisk) -> None:
        write(disk, b"AAAA", sync=True)
        disk.files.sync_directory(HERE)
        write(disk, b"BB")
        write(disk, b"CC")

    found = outcomes(play)
    assert {b"AAAA", b"AAAAB", b"AAAABB", b"AAAABBC", b"AAAABBCC"} <= found
    assert b"AAAA\0\0\0\0" in found  # the full length without the data
    assert all(isinstance(left, bytes) and left.startswith(b"AAAA") for left in found)


def test_later_pages_may_survive_a_power_loss_without_earlier_pages() -> None:
    """A5: without a sync between them, writes may become durable in any order."""

    def play(disk: SimulatedDisk) -> None:
        write(disk, b"", sync=True)
        disk.files.sync_directory(HERE)
        write(disk, b"1" * 512)
        write(disk, b"2" * 512)

    assert b"\0" * 512 + b"2" * 512 in outcomes(play)


def test_truncated_data_may_reappear_after_a_power_loss_until_the_file_is_synced() -> None:
    def cut(disk: SimulatedDisk, sync: bool) -> None:
        write(disk, b"long", sync=True)
        disk.files.sync_directory(HERE)
        descriptor = disk.files.open_append(FILE)
        disk.files.truncate(descriptor, 1)
        if sync:
            disk.files.sync(descriptor)

    assert {b"long", b"l"} <= outcomes(lambda disk: cut(disk, False))
    assert outcomes(lambda disk: cut(disk, True)) == {b"l"}


def test_a_power_loss_after_an_unsynced_rename_leaves_the_old_or_the_new_file() -> None:
    def play(disk: SimulatedDisk) -> None:
        write(disk, b"old", sync=True)
        write(disk, b"new", sync=True, path=HERE / "aside")
        disk.files.sync_directory(HERE)
        disk.files.rename(HERE / "aside", FILE)

    assert outcomes(play) == {b"old", b"new"}


def test_a_power_loss_after_an_unsynced_move_leaves_the_file_in_at_least_one_directory() -> None:
    seen = set[tuple[bool, bool]]()
    for seed in range(100):
        disk = new_disk(seed)
        source = Path("/data/there/file")
        disk.write_file(source, b"moved")
        disk.files.rename(source, FILE)
        disk.lose_power()
        seen.add((disk.exists(source), disk.exists(FILE)))
    assert seen == {(True, False), (True, True), (False, True)}


def test_a_moved_file_exists_at_its_target_after_a_sync_of_either_directory() -> None:
    for synced, wanted in ((HERE, {(True, True), (False, True)}), (None, {(False, True)})):
        seen = set[tuple[bool, bool]]()
        for seed in range(50):
            disk = new_disk(seed)
            source = Path("/data/there/file")
            disk.write_file(source, b"moved")
            disk.files.rename(source, FILE)
            disk.files.sync_directory(synced or source.parent)
            disk.lose_power()
            seen.add((disk.exists(source), disk.exists(FILE)))
        assert seen == wanted


def test_unsynced_creations_and_deletions_survive_a_power_loss_in_any_combination() -> None:
    paths = [HERE / name for name in "abc"]

    def play(disk: SimulatedDisk) -> None:
        write(disk, b"", sync=True, path=paths[0])
        disk.files.sync_directory(HERE)
        disk.files.remove(paths[0])
        write(disk, b"", sync=True, path=paths[1])
        write(disk, b"", sync=True, path=paths[2])

    assert len(outcomes(play)) == 8


def test_a_renamed_directory_keeps_its_files_after_a_power_loss() -> None:
    for seed in range(50):
        disk = new_disk(seed)
        disk.write_file(HERE / "aside" / "inside", b"x")
        disk.files.rename(HERE / "aside", HERE / "folder")
        disk.lose_power()
        (found,) = disk.paths()
        assert found in (HERE / "aside" / "inside", HERE / "folder" / "inside")
        assert disk.read_file(found) == b"x"


def test_a_strict_power_loss_keeps_only_synced_files_and_data() -> None:
    disk = new_disk()
    write(disk, b"kept", sync=True)
    disk.files.sync_directory(HERE)
    write(disk, b"lost")
    write(disk, b"lost", sync=True, path=HERE / "other")
    disk.lose_power(keeps_nothing=True)
    assert disk.paths() == [FILE]
    assert disk.read_file(FILE) == b"kept"


def test_killing_a_process_keeps_its_written_data_and_closes_its_descriptors() -> None:
    disk = new_disk()
    descriptor = disk.files.create(FILE)
    disk.files.write(descriptor, b"in the page cache")
    disk.kill()
    assert disk.read_file(FILE) == b"in the page cache"
    with pytest.raises(KeyError):
        disk.files.write(descriptor, b"more")


def test_the_simulated_power_fails_at_the_chosen_operation_and_stays_off() -> None:
    disk = new_disk()
    disk.cut_power_after(2)
    descriptor = disk.files.create(FILE)
    disk.files.write(descriptor, b"written")
    for _ in range(2):
        with pytest.raises(PowerLost):
            disk.files.sync(descriptor)
    disk.lose_power()
    disk.write_file(FILE, b"and back")


# Failures


def test_a_failed_sync_drops_the_unsynced_data_and_the_next_sync_succeeds() -> None:
    disk = new_disk()
    descriptor = disk.files.create(FILE)
    disk.files.write(descriptor, b"kept")
    disk.files.sync(descriptor)
    disk.files.write(descriptor, b"dropped")
    disk.fail_next("sync", OSError(errno.EIO, "no"))
    with pytest.raises(OSError, match="no"):
        disk.files.sync(descriptor)
    disk.files.sync(descriptor)
    assert disk.read_file(FILE) == b"kept"


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_cached_data_of_a_failed_sync_becomes_durable_only_if_written_again(
    is_rewritten: bool,
) -> None:
    disk, lost = new_disk(), b"x" * 10_000
    descriptor = disk.files.create(FILE)
    disk.files.sync_directory(FILE.parent)
    disk.files.write(descriptor, b"kept")
    disk.files.sync(descriptor)
    disk.files.write(descriptor, lost)
    disk.fail_next("sync", OSError(errno.EIO, "no"), keeps_pages=True)
    with pytest.raises(OSError, match="no"):
        disk.files.sync(descriptor)
    if is_rewritten:
        disk.files.rewrite(FILE, 2, b"pt" + lost)
    disk.files.sync(descriptor)
    assert disk.read_file(FILE) == b"kept" + lost
    disk.lose_power()
    assert disk.read_file(FILE) == b"kept" + (lost if is_rewritten else bytes(len(lost)))


def test_a_full_disk_stores_the_part_that_fits_and_a_deletion_frees_space() -> None:
    disk = new_disk()
    write(disk, b"123")
    disk.free_bytes = 5
    write(disk, b"456")
    with pytest.raises(OSError, match="No space"):
        write(disk, b"7890")
    assert (disk.read_file(FILE), disk.free_bytes) == (b"12345678", 0)
    disk.remove(FILE)
    assert disk.free_bytes == 8
    disk.free_bytes = None
    write(disk, b"x" * 100)


def test_a_simulated_disk_works_normally_after_its_faults_are_removed() -> None:
    disk = new_disk()
    disk.cut_power_after(1)
    disk.fail_next("sync", OSError(errno.EIO, "no"))
    disk.free_bytes = 0
    disk.slowness_s = 10.0
    disk.calm()
    write(disk, b"written", sync=True)
    assert max(disk.latency_s() for _ in range(100)) < 1.0


def test_a_disk_that_ignores_syncs_keeps_no_file_after_a_strict_power_loss() -> None:
    disk = new_disk()
    disk.lie()
    write(disk, b"lost", sync=True)
    disk.files.sync_directory(HERE)
    disk.lose_power(keeps_nothing=True)
    assert not disk.paths()


def test_bit_rot_changes_one_bit_of_synced_data_but_not_of_the_last_write() -> None:
    for seed in range(30):
        disk = new_disk(seed)
        write(disk, b"first", sync=True)
        write(disk, b"last", sync=True)
        assert str(FILE) in disk.rot()
        left = disk.read_file(FILE)
        assert left.endswith(b"last")
        assert (
            sum((one ^ two).bit_count() for one, two in zip(left, b"firstlast", strict=True)) == 1
        )
    assert not new_disk().rot()


def test_bit_rot_does_not_change_the_last_write_that_a_truncation_left() -> None:
    disk = new_disk()
    for data in (b"first", b"second", b"torn"):
        write(disk, data, sync=True)
    descriptor = disk.files.open_append(FILE)
    disk.files.truncate(descriptor, len(b"firstsecond"))
    disk.files.sync(descriptor)
    for _ in range(30):
        disk.rot()
    assert disk.read_file(FILE).endswith(b"second")


def test_a_slow_disk_takes_longer() -> None:
    disk = new_disk()
    usual = max(disk.latency_s() for _ in range(100))
    disk.slowness_s = 10.0
    assert max(disk.latency_s() for _ in range(100)) > 10 * usual
