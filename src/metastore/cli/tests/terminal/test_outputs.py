"""FILE arguments that are not regular files: "-", FIFOs, links and directories."""

import hashlib
import os
import stat
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
import zmq
from click.testing import CliRunner, Result

from metastore.base.atomic_files import atomic_write
from metastore.cli.main import cli
from metastore.cli.terminal.outputs import STANDARD_OUTPUT, output_argument, output_file
from metastore.client.tests.backup_node import BackupNode
from metastore.client.tests.stored_backups import write_backup
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.secret import read_secret_file
from metastore.transport.protocol.envelope import BackupReady, BackupRequest


def command(*arguments: object) -> Result:
    return CliRunner().invoke(cli, [str(argument) for argument in arguments])


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns the working directory, which contains a file `backup`."""
    monkeypatch.chdir(tmp_path)
    write_backup(tmp_path / "backup")
    return tmp_path


@pytest.fixture
def node(folder: Path) -> Iterator[BackupNode]:
    """A node that serves the file `backup`."""
    data = (folder / "backup").read_bytes()

    def make(request: BackupRequest) -> bytes:
        digest = hashlib.sha256(data).digest()
        return BackupReady(request.request_id, len(data), 7, 3, digest).encode()

    with zmq.Context() as context:
        made = BackupNode(context)
        made.data, made.on_backup = data, make
        yield made
        made.close()


def read_from(fifo: Path) -> Callable[[], bytes]:
    """Creates the FIFO, and reads it in another thread. The returned function waits for the end of
    the data and returns them."""
    os.mkfifo(fifo)
    found: list[bytes] = []
    reader = threading.Thread(target=lambda: found.append(fifo.read_bytes()), daemon=True)
    reader.start()

    def wait() -> bytes:
        reader.join(30)
        return found[0]

    return wait


def test_a_backup_does_not_wait_for_a_node_that_is_cut_off(
    node: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The scripted nodes serve no client, which would only check that there is a majority.
    monkeypatch.setattr("metastore.cli.cluster.backup.open_client", MagicMock())
    with closing(BackupNode(zmq.Context.instance())) as cut_off:
        cut_off.on_question = lambda request: None
        first, second = (address_for_client(one.address) for one in (cut_off, node))
        options = ("--endpoints", f"{first},{second}", "--timeout", 1)
        done = command(*options, "backup", "--wait", 3600, "new")
    assert (done.exit_code, f" of {second}," in done.stdout) == (0, True), done.output


def test_a_backup_to_the_standard_output_prints_its_messages_to_the_standard_error(
    folder: Path, node: BackupNode
) -> None:
    done = command("--endpoints", address_for_client(node.address), "backup", "--local", "-")
    assert done.exit_code == 0, done.stderr
    assert done.stdout_bytes == (folder / "backup").read_bytes()
    assert done.stderr.startswith("standard output: revision 7 (index 3)")
    assert os.listdir(folder) == ["backup"]


@pytest.mark.usefixtures("capsys")  # the output is not a terminal, even with pytest -s
@pytest.mark.parametrize("name", ["/dev/stdout", "/dev/fd/1"])
def test_the_paths_of_the_standard_output_are_treated_like_a_dash(name: str) -> None:
    assert output_argument.convert(name, None, None) == STANDARD_OUTPUT


def test_a_backup_can_be_written_to_a_fifo_without_replacing_the_fifo(
    folder: Path, node: BackupNode
) -> None:
    received = read_from(folder / "fifo")
    done = command(
        "--endpoints", address_for_client(node.address), "backup", "--local", folder / "fifo"
    )
    assert done.exit_code == 0, done.stderr
    assert stat.S_ISFIFO((folder / "fifo").stat().st_mode)
    assert received() == (folder / "backup").read_bytes()


def test_convert_can_write_an_etcd_snapshot_to_the_standard_output(folder: Path) -> None:
    done = command("convert", "backup", "-")
    assert done.exit_code == 0, done.stderr
    (folder / "snapshot").write_bytes(done.stdout_bytes)
    assert command("inspect", "snapshot").exit_code == 0
    assert not (folder / "-").exists()


def test_a_failed_conversion_writes_nothing_to_a_fifo(folder: Path) -> None:
    received = read_from(folder / "fifo")
    (folder / "backup").write_bytes((folder / "backup").read_bytes()[:-3])
    assert command("convert", "backup", "fifo").exit_code == 1
    assert received() == b""


def test_with_a_read_only_root_the_output_is_prepared_in_the_data_directory(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """integration/operations/test_containers.py has really read-only folders, but needs root."""
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setattr(tempfile, "_candidate_tempdir_list", list)
    monkeypatch.setenv("METASTORE_DATA_DIR", "data")
    refused = command("convert", "backup", "-")
    assert (refused.exit_code, "set TMPDIR" in refused.stderr) == (2, True)
    (folder / "data").mkdir()
    done = command("convert", "backup", "-")
    assert (done.exit_code, bool(done.stdout_bytes), os.listdir("data")) == (0, True, [])


def test_the_copy_for_a_stream_has_no_name_that_a_killed_command_could_leave(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    received = read_from(folder / "fifo")
    with output_file(folder / "fifo") as staged:
        for content in (b"the broken attempt", b"complete"):
            with atomic_write(staged) as file:
                file.write(content)
                assert sorted(os.listdir(folder)) == ["backup", "fifo"]
    assert received() == b"complete"


def test_output_to_a_symbolic_link_keeps_the_link_and_a_directory_is_refused(folder: Path) -> None:
    (folder / "link").symlink_to("real")
    assert command("convert", "backup", "link").exit_code == 0
    assert (folder / "link").is_symlink()
    assert command("inspect", "real").exit_code == 0
    for words in (("backup",), ("convert", "backup"), ("secret", "create")):
        refused = command(*words, folder)
        assert (refused.exit_code, "is a directory" in refused.stderr) == (2, True)


def test_an_output_in_a_folder_that_does_not_exist_has_the_documented_exit_code(
    folder: Path,
) -> None:
    assert command("convert", "backup", "missing/snapshot").exit_code == 3


def test_a_secret_to_the_standard_output_creates_no_file(folder: Path) -> None:
    made = command("secret", "create", "-")
    assert (made.exit_code, made.stderr, os.listdir(folder)) == (0, "", ["backup"])
    path = folder / "key"
    path.write_text(made.stdout)
    path.chmod(0o600)
    assert read_secret_file(path)


def test_load_can_print_acknowledged_keys_to_the_standard_output(run: Any, tmp_path: Path) -> None:
    line = '{"key":"a","value":"1"}\n'
    assert run("load", "-", "--acknowledged", "-", input=line).stdout == '{"key":"a"}\n'
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("name", ["inspect", "restore", "convert"])
def test_a_fifo_as_input_is_refused_since_it_can_be_read_only_once(folder: Path, name: str) -> None:
    os.mkfifo(folder / "fifo")
    more = {"convert": ["made"], "inspect": []}
    new = ["--data-dir", "made", "--cluster-id", "new", "--node-id", 1]
    refused = command(name, "fifo", *more.get(name, new))
    assert refused.exit_code == 2
    assert "not a regular file" in refused.stderr
    assert not (folder / "made").exists()
