"""No command of root follows a symbolic link that another user has placed in its way."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from metastore.base.etcd_options import TlsFilesInvalid
from metastore.base.tls import Tls, TlsFiles
from metastore.cli.main import cli
from metastore.client.tests.stored_backups import write_backup
from metastore.transport.encryption.secret import (
    begin_rotation,
    create_secret_file,
    read_secret_file,
)
from metastore.transport.errors import SecretFileInvalid

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")

EVE = 61_003
REFUSAL = f"belongs to user {EVE}"


def command(line: str) -> Result:
    return CliRunner().invoke(cli, line.split())


def contents(directory: str) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path(directory).iterdir()}


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creates root's directory `private`, Eve's directory `home`, and her link to `private`."""
    monkeypatch.chdir(tmp_path)
    os.mkdir("private", 0o700)
    write_backup(Path("private/backup"))
    create_secret_file("private/secret")
    os.mkdir("home")
    os.symlink("private", "link")
    for name in ("home", "link"):
        os.lchown(name, EVE, EVE)


@pytest.mark.parametrize(
    "line",
    [
        "backup link/backup",
        "restore link/backup --data-dir new",
        "restore private/backup --data-dir link/new",
        "restore private/backup --config link/backup",
        "--dir link/new restore private/backup",
        "recover link --node-id 1",
        "inspect link/backup",
        "convert link/backup new",
        "convert private/backup link/new",
        "load link/backup",
        "load - --acknowledged link/secret",
        "secret create link/new",
        "secret rotate link/secret",
        "secret finish link/secret",
        "--secret-file link/secret get key",
        "--cluster link get key",
        "doctor link",
        "doctor --backups link",
        "doctor --config link/backup",
        "etcd --config-file link/backup",
        "local --data-dir link/new --stop",
    ],
)
def test_a_command_refuses_the_link_of_another_user(line: str) -> None:
    before = contents("private")
    done = command(line)
    assert (done.exit_code != 0, REFUSAL in done.output) == (True, True), done.output
    assert contents("private") == before


@pytest.mark.parametrize("use", [read_secret_file, begin_rotation, create_secret_file])
def test_the_secret_is_not_used_through_such_a_link(use: Callable[[str], object]) -> None:
    with pytest.raises(SecretFileInvalid, match=REFUSAL):
        use("link/secret")


def test_a_certificate_is_not_read_through_such_a_link() -> None:
    with pytest.raises(TlsFilesInvalid, match=REFUSAL):
        Tls(TlsFiles(cert_file=Path("link/secret"), key_file=Path("link/secret")))


def test_the_owner_of_a_folder_gets_no_copy_of_a_file_that_is_not_a_backup() -> None:
    Path("home/.loot").touch()
    os.chown("home/.loot", EVE, EVE)
    os.link("home/.loot", "home/.secret.unfinished")
    before = contents("home")
    done = command("--dir home restore private/secret")
    assert (done.exit_code, "private/secret" in done.stderr) == (1, True), done.output
    assert contents("home") == before


def test_root_restores_and_recovers_as_the_owner_of_the_data_directory() -> None:
    for line in (
        "restore private/backup --data-dir home --node-id 1 --members 1,2",
        "recover home --node-id 1 --force --yes",
    ):
        done = command(line)
        assert done.exit_code == 0, done.output
        assert {path.stat().st_uid for path in Path("home").rglob("*")} == {EVE}
    assert "home/before-recovery" in done.stdout


def test_root_recovers_a_data_directory_that_is_a_whole_volume() -> None:
    command("restore private/backup --data-dir home --node-id 1 --members 1,2")
    os.mkdir("home/lost+found", 0o700)
    assert command("recover home --node-id 1 --force --yes").exit_code == 0


def test_recover_explains_the_files_of_root_in_the_directory_of_another_user() -> None:
    """A container that runs as root leaves such files in a bind mount."""
    assert (
        command("restore private/backup --data-dir data --node-id 1 --members 1,2").exit_code == 0
    )
    os.chown("data", EVE, EVE)
    refused = command("recover data --node-id 1 --force --yes")
    assert refused.exit_code != 0
    assert "chown root" in refused.output
    os.chown("data", 0, 0)
    assert command("recover data --node-id 1 --force --yes").exit_code == 0


PRINTS_AS_OWNER = """
import sys
from pathlib import Path
from metastore.cli.privileges import as_owner_of_folder
from metastore.cli.terminal.printing import progress_bar, write_item

sys.stderr.isatty = lambda: True
with as_owner_of_folder(Path("home")):
    before = set(sys.modules)
    with progress_bar() as show:
        show("reading", 1, 2)
    write_item({"keys": 1}, "yaml")
assert set(sys.modules) == before, set(sys.modules) - before
"""


@pytest.mark.extended
def test_the_owner_imports_nothing_for_a_progress_bar_or_yaml() -> None:
    """The owner may be unable to read root's installation."""
    environment = os.environ | {"TERM": "xterm"}
    subprocess.run([sys.executable, "-c", PRINTS_AS_OWNER], env=environment, check=True)
