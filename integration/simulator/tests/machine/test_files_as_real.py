"""Simulated files do what real ones do, as long as nothing goes wrong."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.simulator.machine.disk import SimulatedDisk
from metastore.engines.disk.files import Files

HERE = Path("/data/here")


@pytest.mark.parametrize("seed", range(20))
def test_simulated_files_do_what_real_ones_do(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    real, simulated = Files(), SimulatedDisk(random.Random(seed)).files
    simulated.make_directory(HERE)
    names = ["a", "b", "folder/c", "folder/deep/d", "e"]
    for _ in range(60):
        act = drawn_act(rng, names)
        assert done(real, tmp_path, act) == done(simulated, HERE, act), act
    assert shown(real, tmp_path) == shown(simulated, HERE)


def test_a_power_loss_can_lose_tear_or_reorder_a_write_into_padding() -> None:
    outcomes = set()
    for seed in range(100):
        disk = SimulatedDisk(random.Random(seed))
        disk.write_file(HERE, b"")
        descriptor = disk.files.open_append(HERE)
        disk.files.pad(descriptor, 0, 4096)
        disk.files.sync(descriptor)
        disk.files.write(descriptor, b"x" * 1024)
        disk.lose_power()
        data = disk.read_file(HERE)
        assert len(data) == 4096
        outcomes.add(bytes([data[0], data[1023]]))
    assert outcomes == {b"\0\0", b"x\0", b"\0x", b"xx"}


type Act = Callable[[Files, Path], object]


def drawn_act(rng: random.Random, names: list[str]) -> Act:
    name, other = rng.choice(names), rng.choice(names)
    data = rng.randbytes(rng.randrange(2000))
    size = rng.randrange(2000)

    def create(files: Files, root: Path) -> None:
        descriptor = files.create(root / name)
        files.write(descriptor, data)
        files.close(descriptor)

    def append(files: Files, root: Path) -> None:
        descriptor = files.open_append(root / name)
        files.write(descriptor, data)
        files.sync(descriptor)
        files.close(descriptor)

    def truncate(files: Files, root: Path) -> None:
        descriptor = files.open_append(root / name)
        files.truncate(descriptor, size)
        files.close(descriptor)

    def write_into_padding(files: Files, root: Path) -> None:
        with files.open_read(root / name) as file:
            now = len(file.read())
        descriptor = files.open_append(root / name)
        files.pad(descriptor, now, now + size)
        files.write(descriptor, data)
        files.close(descriptor)

    acts: list[Act] = [
        create,
        append,
        truncate,
        write_into_padding,
        lambda files, root: files.rename(root / name, root / other),
        lambda files, root: files.remove(root / name),
        lambda files, root: files.remove_tree(root / "folder" / "deep"),
        lambda files, root: files.make_directory((root / name).parent),
        lambda files, root: files.sync_directory((root / name).parent),
        lambda files, root: files.names((root / name).parent),
        lambda files, root: files.entries((root / name).parent),
        lambda files, root: (files.exists(root / name), files.is_directory(root / name)),
    ]
    return rng.choice(acts)


def done(files: Files, root: Path, act: Act) -> object:
    """Returns the result, or the number of the error."""
    try:
        return act(files, root)
    except OSError as error:
        return error.errno


def shown(files: Files, root: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    for name in files.entries(root):
        if files.is_directory(root / name):
            found[name] = shown(files, root / name)
        else:
            with files.open_read(root / name) as file:
                found[name] = file.read()
    return found
