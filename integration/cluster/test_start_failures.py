"""A node that cannot start logs the reason in one line and exits with the matching code (H6)."""

from collections.abc import Callable

import pytest
from hardware.lost_power import log_files
from node_processes import BOTH_ENGINES, NodeProcesses, last_line

from metastore.node.exit_codes import ExitCode

pytestmark = BOTH_ENGINES


@pytest.mark.long
def test_a_second_process_on_the_same_data_directory_is_refused(cluster: NodeProcesses) -> None:
    line = last_line(cluster.command(1), ExitCode.IDENTITY)
    assert str(cluster.data_dir(1)) in line


@pytest.mark.long
def test_a_second_process_on_the_same_port_is_refused(cluster: NodeProcesses) -> None:
    command = cluster.command(1)
    command[command.index("--data-dir") + 1] += "-other"
    line = last_line(command, ExitCode.NETWORK)
    assert cluster.address(1, "peer") in line


def test_the_data_directory_of_another_node_is_refused(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start(1)
    cluster.stop()
    command = cluster.command(2)
    command[command.index("--data-dir") + 1] = str(cluster.data_dir(1))
    line = last_line(command, ExitCode.IDENTITY)
    assert str(cluster.data_dir(1)) in line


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
    line = last_line(cluster.command(1), ExitCode.STORAGE)
    if cluster.engine == "rocksdb":
        # RocksDB itself detects the damage, and reports only the folder.
        assert f"{segment.parent}: Corruption" in line
    else:
        assert segment.name in line
        assert "byte " in line


def test_an_invalid_setting_is_refused_with_its_name_and_value(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    command = [*make_cluster(1).command(1), "--election-timeout-ms", "soon"]
    line = last_line(command, ExitCode.CONFIGURATION)
    assert "election" in line
    assert "soon" in line
