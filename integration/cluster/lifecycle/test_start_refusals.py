"""Starts that fail because of settings, keys or the cluster. The node must exit with the right code
and one line that contains the cause (H6). test_start_failures.py tests disks and ports.
"""

from collections.abc import Callable
from pathlib import Path

import pytest
from failed_starts import last_line
from node_processes import NodeProcesses

from metastore.node.exit_codes import ExitCode
from metastore.transport.encryption.curve_keys import Keys, new_keys, write_key_file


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
    command[command.index(f"--{name}-bind") + 1] = "tcp://192.0.2.1:7001"
    line = last_line([*command, "--insecure"], ExitCode.NETWORK)
    assert "cannot listen on tcp://192.0.2.1:7001" in line


@pytest.mark.long
@pytest.mark.parametrize("address", ["7001", "tcp://127.0.0.1", "tcp://127.0.0.1:99999", "tcp://:"])
def test_an_invalid_bind_address_is_refused_with_the_name_of_the_setting(
    command: list[str], address: str
) -> None:
    command[command.index("--peer-bind") + 1] = address
    line = last_line(command, ExitCode.CONFIGURATION)
    assert "peer_bind" in line
    assert repr(address) in line


def test_listening_on_all_interfaces_without_keys_is_refused(command: list[str]) -> None:
    command[command.index("--client-bind") + 1] = "tcp://0.0.0.0:7002"
    line = last_line(command, ExitCode.CONFIGURATION)
    assert "client_bind" in line
    assert "key_file" in line


def test_a_node_with_another_cluster_id_is_refused_by_the_contacted_members(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start(1, 2)
    cluster.leader([1, 2])
    command = cluster.command(3)
    command[command.index("--cluster-id") + 1] = "another"
    line = last_line(command, ExitCode.CONFIGURATION)
    assert "cluster" in line
    assert cluster.address(1, "client") in line
    cluster.leader([1, 2])


class KeyFolder:
    """A key file and an access file that match. Each method introduces one mistake."""

    def __init__(self, folder: Path) -> None:
        self.key_file = folder / "node.key"
        self.access_file = folder / "access.toml"
        self.keys: Keys = new_keys()
        write_key_file(self.key_file, self.keys)
        self.access_file.write_text(f'[nodes]\nkeys = ["{self.keys.public}"]\n')

    def make_readable(self) -> None:
        self.key_file.chmod(0o644)

    def remove_key_file(self) -> None:
        self.key_file.unlink()

    def remove_access_file(self) -> None:
        self.access_file.unlink()

    def fill_key_file(self) -> None:
        self.key_file.write_bytes(b"\xff\x00 garbage")

    def fill_access_file(self) -> None:
        self.access_file.write_text("[nodes\nkeys = everybody")

    def take_the_own_key_out(self) -> None:
        self.access_file.write_text(f'[nodes]\nkeys = ["{new_keys().public}"]\n')

    def mistype_a_field(self) -> None:
        with self.access_file.open("a") as file:
            file.write(f'[clients.web]\nkeys = ["{new_keys().public}"]\nrole = "reader"\n')


@pytest.mark.long
@pytest.mark.parametrize(
    ("mistake", "named", "cause"),
    [
        (KeyFolder.make_readable, "node.key", "chmod 600"),
        (KeyFolder.remove_key_file, "node.key", "No such file"),
        (KeyFolder.fill_key_file, "node.key", "not TOML"),
        (KeyFolder.remove_access_file, "access.toml", "No such file"),
        (KeyFolder.fill_access_file, "access.toml", "TOML"),
        (KeyFolder.take_the_own_key_out, "access.toml", "own public key is missing"),
        (KeyFolder.mistype_a_field, "access.toml", "role"),
    ],
)
def test_invalid_key_or_access_files_are_refused_before_the_data_directory_is_created(
    make_cluster: Callable[..., NodeProcesses],
    tmp_path: Path,
    mistake: Callable[[KeyFolder], None],
    named: str,
    cause: str,
) -> None:
    folder = KeyFolder(tmp_path)
    mistake(folder)
    cluster = make_cluster(1)
    files = ["--key-file", str(folder.key_file), "--access-file", str(folder.access_file)]
    line = last_line([*cluster.command(1), *files], ExitCode.CONFIGURATION)
    assert str(tmp_path / named) in line
    assert cause in line
    assert folder.keys.secret not in line
    assert not cluster.data_dir(1).exists()


@pytest.mark.parametrize("given", ["--key-file", "--access-file"])
def test_a_key_file_or_an_access_file_alone_is_refused(
    command: list[str], tmp_path: Path, given: str
) -> None:
    folder = KeyFolder(tmp_path)
    path = folder.key_file if given == "--key-file" else folder.access_file
    line = last_line([*command, given, str(path)], ExitCode.CONFIGURATION)
    assert "access_file" in line
    assert "key_file" in line
