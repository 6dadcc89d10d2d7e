"""Simulated files do what real ones do, as long as nothing goes wrong."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.simulator.machine.disk import SimulatedDisk
from metastore.engines.files import Files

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


Act = Callable[[Files, Path], object]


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
        with files.open_read(root / name) as file:
            now = len(file.read())
        descriptor = files.open_append(root / name)
        files.truncate(descriptor, min(now, size))
        files.close(descriptor)

    acts: list[Act] = [
        create,
        append,
        truncate,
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
