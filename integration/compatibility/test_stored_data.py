"""This release reads the data directories, folders and backups that each release has written."""

import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

import metastore
from integration.compatibility import stored_data
from integration.compatibility.formats import GOLDEN
from integration.compatibility.write_golden import command, sole_node
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.opened_folders import kill_nodes_below

EVERY_RELEASE = pytest.mark.parametrize(
    "release", sorted(GOLDEN.glob("data/*")), ids=lambda release: release.name
)


@pytest.fixture
def node(tmp_path: Path, engine: str) -> Iterator[NodeProcesses]:
    yield (cluster := sole_node(tmp_path, engine))
    cluster.end()


def extract(archive: Path, target: Path) -> None:
    with tarfile.open(archive) as opened:
        opened.extractall(target, filter="tar")


def check_node(
    node: NodeProcesses, release: Path, parts: Sequence[str], *, has_history: bool
) -> None:
    node.start()
    with node.client() as client:
        for part in parts:
            stored_data.check(client, part, release.name)
            stored_data.check_token(node.endpoint(1), part)
            if has_history:
                stored_data.check_history(client, part)


def test_this_release_has_golden_data() -> None:
    if metastore.__version__.replace(".", "").isdecimal():  # not a development version
        assert (GOLDEN / "data" / metastore.__version__).is_dir(), (
            "add this release's golden data; see docs/internals/development.md#releasing"
        )


@EVERY_RELEASE
@BOTH_ENGINES
def test_a_node_starts_in_a_data_directory(release: Path, engine: str, node: NodeProcesses) -> None:
    extract(release / f"{engine}.tar.xz", node.data_dir(1))
    command("inspect", "--verify", node.data_dir(1))
    check_node(node, release, stored_data.PARTS, has_history=True)


@EVERY_RELEASE
@BOTH_ENGINES
def test_a_backup_is_restored(release: Path, engine: str, node: NodeProcesses) -> None:
    options = ("--node-id", 1, "--cluster-id", stored_data.CLUSTER_ID, "--engine", engine)
    members = ("--members", f"1={node.endpoint(1)}")
    command("restore", release / "backup", "--data-dir", node.data_dir(1), *options, *members)
    check_node(node, release, [stored_data.IN_SNAPSHOT], has_history=False)


@EVERY_RELEASE
def test_a_folder_is_opened(release: Path, tmp_path: Path) -> None:
    extract(release / "folder.tar.xz", tmp_path / "folder")
    try:
        with metastore.open(tmp_path / "folder", timeout_s=30) as store:
            for part in stored_data.PARTS:
                stored_data.check(store, part, release.name)
                stored_data.check_history(store, part)
    finally:
        kill_nodes_below(tmp_path)
