"""The layout of a local cluster: ports, folders, cluster.json, and folders of existing clusters."""

import json
import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

from metastore.base import system
from metastore.cli.local import folders, layout
from metastore.cli.local.layout import LayoutFailed
from metastore.node.storage.identity import open_data_directory
from metastore.testing.ports import PORT_LOW
from metastore.transport.encryption.secret import read_secret_file
from metastore.transport.free_ports import HOST, random_ports


def test_a_new_cluster_has_three_nodes_with_addresses_of_their_own(tmp_path: Path) -> None:
    laid = folders.prepare(tmp_path, None, None, None)
    assert [node.node_id for node in laid.nodes] == [1, 2, 3]
    assert laid.engine == "memory"
    assert len(set(layout.ports_of(laid))) == 12


def test_cluster_json_contains_the_documented_fields(tmp_path: Path) -> None:
    folders.prepare(tmp_path, 1, "memory", None)
    document = json.loads((tmp_path / "cluster.json").read_text())
    (node,) = document["nodes"]
    assert node.keys() >= {"node_id", "pid", "address", "status", "log", "data_dir"}
    host, port = node["address"].split(":")
    assert (host, node["status"]) == ("127.0.0.1", f"tcp://127.0.0.1:{int(port) + 2}")
    assert os.listdir(tmp_path) == ["cluster.json"]


def test_cluster_json_is_synced_before_its_rename_and_its_directory_afterwards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "cluster.json"
    syncs = []

    def record_sync(descriptor: int) -> None:
        syncs.append((os.fstat(descriptor).st_ino, path.exists()))

    monkeypatch.setattr(system, "sync_file", record_sync)
    folders.prepare(tmp_path, 1, "memory", None)
    assert syncs == [(path.stat().st_ino, False), (tmp_path.stat().st_ino, True)]


def test_ports_stay_below_those_of_tests_and_of_outgoing_connections() -> None:
    assert all(10_000 < port < PORT_LOW for port in random_ports(40))


def test_random_ports_are_free_ones() -> None:
    free = {15_000, 15_001}
    with pytest.raises(OSError, match="free ports"):
        random_ports(3, free=lambda port: port in free)


def test_a_base_port_gives_consecutive_ports() -> None:
    assert layout.consecutive_ports(20_000, 3, lambda port: None) == [20_000, 20_001, 20_002]


def test_a_privileged_port_is_not_reported_as_in_use() -> None:
    with pytest.raises(LayoutFailed, match="no permission to use port 80"):
        layout.consecutive_ports(80, 1, lambda port: PermissionError())


def test_a_base_port_in_use_is_refused_with_its_number() -> None:
    with socket.socket() as taken:
        taken.bind((HOST, 0))
        taken.listen()
        port = taken.getsockname()[1]
        with pytest.raises(LayoutFailed, match=f"port {port} is already in use"):
            layout.consecutive_ports(port, 1)


def test_an_existing_cluster_keeps_its_ids_folders_and_ports(tmp_path: Path) -> None:
    first = folders.prepare(tmp_path, 3, None, None)
    assert folders.prepare(tmp_path, None, None, None) == first


def test_an_existing_cluster_whose_ports_are_in_use_gets_new_ports_but_keeps_its_id(
    tmp_path: Path,
) -> None:
    first = folders.prepare(tmp_path, 3, None, None)
    with socket.socket() as taken:
        taken.bind((HOST, layout.ports_of(first)[0]))
        taken.listen()
        second = folders.prepare(tmp_path, None, None, None)
    assert second.cluster_id == first.cluster_id
    assert [node.data_dir for node in second.nodes] == [node.data_dir for node in first.nodes]
    assert not set(layout.ports_of(second)) & {layout.ports_of(first)[0]}


@pytest.mark.parametrize(("nodes", "engine"), [(5, None), (None, "memory")])
def test_an_existing_cluster_refuses_another_number_of_nodes_or_a_return_to_memory(
    tmp_path: Path, nodes: int | None, engine: str | None
) -> None:
    folders.prepare(tmp_path, 3, "rocksdb", None)
    open_data_directory(tmp_path / "node-1", 5, 1, "rocksdb").close()
    with pytest.raises(LayoutFailed, match="holds a cluster with"):
        folders.prepare(tmp_path, nodes, engine, None)


def test_a_cluster_keeps_its_engine_if_the_switch_to_rocksdb_has_failed(tmp_path: Path) -> None:
    folders.prepare(tmp_path, 3, "memory", None)
    open_data_directory(tmp_path / "node-1", 5, 1, "memory").close()
    assert folders.prepare(tmp_path, None, "rocksdb", None).engine == "rocksdb"
    assert folders.prepare(tmp_path, None, None, None).engine == "memory"


@pytest.mark.parametrize("is_copy", [True, False])
def test_a_copied_or_moved_cluster_uses_its_own_files(tmp_path: Path, is_copy: bool) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    first = folders.prepare(old, 3, None, None, with_secret=True)
    (shutil.copytree if is_copy else shutil.move)(old, new)
    with pytest.raises(LayoutFailed, match="copied or moved"):
        folders.find_detached(new, starts=True)
    second = folders.prepare(new, None, None, None)
    assert str(old) not in (new / "cluster.json").read_text()
    assert (layout.ports_of(second) != layout.ports_of(first)) == is_copy


def test_a_foreign_cluster_json_is_refused_with_its_path(tmp_path: Path) -> None:
    (tmp_path / "cluster.json").write_text('{"nodes": 7}')
    with pytest.raises(LayoutFailed, match=str(tmp_path)):
        layout.read(tmp_path)


def test_pids_are_recorded_without_losing_those_of_others(tmp_path: Path) -> None:
    folders.prepare(tmp_path, 3, None, None)
    layout.update(tmp_path, {1: 101, 2: 102})
    laid = layout.update(tmp_path, {3: 103})
    assert [node.pid for node in laid.nodes] == [101, 102, 103]
    assert layout.read(tmp_path) == laid


def test_an_unknown_node_is_refused_with_the_known_ones(tmp_path: Path) -> None:
    with pytest.raises(LayoutFailed, match="no node 9; this cluster has 1, 2, 3"):
        folders.prepare(tmp_path, 3, None, None).node(9)


def test_the_secret_is_made_once_and_kept(tmp_path: Path) -> None:
    secret = read_secret_file(
        folders.prepare(tmp_path, 1, None, None, with_secret=True).secret_file
    )
    for with_secret in (True, False):
        again = folders.prepare(tmp_path, None, None, None, with_secret=with_secret)
        assert read_secret_file(again.secret_file) == secret


def test_a_secret_is_not_added_to_a_cluster_that_has_none(tmp_path: Path) -> None:
    folders.prepare(tmp_path, 1, None, None)
    assert "secret_file" not in json.loads((tmp_path / "cluster.json").read_text())
    with pytest.raises(LayoutFailed, match="holds a cluster without a secret"):
        folders.prepare(tmp_path, None, None, None, with_secret=True)


@pytest.mark.parametrize(
    ("arguments", "code", "problem"),
    [
        (". --stop --detach", 2, "mutually exclusive"),
        (". --base-port 65535", 2, "too high"),
        (". --stop", 2, "no cluster.json"),
        ("file", 2, "file is not a directory"),
        ("file/cluster", 74, "file/cluster"),
    ],
)
def test_wrong_arguments_and_unusable_folders_are_refused(
    run: Callable[..., Result], arguments: str, code: int, problem: str
) -> None:
    Path("file").touch()
    refused = run("local", "--data-dir", *arguments.split())
    assert (refused.exit_code, problem in refused.stderr) == (code, True)


def test_a_gateway_never_gets_a_port_of_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(folders, "random_ports", lambda count: [*range(11_000, 11_000 + count)])
    assert len(set(layout.ports_of(folders.prepare(tmp_path, 3, None, None, with_etcd=True)))) == 15
