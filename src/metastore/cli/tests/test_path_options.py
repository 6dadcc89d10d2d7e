"""Commands use the files that their options name: the global secret file, and paths with ~."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from metastore.client.tests.stored_backups import write_backup
from metastore.gateway.settings import settings_of
from metastore.node.settings.sources import from_flags

type Run = Callable[..., Result]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path / "home"
    folder.mkdir()
    monkeypatch.setenv("HOME", str(folder))
    return folder


@pytest.fixture
def settings_for(run: Run, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Any]:
    """Returns a function that gives the settings with which a command line starts its server."""

    def start(line: str) -> Any:
        words = line.split()
        package = "gateway" if "gateway" in words else "node"
        started: list[dict[str, Any]] = []
        monkeypatch.setattr(f"metastore.{package}.process.run", started.append)
        done = run(*words)
        assert started, done.output
        return settings_of(started[0]) if package == "gateway" else from_flags(started[0], {})

    return start


@pytest.mark.parametrize(
    "line",
    [
        "serve --data-dir data",
        "serve --data-dir data --secret-file=~/secret",
        "etcd",
        "gateway --node localhost",
    ],
)
def test_a_server_uses_the_secret_file_that_precedes_its_command(
    settings_for: Callable[[str], Any], home: Path, line: str
) -> None:
    assert settings_for(f"--secret-file=~/secret {line}").secret_file == home / "secret"


@pytest.mark.parametrize(
    "line",
    [
        "serve --data-dir=~/data",
        "serve --config=~/node.toml",
        "etcd --data-dir=~/data",
        "etcd --config-file=~/etcd.yaml",
    ],
)
def test_a_server_expands_a_tilde(
    settings_for: Callable[[str], Any], home: Path, line: str
) -> None:
    (home / "node.toml").write_text('data_dir = "~/data"')
    (home / "etcd.yaml").write_text("data-dir: ~/data")
    assert settings_for(line).data_dir == home / "data"


def test_etcd_finds_the_member_that_was_restored_to_a_path_with_a_tilde(
    run: Run, settings_for: Callable[[str], Any], home: Path
) -> None:
    write_backup(home / "backup")
    assert run("restore", "~/backup", "--data-dir=~/data", "--node-id=5").exit_code == 0
    assert settings_for("etcd --data-dir=~/data").node_id == 5
    assert not Path("~").exists()


def test_a_client_command_expands_a_tilde(run: Run, home: Path) -> None:
    assert run("load", "-", "--acknowledged=~/keys", input="").exit_code == 0
    assert (home / "keys").exists()
    assert str(home / "missing") in run("--secret-file=~/missing", "get", "a").stderr
