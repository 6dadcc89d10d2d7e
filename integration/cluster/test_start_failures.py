"""A node that cannot start logs the reason in one line and exits with the matching code (H6)."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.support.hardware.lost_power import log_files
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses, last_line
from metastore.node.exit_codes import NodeExitCode
from metastore.transport.addresses import address_for_client, parse_listen_address
from metastore.transport.encryption.secret import create_secret_file


@BOTH_ENGINES
def test_a_node_with_a_damaged_log_does_not_start_and_logs_where_the_damage_is(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        for number in range(20):
            client.put(f"key-{number}", "x" * 100)
    cluster.kill(1)
    segment = log_files(cluster.data_dir(1), cluster.engine)[-1]
    data = bytearray(segment.read_bytes())
    at = data.index(b"key-3")
    data[at] ^= 0xFF
    segment.write_bytes(data)
    line = last_line(cluster.command(1), NodeExitCode.STORAGE)
    if cluster.engine == "rocksdb":
        # RocksDB itself detects the damage, and reports only the folder.
        assert f"{segment.parent}: Corruption" in line
    else:
        assert segment.name in line
        assert "byte " in line


@pytest.fixture
def command(make_cluster: Callable[..., NodeProcesses]) -> list[str]:
    """Returns the command of a node that would start without an error."""
    return make_cluster(1).command(1)


@pytest.mark.long
@pytest.mark.parametrize("name", ["peer", "client", "status", "snapshot"])
def test_a_node_does_not_start_if_a_bind_address_belongs_to_another_machine(
    command: list[str], name: str
) -> None:
    """Uses `insecure`, so that only the operating system can refuse the address."""
    binds = parse_listen_address("127.0.0.1:0")._replace(**{name: "tcp://192.0.2.1:7001"})
    command[command.index("--listen") + 1] = str(binds)
    line = last_line([*command, "--insecure"], NodeExitCode.NETWORK)
    assert "cannot listen on tcp://192.0.2.1:7001" in line


def test_listening_on_all_interfaces_without_keys_is_refused(command: list[str]) -> None:
    command[command.index("--listen") + 1] = "0.0.0.0"
    line = last_line(command, NodeExitCode.CONFIGURATION)
    assert "listen = " in line
    assert "secret_file" in line


def test_a_node_with_another_cluster_id_is_refused_by_the_contacted_members(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start(1, 2)
    command = cluster.command(3, cluster_id="another")
    line = last_line(command, NodeExitCode.CONFIGURATION)
    assert "cluster" in line
    assert address_for_client(cluster.address(1, "client")) in line
    shutil.rmtree(cluster.data_dir(3))
    cluster.start(3)
    cluster.leader()


def test_an_invalid_secret_file_is_refused_before_the_data_directory_is_created(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    create_secret_file(tmp_path / "secret")
    (tmp_path / "secret").chmod(0o644)
    cluster = make_cluster(1)
    command = [*cluster.command(1), "--secret-file", str(tmp_path / "secret")]
    assert f"chmod 600 {tmp_path}/secret" in last_line(command, NodeExitCode.CONFIGURATION)
    assert not cluster.data_dir(1).exists()
