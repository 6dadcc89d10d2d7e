"""A data directory belongs to one process, node, cluster and engine, and counts the starts."""

import json
import os
import shutil
import stat
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from metastore.node.storage import identity
from metastore.node.storage.identity import (
    DataDirectoryForeign,
    DataDirectoryLocked,
    DataDirectoryUnusable,
    DataDirectoryWiped,
    Identity,
    new_data_directory,
    open_data_directory,
    read_identity,
)
from metastore.transport.peers.peer_header import BootstrapId, names_directory

CLUSTER = 99


def start(path: Path, cluster_id: int = CLUSTER, node_id: int = 1, engine: str = "memory") -> int:
    directory = open_data_directory(path, cluster_id, node_id, engine)
    directory.close()
    return directory.identity.incarnation


def test_every_start_increases_the_incarnation(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "data"
    first, second, third = start(path), start(path), start(path)
    assert 1 == first < second < third


def test_two_copies_of_a_directory_get_different_incarnations(tmp_path: Path) -> None:
    """Otherwise, the other nodes could not distinguish them, and would accept the votes of both."""
    start(tmp_path / "one")
    shutil.copytree(tmp_path / "one", tmp_path / "other")
    older = [start(tmp_path / "other") for _ in range(5)][-1]
    assert [start(tmp_path / "one") for _ in range(5)][-1] != older
    assert start(tmp_path / "one") > older, (
        "the copy with more starts must have a higher incarnation"
    )


def test_the_identity_file_contains_the_cluster_the_node_and_the_engine(tmp_path: Path) -> None:
    start(tmp_path)
    written = json.loads((tmp_path / "identity").read_text())
    assert 0 < written.pop("directory_id") < 1 << 64
    assert written == {
        "format": 2,
        "cluster_id": CLUSTER,
        "node_id": 1,
        "engine": "memory",
        "incarnation": 1,
        "has_log": False,
        "joined": None,
        "confirmed_list": 0,
        "has_secret": False,
    }
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["identity", "lock"]


def test_the_identity_file_is_synced_before_its_rename_and_its_directory_afterwards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(tmp_path)
    steps: list[str] = []
    real_fsync, real_replace = os.fsync, Path.replace

    def fsync(descriptor: int) -> None:
        paths = (tmp_path, *tmp_path.iterdir())
        (path,) = (path for path in paths if os.path.samestat(path.stat(), os.fstat(descriptor)))
        steps.append(f"sync {path.name}")
        real_fsync(descriptor)

    def replace(source: Path, target: Path) -> Path:
        steps.append(f"rename {source.name} {target.name}")
        return real_replace(source, target)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(Path, "replace", replace)
    start(tmp_path)
    assert steps == ["sync identity.new", "rename identity.new identity", f"sync {tmp_path.name}"]


def test_a_directory_that_the_finder_of_macos_has_shown_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / ".DS_Store").touch()
    start(tmp_path)
    assert (tmp_path / identity.IDENTITY_FILE).exists()


def test_a_new_directory_is_synced_into_its_parent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(identity.system, "sync_path", synced.append)
    start(tmp_path / "a" / "b")
    assert synced[:2] == [tmp_path / "a", tmp_path]


@pytest.mark.parametrize(
    ("field", "other", "remedy"),
    [
        ("cluster_id", 100, "set the cluster_id it was created with"),
        ("node_id", 2, "set the node_id it was created with"),
        ("engine", "memory", "set that engine"),
    ],
)
def test_a_directory_of_another_cluster_node_or_engine_is_refused_with_a_remedy(
    tmp_path: Path, field: str, other: int | str, remedy: str
) -> None:
    start(tmp_path, engine="rocksdb")
    before = (tmp_path / "identity").read_bytes()
    with pytest.raises(DataDirectoryForeign, match=remedy) as caught:
        start(tmp_path, **{field: other})  # type: ignore[arg-type]
    assert str(tmp_path) in str(caught.value)
    assert (tmp_path / "identity").read_bytes() == before


def test_a_directory_that_is_deleted_while_its_node_runs_is_noticed(tmp_path: Path) -> None:
    """The process could still write to its open files, and would lose everything when it ends."""
    directory = open_data_directory(tmp_path / "data", CLUSTER, 1, "memory")
    directory.check_exists()
    (tmp_path / "data" / "lock").unlink()
    directory.check_exists()  # takes a new lock
    with pytest.raises(DataDirectoryLocked):
        open_data_directory(tmp_path / "data", CLUSTER, 1, "memory")
    (tmp_path / "data" / "lock").unlink()
    open_data_directory(tmp_path / "data", CLUSTER, 1, "memory").close()
    with pytest.raises(DataDirectoryUnusable):
        directory.check_exists()
    shutil.rmtree(tmp_path / "data")
    with pytest.raises(DataDirectoryUnusable, match="deleted while the node was running"):
        directory.check_exists()
    directory.close()


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_directory_that_is_moved_while_its_node_runs_is_noticed(
    tmp_path: Path, is_replaced: bool
) -> None:
    with closing(open_data_directory(tmp_path / "data", CLUSTER, 1, "memory")) as directory:
        directory.path.rename(tmp_path / "old")
        if is_replaced:
            start(directory.path)
        with pytest.raises(DataDirectoryUnusable, match="moved while the node was running"):
            directory.check_exists()


def test_the_data_directory_of_an_etcd_is_recognised(tmp_path: Path) -> None:
    (tmp_path / "member").mkdir()
    with pytest.raises(DataDirectoryForeign, match="etcd data"):
        start(tmp_path)


def test_a_directory_with_files_but_no_identity_is_refused(tmp_path: Path) -> None:
    (tmp_path / "wal").mkdir()
    with pytest.raises(DataDirectoryForeign, match="no identity file but contains 'wal'"):
        start(tmp_path)


def test_a_first_start_that_crashed_before_its_identity_was_complete_may_be_repeated(
    tmp_path: Path,
) -> None:
    (tmp_path / "identity.new").write_text("{")
    (tmp_path / "lock").write_text("1\n")
    assert start(tmp_path) == 1


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        "7",
        '{"format": 2}',
        '{"format": 2, "cluster_id": 99, "node_id": 1, "engine": "memory", "directory_ie": 5}',
        '{"format": 2, "cluster_id": "99", "node_id": 1, "engine": "memory", "directory_id": 5}',
        '{"format": 2, "cluster_id": 99, "node_id": 1, "engine": "memory", "directory_id": 0}',
        '{"format": 2, "cluster_id": 99, "node_id": 1, "engine": "memory", "directory_id": '
        "18446744073709551616}",
        "\xff",
        "[" * 100_000,
    ],
)
def test_a_damaged_identity_file_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "identity").write_bytes(text.encode("latin-1"))
    with pytest.raises(DataDirectoryForeign, match="is not an identity file"):
        start(tmp_path)


HOLDER = """
import sys
from pathlib import Path
from metastore.node.storage.identity import open_data_directory
held = open_data_directory(Path(sys.argv[1]), 99, 1, "memory")
sys.stdout.write("held\\n")
sys.stdout.flush()
sys.stdin.read()
"""


@pytest.mark.extended
def test_a_directory_in_use_is_refused_with_the_id_of_the_process_that_uses_it(
    tmp_path: Path,
) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(DataDirectoryLocked, match=f"in use by process {holder.pid};"):
            start(tmp_path)
        holder.kill()
        holder.wait()
    assert start(tmp_path) > 1, "the lock must be released when its process is killed"


def test_closing_a_data_directory_releases_its_lock(tmp_path: Path) -> None:
    directory = open_data_directory(tmp_path, CLUSTER, 1, "memory")
    with pytest.raises(DataDirectoryLocked):
        start(tmp_path)
    directory.close()
    directory.close()
    assert start(tmp_path) > 1


def test_a_refused_start_releases_the_lock_of_the_directory(tmp_path: Path) -> None:
    start(tmp_path)
    with pytest.raises(DataDirectoryForeign):
        start(tmp_path, node_id=2)
    assert start(tmp_path) > 1


@pytest.mark.parametrize("leaves_folder", [True, False])
def test_a_directory_that_lost_its_log_is_refused(tmp_path: Path, leaves_folder: bool) -> None:
    log = tmp_path / "wal"
    directory = open_data_directory(tmp_path, CLUSTER, 1, "memory")
    directory.check_log(log)  # a first start has none
    directory.note_log()
    directory.close()
    if leaves_folder:
        log.mkdir()
    again = open_data_directory(tmp_path, CLUSTER, 1, "memory")
    with pytest.raises(DataDirectoryWiped, match="has lost its log") as caught:
        again.check_log(log)
    assert "start the node with a new data_dir" in str(caught.value)
    log.mkdir(exist_ok=True)
    (log / "segment").write_text("x")
    again.check_log(log)
    again.close()


def test_a_start_that_crashed_before_its_log_was_durable_may_be_repeated(tmp_path: Path) -> None:
    start(tmp_path)
    directory = open_data_directory(tmp_path, CLUSTER, 1, "memory")
    directory.check_log(tmp_path / "wal")
    directory.close()


def test_a_directory_keeps_its_id_and_an_emptied_one_gets_another(tmp_path: Path) -> None:
    start(tmp_path)
    first = read_identity(tmp_path / "identity").directory_id
    start(tmp_path)
    assert read_identity(tmp_path / "identity").directory_id == first
    (tmp_path / "identity").unlink()
    start(tmp_path)
    assert read_identity(tmp_path / "identity").directory_id != first


def test_every_new_data_directory_gets_a_unique_id(tmp_path: Path) -> None:
    identity = Identity(CLUSTER, 1, "memory", has_log=True)
    found = set()
    for name in ("a", "b"):
        with new_data_directory(tmp_path / name, identity):
            pass
        found.add(read_identity(tmp_path / name / "identity").directory_id)
    assert len(found) == 2
    assert 0 not in found


def test_a_restored_member_list_names_only_restored_directories(tmp_path: Path) -> None:
    start(tmp_path / "empty")
    with new_data_directory(tmp_path / "restored", Identity(CLUSTER, 1, "memory", has_log=True)):
        pass
    assert names_directory(0, read_identity(tmp_path / "restored/identity").directory_id)
    assert not names_directory(0, read_identity(tmp_path / "empty/identity").directory_id)


def test_a_data_directory_path_that_is_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DataDirectoryUnusable, match=r"data directory .*file: Not a directory"):
        start(tmp_path / "file")


def test_a_start_keeps_the_permissions_of_the_identity_file(
    tmp_path: Path,
) -> None:
    start(tmp_path)
    (tmp_path / "identity").chmod(0o640)
    start(tmp_path)
    assert stat.S_IMODE((tmp_path / "identity").stat().st_mode) == 0o640


def test_a_directory_keeps_the_id_that_the_cluster_gave_it(tmp_path: Path) -> None:
    with closing(open_data_directory(tmp_path, CLUSTER, 0, "memory")) as directory:
        assert not directory.identity.is_enrolled
        directory.note_enrollment(4, joins=BootstrapId(5, 6))
    with closing(open_data_directory(tmp_path, CLUSTER, 0, "memory")) as again:
        assert (again.identity.node_id, again.identity.joined) == (4, BootstrapId(5, 6))
    with pytest.raises(DataDirectoryForeign, match="belongs to node_id 4, not 5"):
        open_data_directory(tmp_path, CLUSTER, 5, "memory")
