"""`metastore new` creates a project whose tests pass."""

import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner

from metastore.cli.folder import stop_node
from metastore.cli.main import cli


def test_the_tests_of_a_new_project_pass(tmp_path: Path) -> None:
    done = CliRunner().invoke(cli, ["new", str(tmp_path / "shop")])
    assert done.exit_code == 0, done.output
    assert "README.md" in done.output
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    tests = subprocess.run(command, cwd=tmp_path / "shop", capture_output=True, text=True)
    assert "2 passed" in tests.stdout, tests.stdout + tests.stderr
    assert not (tmp_path / "shop" / "data").exists()


def test_a_new_project_runs_without_a_cluster(tmp_path: Path) -> None:
    assert CliRunner().invoke(cli, ["new", str(tmp_path)]).exit_code == 0
    command = [sys.executable, "service.py", "ann"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as service:
        try:
            assert service.stderr is not None
            assert any("ann does task 1" in line for line in service.stderr)
        finally:
            service.terminate()
            service.wait()
            stop_node(tmp_path / "data")
    assert service.returncode == 0


def test_a_directory_with_files_is_not_changed(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("my work")
    done = CliRunner().invoke(cli, ["new", str(tmp_path)])
    assert done.exit_code == 2
    assert "is not empty" in done.output
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]
