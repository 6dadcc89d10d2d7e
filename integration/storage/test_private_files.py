"""Only the owner can read the files of nodes and commands, whatever the umask is."""

import os
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration.support.node_processes import NodeProcesses


@pytest.fixture(autouse=True)
def open_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def open_to_others(folder: Path) -> list[str]:
    """Returns everything in the folder that the group or other users can read, write or enter."""
    modes = {path: stat.S_IMODE(path.lstat().st_mode) for path in folder.rglob("*")}
    assert len(modes) > 10
    return [f"{path.name} {mode:04o}" for path, mode in modes.items() if mode & 0o077]


@pytest.mark.rocksdb
def test_only_the_owner_can_access_the_files_of_nodes_and_commands(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    cluster.engine = "rocksdb"  # RocksDB creates files itself
    cluster.start()
    cluster.leader()

    def run(*arguments: object) -> None:
        command = [sys.executable, "-m", "metastore.cli.main"]
        command += ["--endpoints", cluster.endpoints[0], *map(str, arguments)]
        subprocess.run(command, check=True, capture_output=True)

    made = cluster.folder / "made"
    made.mkdir(mode=0o700)
    run("backup", made / "backup")
    run("restore", made / "backup", "--data-dir", made / "new" / "data", "--cluster-id", "new",
        "--node-id", 1, "--engine", "rocksdb")  # fmt: skip
    run("secret", "create", made / "secret")
    assert open_to_others(cluster.folder) == []
